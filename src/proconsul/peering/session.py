"""One open stream to a peer. Dialer and acceptor behave alike here (`HandleStream` in Consul).

Each side subscribes to the other's resources, and acknowledges or refuses each one that it receives.
Receiving never waits for sending, so two busy peers cannot deadlock.
"""

import asyncio
import itertools
import time
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from functools import partial

from proconsul.domain.catalog.types import SIDECAR_SUFFIX
from proconsul.domain.errors import DomainError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.peering import resources as r
from proconsul.domain.peering.types import DELETING, Peering, TerminateRequest
from proconsul.peering.exporter import Exporter
from proconsul.peering.importer import Importer
from proconsul.peering.protocol import MESSAGE_BYTES_MAX, ResourceStream, decode, diagnose
from proconsul.peering.tracker import PeerError, StreamFault, StreamRecord, note_outcome, sanitized
from proconsul.proto import peerstream_pb2 as pb
from proconsul.rpc.blocking import next_change
from proconsul.rpc.grpc.call import GrpcError, Status
from proconsul.runtime.backoff import RateLimiter
from proconsul.runtime.channel import Channel
from proconsul.runtime.scheduler import checkpoint
from proconsul.runtime.scope import TaskScope
from proconsul.server.context import ServerContext
from proconsul.util.lru import store_newest

HEARTBEAT_S = 15.0
SILENCE_S = 60.0
TERMINATION_S = 2.0
"""How long a deletion waits for the peer to close the stream."""
MESSAGES_PER_S = 2000
UNACKNOWLEDGED_MAX = 4096
"""Beyond this many, the oldest acknowledgements are dropped. Only the status depends on them."""
NONCE_CHARS_MAX = 64

_NAMES = {
    r.SERVICE_URL: "",
    r.SERVICE_LIST_URL: "(list of services)",
    r.TRUST_BUNDLE_URL: "(trust bundle)",
    r.SERVER_ADDRESSES_URL: "(addresses)",
}
"""How the status names each type of resource. A service has its own name."""


