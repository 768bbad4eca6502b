"""Installs, checks and restores our tables by running nft(8). No other table is changed.

A table stays in the kernel without any process. A record in /run has its script and the listing that nft gave
afterwards. So a table can be checked and restored without any configuration.

The functions raise `CommandError` or `OSError` if nft is missing, or the kernel refuses it.
"""

import json
from contextlib import suppress
from pathlib import Path

from proconsul.host import system as host
from proconsul.runtime import atomic_file
from proconsul.util import closed_upstreams
from proconsul.util.command_errors import CommandError, os_reason
lazy from proconsul.host.firewall import old_chains
lazy from proconsul.host.firewall.rules import FirewallTable

PREFIX = "proconsul_"
SERVICES = f"{PREFIX}services"
AGENT = f"{PREFIX}agent"
GATEWAY = f"{PREFIX}gateway"
"""Each purpose has a table, so that a failure leaves the others in force. postrm has a copy of the names."""
PEOPLE = f"{PREFIX}people"
"""It is only removed, together with the old SSH accounts."""
OLD_CHAINS = {SERVICES: "PROCONSUL_UPSTREAMS", AGENT: "PROCONSUL_AGENT", PEOPLE: "PROCONSUL_PEOPLE"}
"""The chain of iptables that each table replaces."""
LOADS_MAX = 6


class TableRecord:
    """It is no struct, because msgspec would add 2 MiB to the resident watcher."""

    def __init__(self, script: str, listing: str) -> None:
        self.script = script
        self.listing = listing
        """It is empty if the script only deletes the table."""


def state_directory() -> Path:
    """Creates and returns the directory for what lasts until the next boot. Only root can enter it."""
    directory = closed_upstreams.FILE.parent / "private"
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    directory.parent.chmod(0o755)  # The units have a umask, and the agent reads a file here.
    return directory


def install(table: FirewallTable, *, is_required: bool = False) -> None:
    """Replaces a table unless it is in force, and then removes its old chain. After a failure, that stays.

    A machine may run without nftables. There, the agent reports a missing table only if it `is_required`.
    """
    old_chain = OLD_CHAINS.get(table.name)
    with host.locked(state_directory()):
        if _is_unchanged(table):
            _tell_agent(table.name, is_missing=False)
            return
        listing = ""
        if table.body:
            try:
                listing = _load(table.name, table.script)
            except CommandError, OSError:
                if old_chain:
                    old_chains.keep(old_chain)
                is_covered = bool(old_chain and old_chains.is_in_force(old_chain))
                is_missing = not is_covered and (is_required or is_available())
                _tell_agent(table.name, is_missing=is_missing)
                raise
        else:
            with suppress(CommandError, OSError):  # Without a working nft, there is no table.
                host.run("nft", "-f", "-", stdin=table.script)
        _save(table.name, TableRecord(table.script, listing))
        if old_chain:
            old_chains.remove(old_chain)


def remove(name: str) -> None:
    """Deletes a table, so that nothing restores it. This needs no working nft."""
    install(FirewallTable(name, ""))


def is_in_force(table: FirewallTable) -> bool:
    """Returns True if the kernel has exactly these rules."""
    if not table.body:
        return True
    with host.locked(state_directory()):
        return _is_unchanged(table)


def is_available() -> bool:
    """Returns True if nft is installed, and the kernel responds to it."""
    try:
        host.run("nft", "list", "tables")
    except CommandError, OSError:
        return False
    return True


def restore() -> list[str]:
    """Installs each table again that other software has deleted or changed, and returns their names."""
    restored = []
    with host.locked(state_directory()):
        for path in sorted(state_directory().glob(f"{PREFIX}*")):
            record = _record(path.name)
            if record is None or record.listing == _listing(path.name):
                continue
            if record.listing:
                listing = _load(path.name, record.script, record.listing)
                _save(path.name, TableRecord(record.script, listing))
            else:  # A saved ruleset has brought back a table that we had deleted.
                host.run("nft", "-f", "-", stdin=record.script)
            restored.append(path.name)
    return restored


def reason_of(error: Exception) -> str:
    """Returns one line for an error of these functions."""
    if isinstance(error, FileNotFoundError) and error.filename == "nft":
        return "nftables is not installed"
    return os_reason(error) if isinstance(error, OSError) else str(error).splitlines()[0]


def _is_unchanged(table: FirewallTable) -> bool:
    record = _record(table.name)
    if record is None or record.script != table.script:
        return False
    return record.listing == _listing(table.name)


def _load(name: str, script: str, expected: str = "") -> str:
    """Runs a script, and returns the table's listing.

    Other software may delete the table between the two commands, or load an outdated copy of it. So a listing
    counts only if it is the `expected` one, or if it repeats.
    """
    for _ in range(LOADS_MAX):
        host.run("nft", "-f", "-", stdin=script)
        listing = _listing(name)
        if listing and listing == expected:
            return listing
        expected = listing
    raise CommandError(f"Other software keeps changing the table {name} of nftables")


def _save(name: str, record: TableRecord) -> None:
    atomic_file.replace(state_directory() / name, json.dumps(vars(record)))
    _tell_agent(name, is_missing=False, is_loaded=bool(record.listing))


def _tell_agent(name: str, *, is_missing: bool, is_loaded: bool = False) -> None:
    """Updates the files that the agent reads. After a failed `restore`, the watcher calls `install`."""
    note = state_directory().with_name(closed_upstreams.MISSING_PREFIX + name)
    if is_missing:
        note.touch()
    else:
        note.unlink(missing_ok=True)
    if is_missing or is_loaded:
        note.with_name(closed_upstreams.IN_USE).touch()


def _listing(name: str) -> str:
    """Returns "" for a missing table. The options leave out what changes with the traffic."""
    with suppress(CommandError, OSError):
        return host.run("nft", "--stateless", "--terse", "--numeric", "list", "table", "inet", name)
    return ""


def _record(name: str) -> TableRecord | None:
    with suppress(FileNotFoundError, ValueError):
        match json.loads((state_directory() / name).read_bytes()):
            case {"script": str(script), "listing": str(listing)}:
                return TableRecord(script, listing)
            case _:
                pass
    return None
