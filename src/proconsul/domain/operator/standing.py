"""What a server tells the others about its disk, even while there is no leader (docs/design/consensus.md)."""

from proconsul.domain.base import GoStruct
from proconsul.domain.operator.lineage import Lineage

INTACT = "intact"
"""As far as the server can tell, its disk has everything that it ever acknowledged."""
COPIED = "copied"
"""Its files were restored or copied, so they may be out of date."""
EMPTY = "empty"
"""It started without state, and has not caught up since."""

type Position = tuple[int, int]
"""The term and the index of an entry. Raft prefers the log whose last position is greater."""


class ListedServer(GoStruct, frozen=True):
    """A server in Raft's configuration. `address` is "ip:port"."""

    id: str
    address: str
    is_voter: bool = True


class Waiting(GoStruct, frozen=True):
    """Why a server whose disk is not `INTACT` cannot vote yet. Servers of unknown name appear by address."""

    awaited: tuple[str, ...] = ()
    """The voters that may have later writes, and do not respond. Empty if these have lost their state too."""
    best: str = ""
    """The responding server with the most advanced log."""

    def explain(self) -> str:
        """Returns the reason and the remedy, as sentences for operators."""
        command = f"run `proconsul operator raft recover` on {self.best}"
        if not self.awaited:
            return (
                "Too few servers have kept their state. Put their raft directories back. To go on without"
                f" the writes that only they had, {command}"
            )
        names = ", ".join(self.awaited)
        return f"The latest writes may be only on {names}. Start {names}. To give those writes up, {command}"


class StandingReport(GoStruct, frozen=True):
    """One server's log at one moment."""

    id: str = ""
    name: str = ""
    address: str = ""
    lineage: Lineage | None = None
    """None for Consul. It also does not say which of its `servers` vote."""
    disk: str = INTACT
    term: int = 0
    last_term: int = 0
    last_index: int = 0
    commit_index: int = 0
    leader: str = ""
    """The address of the leader that it knows."""
    servers: tuple[ListedServer, ...] = ()
    """Its latest configuration, which is in the entry `servers_index`."""
    servers_index: int = 0
    committed_servers: tuple[ListedServer, ...] = ()
    """The latest configuration that it knows to be committed, in the entry `committed_servers_index`."""
    committed_servers_index: int = 0
    waiting: Waiting | None = None
    is_quarantined: bool = False
    """True if its state differs from that of the other replicas, so that it does not vote."""
    is_recovering: bool = False
    """True from the start of its checks for `operator raft recover` until it refuses or stops."""

    @property
    def position(self) -> Position:
        """The end of its log."""
        return self.last_term, self.last_index

    @property
    def leads(self) -> bool:
        """True if it takes itself for the leader."""
        return self.leader == self.address

    def place_in(self, servers: tuple[ListedServer, ...]) -> ListedServer | None:
        """Returns the entry with this server's ID, or else the one with its address, or None."""
        by_id = next((row for row in servers if row.id == self.id), None)
        return by_id or next((row for row in servers if row.address == self.address), None)

    def shares_history(self, other: StandingReport) -> bool:
        """Returns True unless their lineages show that the two logs cannot be compared."""
        return not (self.lineage and other.lineage) or self.lineage.matches(other.lineage)
