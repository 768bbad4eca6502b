"""What the sessions of one entrance share."""

import asyncio
from collections import Counter
from dataclasses import dataclass, field

from proconsul.mesh.entrance.capacity import FairCapacity
from proconsul.mesh.entrance.entrants import Entrants
from proconsul.mesh.entrance.greeter import SshGreeter
from proconsul.mesh.entrance.limits import EntranceLimits
from proconsul.mesh.entrance.mesh_calls import MeshCalls
from proconsul.mesh.entrance.recorder import ConnectionRecorder
from proconsul.runtime.backoff import RateLimiter
from proconsul.runtime.scope import TaskScope


@dataclass(kw_only=True)
class EntranceContext:
    """The parts of the entrance, and what each person uses of its limits."""

    limits: EntranceLimits
    entrants: Entrants
    mesh: MeshCalls
    greeter: SshGreeter
    recorder: ConnectionRecorder
    scope: TaskScope = field(default_factory=lambda: TaskScope("entrance"))
    sessions: Counter[str] = field(default_factory=Counter)
    connections: Counter[str] = field(default_factory=Counter)
    throttles: dict[str, RateLimiter] = field(default_factory=dict)
    """For new connections. An entry outlasts her sessions, so that a new session gets no new burst."""
    excess: Counter[str] = field(default_factory=Counter)
    """The requests beyond a limit that wait for their common row in the record."""
    stalls: FairCapacity[str, tuple[asyncio.Timeout, object]] = field(init=False)
    """Each has the time limit that ends its connection."""

    def __post_init__(self) -> None:
        self.stalls = FairCapacity(self.limits.stalls)

    async def wait_for_turn(self, person: str) -> None:
        """Returns when she may add a row to the record."""
        unused = RateLimiter(self.limits.connections_per_s, self.limits.connections_per_person)
        await self.throttles.setdefault(person, unused).wait()


def take_place(counts: Counter[str], person: str, own_limit: int, limit: int) -> bool:
    """Counts one more for a person. Returns False if she or all together have reached a limit."""
    if counts[person] >= own_limit or counts.total() >= limit:
        return False
    counts[person] += 1
    return True


def free_place(counts: Counter[str], person: str) -> None:
    """Undoes `take_place`."""
    counts[person] -= 1
    if not counts[person]:
        del counts[person]
