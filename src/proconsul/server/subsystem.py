"""What one subsystem, such as sessions or the key-value store, contributes to a server."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from typing import TypeAlias

from msgspec import Struct, field
from typing_extensions import override

from proconsul.federation.replicator import Replicator
from proconsul.rpc.table import Endpoint

Work: TypeAlias = Callable[[], Awaitable[None]]


class Subsystem(Struct, frozen=True):
    """`server.subsystems` lists all subsystems. The keys of loops are their names in the log."""

    endpoints: Sequence[Endpoint]
    prepare: Work | None = None
    """What a new leader writes before it serves anybody. If that fails, another server may lead."""
    leader_routines: Mapping[str, Work] = field(default_factory=dict)
    """The loops that run only while this server leads."""
    loops: Mapping[str, Work] = field(default_factory=dict)
    """The loops that run on every server."""
    replicators: Mapping[str, Replicator] = field(default_factory=dict)
    """The replicators among the routines, by the kind of data that reports show. They run only in a
    secondary, but exist in the primary too, since it may become one."""
    primary_routines: Mapping[str, Work] = field(default_factory=dict)
    """Further leader routines, while this datacenter is the primary."""
    secondary_routines: Mapping[str, Work] = field(default_factory=dict)
    """Further leader routines, while it is a secondary."""
    is_enabled: Callable[[], bool] = lambda: True
    """If it returns False, a new leader starts none of the routines, and reports omit the replicators."""

    def routines(self, *, is_primary: bool) -> dict[str, Work]:
        """Returns all routines of a leader. After a promotion, it runs `prepare` and starts them again."""
        of_role = self.primary_routines if is_primary else self.secondary_routines
        return {**self.leader_routines, **of_role} if self.is_enabled() else {}


class EnabledReplicators(Mapping[str, Replicator]):
    """A live view of the replicators of the enabled subsystems, by kind."""

    def __init__(self, subsystems: Sequence[Subsystem]) -> None:
        self._owners = {kind: owner for owner in subsystems for kind in owner.replicators}

    @override
    def __getitem__(self, kind: str) -> Replicator:
        if not self._owners[kind].is_enabled():
            raise KeyError(kind)
        return self._owners[kind].replicators[kind]

    @override
    def __iter__(self) -> Iterator[str]:
        return (kind for kind, owner in self._owners.items() if owner.is_enabled())

    @override
    def __len__(self) -> int:
        return sum(1 for _ in self)
