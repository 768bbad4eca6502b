"""The members of the cluster, and the rules for changing them one at a time.

A configuration is valid as soon as it is in the log, committed or not. The next change must wait until the
last one is committed, and until the leader has committed an entry of its own term (hashicorp/raft
`configuration.go`, and the erratum about single-server changes in Raft's thesis).
"""

from enum import Enum, auto

from msgspec import Struct, field
from msgspec.structs import replace

from proconsul.raft.core.types import ConfigurationError
from proconsul.wire.raft import (
    Configuration,
    Entry,
    LogType,
    RaftPeer,
    Suffrage,
    decode_configuration,
    decode_peers,
)


class ConfigurationChange(Enum):
    """The ways to change the members."""

    ADD_VOTER = auto()
    ADD_NONVOTER = auto()
    DEMOTE_VOTER = auto()
    REMOVE_SERVER = auto()


class RaftMembership(Struct):
    """The latest configuration in the log, and the latest committed one."""

    committed: Configuration = field(default_factory=Configuration)
    committed_index: int = 0
    latest: Configuration = field(default_factory=Configuration)
    latest_index: int = 0

    def appended(self, entry: Entry) -> bool:
        """Handles a new log entry. Returns True if it changed the members."""
        configuration = of_entry(entry)
        if configuration is None:
            return False
        self.committed = self.latest
        self.committed_index = self.latest_index
        self.latest = configuration
        self.latest_index = entry.index
        return True

    def truncated(self, first: int) -> bool:
        """Handles the deletion of all entries from `first` on. Returns True if that reverts a change."""
        if first > self.latest_index:
            return False
        self.latest = self.committed
        self.latest_index = self.committed_index
        return True

    def commit(self, index: int) -> bool:
        """Handles a commit up to `index`. Returns True if it commits a change."""
        if self.committed_index == self.latest_index or index < self.latest_index:
            return False
        self.committed = self.latest
        self.committed_index = self.latest_index
        return True

    def restored(self, configuration: Configuration, index: int) -> None:
        """Takes the members from a snapshot."""
        self.committed = self.latest = configuration
        self.committed_index = self.latest_index = index


def of_entry(entry: Entry) -> Configuration | None:
    """Returns the configuration in an entry; None if the entry has another type."""
    if entry.type is LogType.CONFIGURATION:
        return decode_configuration(entry.data)
    if entry.type in (LogType.ADD_PEER_DEPRECATED, LogType.REMOVE_PEER_DEPRECATED):
        return decode_peers(entry.data)
    return None


def voters(configuration: Configuration) -> list[RaftPeer]:
    """Returns the servers whose votes and match indexes count."""
    return [server for server in configuration.servers if server.suffrage is Suffrage.VOTER]


def quorum(configuration: Configuration) -> int:
    """Returns how many voters are a majority."""
    return len(voters(configuration)) // 2 + 1


def has_vote(configuration: Configuration, server_id: str) -> bool:
    """Returns True if the server is a voter."""
    return any(server.id == server_id for server in voters(configuration))


def check(configuration: Configuration) -> None:
    """Raises `ConfigurationError` for empty or duplicate IDs and addresses, or without a voter."""
    for what, values in (
        ("ID", [server.id for server in configuration.servers]),
        ("address", [server.address for server in configuration.servers]),
    ):
        for value in values:
            if not value:
                raise ConfigurationError(f"Empty {what} in configuration")
            if values.count(value) > 1:
                raise ConfigurationError(f"Found duplicate {what} in configuration: {value}")
    if not voters(configuration):
        raise ConfigurationError("Need at least one voter in configuration")


def changed(
    current: Configuration, change: ConfigurationChange, server_id: str, address: str = ""
) -> Configuration:
    """Returns the configuration after `change`. Raises `ConfigurationError` if it would be invalid.

    As in hashicorp/raft, adding an existing voter only changes its address, adding a voter as a nonvoter does
    not demote it, and demoting or removing an unknown server changes nothing.
    """
    servers = list(current.servers)
    at = next((i for i, server in enumerate(servers) if server.id == server_id), None)
    match change:
        case ConfigurationChange.ADD_VOTER:
            new = RaftPeer(Suffrage.VOTER, server_id, address)
            if at is None:
                servers.append(new)
            else:
                servers[at] = new
        case ConfigurationChange.ADD_NONVOTER:
            if at is None:
                servers.append(RaftPeer(Suffrage.NONVOTER, server_id, address))
            else:
                servers[at] = replace(servers[at], address=address)
        case ConfigurationChange.DEMOTE_VOTER:
            if at is not None:
                servers[at] = replace(servers[at], suffrage=Suffrage.NONVOTER)
        case ConfigurationChange.REMOVE_SERVER:
            if at is not None:
                del servers[at]
    result = Configuration(tuple(servers))
    check(result)
    return result