class PeeringSession:
    """Serves an authenticated stream, as long as the peering is active and keeps its secret."""

    def __init__(
        self,
        context: ServerContext,
        peering: Peering,
        secret: str,
        link: ResourceStream,
        record: StreamRecord,
        half_close: Callable[[], None] = lambda: None,
    ) -> None:
        """`half_close` closes the dialer's direction. After a deletion, Consul's acceptor waits for that."""
        self._context = context
        self._peering = peering
        self._secret = secret
        self._peerings = context.store.peerings
        self._link = link
        self._record = record
        self._half_close = half_close
        self._exporter = Exporter(context, peering)
        self._importer = Importer(context, peering)
        self._sending = asyncio.Lock()
        self._replies = Channel[pb.Request](UNACKNOWLEDGED_MAX)
        self._nonces = itertools.count(1)
        self._unacknowledged: dict[str, str] = {}
        """The names of the resources that we have sent, by nonce."""
        self._outcome: asyncio.Future[Exception | None] = asyncio.Future()
        self._is_deleted = False
        self.failure: PeerError | None = PeerError(StreamFault.CLOSED, "the connection was closed")
        """Why the stream has ended, once it has. It is None if `run` has returned."""

    def stop(self, error: Exception | None) -> None:
        """Makes `run` raise the error, or return. Only the first call counts."""
        if not self._outcome.done():
            error = None if self._is_deleted else error
            self._outcome.set_result(error)
            self.failure = diagnose(error) if error else None

    async def run(self, first: bytes | None = None) -> None:
        """Returns if the peering has ended or the stream is outdated, and raises if the stream fails.

        `first` is a message that the caller has received already.
        """
        senders = self._send_requests, self._send_heartbeats, self._export
        async with TaskScope("peer-stream") as scope:
            for work in (self._watch_peering, *senders, partial(self._receive, first)):
                _ = scope.spawn("session", self._until_stopped(work))
            if error := await self._outcome:
                raise error

    async def _until_stopped(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except Exception as error:  # noqa: BLE001 - `run` raises it
            self.stop(error)
        self.stop(None)

    def _is_valid(self) -> bool:
        return self._peerings.stream_secret(self._peering.id) == self._secret

    async def _watch_peering(self) -> None:
        while self._is_valid():
            await next_change([self._peerings.all().watch])
        # A row that has vanished was lost in a restore, which must not end the peering for the peer.
        if (row := self._peerings.with_id(self._peering.id).value) and row.state == DELETING:
            self._is_deleted = True
            with suppress(TimeoutError):
                async with asyncio.timeout(TERMINATION_S):
                    await self._send(pb.ReplicationMessage(terminated=pb.Empty()))
                    self._half_close()
                    await asyncio.Event().wait()

    # -- sending ---------------------------------------------------------------------------

    async def _send(self, message: pb.ReplicationMessage) -> None:
        async with self._sending:
            if message.HasField("terminated") or not self._is_deleted:
                await self._link.send(message.SerializeToString())

    async def _send_heartbeats(self) -> None:
        while True:
            await self._send(pb.ReplicationMessage(heartbeat=pb.Empty()))
            await asyncio.sleep(HEARTBEAT_S)

    async def _send_requests(self) -> None:
        """Subscribes to the peer's resources, and then sends an ACK or a NACK for each."""
        for url in _NAMES:
            if self._peering.is_dialer or url != r.SERVER_ADDRESSES_URL:
                request = pb.Request(peering_id=self._peering.peer_id, resource_url=url)
                await self._send(pb.ReplicationMessage(request=request))
        while True:
            await self._send(pb.ReplicationMessage(request=await self._replies.get()))

    async def _export(self) -> None:
        self._record.truncated = self._exporter.truncated
        await self._exporter.run(self._send_resource)

    async def _send_resource(self, url: str, resource_id: str, payload: bytes) -> None:
        record = self._record
        name = _NAMES[url] or resource_id
        nonce = f"{next(self._nonces):08x}"
        response = pb.Response(
            nonce=nonce,
            resource_url=url,
            resource_id=resource_id,
            resource=pb.Response.Resource(type_url=url, value=payload),
            operation=pb.Response.UPSERT,
        )
        store_newest(self._unacknowledged, nonce, name, UNACKNOWLEDGED_MAX)
        await self._send(pb.ReplicationMessage(response=response))
        record.last_send_ns = time.time_ns()
        if url == r.SERVICE_LIST_URL:
            record.exported = self._exporter.exported
            _forget_others(record.refused_exports, record.exported)

    # -- receiving -------------------------------------------------------------------------

    async def _receive(self, data: bytes | None) -> None:
        limiter = RateLimiter(MESSAGES_PER_S, MESSAGES_PER_S)
        while True:
            if data is None:
                async with asyncio.timeout(SILENCE_S):
                    data = await self._link.receive(MESSAGE_BYTES_MAX)
            message = decode(pb.ReplicationMessage, data)
            data = None
            if self._is_valid():
                await self._handle(message)
            del message  # it may have megabytes, and the next one may take long
            await limiter.wait()
            await checkpoint()

    async def _handle(self, message: pb.ReplicationMessage) -> None:
        match message.WhichOneof("payload"):
            case "request":
                self._handle_request(message.request)
            case "response":
                await self._handle_resource(message.response)
            case "heartbeat":
                self._record.last_heartbeat_ns = time.time_ns()
            case "terminated":
                request = TerminateRequest(self._peering.id)
                await self._context.apply(MessageType.PEERING_TERMINATE, request)
                self.stop(None)
            case _:  # a later version may send more kinds
                pass

    def _handle_request(self, request: pb.Request) -> None:
        if request.resource_url not in _NAMES:
            raise GrpcError(Status.INVALID_ARGUMENT, "subscription to an unknown resource URL")
        if not request.nonce:
            self._exporter.subscribe(request.resource_url)
        elif (name := self._unacknowledged.pop(request.nonce, None)) is not None:
            reason = request.error.message if request.HasField("error") else None
            note_outcome(self._record.refused_exports, name, reason)

    async def _handle_resource(self, response: pb.Response) -> None:
        url = response.resource_url
        record = self._record
        if url not in _NAMES or len(response.nonce) > NONCE_CHARS_MAX:
            raise GrpcError(Status.INVALID_ARGUMENT, "resource with an unknown URL or a long nonce")
        reply = pb.Request(nonce=response.nonce, resource_url=url)
        reason = None
        try:
            if response.operation != pb.Response.UPSERT or not response.HasField("resource"):
                raise DomainError("a resource must have the operation UPSERT, and a value")
            await self._importer.apply(url, response.resource_id, response.resource.value)
        except DomainError as error:
            reason = sanitized(str(error))
            reply.error.code = Status.INVALID_ARGUMENT
            reply.error.message = reason
        record.last_receive_ns = time.time_ns()
        record.imported = self._importer.imported
        note_outcome(record.refused_imports, _NAMES[url] or response.resource_id, reason)
        if url == r.SERVICE_LIST_URL:
            _forget_others(record.refused_imports, record.imported)
        self._replies.put_nowait(reply)


def _forget_others(refusals: dict[str, str], services: Collection[str]) -> None:
    """Drops the refusals of services that are not shared any more."""
    kept = {*services, *_NAMES.values()}
    for name in [name for name in refusals if name.removesuffix(SIDECAR_SUFFIX) not in kept]:
        del refusals[name]
