"""What one subsystem, such as sessions or the key-value store, contributes to a server."""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import override

from msgspec import Struct, field

from proconsul.cluster.server_meta import ServerMeta
from proconsul.domain.diagnosis.findings import Finding
from proconsul.rpc.hooks import CallHooks
from proconsul.rpc.table import Endpoint
from proconsul.server.replication.replicator import Replicator

type Work = Callable[[], Awaitable[None]]


class Subsystem(Struct, frozen=True):
    """`app.subsystems` lists those with endpoints or loops. The keys of loops are their names in logs."""

    endpoints: Sequence[Endpoint]
    prepare: Work | None = None
    """What a new leader writes before it serves anybody. If that fails, another server may lead."""
    leader_routines: Mapping[str, Work] = field(default_factory=dict)
    """The loops that run only while this server leads."""
    loops: Mapping[str, Work] = field(default_factory=dict)
    """The loops that run on every server."""
    replicators: Mapping[str, Replicator] = field(default_factory=dict)
    """The replicators, by the kind of data that reports show. A routine runs them, and only in a
    secondary. They exist in the primary too, since it may become one."""
    primary_routines: Mapping[str, Work] = field(default_factory=dict)
    """Further leader routines, while this datacenter is the primary."""
    secondary_routines: Mapping[str, Work] = field(default_factory=dict)
    """Further leader routines, while it is a secondary."""
    check_joining: Callable[[ServerMeta], Awaitable[None]] | None = None
    """Raises `ProconsulError` if the leader must not add a server to Raft, or change its address."""
    before_consul_joins: Callable[[ServerMeta], Awaitable[None]] | None = None
    """Converts the state to the form that this server of Consul expects, before it is added to Raft."""
    prepare_restore: Work | None = None
    """Runs instead of `prepare` and of all routines in a primary that has lost its state."""
    findings: Callable[[], Iterable[Finding]] = tuple
    """Returns the faults that its leader routines know of. It does no I/O."""
    hooks: CallHooks | None = None
    """How it takes part in the routing of calls, including those to the endpoints of others."""

    def routines(self, *, is_primary: bool) -> dict[str, Work]:
        """Returns all routines of a leader. After a promotion, it runs `prepare` and starts them again."""
        of_role = self.primary_routines if is_primary else self.secondary_routines
        return {**self.leader_routines, **of_role}


class _NeededReplicators(Mapping[str, Replicator]):
    def __init__(self, replicators: dict[str, Replicator]) -> None:
        self._replicators = replicators

    @override
    def __getitem__(self, kind: str) -> Replicator:
        return self._replicators[kind]

    @override
    def __iter__(self) -> Iterator[str]:
        return (kind for kind, loop in self._replicators.items() if loop.is_needed())

    @override
    def __len__(self) -> int:
        return sum(1 for _ in self)


def replicators_of(subsystems: Sequence[Subsystem]) -> Mapping[str, Replicator]:
    """Returns the replicators of these subsystems, by kind. Iterating skips those that are not needed now."""
    return _NeededReplicators(
        {kind: loop for owner in subsystems for kind, loop in owner.replicators.items()}
    )


def findings_of(subsystems: Sequence[Subsystem]) -> list[Finding]:
    """Returns the findings of all these subsystems."""
    return [finding for owner in subsystems for finding in owner.findings()]
