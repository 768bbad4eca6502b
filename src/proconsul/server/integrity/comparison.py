"""Compares this server's state with that of the others, at checkpoints in the log (docs/design/consensus.md).

Each server fetches the others' digests and decides only about itself, so no request can stop a server.

A server trusts only connections that it has dialled to members of its Raft configuration.
`Status.StateDigest` needs a server's certificate and a value derived from the checkpoint's key. That key is
only in the log, so a digest cannot confirm a guessed secret. Only builds with the same version, capabilities
and `DIGEST_VERSION` compare. Only servers that can vote count towards the quorum. A read replica can confirm
a sole voter, but replicas never outvote one.

An election does not postpone a checkpoint. Checkpoints are rarer while the state is unchanged. It counts as
unchanged if it has had no command but coordinates and the notes about snapshots.

The majority can be wrong, for example after a faulty leader has sent its snapshot to a follower. A snapshot
of Consul can make a replica really differ: it lacks the derived data, and 1.8.7 saves only one auth method.
"""

import asyncio
import logging
from collections.abc import Collection, Sequence
from hashlib import sha256

from proconsul import VERSION
from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import THIS_BUILD
from proconsul.domain.base import decode, encode
from proconsul.domain.operator.standing import INTACT
from proconsul.raft.node import RaftNode
from proconsul.rpc import methods
from proconsul.rpc.methods.operator import StateDigest, StateDigestRequest
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime import scheduler
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scope import run_concurrently
from proconsul.server.context import APPLY_S, ServerContext
from proconsul.server.health.readiness import Readiness
from proconsul.server.integrity.quarantine import Quarantine
from proconsul.server.integrity.scrub import scrub_snapshots
from proconsul.server.network import ServerNetwork
from proconsul.server.standing.keeper import Standing
from proconsul.server.subsystem import Subsystem
from proconsul.state.digest import DIGEST_VERSION, Digests, digest
from proconsul.telemetry.timing import timed
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import Steps
from proconsul.wire.raft import Suffrage

log = logging.getLogger("proconsul.server")

INTERVAL_S = 300.0
IDLE_FACTOR = 12
"""The interval is this many times as long while the state is the one that was last found equal."""
TICK_S = 10.0
POLL_S = 2.0
POLLS_MAX = 60
CALL_S = 3.0
SCHEME = f"{DIGEST_VERSION}/{VERSION}/{THIS_BUILD.capabilities.to_tag()}"
CHECKPOINT = b"digest:"
"""The data of a checkpoint's barrier begin with this. Random bytes follow."""


def majority(reports: Sequence[StateDigest], voters: Collection[str]) -> Digests | None:
    """Returns the digests that a working quorum shares, if any. A single server never outvotes another."""
    votes = {r.server_id: r.tables for r in reports if r.can_vote and r.server_id in voters}
    states = [tables for tables in votes.values() if tables]
    agreed = next((tables for tables in states if 2 * states.count(tables) > len(voters)), None)
    # A read replica can confirm the state of a sole voter.
    sharing = {report.server_id for report in reports if report.tables == agreed}
    return agreed if len(sharing) > 1 else None


def _differing_tables(ours: Digests, theirs: Digests) -> str:
    return ", ".join(name for name in sorted(ours) if ours[name] != theirs.get(name))


