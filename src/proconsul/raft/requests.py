"""Requests of the server to its own Raft, which run on Raft's event loop.

Callers may be on another loop. They pass in their futures, which get the result or the error.
"""

import asyncio
import itertools
from collections.abc import Sequence
from heapq import heappop, heappush
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import ListedServer, Position, StandingReport
from proconsul.raft.core.types import ChangePending, RaftError
from proconsul.raft.errors import ApplyTimeout
from proconsul.runtime.loops import settle
from proconsul.telemetry.timing import Saturation
from proconsul.wire.raft import Configuration, LogType, RaftPeer, Suffrage
lazy from proconsul.raft.core.membership import ConfigurationChange
lazy from proconsul.raft.engine import Engine
lazy from proconsul.telemetry.metrics import Metrics

_CHANGE_RETRY_S = 0.01


class Proposal(Struct, frozen=True):
    """An entry for the log. `future` gets the state machine's result."""

    kind: LogType
    data: bytes
    future: asyncio.Future[object]


class Requests:
    """The requests to one engine."""

    def __init__(self, engine: Engine, metrics: Metrics) -> None:
        self._engine = engine
        self._metrics = metrics
        self._saturation = Saturation(metrics, "consul.raft.thread.main.saturation")

    def measure(self) -> None:
        """Updates the metrics that describe a state."""
        engine = self._engine
        metrics = self._metrics
        if engine.core is None or engine.stopped:
            return
        self._saturation.measure()
        for silence_s in engine.core.silences_s(engine.now()):
            metrics.sample("consul.raft.leader.lastContact", silence_s * 1000)
        metrics.gauge("consul.raft.peers", len(engine.core.state.members.latest.servers))
        metrics.gauge("consul.raft.last_index", engine.core.state.log.last_index)
        metrics.gauge("consul.raft.applied_index", engine.applier.index)
        metrics.gauge("consul.raft.fsm.pending", max(engine.applier.pending, 0))

    def tune_compaction(self, threshold: int, interval_s: float, trailing: int) -> None:
        """Replaces the settings that no invariant of Raft depends on."""
        if (core := self._engine.core) is not None:
            core.state.config = replace(
                core.state.config,
                snapshot_threshold=threshold,
                snapshot_interval_s=interval_s,
                trailing_logs=trailing,
            )

    def bootstrap(self, servers: Sequence[RaftPeer]) -> None:
        """Gives a new cluster its first members. Raises `ConfigurationError`."""
        engine = self._engine
        engine.running().bootstrap(Configuration(tuple(servers)), engine.now())
        engine.pump()

    async def restrict(
        self, lineage: Lineage, floor: Position, term: int, *, responds: bool
    ) -> None:
        """Changes the limits of the machine and of the gate together."""
        engine = self._engine
        if engine.core is not None and not engine.stopped:
            engine.core.restrict(floor, term, engine.now())
        engine.transport.gate.change(lineage, is_open=responds)
        engine.pump()

    async def report(self) -> StandingReport:
        """Returns the log's part of the report, all from one moment."""
        state = self._engine.running().state
        return StandingReport(
            id=state.local_id,
            address=state.local_address,
            term=state.term,
            last_term=state.acknowledged[0],
            last_index=state.acknowledged[1],
            commit_index=state.commit_index,
            leader=state.leader[1] if state.leader else "",
            servers=_listed(state.members.latest),
            servers_index=state.members.latest_index,
            committed_servers=_listed(state.members.committed),
            committed_servers_index=state.members.committed_index,
        )

    async def durable_position(self) -> Position:
        """Returns the term and the index of the last entry on disk."""
        raft_log = self._engine.running().state.log
        index = max(raft_log.durable_index, raft_log.snapshot_index)
        return raft_log.term(index), index

    def propose(self, proposals: Sequence[Proposal]) -> None:
        """Appends all entries or none. They share one sync and one AppendEntries."""
        engine = self._engine
        try:
            items = [(proposal.kind, proposal.data) for proposal in proposals]
            first = engine.running().propose(items, engine.now())
        except RaftError as error:
            for proposal in proposals:
                settle(proposal.future, error=error)
            return
        self._metrics.gauge("consul.raft.leader.dispatchNumLogs", len(proposals))
        engine.applier.wait(first, *[proposal.future for proposal in proposals])
        engine.pump()

    def verify(self, futures: Sequence[asyncio.Future[bool]]) -> None:
        """Checks with a quorum whether this server leads. All `futures` get the result."""
        engine = self._engine
        try:
            engine.running().verify(futures, engine.now())
        except RaftError as error:
            for future in futures:
                settle(future, error=error)
            return
        engine.pump()

    def transfer(self, future: asyncio.Future[str], server_id: str | None) -> None:
        """Transfers leadership. `future` gets an error message, or "" on success."""
        engine = self._engine
        try:
            engine.running().transfer(future, server_id, engine.now())
        except RaftError as error:
            settle(future, error=error)
            return
        engine.pump()

    async def change(
        self,
        change: ConfigurationChange,
        server_id: str,
        address: str,
        deadline: float,
        prev_index: int,
    ) -> int:
        """Changes the members. Returns the entry's index once it is applied."""
        engine = self._engine
        while (index := self._try_change(change, server_id, address, prev_index)) is None:
            if engine.now() >= deadline:
                raise ChangePending
            await asyncio.sleep(_CHANGE_RETRY_S)
        future: asyncio.Future[object] = asyncio.get_running_loop().create_future()
        engine.applier.wait(index, future)
        engine.pump()
        try:
            async with asyncio.timeout_at(deadline):
                await future
        except TimeoutError:
            raise ApplyTimeout("configuration change") from None
        return index

    def _try_change(
        self, change: ConfigurationChange, server_id: str, address: str, prev_index: int
    ) -> int | None:
        """Returns the new entry's index; None while an earlier change is in progress."""
        core = self._engine.running()
        now = self._engine.now()
        try:
            return core.change(change, server_id, address, prev_index, now)
        except ChangePending:
            return None


def _listed(configuration: Configuration) -> tuple[ListedServer, ...]:
    return tuple(
        ListedServer(row.id, row.address, row.suffrage is Suffrage.VOTER)
        for row in configuration.servers
    )


class Deadlines:
    """Futures of one event loop with a deadline on the loop's clock.

    One timer serves all of them, since most get their result long before the limit. A separate
    `asyncio.timeout_at` for each would be a tenth of the cost of a write.
    """

    def __init__(self) -> None:
        self._waiting: list[tuple[float, int, asyncio.Future[Any], str]] = []
        """A heap of (deadline, number, future, description)."""
        self._numbers = itertools.count()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, future: asyncio.Future[Any], deadline: float, what: str) -> None:
        """Sets `ApplyTimeout(what)` on `future` if it is not done by `deadline`."""
        waiting = self._waiting
        while waiting and waiting[0][2].done():
            heappop(waiting)
        heappush(waiting, (deadline, next(self._numbers), future, what))
        if self._timer is None or deadline < self._timer_at:
            self._set_timer()

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = self._waiting[0][0]
        self._timer = asyncio.get_running_loop().call_at(self._timer_at, self._expire)

    def _expire(self) -> None:
        self._timer = None
        waiting = self._waiting
        now = asyncio.get_running_loop().time()
        while waiting and (waiting[0][0] <= now or waiting[0][2].done()):
            _, _, future, what = heappop(waiting)
            settle(future, error=ApplyTimeout(what))
        if waiting:
            self._set_timer()
