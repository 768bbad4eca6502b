"""`RaftNode`: one server's Raft with its disk, its clock and its network.

This is the API of Raft for the rest of the server, and the border between two event loops. The protocol runs
on Raft's own loop: `engine.Engine` drives the machine, `snapshotter.Snapshotter` makes snapshots, and
`applier.Applier` passes on committed entries. The state is on the server's loop, where
`state_machine.StateMachine` applies them.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

from msgspec import Struct, field

from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import Position, StandingReport
from proconsul.net.stream import PushStream
from proconsul.raft import stats
from proconsul.raft.applier import Applier
from proconsul.raft.core.log import Log
from proconsul.raft.core.machine import Raft
from proconsul.raft.core.membership import ConfigurationChange
from proconsul.raft.core.types import (
    Config,
    HardState,
    LeadershipLost,
    NotLeader,
    RaftError,
    Role,
    SnapshotMeta,
)
from proconsul.raft.engine import Engine, Hooks
from proconsul.raft.errors import ApplyTimeout, WriteHeldUp
from proconsul.raft.group_commit import GroupCommit
from proconsul.raft.identity import RaftIdentity
from proconsul.raft.loading import load
from proconsul.raft.requests import Deadlines, Proposal, Requests
from proconsul.raft.snapshots import FileSnapshotStore, Snapshot
from proconsul.raft.snapshotter import Snapshotter
from proconsul.raft.state_machine import ReplicatedFsm
from proconsul.raft.store import DiskFull, RaftStore
from proconsul.raft.transport import Transport
from proconsul.runtime.loops import EventLoop
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Metrics
from proconsul.wire.raft import (
    Configuration,
    InstallSnapshotRequest,
    LogType,
    RaftPeer,
    RaftRequest,
    RaftResponse,
    RequestPreVoteRequest,
    RequestVoteRequest,
)

USUAL_LAG_S = 1.0
"""A state that is younger than this counts as current, so that a busy follower is not taken for stale."""
CATCH_UP_POLL_S = 0.02
PROPOSALS_MAX = 65536
"""How many calls of `apply` and `barrier` may be in progress."""


class RestoreUndecided(RaftError):
    """A restored snapshot is this server's state now, but it is unknown whether a quorum has it."""


class NodeConfig(Struct, frozen=True):
    """The identity of this server. `address` is the "ip:port" that the others dial."""

    server_id: str
    address: str
    raft: Config = field(default_factory=Config)
    may_elect: Callable[[str], bool] | None = None
    """Tells whether the candidate at an address may get our vote. It is called on Raft's own loop."""
    adapt_snapshot: Callable[[str, BinaryIO], BinaryIO] | None = None
    """Takes over an open snapshot, and returns what the server with an ID gets. A worker thread calls it."""


