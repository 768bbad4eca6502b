"""The two methods of `PeerStreamService`, on the side that has generated the token (`stream_resources.go`).

Callers are anonymous until they show a secret. Their errors therefore name nothing of ours, not even the
leader's address, which Consul adds and its dialers ignore. Importing this loads protobuf.
"""

import asyncio
import hmac
import re
import uuid
from collections.abc import Callable
from copy import replace
from functools import partial

from proconsul.domain.log.messages import MessageType
from proconsul.domain.peering import types as p
from proconsul.peering import protocol
from proconsul.peering.session import PeeringSession
from proconsul.peering.streams import NotLeadingError, PeeringStreams
from proconsul.peering.tracker import PeerError, StreamFault
from proconsul.proto import peering_pb2
from proconsul.proto import peerstream_pb2 as pb
from proconsul.rpc.dialer import Destination, Dialer, Purpose
from proconsul.rpc.gate import CallGate
from proconsul.rpc.grpc.call import REQUEST_BYTES_MAX, GrpcCall, GrpcError, Status
from proconsul.rpc.grpc.client import GrpcClient
from proconsul.rpc.grpc.service import GrpcMethod, unary
from proconsul.rpc.methods.streams import PEERING_SECRET
from proconsul.state.errors import StateError
from proconsul.util.errors import ProconsulError

FORWARD_S = 5.0
_NAME = re.compile(r"[\w.-]{1,64}", re.ASCII)
_FORWARDED = "x-proconsul-forwarded"
"""Two servers that take each other for the leader must not pass a call back and forth."""
_FOLLOWER = "cannot establish a peering stream on a follower node"
_WRONG_TOKEN = "invalid peering establishment secret"
_WRONG_SECRET = "invalid peering stream secret"


