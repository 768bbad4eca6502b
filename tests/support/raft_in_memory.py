"""The twin of `RaftNode` for a server in memory. It has no disk, elections or followers."""

from proconsul.domain.operator.lineage import Lineage
from proconsul.state.fsm import Fsm
from proconsul.util.errors import ProconsulError
from proconsul.wire.raft import Configuration, RaftPeer, Suffrage


class RaftInMemory:
    """Commits without suspending, and records what operators change."""

    last_index = 3
    last_term = 1
    last_contact_s = 0.0
    abstains = False
    is_rebuilding = False
    lineage = Lineage()

    def __init__(self, server_id: str = "i") -> None:
        self.fsm = Fsm()
        self.applied_index = 10
        self.is_leader = True
        self.leader: tuple[str, str] | None = (server_id, "127.0.0.1:8300")
        self.peers = [RaftPeer(Suffrage.VOTER, *self.leader)]
        self.state_age_s = 5e-9
        self.refusals = 0
        """The number of further changes that fail."""
        self.verifications = 0
        """Counts the consistent reads."""
        self.removed: list[str] = []
        self.led_by: list[str | None] = []

    def commit(self, data: bytes) -> object:
        """Applies an entry of the log, and returns the result of the state machine."""
        self.applied_index += 1
        return self.fsm.apply(self.applied_index, data)

    async def apply(self, data: bytes, _deadline: float) -> object:
        self._refuse()
        return self.commit(data)

    async def barrier(self, _deadline: float) -> None:
        """Nothing is ever in flight."""

    async def verify_leader(self, _deadline: float) -> None:
        self.verifications += 1

    def configuration(self) -> tuple[Configuration, int]:
        return Configuration(tuple(self.peers)), 1

    async def remove_server(self, server_id: str, _deadline: float) -> None:
        self._refuse()
        self.removed.append(server_id)

    async def leadership_transfer(self, _deadline: float, server_id: str | None) -> None:
        self.led_by.append(server_id)

    def _refuse(self) -> None:
        if self.refusals:
            self.refusals -= 1
            raise ProconsulError("not now")
