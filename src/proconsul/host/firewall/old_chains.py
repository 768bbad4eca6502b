"""The chains of iptables that release 0.5.0 has installed. Each stays until our table is in force.

An upgraded machine may lack nft, and its upstreams would close at the next boot. So a copy of each chain is
kept on the disk until then. No new rule is ever written. A failure of iptables counts as a missing chain.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from proconsul.host import system as host
from proconsul.host import texts
from proconsul.runtime import atomic_file
from proconsul.util.command_errors import CommandError

_PROGRAMS = ("iptables", "ip6tables")


def is_in_force(chain: str) -> bool:
    """Returns True if the chain has rules and is called, for IPv4 and for each version that has a copy."""
    used = (name for name in _PROGRAMS if name == "iptables" or _copy(name, chain).exists())
    return all(_is_complete(_lines(program, chain), chain) for program in used)


def keep(chain: str) -> None:
    """Saves a copy of a chain that is in force, or restores the chain from its copy."""
    for program in _PROGRAMS:
        present = _lines(program, chain)
        path = _copy(program, chain)
        with suppress(CommandError, OSError):
            saved = host.read(path).splitlines()
            if not saved and _is_complete(present, chain):
                atomic_file.write(path, "\n".join(present) + "\n")
            elif set(saved).difference(present):
                rules = (line for line in saved if line.startswith(f"-A {chain} "))
                # A jump comes first, because most firewalls accept all packets on loopback.
                jumps = (f"-I{line[2:]}" for line in _jumps(saved, chain) if line not in present)
                _apply(program, [f":{chain} - [0:0]", *rules, *jumps])


def remove(chain: str) -> None:
    """Deletes a chain, the jumps to it, and its copy."""
    for program in _PROGRAMS:
        path = _copy(program, chain)
        path.unlink(missing_ok=True)
        with suppress(OSError):  # It is missing, or has other copies.
            path.parent.rmdir()
        if present := _lines(program, chain):
            jumps = (f"-D{line[2:]}" for line in _jumps(present, chain))
            with suppress(CommandError, OSError):
                _apply(program, [*jumps, f"-F {chain}", f"-X {chain}"])


def _copy(program: str, chain: str) -> Path:
    return texts.CONFIG_DIRECTORY / "old-chains" / f"{chain}.{program}"


def _lines(program: str, chain: str) -> list[str]:
    """Returns the chain's declaration, its rules and the jumps to it."""
    with suppress(CommandError, OSError):
        listing = host.run(program, "--wait", "--list-rules").splitlines()
        return [line for line in listing if chain in line.split()]
    return []


def _jumps(lines: Sequence[str], chain: str) -> list[str]:
    return [line for line in lines if line.endswith(f" -j {chain}")]


def _is_complete(lines: Sequence[str], chain: str) -> bool:
    return bool(_jumps(lines, chain)) and any(line.startswith(f"-A {chain} ") for line in lines)


def _apply(program: str, lines: Sequence[str]) -> None:
    script = "\n".join(["*filter", *lines, "COMMIT\n"])
    host.run(f"{program}-restore", "--wait", "--noflush", stdin=script)
