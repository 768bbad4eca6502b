"""The names and limits of `PeerStreamService`, and the causes that its errors stand for.

It follows `agent/grpc-external/services/peerstream`. Importing this loads protobuf.
"""

from typing import Protocol

from google.protobuf.message import DecodeError, Message

from proconsul.net.stream import StreamError
from proconsul.peering.tracker import PeerError, StreamFault
from proconsul.rpc.grpc.call import GrpcError, Status

SERVICE = "/hashicorp.consul.internal.peerstream.PeerStreamService/"
EXCHANGE_SECRET = SERVICE + "ExchangeSecret"
STREAM_RESOURCES = SERVICE + "StreamResources"
MESSAGE_BYTES_MAX = 8 << 20
"""The limit of Consul's dialer, in both directions."""
KEEPALIVE_S = (8.0, 10.0)
"""The interval and the timeout of pings. Consul tolerates three pings between two of its heartbeats."""

# gRPC has no better status for these two, so dialers recognise Consul's texts.
UNKNOWN_PEERING = "initial subscription for unknown PeerID"
NO_SECRETS = "unable to authorize connection"

_CAUSES = {
    Status.PERMISSION_DENIED: StreamFault.SECRET_REFUSED,
    Status.FAILED_PRECONDITION: StreamFault.NO_LEADER,
    Status.ABORTED: StreamFault.UNKNOWN_PEERING,
    Status.INVALID_ARGUMENT: StreamFault.PROTOCOL,
    Status.RESOURCE_EXHAUSTED: StreamFault.PROTOCOL,
    Status.UNIMPLEMENTED: StreamFault.PROTOCOL,
}


class ResourceStream(Protocol):
    """Either end of a call of `StreamResources`."""

    async def send(self, message: bytes, /) -> None: ...

    async def receive(self, bytes_max: int, /) -> bytes | None: ...


def decode[M: Message](type_: type[M], data: bytes | None) -> M:
    """Decodes a peer's message. None is the end of the stream. Raises `GrpcError` and `StreamError`."""
    if data is None:
        raise StreamError("the peer has closed the stream")
    try:
        # `proto.parse` would take seconds for megabytes of unknown fields.
        return type_.FromString(data)
    except DecodeError:
        raise GrpcError(Status.INVALID_ARGUMENT, f"malformed {type_.__name__}") from None


def diagnose(error: Exception) -> PeerError:
    """Returns the cause for an error that has ended a call, on either side."""
    match error:
        case PeerError():
            return error
        case GrpcError() if str(error).startswith(UNKNOWN_PEERING):
            return PeerError(StreamFault.UNKNOWN_PEERING, "the peer does not know this peering")
        case GrpcError() if str(error).startswith(NO_SECRETS):
            return PeerError(StreamFault.SECRET_REFUSED, "the peer has no secret for this peering")
        case GrpcError():
            return PeerError(_CAUSES.get(error.status, StreamFault.CLOSED), str(error))
        case TimeoutError():
            return PeerError(StreamFault.SILENT, "the peer has stopped responding")
        case _:
            return PeerError(StreamFault.CLOSED, str(error))