class Acceptor:
    """Authenticates dialers. Each server has one, but only the leader serves streams."""

    def __init__(
        self,
        streams: PeeringStreams,
        leader: Callable[[], Destination | None],
        dialer: Dialer,
        gate: CallGate,
    ) -> None:
        self._streams = streams
        self._leader = leader
        self._dialer = dialer
        self._gate = gate
        self._context = streams.context
        self._peerings = streams.context.store.peerings

    def exchange_method(self) -> GrpcMethod:
        """Returns `ExchangeSecret`. Followers, also those of Consul, forward it to the server port."""
        return unary(protocol.EXCHANGE_SECRET, pb.ExchangeRequest, self._exchange)

    def stream_method(self, on_authenticated: Callable[[], None]) -> GrpcMethod:
        return GrpcMethod(protocol.STREAM_RESOURCES, partial(self._stream, on_authenticated))

    async def _exchange(self, call: GrpcCall, request: pb.ExchangeRequest) -> pb.ExchangeResponse:
        peering = self._peering(request.peering_id)
        secret = request.establishment_secret
        stored = self._peerings.secrets(peering.id).establishment if peering else None
        is_valid = peering and peering.is_live and stored and _equal(stored.secret, secret)
        if not self._streams.is_leading:
            # A follower may lag, so it denies nothing. To protect the leader, it forwards only valid calls.
            if is_valid and not call.metadata.get(_FORWARDED) and (leader := self._leader()):
                return await self._forward(leader, request)
            raise GrpcError(Status.FAILED_PRECONDITION, _FOLLOWER)
        if peering is None or not is_valid:
            raise self._refusal(peering, StreamFault.TOKEN_REFUSED, _WRONG_TOKEN)
        step = p.Secret(secret, str(uuid.uuid4()))
        try:
            await self._gate.handle(PEERING_SECRET)
            command = p.SecretsRequest(peering.id, exchange=step)
            await self._context.apply(MessageType.PEERING_SECRETS_WRITE, command)
        except StateError:  # a concurrent call has used the token
            raise self._refusal(peering, StreamFault.TOKEN_REFUSED, _WRONG_TOKEN) from None
        except (ProconsulError, TimeoutError) as error:
            raise _unavailable() from error
        return pb.ExchangeResponse(stream_secret=step.pending_secret)

    async def _forward(self, to: Destination, request: pb.ExchangeRequest) -> pb.ExchangeResponse:
        deadline = asyncio.get_running_loop().time() + FORWARD_S
        try:
            stream = await self._dialer.dial(to, Purpose.RPC_GRPC, deadline)
            async with asyncio.timeout_at(deadline), GrpcClient(stream, "consul") as client:
                with client.call(protocol.EXCHANGE_SECRET, {_FORWARDED: "1"}) as call:
                    data = await call.unary(request.SerializeToString(), REQUEST_BYTES_MAX)
        except (ProconsulError, TimeoutError) as error:
            if isinstance(error, GrpcError) and error.status is Status.PERMISSION_DENIED:
                raise
            raise _unavailable() from error
        return protocol.decode(pb.ExchangeResponse, data)

    async def _stream(self, on_authenticated: Callable[[], None], call: GrpcCall) -> None:
        message = protocol.decode(pb.ReplicationMessage, await call.receive(REQUEST_BYTES_MAX))
        if not self._streams.is_leading:
            raise GrpcError(Status.FAILED_PRECONDITION, _FOLLOWER)
        if not message.HasField("open"):
            raise GrpcError(
                Status.INVALID_ARGUMENT, "first message when initiating a peering must be: Open"
            )
        try:
            peering = await self._authenticate(call, message.open)
            on_authenticated()
            await self._serve(call, peering, message.open.secret)
        except NotLeadingError:
            raise GrpcError(Status.FAILED_PRECONDITION, _FOLLOWER) from None
        except GrpcError:
            raise
        except (ProconsulError, TimeoutError) as error:
            raise _unavailable() from error

    async def _authenticate(self, call: GrpcCall, hello: pb.Open) -> p.Peering:
        """Returns the peering. A pending secret becomes the only one when it is first used."""
        if (peering := self._peering(hello.peering_id)) is None:
            raise GrpcError(Status.INVALID_ARGUMENT, protocol.UNKNOWN_PEERING)
        if peering.has_ended:
            if peering.state == p.DELETING:  # its secrets are gone, but its ID is hard to guess
                await call.send(pb.ReplicationMessage(terminated=pb.Empty()).SerializeToString())
            raise GrpcError(Status.ABORTED, "peering is marked as deleted")
        if not peering.is_live:
            raise _unavailable()
        secrets = self._peerings.secrets(peering.id).stream or p.Secret()
        if _equal(secrets.pending_secret, hello.secret):
            self._gate.handle_now(PEERING_SECRET)  # The row could change during a wait.
            row = replace(peering, state="", remote=_remote(hello.remote))
            promote = p.SecretsRequest(peering.id, promote=p.Secret(hello.secret))
            await self._context.apply(
                MessageType.PEERING_WRITE, p.PeeringWriteRequest(row, promote)
            )
        elif not _equal(secrets.secret, hello.secret):
            raise self._refusal(peering, StreamFault.SECRET_REFUSED, _WRONG_SECRET)
        return peering

    async def _serve(self, call: GrpcCall, peering: p.Peering, secret: str) -> None:
        if not self._streams.may_open(peering):
            raise GrpcError(Status.UNAVAILABLE, "too many streams were opened, try again later")
        record = self._streams.tracker.record(peering.id)
        await self._streams.serve(
            peering,
            PeeringSession(self._context, peering=peering, secret=secret, link=call, record=record),
        )

    def _peering(self, peering_id: str) -> p.Peering | None:
        peering = self._peerings.with_id(peering_id).value
        return None if peering is None or peering.is_dialer else peering

    def _refusal(self, peering: p.Peering | None, cause: StreamFault, message: str) -> GrpcError:
        if peering is not None:
            self._streams.tracker.record(peering.id).refuse_attempt(PeerError(cause, message))
        return GrpcError(Status.PERMISSION_DENIED, message)


def _equal(stored: str, shown: str) -> bool:
    return bool(stored) and hmac.compare_digest(stored.encode(), shown.encode())


def _unavailable() -> GrpcError:
    return GrpcError(Status.UNAVAILABLE, "the acceptor cannot serve this now, try again")


def _remote(remote: peering_pb2.RemoteInfo) -> p.RemoteInfo:
    """Returns the peer's description of itself, without the strings that are not plain names."""
    strings = remote.partition, remote.datacenter, remote.locality.region, remote.locality.zone
    partition, datacenter, region, zone = (s if _NAME.fullmatch(s) else "" for s in strings)
    place = p.RemoteLocality(region, zone) if region or zone else None
    return p.RemoteInfo(partition, datacenter, place)
