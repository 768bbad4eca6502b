"""The leader's routine for all peerings: it dials, admits streams, and removes the data of ended peerings.

It follows `agent/consul/leader_peering.go`. A peering has at most one session, and its data are removed only
after that has ended. Nothing here loads protobuf until there is a peering.

After a reboot or a new leader, the dialer reconnects, and calls continue meanwhile with the stored imports.
Beside servers of Consul 1.16, the leader maintains the stream, whichever program it runs. Beside an older
Consul, a peering cannot be created, changed or deleted, but 1.14 and 1.15 have rules of their own
(docs/design/compatibility.md).
"""

import asyncio
import logging
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from proconsul.compat.capabilities import Capability
from proconsul.domain.log.messages import MessageType
from proconsul.domain.peering.types import DELETING, NameRequest, Peering
from proconsul.domain.system_metadata import SERVER_TOKEN
from proconsul.peering.tracker import PeerError, StreamFault, StreamTracker
from proconsul.rpc.blocking import next_change
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import load
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError
from proconsul.util.throttle import TokenBucket
lazy from proconsul.peering.dialer import keep_stream
lazy from proconsul.peering.importer import remove_imported
lazy from proconsul.peering.session import PeeringSession

log = logging.getLogger("proconsul.peering")

MEASURE_S = 5.0

# How often a dialer may open a stream. Each one costs a full export, and renews the limit for writes.
OPENINGS_PER_S = 0.5
OPENINGS_BURST = 5


class NotLeadingError(ProconsulError):
    """This server does not maintain the streams, or has just stopped."""


class PeeringStreams:
    """The sessions of all peerings. Each server has one instance, whose `run` is a leader routine."""

    def __init__(self, context: ServerContext, tracker: StreamTracker) -> None:
        self.context = context
        self.tracker = tracker
        self._peerings = context.store.peerings
        self.is_leading = False
        self._sessions: dict[str, tuple[PeeringSession, asyncio.Event]] = {}
        """By the ID of the peering. The event is set when the session has ended."""
        self._openings: dict[str, TokenBucket] = {}

    async def run(self) -> None:
        tasks: dict[str, asyncio.Task[None]] = {}
        with self._leading():
            async with TaskScope("peering") as scope:
                while True:
                    _, rows, watch = self._peerings.all()
                    tasks = {
                        row.id: tasks.get(row.id)
                        or scope.supervise(row.name, partial(self._maintain, row.id))
                        for row in rows
                    }
                    self.tracker.keep_only(tasks)
                    self._openings = {
                        key: row for key, row in self._openings.items() if key in tasks
                    }
                    self._measure(rows)
                    await next_change([watch], MEASURE_S if rows else None)

    def may_open(self, peering: Peering) -> bool:
        """Counts a stream that an authenticated dialer opens. Returns False if there were too many."""
        bucket = self._openings.setdefault(peering.id, TokenBucket(OPENINGS_PER_S, OPENINGS_BURST))
        return bucket.take(asyncio.get_running_loop().time())

    async def serve(
        self, peering: Peering, session: PeeringSession, first: bytes | None = None
    ) -> None:
        """Runs a session. It replaces the current one, whose connection may have failed unnoticed.

        Raises `NotLeadingError`, and the errors of the session and of Raft.
        """
        while present := self._sessions.get(peering.id):
            present[0].stop(None)
            await present[1].wait()
        if not self.is_leading:
            raise NotLeadingError("this server does not lead")
        ended = asyncio.Event()
        record = self.tracker.record(peering.id)
        self._sessions[peering.id] = session, ended
        try:
            await self.context.barrier()  # the importer compares with the writes of its predecessor
            record.connect()
            log.info("stream to a peer is open: peer=%s", peering.name)
            await session.run(first)
        finally:
            del self._sessions[peering.id]
            ended.set()
            self.report(peering, session.failure)

    def report(self, peering: Peering, error: PeerError | None) -> None:
        """Records why a peering has no stream. Only a new cause is logged."""
        row = self._peerings.with_id(peering.id).value
        if row is None or not self.is_leading:
            return
        record = self.tracker.record(row.id)
        record.fail(None if row.has_ended else error)
        if error and record.failure and record.failure.count == 1:
            log.warning("no stream to a peer: peer=%s cause=%s: %s", row.name, error.cause, error)

    @contextmanager
    def _leading(self) -> Iterator[None]:
        self.tracker.keep_only(())
        for row in self._peerings.all().value:
            if not row.is_dialer and self._peerings.stream_secret(row.id):
                waiting = PeerError(
                    StreamFault.NOT_DIALED, "the peer has not connected to this leader yet"
                )
                self.tracker.record(row.id).fail(waiting)
        self.is_leading = True
        try:
            yield
        finally:
            self.is_leading = False
            for session, _ in self._sessions.values():
                session.stop(NotLeadingError("this server does not lead any more"))
            self.tracker.keep_only(())
            self._measure([])

    async def _maintain(self, peering_id: str) -> None:
        """Follows one peering until its row is gone."""
        await load("proconsul.peering.dialer")
        is_clean = False
        while True:
            _, row, watch = self._peerings.with_id(peering_id)
            if row is None:
                return
            secret = self._peerings.stream_secret(peering_id)
            if row.has_ended:
                if row.state == DELETING or not is_clean:
                    await self._remove(row)
            elif not row.is_dialer:
                await self._ensure_server_token()
            elif secret:
                await self._dial(peering_id, secret)
            is_clean = row.has_ended
            await next_change([watch])

    async def _dial(self, peering_id: str, secret: str) -> None:
        """Keeps a stream open, until the peering has ended or has another secret."""
        async with TaskScope("peering") as scope:
            _ = scope.supervise("dialer", partial(keep_stream, self, peering_id, secret))
            while self._peerings.stream_secret(peering_id) == secret:
                await next_change([self._peerings.with_id(peering_id).watch])
            await self._session_ended(peering_id)  # it may have to tell the peer

    async def _session_ended(self, peering_id: str) -> None:
        while present := self._sessions.get(peering_id):
            await present[1].wait()

    async def _ensure_server_token(self) -> None:
        """With this token, servers request their certificate. Consul's leaders always write it."""
        context = self.context
        lacks_token = (
            context.config.acl.enabled and not context.store.metadata.row(SERVER_TOKEN).value
        )
        if lacks_token and context.raft_servers().has(Capability.SYSTEM_METADATA):
            await context.set_metadata(SERVER_TOKEN, str(uuid.uuid4()))

    async def _remove(self, peering: Peering) -> None:
        """A terminated row stays, so that the operator learns what has happened."""
        await self._session_ended(peering.id)
        await self.context.barrier()  # the session may have left a write in flight
        await remove_imported(self.context, peering)
        record = self.tracker.record(peering.id)
        record.imported = record.exported = ()
        if peering.state == DELETING:
            await self.context.apply(MessageType.PEERING_DELETE, NameRequest(peering.name))
        log.info("removed the data of an ended peering: peer=%s", peering.name)

    def _measure(self, rows: list[Peering]) -> None:
        metrics = self.context.metrics
        metrics.forget_gauges(("consul.peering",), with_labels=True)
        for row in rows:
            status = self.tracker.status(row.id)
            labels = (("peer_name", row.name), ("peer_id", row.id))
            metrics.gauge("consul.peering.healthy", int(status.is_connected), labels)
            metrics.gauge("consul.peering.exported_services", len(status.exported), labels)