class RaftNode:
    """One member of a Raft cluster. Use it on the event loop that created it, where the callbacks also run.

    `on_leadership(True)` is called after a won election. Use `barrier` before you rely on the state.
    `on_leader(id, address)` is called when the leader changes, with empty strings if there is none.
    `on_failure(error)` is called if the disk or the state machine fails. After that, every call raises
    `Halted`. `on_fork(index)` is called if a leader contradicts a committed entry. `on_contact(address)` is
    called for a server that connects, asks for a vote, or names another lineage.
    """

    def __init__(
        self,
        config: NodeConfig,
        fsm: ReplicatedFsm,
        transport: Transport,
        store: RaftStore,
        snapshots: FileSnapshotStore,
        *,
        on_leadership: Callable[[bool], None] | None = None,
        on_leader: Callable[[str, str], None] | None = None,
        on_failure: Callable[[Exception], None] | None = None,
        on_fork: Callable[[int], None] | None = None,
        on_contact: Callable[[str], None] | None = None,
        metrics: Metrics | None = None,
        seed: int | None = None,
        own: EventLoop | None = None,
    ) -> None:
        """`own` is Raft's event loop. The default is the running loop."""
        main_loop = EventLoop()
        self._loop = asyncio.get_running_loop()
        """The loop of the callers. Python needs longer to find it than to read its clock."""
        self._raft_loop = own if own is not None else main_loop
        self._config = config
        self._store = store
        self._snapshots = snapshots
        self._rng = random.Random(seed)
        self._metrics = metrics if metrics is not None else Metrics()
        self._applier = Applier(fsm, self._failed, self._metrics, main_loop)
        self._leads = False
        """The last argument of `on_leadership`. `is_leader` must not change earlier."""
        self._on_leadership = on_leadership
        hooks = Hooks(self._leadership_changed, on_leader, on_failure, on_fork)
        self._may_elect = config.may_elect
        self.abstains = False
        """True while this server takes over from Consul. It then neither votes, campaigns nor bootstraps."""
        self.is_quarantined = False
        """True while the state is known to be wrong. The server neither votes nor campaigns."""
        self._vote_floor = (0, 0)
        if on_contact is not None:
            transport.gate.on_contact = partial(main_loop.post, on_contact)
        transport.identity = RaftIdentity(
            config.server_id.encode(), config.address.encode(), lambda: self.configuration()[0]
        )
        self._engine = Engine(
            scope=TaskScope("raft"),
            transport=transport,
            store=store,
            applier=self._applier,
            hooks=hooks,
            metrics=self._metrics,
            main_loop=main_loop,
        )
        self._requests = Requests(self._engine, self._metrics)
        self._snapshotter = Snapshotter(self._engine, snapshots, self._rng, config.adapt_snapshot)
        self._engine.send_snapshot = self._snapshotter.send
        self._deadlines = Deadlines()
        self._unverified: list[asyncio.Future[bool]] = []
        """Callers of `verify_leader` for whom the quorum has not been asked yet."""
        submit = partial(self._raft_loop.post, self._requests.propose)
        self._group_commit = GroupCommit(submit, partial(len, self._applier))
        self._closed = False

    # -- life cycle

    async def start(self) -> None:
        """Loads the state from disk, restores the state machine, and begins.

        Raises `StoreError`, `SnapshotError`, or `Compacted` if log and snapshot do not fit together.
        """
        engine = self._engine
        snapshot, hard, raft_log = await engine.disk.run(lambda: load(self._store, self._snapshots))
        if snapshot is not None:
            reader = await asyncio.to_thread(self._snapshots.open, snapshot)
            with reader:
                self._applier.restore(snapshot, await self._applier.load(reader))
        await self._raft_loop.run(self._begin(raft_log, hard, snapshot.meta if snapshot else None))

    async def _begin(self, raft_log: Log, hard: HardState, meta: SnapshotMeta | None) -> None:
        """The part of `start` that runs on Raft's loop."""
        self._applier.start(raft_log)
        me = self._config
        core = Raft(
            config=me.raft,
            local_id=me.server_id,
            local_address=me.address,
            log=raft_log,
            hard=hard,
            snapshot=meta,
            rng=self._rng,
        )
        core.abstains = lambda: self.abstains or self.is_quarantined
        core.state.vote_floor = self._vote_floor
        if raft_log.contains(*(committed := self._store.committed())):
            core.state.committed_earlier = committed[0]
        self._engine.start(core)
        _ = self._engine.scope.supervise("snapshots", self._snapshotter.loop)

    async def drain(self, timeout_s: float) -> None:
        """Prepares a stop, so that the last snapshot covers all entries that need one of `Config.features`.

        An older release could not start with such an entry in its log. This server refuses further ones from
        the leader, and waits until those in its log are applied. Raises `TimeoutError` or `Halted`.
        """
        await self._raft_loop.run(self._engine.drain(timeout_s))

    async def aclose(self) -> None:
        """Stops, finishes the present write, and closes transport and stores. Idempotent."""
        if not self._closed:
            self._closed = True
            await self._raft_loop.run(self._engine.aclose())
            await asyncio.to_thread(self._snapshots.close)

    def _failed(self, error: Exception) -> None:
        self._engine.halt(error)

    def _leadership_changed(self, leads: bool) -> None:
        self._leads = leads
        if self._on_leadership is not None:
            self._on_leadership(leads)

    # -- state. The properties read values that Raft's loop replaces as a whole.

    @property
    def is_leader(self) -> bool:
        """True if this server leads, as far as it knows. `verify_leader` makes sure."""
        core = self._engine.core
        if not self._leads or core is None or self._engine.stopped:
            return False
        return core.state.role is Role.LEADER  # current even if this loop has been busy

    @property
    def leader(self) -> tuple[str, str] | None:
        """(id, address) of the leader; None if unknown. The ID of an unknown server is ""."""
        core = self._engine.core
        return None if core is None or self._engine.stopped else core.state.leader

    @property
    def durable_index(self) -> int:
        """The last entry that is on this server's disk."""
        return self._engine.running().state.log.durable_index

    @property
    def has_state(self) -> bool:
        """True if there is or was a log, a term or a snapshot. Such a server must not be bootstrapped."""
        state = self._engine.running().state
        return bool(state.log.last_index or state.term or self.abstains)

    @property
    def applied_index(self) -> int:
        """The index of the last entry that the state machine has applied."""
        return self._applier.index

    @property
    def is_rebuilding(self) -> bool:
        """True while the state is a restored snapshot that is known to have reached no quorum."""
        return self._applier.is_rebuilding

    @property
    def leader_commit(self) -> int:
        """The highest commit index that a leader has sent since the start; 0 without one."""
        core = self._engine.core
        return 0 if core is None else core.state.leader_commit

    @property
    def last_index(self) -> int:
        """The index of the last entry in the log or the snapshot."""
        return self._engine.running().state.log.last_index

    @property
    def last_term(self) -> int:
        """The term of the last entry in the log or the snapshot."""
        return self._engine.running().state.log.last_term

    @property
    def last_contact_s(self) -> float | None:
        """Seconds since the last contact with a leader; 0 on the leader, None if there was none."""
        if self.is_leader:
            return 0.0
        heard = self._engine.running().state.last_contact
        return None if heard is None else max(0.0, self._loop.time() - heard)

    @property
    def state_age_s(self) -> float | None:
        """Like `last_contact_s`, but a contact counts only if the state has followed it."""
        if (contact_s := self.last_contact_s) is None or self.is_leader:
            return contact_s
        age_s = self._loop.time() - self._engine.freshness.as_of(self.applied_index)
        return max(age_s, contact_s) if age_s > USUAL_LAG_S else contact_s

    @property
    def behind_s(self) -> float:
        """For how long this server has heard a leader without applying what that has committed."""
        return 0.0 if self.is_leader else self._engine.freshness.behind_s(self.applied_index)

    @property
    def is_disk_full(self) -> bool:
        """True while a write to the log waits for space."""
        return self._engine.full is not None

    @property
    def lineage(self) -> Lineage:
        """The cluster and the generation that this log belongs to."""
        return self._engine.transport.gate.lineage

    async def restrict(
        self, lineage: Lineage, floor: Position, term: int, *, responds: bool
    ) -> None:
        """Limits this server's part in Raft. It may be called before `start`, with `term` 0.

        It talks only to its `lineage`, and holds requests back unless it `responds`. It votes only in terms
        after `term`, and only for logs that have reached `floor`.
        """
        self._vote_floor = floor
        await self._raft_loop.run(self._requests.restrict(lineage, floor, term, responds=responds))

    async def report(self) -> StandingReport:
        """Returns the fields of the report that describe the log. Raises `Halted`."""
        return await self._raft_loop.run(self._requests.report())

    async def is_durable(self, position: Position, term: int) -> bool:
        """Returns True if the disk has reached that position and that term. Raises `Halted`."""
        reached = await self._raft_loop.run(self._requests.durable_position())
        return reached >= position and self._store.hard_state().term >= term

    def tune_compaction(self, threshold: int, interval_s: float, trailing: int) -> None:
        """Changes when Raft's log is compacted, and how many entries remain."""
        self._raft_loop.post(self._requests.tune_compaction, threshold, interval_s, trailing)

    def measure(self) -> None:
        """Updates the metrics that describe a state. Call it every few seconds."""
        self._raft_loop.post(self._requests.measure)

    def configuration(self) -> tuple[Configuration, int]:
        """Returns the latest members, and the index of their log entry."""
        members = self._engine.running().state.members
        return members.latest, members.latest_index

    def stats(self) -> dict[str, str]:
        """Returns hashicorp/raft's `Stats`, which Consul shows in `info` and `/v1/agent/self`."""
        return stats.collect(self._engine.running().state, self._applier, self.last_contact_s)

    async def bootstrap(self, servers: Sequence[RaftPeer]) -> None:
        """Gives a new cluster its first members. Call it with the same list on each of them.

        Raises `ConfigurationError` if there is already a state.
        """
        await self._raft_loop.run(self._bootstrap(servers))

    async def _bootstrap(self, servers: Sequence[RaftPeer]) -> None:
        self._requests.bootstrap(servers)

    def apply(self, data: bytes, deadline: float) -> Coroutine[Any, Any, object]:
        """Replicates a command and returns the state machine's result.

        `deadline` is a time on the loop's clock. Raises `NotLeader`, `TransferInProgress` or `Halted`. With
        `LeadershipLost` and `ApplyTimeout`, the outcome is unknown. Calls at the same time share one sync and
        one AppendEntries.
        """
        return self._propose(LogType.COMMAND, data, deadline, "apply")

    async def barrier(self, deadline: float, data: bytes = b"") -> None:
        """Waits until everything committed so far is applied here. Raises the same errors as `apply`.

        The entry carries `data` to all servers. Their state machines never see it, nor do those of Consul.
        """
        await self._propose(LogType.BARRIER, data, deadline, "barrier")

    async def catch_up(self, deadline: float) -> None:
        """Waits until the entries of earlier terms are applied here. Raises the same errors as `apply`.

        Unlike `barrier`, it also succeeds on a sole voter whose disk is full.
        """
        try:
            await self.barrier(deadline)
        except DiskFull, WriteHeldUp:
            if not self._engine.running().is_sole_voter:
                raise
            while self.applied_index < self.durable_index:
                if self._loop.time() > deadline:
                    raise
                await asyncio.sleep(CATCH_UP_POLL_S)

    def watch_barriers(self, callback: Callable[[int, bytes], None]) -> None:
        """Calls `callback(index, data)` whenever the state is exactly at a barrier. It must not raise."""
        self._applier.watch_barriers(callback)

    async def verify_leader(self, deadline: float) -> None:
        """Checks with a quorum that this server leads now. Raises `NotLeader` or `ApplyTimeout`."""
        self._metrics.incr("consul.raft.verify_leader")
        future: asyncio.Future[bool] = self._future()
        if not self._unverified:
            asyncio.get_running_loop().call_soon(self._verify)
        self._unverified.append(future)
        if not await self._wait(future, deadline, "leader verification"):
            raise NotLeader(self.leader)

    def _verify(self) -> None:
        """Asks the quorum once for all callers of one loop iteration."""
        futures, self._unverified = self._unverified, []
        self._raft_loop.post(self._requests.verify, futures)

    async def add_voter(
        self, server_id: str, address: str, deadline: float, prev_index: int = 0
    ) -> int:
        """Adds a voter or changes its address. Returns the entry's index.

        Raises the same errors as `apply`, and `ConfigurationError`. With `prev_index`, it changes only the
        configuration with that index.
        """
        return await self._change(
            ConfigurationChange.ADD_VOTER, server_id, address, deadline, prev_index
        )

    async def add_nonvoter(
        self, server_id: str, address: str, deadline: float, prev_index: int = 0
    ) -> int:
        """Adds a server that replicates without a vote. Otherwise like `add_voter`."""
        return await self._change(
            ConfigurationChange.ADD_NONVOTER, server_id, address, deadline, prev_index
        )

    async def demote_voter(self, server_id: str, deadline: float, prev_index: int = 0) -> int:
        """Takes a server's vote, but keeps replicating to it. Otherwise like `add_voter`."""
        return await self._change(
            ConfigurationChange.DEMOTE_VOTER, server_id, "", deadline, prev_index
        )

    async def remove_server(self, server_id: str, deadline: float, prev_index: int = 0) -> int:
        """Removes a server. A removed leader stops leading once this is committed.

        Otherwise like `add_voter`.
        """
        return await self._change(
            ConfigurationChange.REMOVE_SERVER, server_id, "", deadline, prev_index
        )

    async def leadership_transfer(self, deadline: float, server_id: str | None = None) -> None:
        """Transfers leadership to a server, by default to the most current one. Raises `RaftError`."""
        future: asyncio.Future[str] = self._future()
        self._raft_loop.post(self._requests.transfer, future, server_id)
        if error := await self._wait(future, deadline, "leadership transfer"):
            raise RaftError(error)

    async def snapshot(self, *, keep_trailing: bool = True) -> Snapshot | None:
        """Writes a snapshot now and truncates the log. Returns None if there is nothing new."""
        return await self._raft_loop.run(self._snapshotter.take(keep_trailing=keep_trailing))

    async def damaged_snapshots(self) -> list[Path]:
        """Reads all snapshots, and returns the directories of the damaged ones. Raises `OSError`."""
        return await asyncio.to_thread(self._snapshots.damaged)

    async def open_snapshot(self) -> tuple[Snapshot, BinaryIO]:
        """Returns a snapshot that is not older than this call. Takes a new one if necessary.

        Raises `SnapshotError`, also if there is no state yet.
        """
        return await self._raft_loop.run(self._snapshotter.open())

    @asynccontextmanager
    async def writes_held(self, deadline: float) -> AsyncIterator[None]:
        """Waits until the whole log is applied here, and makes further proposals wait until the block ends.

        The state therefore stays the same while this server leads. Raises the same errors as `apply`.
        """
        with self._group_commit.held():
            await self._raft_loop.run(
                asyncio.sleep(0)
            )  # Raft has now appended all earlier proposals
            while self.applied_index < self.last_index:
                self._check_disk_space()
                if not self.is_leader:
                    raise LeadershipLost
                if self._loop.time() > deadline:
                    raise ApplyTimeout("restore")
                await asyncio.sleep(CATCH_UP_POLL_S)
            yield

    async def restore(self, index: int, source: BinaryIO, deadline: float) -> None:
        """Replaces the state of all servers by a snapshot, whose last index was `index` in its own cluster.

        Writes wait until it is done. Returns when a quorum has the snapshot. Raises `RestoreUndecided` if
        that is unknown at the deadline. After any other `RaftError`, nothing has changed.
        """
        self._check_disk_space()
        future: asyncio.Future[object] = self._future()
        with self._group_commit.held():
            await self._raft_loop.run(self._snapshotter.restore(index, source, future))
        try:
            await self._wait(future, deadline, "restore")
        except RaftError as error:
            raise RestoreUndecided(str(error)) from error

    # -- calls from the network, on Raft's loop

    async def serve(self, stream: PushStream) -> None:
        """Serves another server's connection until it ends."""
        await self._engine.transport.serve(stream, self)

    def handle(self, request: RaftRequest) -> asyncio.Future[tuple[RaftResponse | None, str]]:
        """Answers one request (`transport.RaftHandler`)."""
        may_elect = self._may_elect
        electable = True
        if may_elect and isinstance(request, RequestVoteRequest | RequestPreVoteRequest):
            electable = may_elect(request.candidate.decode("utf-8", "replace"))
        return self._engine.handle(request, electable=electable)

    async def install(
        self, request: InstallSnapshotRequest, chunks: AsyncIterator[bytes]
    ) -> tuple[RaftResponse | None, str]:
        """Receives a snapshot (`transport.RaftHandler`)."""
        return await self._snapshotter.install(request, chunks)

    def connection_lost(self, leader: str) -> None:
        """Reports that a leader's connection ended (`transport.RaftHandler`)."""
        self._engine.connection_lost(leader)

    # -- proposals

    def _future[T](self) -> asyncio.Future[T]:
        return self._loop.create_future()

    async def _wait[T](self, future: asyncio.Future[T], deadline: float, what: str) -> T:
        self._deadlines.add(future, deadline, what)
        return await future

    async def _propose(self, kind: LogType, data: bytes, deadline: float, what: str) -> object:
        if not self.is_leader:
            self._engine.running()
            raise NotLeader(self.leader)
        self._check_disk_space()
        if len(self._applier) + len(self._group_commit.proposals) >= PROPOSALS_MAX:
            raise RaftError("too many raft proposals in progress, try again later")
        future: asyncio.Future[object] = self._loop.create_future()
        started = self._loop.time()
        self._group_commit.add(Proposal(kind, data, future))
        self._metrics.incr(
            "consul.raft.apply" if kind is LogType.COMMAND else "consul.raft.barrier"
        )
        self._deadlines.add(future, deadline, what)
        result = await future
        self._metrics.sample("consul.raft.commitTime", (self._loop.time() - started) * 1000)
        return result

    def _check_disk_space(self) -> None:
        """Refuses proposals that cannot be written, unless leadership is being transferred."""
        full = self._engine.full
        if full is not None and not self._engine.is_transferring:
            raise DiskFull(str(full))

    async def _change(
        self,
        change: ConfigurationChange,
        server_id: str,
        address: str,
        deadline: float,
        prev_index: int,
    ) -> int:
        self._check_disk_space()
        work = self._requests.change(change, server_id, address, deadline, prev_index)
        return await self._raft_loop.run(work)
