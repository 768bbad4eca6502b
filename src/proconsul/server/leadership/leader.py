"""What only the leader does, from winning an election to losing it (agent/consul/leader.go).

The routines themselves belong to the subsystems.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from proconsul.cluster.tags import NEW_LEADER_EVENT
from proconsul.gossip.core.serf import MemberEvent, MemberEventKind
from proconsul.raft.core.types import LeadershipLost
from proconsul.raft.node import RaftNode
from proconsul.runtime.scope import TaskScope
from proconsul.server import lost_state
from proconsul.server.context import ServerContext
from proconsul.server.health.readiness import Readiness
from proconsul.server.leadership.lan_reconciler import MemberReconciler
from proconsul.server.peers.gossip import ServerGossip
from proconsul.server.subsystem import Subsystem
from proconsul.telemetry.timing import timed
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.server")

BARRIER_S = 120.0
RETRY_S = 1.0
TRANSFER_S = 5.0
LEAD_AGAIN_S = 1.0
REASSERT_POLL_S = 0.02


class LeaderRoutines:
    """One term of leadership."""

    def __init__(
        self,
        context: ServerContext,
        raft: RaftNode,
        gossip: ServerGossip,
        readiness: Readiness,
        subsystems: Sequence[Subsystem],
    ) -> None:
        self._context = context
        self._raft = raft
        self._lan = gossip.lan
        self._readiness = readiness
        self._subsystems = subsystems
        self.members = MemberReconciler(context, gossip, raft, subsystems)
        self.is_over = False
        """If True, tasks of this term that still run must not change `readiness`."""

    async def run(self) -> None:
        """Prepares this server to lead, then runs all leader routines until cancelled."""
        name = self._context.config.identity.node_name.encode()
        try:
            await self._lan.user_event(NEW_LEADER_EVENT, name)
        except ProconsulError as error:
            log.warning("failed to broadcast new leader event: %s", error)
        await self._prepare()
        if self._readiness.is_empty:
            log.error("%s", lost_state.explain(self._context.datacenter))
            self.establish(established=True)
            await asyncio.Future()  # a restore or a promotion starts the routines again
        is_primary = self._context.config.identity.is_primary
        async with TaskScope("leader") as scope:
            for subsystem in self._subsystems:
                for routine, work in subsystem.routines(is_primary=is_primary).items():
                    _ = scope.supervise(routine, work)
            self.establish(established=True)
            try:
                await self.members.run()
            finally:
                self.establish(established=False)

    def establish(self, *, established: bool) -> None:
        """Allows `consistent` reads, or holds them back."""
        if not self.is_over:
            self._readiness.establish(established=established)

    async def _prepare(self) -> None:
        """Applies all earlier writes, and writes the rows that the subsystems need.

        If that fails, hands leadership to another server. As long as none takes it, tries again.
        """
        while True:
            try:
                with timed(self._context.metrics, "consul.leader.barrier"):
                    await self._raft.catch_up(asyncio.get_running_loop().time() + BARRIER_S)
                self._context.membership.refresh()  # a promotion in the log replaces these routines
                is_empty = await lost_state.is_empty_primary(self._context)
                if self.is_over:
                    await asyncio.Future()  # the cancellation is pending
                self._readiness.is_empty = is_empty
                self._readiness.became_whole()
                for subsystem in self._subsystems:
                    if prepare := subsystem.prepare_restore if is_empty else subsystem.prepare:
                        await prepare()
            except (ProconsulError, TimeoutError) as error:
                log.error("failed to establish leadership: %s", error)
                await self._give_up_leadership()
                await asyncio.sleep(RETRY_S)
            else:
                return

    async def _give_up_leadership(self) -> None:
        try:
            await self._raft.leadership_transfer(asyncio.get_running_loop().time() + TRANSFER_S)
        except (ProconsulError, TimeoutError) as error:
            log.error("failed to transfer leadership: %s", error)


class ServerLeadership:
    """Starts the leader routines when this server wins an election, and ends them when it loses."""

    def __init__(
        self, scope: TaskScope, readiness: Readiness, new_routines: Callable[[], LeaderRoutines]
    ) -> None:
        self._scope = scope
        self._readiness = readiness
        self._new_routines = new_routines
        self.leader_routines: LeaderRoutines | None = None
        """The routines of the current term; None while another server leads."""
        self._task: asyncio.Future[None] | None = None
        self._begun = asyncio.Event()
        self._ended = False

    def begin(self) -> None:
        """Lets the routines begin. A single server wins its election before its gossip pools have started."""
        self._begun.set()

    def end(self) -> None:
        """Starts no more routines, because the server stops."""
        self._ended = True

    def changed(self, is_leader: bool) -> None:
        """Raft calls this when the server wins or loses leadership."""
        if is_leader:
            if not self._ended:
                log.info("cluster leadership acquired")
                self._start_leader_routines()
        elif self.leader_routines is not None:
            log.info("cluster leadership lost")
            self.leader_routines.is_over = True
            self.leader_routines = None
            self._readiness.lead_no_more()
            if self._task is not None:
                self._task.cancel()
                self._task = None

    def restart(self) -> None:
        """Starts the routines again if this server leads, because a datacenter was promoted."""
        if self._task is not None and not self._ended:
            self._readiness.establish(established=False)
            self._start_leader_routines()

    def members_changed(self, event: MemberEvent) -> None:
        """Is called when verified members of the LAN pool joined, failed, left, or were reaped."""
        if self.leader_routines is not None:
            for member in event.members:
                self.leader_routines.members.changed(
                    member, reaped=event.kind is MemberEventKind.REAP
                )

    def _start_leader_routines(self) -> None:
        if self.leader_routines is not None:
            self.leader_routines.is_over = True
        if self._task is not None:
            self._task.cancel()
        self._readiness.is_whole = False
        self.leader_routines = self._new_routines()
        self._task = self._scope.spawn("leader", self._lead(self.leader_routines, self._task))

    async def _lead(
        self, leader_routines: LeaderRoutines, previous: asyncio.Future[None] | None
    ) -> None:
        await self._begun.wait()
        if previous is not None:
            await asyncio.wait([previous])
        while self.leader_routines is leader_routines:
            try:
                await leader_routines.run()
            except (ProconsulError, TimeoutError) as error:
                log.error("leader loop failed, starting again: %s", error)
            except Exception:
                # A leader that does not run its routines would be worse than no leader.
                log.exception("leader loop failed, starting again")
            await asyncio.sleep(LEAD_AGAIN_S)

    # -- when the state is replaced ----------------------------------------------------------

    @contextmanager
    def not_ready(self) -> Iterator[None]:
        """Holds `consistent` reads back while the state is replaced, and until the routines have begun again.

        If the block raises, the state has not changed, and the routines continue.
        """
        leader_routines = self.leader_routines
        was_established = self._readiness.is_established
        self._readiness.is_established = False
        try:
            yield
        except BaseException:
            if leader_routines is not None and was_established:
                leader_routines.establish(established=True)
            raise

    async def reassert(self) -> None:
        """Begins the routines again, because the state was replaced. Returns once they run.

        Raises `LeadershipLost`.
        """
        leader_routines = self.leader_routines
        task = self._task
        if leader_routines is None or task is None:
            raise LeadershipLost
        task.cancel()
        try:
            await asyncio.wait([task])
        finally:  # also if the caller is cancelled: a leader must have its routines
            if self.leader_routines is leader_routines and not self._ended:
                self._start_leader_routines()
        if self.leader_routines in (None, leader_routines):
            raise LeadershipLost
        while not self._readiness.is_established:
            if self.leader_routines is None:
                raise LeadershipLost
            await asyncio.sleep(REASSERT_POLL_S)
