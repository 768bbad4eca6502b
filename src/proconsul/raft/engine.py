"""The engine of a `RaftNode`. It executes the machine's outputs and reports the results back.

A worker thread makes changes durable, with one transaction and one sync for everything that is waiting.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any, cast

from msgspec import Struct

from proconsul.raft.applier import Applier
from proconsul.raft.core.machine import Raft
from proconsul.raft.core.types import (
    Diverged,
    Forked,
    LeaderChanged,
    RaftError,
    RaftEvent,
    RaftOutput,
    Reply,
    Role,
    RoleChanged,
    Send,
    SendMode,
    Transferred,
    Verified,
)
from proconsul.raft.errors import Halted, WriteHeldUp
from proconsul.raft.freshness import ReplicaFreshness
from proconsul.raft.store import DiskFull, RaftStore
from proconsul.raft.transport import Transport
from proconsul.runtime.loops import EventLoop, settle
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import WorkerPool
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from proconsul.wire.raft import (
    AppendEntriesRequest,
    InstallSnapshotRequest,
    RaftRequest,
    RaftResponse,
    RequestPreVoteRequest,
)

log = logging.getLogger("proconsul.raft")

_DISK_FULL_TOKEN = "disk full"
DISK_FULL_RETRY_S = 0.5
"""How often to check whether a full disk has space again."""
TRANSFER_PAUSE_S = 5.0
"""The pause after an attempt to transfer leadership. Callers get the full disk as their error in the
meantime."""

_REPLICATION = "consul.raft.replication"
APPLIED_POLL_S = 0.01
"""How often `until_applied` checks. It runs only before a stop, or for a downgraded follower."""
LEADER_PROBE_DELAYS_S = (0.0, 0.02, 0.1, 0.5)
"""The pauses before each attempt to connect to the host of a leader that may be gone."""


class Hooks(Struct):
    """Callbacks on the state machine's event loop, in order with the entries that it applies."""

    on_leadership: Callable[[bool], None] | None = None
    on_leader: Callable[[str, str], None] | None = None
    on_failure: Callable[[Exception], None] | None = None
    on_fork: Callable[[int], None] | None = None


