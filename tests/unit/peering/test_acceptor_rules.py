"""What an acceptor answers for each state of a peering, and what a follower forwards, without a network."""

from copy import replace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from proconsul.domain.base import raw_time
from proconsul.domain.log.messages import MessageType
from proconsul.domain.peering import types as p
from proconsul.net.stream import StreamError
from proconsul.peering import protocol
from proconsul.peering.acceptor import Acceptor
from proconsul.proto import peerstream_pb2 as pb
from proconsul.rpc.grpc.call import GrpcError, Status
from tests.support.endpoint_support import ServerInMemory

PEERING = p.Peering(id="aaaaaaaa-0000-4000-8000-000000000001", name="peer")
TOKEN = "bbbbbbbb-0000-4000-8000-000000000001"
SECRET = "cccccccc-0000-4000-8000-000000000001"


async def streams_with(*, is_leading: bool = True) -> Any:
    """Returns a stand-in for the streams of a server that has generated the `TOKEN`."""
    server = ServerInMemory()
    generate = p.SecretsRequest(PEERING.id, generate=p.Secret(TOKEN))
    await server.apply(MessageType.PEERING_WRITE, p.PeeringWriteRequest(PEERING, generate))
    return Mock(context=server, is_leading=is_leading, may_open=lambda _: False)


async def open_stream(streams: Any, **fields: Any) -> tuple[GrpcError, list[bytes]]:
    """Returns the error that ends a stream, and the messages before it."""
    hello = pb.ReplicationMessage(open=pb.Open(peering_id=PEERING.id, secret=SECRET, **fields))
    call = Mock(receive=AsyncMock(return_value=hello.SerializeToString()), send=AsyncMock())
    with pytest.raises(GrpcError) as ended:
        await Acceptor(streams, Mock(), Mock(), Mock()).stream_method(Mock()).handle(call)
    return ended.value, [sent.args[0] for sent in call.send.await_args_list]


@pytest.mark.parametrize(
    ("secret", "metadata", "of_leader", "status"),
    [
        (TOKEN, {}, GrpcError(Status.PERMISSION_DENIED, "used"), Status.PERMISSION_DENIED),
        (TOKEN, {}, GrpcError(Status.INTERNAL, "private"), Status.UNAVAILABLE),
        (TOKEN, {}, StreamError("private"), Status.UNAVAILABLE),
        (SECRET, {}, StreamError("private"), Status.FAILED_PRECONDITION),
        (TOKEN, {"x-proconsul-forwarded": "1"}, StreamError("private"), Status.FAILED_PRECONDITION),
    ],
    ids=["denied", "other status", "no leader", "wrong token", "forwarded before"],
)
async def test_a_follower_forwards_a_valid_token_once_and_passes_on_only_a_denial(
    secret: str, metadata: dict[str, str], of_leader: Exception, status: Status
) -> None:
    dialer = Mock(dial=AsyncMock(side_effect=of_leader))
    acceptor = Acceptor(await streams_with(is_leading=False), Mock(), dialer, Mock())
    request = pb.ExchangeRequest(peering_id=PEERING.id, establishment_secret=secret)
    call = Mock(metadata=metadata, request=AsyncMock(return_value=request.SerializeToString()))
    with pytest.raises(GrpcError) as refusal:
        await acceptor.exchange_method().handle(call)
    assert refusal.value.status is status
    assert "private" not in str(refusal.value)


@pytest.mark.parametrize(("state", "is_notified"), [(p.DELETING, True), (p.TERMINATED, False)])
async def test_a_dialer_is_notified_only_of_a_deletion_on_our_side(
    state: str, is_notified: bool
) -> None:
    streams = await streams_with()
    if state == p.TERMINATED:
        await streams.context.apply(MessageType.PEERING_TERMINATE, p.TerminateRequest(PEERING.id))
    else:
        deleted = replace(PEERING, state=state, raw_deleted_at=raw_time(10**18))
        await streams.context.apply(MessageType.PEERING_WRITE, p.PeeringWriteRequest(deleted))
    error, sent = await open_stream(streams)
    assert error.status is Status.ABORTED
    assert sent == [pb.ReplicationMessage(terminated=pb.Empty()).SerializeToString()] * is_notified


async def test_the_secret_with_which_we_dial_opens_no_stream_to_us() -> None:
    server = ServerInMemory()
    dialled = replace(PEERING, peer_server_addresses=["192.0.2.1:8503"])
    secret = p.SecretsRequest(PEERING.id, dial=p.Secret(SECRET))
    await server.apply(MessageType.PEERING_WRITE, p.PeeringWriteRequest(dialled, secret))
    error, _ = await open_stream(Mock(context=server, may_open=lambda _: False))
    assert protocol.UNKNOWN_PEERING in str(error)


@pytest.mark.parametrize("locality", [{"region": "west"}, {"zone": "a"}])
async def test_either_part_of_the_dialers_locality_is_stored(locality: dict[str, Any]) -> None:
    streams = await streams_with()
    exchange = p.SecretsRequest(PEERING.id, exchange=p.Secret(TOKEN, SECRET))
    await streams.context.apply(MessageType.PEERING_SECRETS_WRITE, exchange)
    await open_stream(streams, remote={"locality": locality})
    assert streams.context.store.peerings.get("peer").value.remote.locality == p.RemoteLocality(
        **locality
    )