class ReplicaComparison:
    """Proposes checkpoints while this server leads, and takes part in those of any leader."""

    def __init__(
        self,
        context: ServerContext,
        raft: RaftNode,
        readiness: Readiness,
        network: ServerNetwork,
        standing: Standing,
    ) -> None:
        self._context = context
        self._raft = raft
        self._readiness = readiness
        self._network = network
        self._standing = standing
        self._quarantine = Quarantine(context, raft, standing)
        self._clock = asyncio.get_running_loop().time
        self.due_at = self._clock() + INTERVAL_S
        """When this server proposes the next checkpoint if it leads, unless the state is unchanged."""
        self._checkpoint = (-1, 0)
        """The index of the last checkpoint, and the store's `data_changes` at that index."""
        self.verified_index = 0
        """The last checkpoint at which this server's state equalled that of a quorum."""
        self._digests: dict[str, Digests] = {}
        """The result for the last checkpoint, by its ID."""
        self._task: asyncio.Future[None] | None = None
        raft.watch_barriers(self._barrier_applied)

    def subsystem(self) -> Subsystem:
        """Returns the endpoint and the loops, including the one that verifies snapshot files."""
        return Subsystem(
            [Endpoint(methods.STATUS_STATE_DIGEST, Cost.POINT, self._serve, needs_token=False)],
            loops={
                "checkpoints": self._run,
                "scrub": lambda: scrub_snapshots(self._context, self._raft),
            },
        )

    async def _run(self) -> None:
        context = self._context
        while True:
            await context.integrity.refresh()
            await next_poll(TICK_S)
            try:
                context.integrity.keep_differences(self._members())
                if context.is_leader and self._is_due() and self._peers():
                    data = CHECKPOINT + context.rng.randbytes(32)
                    await self._raft.barrier(self._clock() + APPLY_S, data)
            except ProconsulError as error:
                log.debug("failed to propose a checkpoint: %s", error)

    def _is_due(self) -> bool:
        is_idle = self._checkpoint == (self.verified_index, self._context.store.data_changes)
        delay_s = (IDLE_FACTOR - 1) * INTERVAL_S if is_idle else 0.0
        return self._clock() >= self.due_at + delay_s

    def _members(self) -> set[str]:
        return {peer.id for peer in self._raft.configuration()[0].servers}

    def _peers(self) -> list[ServerMeta]:
        """Returns the other servers in Raft that compute digests."""
        others = self._members() - {self._context.config.identity.node_id}
        servers = self._network.gossip.servers_for(self._raft.configuration()[0].servers)
        return [s for s in servers if s.id in others and s.has(Capability.DIGESTS)]

    def _barrier_applied(self, index: int, data: bytes) -> None:
        """Freezes the state at a checkpoint, unless it is an old one in a log that is being replayed."""
        is_current = self._readiness.has_caught_up() or self._raft.is_quarantined
        if not (data.startswith(CHECKPOINT) and is_current) or self._context.is_stopping:
            return
        self.due_at = self._clock() + INTERVAL_S
        self._checkpoint = index, self._context.store.data_changes
        if self._task is not None:
            self._task.cancel()
        steps = digest(self._context.store.tables, data)
        work = self._compare(index, sha256(data).hexdigest(), steps)
        self._task = self._context.spawn("digest", work)

    async def _compare(self, index: int, checkpoint: str, steps: Steps[Digests]) -> None:
        with timed(self._context.metrics, "consul.server.integrity.digest"):
            ours = await scheduler.run_in_background(steps)
        self._digests = {checkpoint: ours}
        for _ in range(POLLS_MAX):
            await asyncio.sleep(POLL_S)
            try:
                if await self._poll(index, checkpoint, ours):
                    return
            except ProconsulError:
                return  # Raft has stopped

    async def _poll(self, index: int, checkpoint: str, ours: Digests) -> bool:
        """Asks all peers, and acts on their digests. Returns True if asking again would add nothing."""
        peers = self._peers()
        responses = await run_concurrently("digests", [self._fetch(p, checkpoint) for p in peers])
        reports = [self._report(checkpoint)]
        for peer, report in zip(peers, responses, strict=True):
            if report is not None and report.scheme == SCHEME:
                reports.append(report)
                self._note(index, peer, ours, report.tables)
        servers = self._raft.configuration()[0].servers
        agreed = majority(reports, {s.id for s in servers if s.suffrage is Suffrage.VOTER})
        if agreed is not None:
            self._decide(index, ours, agreed)
        is_pending = not all(report.tables for report in reports)
        if agreed is None:
            return not is_pending and all(responses)
        return agreed != ours or not is_pending

    def _note(self, index: int, peer: ServerMeta, ours: Digests, theirs: Digests | None) -> None:
        alerts = self._context.integrity
        if theirs == ours:
            alerts.keep_differences(self._members() - {peer.id})
        elif theirs:
            names = " and ".join(sorted((self._context.config.identity.node_name, peer.node)))
            tables = _differing_tables(ours, theirs)
            message = f"the states of the servers {names} differ at index {index}, in: {tables}"
            alerts.note_difference(peer.id, message)

    def _decide(self, index: int, ours: Digests, agreed: Digests) -> None:
        if agreed == ours:
            self.verified_index = index
            self._context.metrics.gauge("consul.server.integrity.verifiedIndex", index)
            self._quarantine.lift()
            return
        reason = (
            f"the state of the server {self._context.config.identity.node_name} differed from that"
            f" of the majority at index {index}, in: {_differing_tables(ours, agreed)}"
        )
        # It has its own task, because the next checkpoint cancels this one.
        _ = self._context.spawn("quarantine", self._quarantine.enter(reason))

    async def _fetch(self, peer: ServerMeta, checkpoint: str) -> StateDigest | None:
        """Returns None if the server does not respond, or if another one has its address."""
        request = encode(StateDigestRequest(checkpoint))
        try:
            response = await self._network.connections.rpc(
                peer.destination, methods.STATUS_STATE_DIGEST.name, request, self._clock() + CALL_S
            )
            report = decode(response, StateDigest)
        except ProconsulError, TimeoutError:
            return None
        return report if report.server_id == peer.id else None

    async def _serve(self, request: StateDigestRequest, _call: Call) -> StateDigest:
        return self._report(request.checkpoint)

    def _report(self, checkpoint: str) -> StateDigest:
        raft = self._raft
        is_impaired = raft.abstains or raft.is_quarantined or self._context.stall.reason
        return StateDigest(
            server_id=self._context.config.identity.node_id,
            scheme=SCHEME,
            tables=self._digests.get(checkpoint),
            can_vote=self._standing.disk == INTACT and not is_impaired,
        )