class Engine:
    """Runs one machine. `core` is available after `start`."""

    def __init__(
        self,
        scope: TaskScope,
        transport: Transport,
        store: RaftStore,
        applier: Applier,
        hooks: Hooks,
        metrics: Metrics,
        main_loop: EventLoop,
    ) -> None:
        """`main_loop` is the event loop of the state machine and of the hooks."""
        self._main_loop = main_loop
        self.scope = scope
        self.transport = transport
        self.applier = applier
        self._store = store
        self._hooks = hooks
        self._metrics = metrics
        self.disk = WorkerPool("raft-disk")
        self.now: Callable[[], float] = lambda: asyncio.get_running_loop().time()
        """Returns the time on the machine's clock."""
        self.core: Raft | None = None
        self.send_snapshot: Callable[[Send], Coroutine[Any, Any, None]] | None = None
        self._unwritten: list[RaftOutput] = []
        self._writing = self._pumping = self._leading = False
        self._probing: set[str] = set()
        """The addresses of leaders that may be gone."""
        self._timer: asyncio.Handle | None = None
        self._timer_at = 0.0
        self._failure: Exception | None = None
        self.full: DiskFull | None = None
        """The reason why nothing can be written at present."""
        self.freshness = ReplicaFreshness(0.0)
        self.is_transferring = False
        """True while another server is asked to lead for that reason."""
        self._transfer_at = 0.0
        self._retry: asyncio.TimerHandle | None = None
        self._is_draining = False
        self.stopped = False
        """True if it was closed or halted."""

    def start(self, core: Raft) -> None:
        """Starts the machine."""
        self.core = core
        self.now = asyncio.get_running_loop().time  # looking up the loop costs a system call
        self.freshness = ReplicaFreshness(self.now())
        core.start(self.now())
        self.pump()

    async def aclose(self) -> None:
        """Stops, and finishes the present write."""
        self.stopped = True
        for timer in (self._timer, self._retry):
            if timer is not None:
                timer.cancel()
        await self.scope.aclose()
        await self.transport.aclose()
        await self.disk.drain()
        self.applier.fail_all(Halted("raft is shut down"))
        await asyncio.to_thread(self._store.close)
        self._leave_leadership()

    async def until_applied(self, index: int, timeout_s: float) -> None:
        """Returns once the state machine has reached an index. Raises `TimeoutError` or `Halted`."""
        async with asyncio.timeout(timeout_s):
            while self.running() and self.applier.index < index:  # noqa: ASYNC110 - rare, and brief
                await asyncio.sleep(APPLIED_POLL_S)

    async def drain(self, timeout_s: float) -> None:
        """Refuses further entries that need a feature, and waits until those in the log are applied.

        Raises `TimeoutError` or `Halted`.
        """
        state = self.running().state
        self._is_draining = True
        for index in range(
            state.log.last_index, max(self.applier.index, state.log.snapshot_index), -1
        ):
            if state.config.features_needed(state.log.get(index).data):
                await self.until_applied(index, timeout_s)
                return

    def _needs_features(self, request: RaftRequest) -> bool:
        needed = self.running().state.config.features_needed
        entries = request.entries if isinstance(request, AppendEntriesRequest) else None
        return any(needed(entry.data) for entry in entries or ())

    def halt(self, error: Exception) -> None:
        """Stops voting and answering, because the disk or the state machine has failed."""
        if self.stopped:
            return
        self._failure = error
        self.stopped = True
        if self._timer is not None:
            self._timer.cancel()
        self.applier.fail_all(Halted(f"raft halted: {error}"))
        self._leave_leadership()
        if self._hooks.on_failure is not None:
            self._main_loop.post(self._hooks.on_failure, error)

    def _leave_leadership(self) -> None:
        if self._leading:
            self._leading = False
            self._notify_leadership()

    def _notify_leadership(self) -> None:
        if self._hooks.on_leadership is not None:
            self._main_loop.post(self._hooks.on_leadership, self._leading)

    def running(self) -> Raft:
        """Returns the machine. Raises `Halted`."""
        if self._failure is not None:
            raise Halted(f"raft halted: {self._failure}")
        if self.core is None or self.stopped:
            raise Halted("raft is not running")
        return self.core

    def pump(self) -> None:
        """Executes all outputs of the machine. Callbacks may call it again."""
        core = self.core
        if self._pumping or self.stopped or core is None:
            return
        self._pumping = True
        try:
            while not self.stopped and (out := core.take_output()) is not None:
                self._execute(out)
        finally:
            self._pumping = False
        if not self.stopped:
            self._arm_timer(core.get_timer())

    def _execute(self, out: RaftOutput) -> None:
        self._dispatch(out.send)
        if not self._store.blocking:
            self._store.write([out])
            self._on_durable([out])
        elif out.send_durable or out.writes:
            self._unwritten.append(out)
            self._write()
        if out.commit_index:
            self.applier.committed(out.commit_index)
        for event in out.events:
            self._on_event(event)

    def _write(self) -> None:
        """Passes everything that waits to the disk thread as one transaction, unless it is busy."""
        if self._writing or self._retry is not None or not self._unwritten or self.stopped:
            return
        batch, self._unwritten = self._unwritten, []
        if not any(out.writes for out in batch):
            self._on_durable(batch)
            return
        self._writing = True
        self.disk.post(partial(self._write_on_disk_thread, batch, EventLoop(), self.now()))

    def _write_on_disk_thread(
        self, batch: list[RaftOutput], loop: EventLoop, started: float
    ) -> None:
        """Writes on the disk thread. Posting the result directly is faster than a future."""
        error: Exception | None = None
        try:
            self._store.write(batch)
            self._store.note_committed(self.applier.index, self.applier.term)
        except Exception as failure:  # noqa: BLE001 - handled on Raft's loop
            error = failure
        loop.post(self._after_write, error, batch, started)

    def _after_write(
        self, error: Exception | None, batch: list[RaftOutput], started: float
    ) -> None:
        self._writing = False
        name = "leader.dispatchLog" if self._leading else "rpc.appendEntries.storeLogs"
        self._metrics.sample(f"consul.raft.{name}", (self.now() - started) * 1000)
        if self.stopped:
            return
        if isinstance(error, DiskFull):
            self._unwritten[:0] = batch
            self._wait_for_disk_space(error)
            return
        if error is not None:
            log.error("raft halted: %s", error)
            self.halt(error)
            return
        if self.full is not None:
            log.warning("the disk of the raft log has space again: writes are accepted")
            self.full = None
        self._on_durable(batch)
        self._write()
        self.pump()

    def _wait_for_disk_space(self, error: DiskFull) -> None:
        """Repeats the same batch until the disk has space, and asks another server to lead in the meantime.

        Waiting callers get an error which says that the write may still happen.
        """
        if self.full is None:
            log.error("%s", error)
        self.full = error
        self.applier.fail_uncommitted(WriteHeldUp(str(error)))
        self._retry = asyncio.get_running_loop().call_later(DISK_FULL_RETRY_S, self._retry_write)
        if self._leading and self.now() >= self._transfer_at:
            try:
                self.running().transfer(_DISK_FULL_TOKEN, None, self.now())
                self.is_transferring = True
            except RaftError as reason:
                log.debug("leadership stays here: %s", reason)
        self.running().disk_filled(self.now())
        self.pump()

    def _retry_write(self) -> None:
        self._retry = None
        self._write()

    def _refuses(self, request: RaftRequest) -> bool:
        """Returns True if the request needs the full disk.

        Heartbeats do not need it, and a leader must still notice that it was deposed.
        """
        if self.full is None or self._leading or isinstance(request, InstallSnapshotRequest):
            return False
        return not (isinstance(request, AppendEntriesRequest) and request.is_heartbeat)

    def _on_durable(self, batch: list[RaftOutput]) -> None:
        for out in batch:
            self._dispatch(out.send_durable)
        self.running().persisted(batch[-1].seq, self.now())

    def _dispatch(self, sends: list[Send | Reply]) -> None:
        for item in sends:
            if isinstance(item, Reply):
                token = item.token
                if isinstance(token, asyncio.Future) and not token.done():
                    token.set_result((item.response, item.error))
            elif item.channel is SendMode.PIPELINE:
                assert isinstance(item.request, AppendEntriesRequest)
                self.transport.append(
                    self.scope, item.server_id, item.address, item.request, self._timed(item)
                )
            elif item.channel is SendMode.DIRECT:
                _ = self.scope.spawn("call", self._call(item))
            elif self.send_snapshot is not None:
                _ = self.scope.spawn("send snapshot", self.send_snapshot(item))

    def _on_event(self, event: RaftEvent) -> None:
        match event:
            case RoleChanged(role, term):
                log.info("entering %s state, term %d", role.value.lower(), term)
                self._metrics.incr(f"consul.raft.state.{role.value.lower()}")
                was = self._leading
                self._leading = role is Role.LEADER
                if was and role is not Role.LEADER:
                    self.freshness = ReplicaFreshness(self.now())
                    self.applier.lost_leadership()
                if was is not self._leading:
                    self._notify_leadership()
            case LeaderChanged(leader):
                if self._hooks.on_leader is not None:
                    self._main_loop.post(self._hooks.on_leader, *(leader or ("", "")))
            case Diverged(index, term):
                log.warning(
                    "the snapshot that was restored on this server (up to %d, term %d) never reached "
                    "a quorum: fetching the leader's state instead; repeat the restore if you still "
                    "want it", index, term,
                )  # fmt: skip
                self.applier.rebuild(event)
            case Forked(index):
                if self._hooks.on_fork is not None:
                    self._main_loop.post(self._hooks.on_fork, index)
            case Verified(token, ok):
                for future in cast("Sequence[asyncio.Future[bool]]", token):
                    settle(future, ok)
            case Transferred(token, error):
                if token is _DISK_FULL_TOKEN:
                    self.is_transferring = False
                    self._transfer_at = self.now() + TRANSFER_PAUSE_S if error else 0.0
                if isinstance(token, asyncio.Future):
                    settle(token, error)

    def _arm_timer(self, at: float | None) -> None:
        if self._timer is not None:
            # Not `TimerHandle.when`, which uvloop lacks for times in the past.
            if at is not None and self._timer_at <= at and not self._timer.cancelled():
                return  # the timer is early, does nothing and is set again, which is cheaper than moving it
            self._timer.cancel()
            self._timer = None
        if at is not None:
            self._timer = asyncio.get_running_loop().call_at(at, self._on_timer)
            self._timer_at = at

    def _on_timer(self) -> None:
        self._timer = None
        if self.stopped:
            return
        core = self.running()
        now = self.now()
        at = core.get_timer()
        if at is not None and now >= at:
            core.handle_timer(now, can_persist=self.full is None)
        self.pump()

    def done(self, rid: int) -> Callable[[RaftResponse | None], None]:
        """Returns the callback for the response to request `rid`. It gets None if the request failed."""

        def done(response: RaftResponse | None) -> None:
            if self.stopped or self.core is None:
                return
            if response is None:
                self.core.failed(rid, self.now())
            else:
                self.core.response(rid, response, self.now())
            self.pump()

        return done

    def _timed(self, send: Send) -> Callable[[RaftResponse | None], None]:
        """Returns `done`, extended by a metric of the follower's response time with hashicorp/raft's name."""
        done = self.done(send.rid)
        request = send.request
        started = self.now()
        if not isinstance(request, AppendEntriesRequest):
            return done
        entries = len(request.entries or ())
        follower = send.server_id

        def on_response(response: RaftResponse | None) -> None:
            if response is not None:
                took_ms = (self.now() - started) * 1000
                metrics = self._metrics
                labels = (("peer_id", follower),)
                if request.is_heartbeat:
                    metrics.sample(f"{_REPLICATION}.heartbeat", took_ms, labels)
                else:
                    metrics.sample(f"{_REPLICATION}.appendEntries.rpc", took_ms, labels)
                if entries:
                    metrics.incr(f"{_REPLICATION}.appendEntries.logs", entries, labels)
            done(response)

        return on_response

    async def _call(self, send: Send) -> None:
        assert send.request is not None
        done = self._timed(send)
        response: RaftResponse | None = None
        try:
            response = await self.transport.call(
                send.server_id, send.address, send.request, self._timeout_s(send.request)
            )
        except (ProconsulError, OSError, TimeoutError) as error:
            log.debug(
                "%s to %s at %s failed: %s", type(send.request).__name__, send.server_id,
                send.address, str(error) or "timeout",
            )  # fmt: skip
        done(response)

    def _timeout_s(self, request: RaftRequest) -> float | None:
        """Returns the timeout for the response in seconds; None for the default.

        The responses to these requests are useless once the next election has begun.
        """
        if isinstance(request, AppendEntriesRequest | RequestPreVoteRequest):
            return self.running().state.config.heartbeat_timeout_s
        return None

    def connection_lost(self, leader: str) -> None:
        """Checks whether the leader's process is gone, because a connection from its address has ended."""
        if self.stopped or leader in self._probing or self.core is None:
            return
        known = self.core.state.leader
        if known is not None and known[1] == leader:
            self._probing.add(leader)
            _ = self.scope.spawn("probe the leader", self._probe_leader(leader))

    async def _probe_leader(self, leader: str) -> None:
        """Connects to the leader several times.

        A crash closes sockets one by one, and a live leader soon calls.
        """
        try:
            for pause_s in LEADER_PROBE_DELAYS_S:
                await asyncio.sleep(pause_s)
                gone = await self.transport.refuses(leader)
                if self.stopped or self.core is None:
                    return
                known = self.core.state.leader
                if known is None or known[1] != leader:
                    return
                if gone:
                    log.warning("leader at %s is gone: nothing listens there any more", leader)
                    self.core.leader_died(leader, self.now())
                    self.pump()
                    return
        finally:
            self._probing.discard(leader)

    def handle(
        self, request: RaftRequest, *, electable: bool = True
    ) -> asyncio.Future[tuple[RaftResponse | None, str]]:
        """Answers another server's request. A candidate that is not `electable` gets no vote."""
        future: asyncio.Future[tuple[RaftResponse | None, str]]
        future = asyncio.get_running_loop().create_future()
        if self.stopped or self.core is None:
            future.set_result((None, "raft is shut down"))
            return future
        if isinstance(request, AppendEntriesRequest) and request.term >= self.core.state.term:
            self._note_leader(request)
        if self._refuses(request):
            future.set_result((None, str(self.full)))
        elif self._is_draining and self._needs_features(request):
            future.set_result((None, "raft is shutting down"))
        else:
            self.core.request(future, request, self.now(), electable=electable)
            self.pump()
        return future

    def _note_leader(self, request: AppendEntriesRequest) -> None:
        known = self.freshness
        now = self.now()
        if request.is_heartbeat:
            self.freshness = known.after_heartbeat(now)
        else:
            self.freshness = known.after_append(request.leader_commit, self.applier.index, now)
