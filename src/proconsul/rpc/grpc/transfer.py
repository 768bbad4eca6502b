"""Asks a server of Consul to transfer leadership, which it offers only by gRPC (since 1.15)."""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from urllib.parse import unquote

from h2 import events
from h2.connection import H2Connection
from h2.exceptions import H2Error

from proconsul.domain.base import decode, encode
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import OutcomeUnknownError
from proconsul.domain.operator.types import TransferLeaderRequest, TransferLeaderResponse
from proconsul.net.stream import Stream, StreamError
from proconsul.proto import raft_pb2, valid_utf8
from proconsul.rpc.dialer import Destination, Dialer, HopError, Purpose
from proconsul.rpc.grpc.call import TOKEN_KEY, frame

TRANSFER_LEADER = "/hashicorp.consul.internal.operator.OperatorService/TransferLeader"


async def transfer_leader(
    dialer: Dialer, to: Destination, body: bytes, deadline: float
) -> bytes | None:
    """Takes and returns the bodies of `Operator.TransferLeader`. Returns None if gRPC cannot carry it.

    Raises `RemoteError` and `OutcomeUnknownError`.
    """
    request, http2, is_sent = decode(body, TransferLeaderRequest), H2Connection(), False
    if request.datacenter not in {"", to.datacenter}:  # the message has no field for it
        return None
    headers = {
        ":method": "POST",
        ":scheme": "http",
        ":authority": "consul",
        ":path": TRANSFER_LEADER,
    }
    headers |= {"content-type": "application/grpc", "te": "trailers", TOKEN_KEY: request.token}
    try:
        stream = await dialer.dial(to, Purpose.RPC_GRPC, deadline)
        async with aclosing(stream), asyncio.timeout_at(deadline):
            http2.initiate_connection()
            while not await _exchange(http2, stream):  # Consul 1.8 closes the connection here
                pass
            http2.send_headers(1, list(headers.items()))
            message = raft_pb2.TransferLeaderRequest(id=valid_utf8(request.id))
            http2.send_data(1, frame(message.SerializeToString()), end_stream=True)
            is_sent, trailers = True, dict[bytes, bytes]()
            while b"grpc-status" not in trailers:
                for event in await _exchange(http2, stream):
                    if isinstance(event, events.ResponseReceived | events.TrailersReceived):
                        trailers = dict(event.headers)
    except (HopError, StreamError, H2Error, TimeoutError, UnicodeError) as error:
        if is_sent:
            raise OutcomeUnknownError(f"server {to.node} did not respond") from error
        return None
    if trailers[b"grpc-status"] != b"0":
        raise remote_error(unquote(trailers.get(b"grpc-message", b"the transfer failed")))
    return encode(TransferLeaderResponse(success=True))


async def _exchange(http2: H2Connection, stream: Stream) -> list[events.Event]:
    await stream.write(http2.data_to_send())
    if not (data := await stream.read()):
        raise StreamError("EOF")
    return http2.receive_data(data)
