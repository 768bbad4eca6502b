"""Asks a server of Consul to transfer leadership, which it offers only by gRPC (since 1.15)."""

import asyncio

from proconsul.domain.base import decode, encode
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import OutcomeUnknownError
from proconsul.domain.operator.types import TransferLeaderRequest, TransferLeaderResponse
from proconsul.net.stream import StreamError
from proconsul.proto import raft_pb2, valid_utf8
from proconsul.rpc.dialer import Destination, Dialer, HopError, Purpose
from proconsul.rpc.grpc.call import REQUEST_BYTES_MAX, TOKEN_KEY, GrpcError
from proconsul.rpc.grpc.client import GrpcClient

TRANSFER_LEADER = "/hashicorp.consul.internal.operator.OperatorService/TransferLeader"


async def transfer_leader(
    dialer: Dialer, to: Destination, body: bytes, deadline: float
) -> bytes | None:
    """Takes and returns the bodies of `Operator.TransferLeader`. Returns None if gRPC cannot carry it.

    Raises `RemoteError` and `OutcomeUnknownError`.
    """
    request = decode(body, TransferLeaderRequest)
    is_sent = False
    if request.datacenter not in {"", to.datacenter}:  # the message has no field for it
        return None
    message = raft_pb2.TransferLeaderRequest(id=valid_utf8(request.id))
    try:
        stream = await dialer.dial(to, Purpose.RPC_GRPC, deadline)
        async with asyncio.timeout_at(deadline), GrpcClient(stream, "consul") as client:
            with client.call(TRANSFER_LEADER, {TOKEN_KEY: request.token}) as call:
                is_sent = True
                await call.unary(message.SerializeToString(), REQUEST_BYTES_MAX)
    except GrpcError as error:
        raise remote_error(str(error) or "the transfer failed") from error
    except (HopError, StreamError, TimeoutError) as error:
        if is_sent:
            raise OutcomeUnknownError(f"server {to.node} did not respond") from error
        return None
    return encode(TransferLeaderResponse(success=True))
