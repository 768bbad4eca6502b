"""Writes and checks our chains in the table `filter` of iptables. No other rule is changed.

Only the chain OUTPUT knows the user of a packet's socket, so all of ours are called from there. A rule is
spelled as `iptables -S` prints it, which makes the check a comparison of lines. The functions raise
`CommandError` or `OSError` if iptables is missing, or the kernel refuses it.
"""

from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from proconsul.host import system as host
from proconsul.runtime import portable
from proconsul.util.address import Address
from proconsul.util.command_errors import CommandError

_PROGRAMS = {4: "iptables", 6: "ip6tables"}
_SYN_COOKIES = Path(portable.PROC, "sys/net/ipv4/tcp_syncookies")
SYN = "--tcp-flags SYN,ACK SYN"
SYN_ACK = "--tcp-flags SYN,ACK SYN,ACK"


class FilterRule(NamedTuple):
    version: int
    """The version of IP."""
    text: str


class FilterChain(NamedTuple):
    name: str
    entries: tuple[str, ...]
    """The matches of the packets that enter it. Other packets cost nothing."""

    @property
    def jumps(self) -> list[str]:
        return [f"{entry} -j {self.name}" for entry in self.entries]


def rules_at(address: Address, side: str, matches: Sequence[str]) -> Iterator[FilterRule]:
    """Yields the rules for packets to (`side` is "d") or from ("s") a listener's IP address and port.

    Each match begins with its protocol and has `{port}` where the port belongs. A listener at a wildcard
    may take both versions of IP, and its rules concern the packets that stay on this machine.
    """
    try:
        ip = ip_address(address[0])
    except ValueError:  # An edited file may have a name, which could be any local address.
        ip = ip_address("::")
    ip = getattr(ip, "ipv4_mapped", None) or ip
    place = "-o lo" if ip.is_unspecified else f"-{side} {ip}/{ip.max_prefixlen}"
    for version in (4, 6) if ip.is_unspecified else (ip.version,):
        for match in matches:
            yield FilterRule(version, f"{place} {match.format(port=f'--{side}port {address[1]}')}")


def owner(users: range) -> str:
    """Returns the match for the sockets of these user IDs."""
    ids = f"{users[0]}-{users[-1]}" if len(users) > 1 else users[0]
    return f"-m owner --uid-owner {ids}"


def listener_rules(address: Address, trusted: Iterable[range]) -> Iterator[FilterRule]:
    """Yields the rules by which only trusted users' listeners complete a TCP handshake at an address.

    The others are not named, because a SYN cookie has no user, and a listener can provoke those. A kernel
    that always sends cookies gets no rules, since they would shut out every listener.
    """
    if _SYN_COOKIES.exists() and _SYN_COOKIES.read_text(encoding="ascii").strip() == "2":
        return iter(())
    response = f"-p tcp -m tcp {{port}} {SYN_ACK}"
    matches = [f"{response} {owner(users)} -j RETURN" for users in trusted]
    return rules_at(address, "s", [*matches, f"{response} -j DROP"])


def install(chain: FilterChain, rules: Sequence[FilterRule]) -> None:
    """Replaces the rules of a chain in one step for each version of IP."""
    for version, program in _PROGRAMS.items():
        wanted = [f"-A {chain.name} {rule.text}" for rule in rules if rule.version == version]
        try:
            present = _listing(program)
        except CommandError, OSError:
            if wanted:
                raise
            continue
        jumps = [jump for jump in chain.jumps if wanted and f"-A OUTPUT {jump}" not in present]
        if jumps or wanted != [line for line in present if line.startswith(f"-A {chain.name} ")]:
            # A jump comes first, because most firewalls accept all packets on loopback.
            lines = [f":{chain.name} - [0:0]", *wanted, *(f"-I OUTPUT {jump}" for jump in jumps)]
            _apply(program, lines)


def remove(chain: FilterChain) -> None:
    """Deletes a chain and the jumps to it. A version of IP without a working iptables has none."""
    for program in _PROGRAMS.values():
        try:
            present = _listing(program)
        except CommandError, OSError:
            continue
        if f"-N {chain.name}" in present:
            jumps = (line for line in present if line.endswith(f" -j {chain.name}"))
            lines = [
                *("-D" + line.removeprefix("-A") for line in jumps),
                f"-F {chain.name}",
                f"-X {chain.name}",
            ]
            _apply(program, lines)


def are_in_force(chain: FilterChain, rules: Sequence[FilterRule]) -> bool:
    """Returns True if the chain has these rules, and is called."""
    for version in {rule.version for rule in rules}:
        wanted = {f"-A {chain.name} {rule.text}" for rule in rules if rule.version == version}
        wanted.update(f"-A OUTPUT {jump}" for jump in chain.jumps)
        if not wanted.issubset(_listing(_PROGRAMS[version])):
            return False
    return True


def _apply(program: str, lines: Sequence[str]) -> None:
    script = "\n".join(["*filter", *lines, "COMMIT\n"])
    host.run(f"{program}-restore", "--wait", "--noflush", stdin=script)


def _listing(program: str) -> list[str]:
    return host.run(program, "--wait", "--list-rules").splitlines()
