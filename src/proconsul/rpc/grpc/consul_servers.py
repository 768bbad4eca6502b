"""Sends the RPCs `Peering.*` to Consul's servers, which offer them only by gRPC.

The connection pool loads this module at the first such call. Callers get the bodies and the errors of an RPC.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from proconsul.domain.base import decode, encode
from proconsul.domain.error_decoder import remote_error
from proconsul.net.stream import PeerInfo, PushStream, StreamError
from proconsul.rpc.dialer import Destination, Dialer, HopError, Purpose
from proconsul.rpc.errors import TransportError
from proconsul.rpc.grpc import peering
from proconsul.rpc.grpc.call import GrpcError
from proconsul.rpc.grpc.client import GrpcClient
from proconsul.runtime.scope import TaskScope

DIAL_TIMEOUT_S = 10.0
IDLE_S = 15.0
"""A connection closes after one or two such intervals without a call."""
KEEPALIVE_S = (30.0, 10.0)
"""As in Consul's agents. Its servers allow a ping every 15 s."""
RESPONSE_BYTES_MAX = 16 << 20
POLL_S = 2.0
"""The pause after an unchanged response without an index in its metadata, or the caller could spin. Before
1.16, Consul does not block these queries, and since then its followers drop the leader's metadata."""


@dataclass(eq=False)
class _Connection:
    ready: asyncio.Event = field(default_factory=asyncio.Event)
    """Set once there is a `client` or an `error`."""
    stream: PushStream | None = None
    client: GrpcClient | None = None
    error: HopError | None = None
    calls: int = 0
    was_used: bool = True


class ConsulServers:
    """Has at most one connection to each server, which all calls share."""

    def __init__(self, dialer: Dialer, scope: TaskScope) -> None:
        self._dialer = dialer
        self._scope = scope
        self._connections: dict[Destination, _Connection] = {}

    async def rpc(self, to: Destination, method: str, body: bytes, deadline: float) -> bytes:
        """Returns the body of the response. Raises what `ConnectionPool.rpc` does, or `TimeoutError`."""
        row = peering.TRANSLATIONS[method]
        request = decode(body, row.method.request)
        if request.datacenter not in {"", to.datacenter}:  # the messages have no field for it
            raise remote_error(
                f"the server {to.node} runs Consul, which does not forward requests about peerings: "
                "send it to an agent of that datacenter"
            )
        async with asyncio.timeout_at(deadline):
            data, metadata = await self._call(to, row.path, *peering.encode_request(row, request))
            response = peering.decode_response(row, data, metadata)
            is_unchanged = row.method.is_read and response.index == request.min_query_index
            if is_unchanged and "index" not in metadata:
                await asyncio.sleep(POLL_S)
        return encode(response)

    def close(self, matches: Callable[[Destination, PeerInfo], bool]) -> None:
        """Closes the connections to some servers. Their calls fail."""
        for to, connection in self._connections.items():
            if connection.stream is not None and matches(to, connection.stream.peer):
                connection.stream.abort()

    async def _call(
        self, to: Destination, path: str, message: bytes, metadata: dict[str, str]
    ) -> tuple[bytes, dict[str, str]]:
        connection = self._connection(to)
        is_sent = False
        connection.calls += 1
        try:
            await connection.ready.wait()
            if connection.client is None:
                raise connection.error or StreamError("the server closed the connection")
            with connection.client.call(path, metadata) as call:
                is_sent = True
                return await call.unary(message, RESPONSE_BYTES_MAX), call.response_metadata
        except GrpcError as error:
            raise remote_error(str(error)) from None
        except StreamError as error:
            reason = f"rpc error making call: gRPC to {to.node} failed: {error}"
            raise TransportError(reason, safe_to_retry=not is_sent) from None
        finally:
            connection.calls = connection.calls - 1
            connection.was_used = True

    def _connection(self, to: Destination) -> _Connection:
        connection = self._connections.get(to)
        if connection is None or (connection.client and connection.client.failure):
            if self._scope.closed:
                raise TransportError("rpc error: shutdown", safe_to_retry=True)
            connection = self._connections[to] = _Connection()
            _ = self._scope.spawn(f"grpc {to.node}", self._keep_open(to, connection))
        return connection

    async def _keep_open(self, to: Destination, connection: _Connection) -> None:
        deadline = asyncio.get_running_loop().time() + DIAL_TIMEOUT_S
        try:
            connection.stream = await self._dialer.dial(to, Purpose.RPC_GRPC, deadline)
            async with (
                asyncio.timeout_at(deadline) as greeting,
                GrpcClient(connection.stream, "consul", KEEPALIVE_S) as client,
            ):
                greeting.reschedule(None)
                connection.client = client
                connection.ready.set()
                while (connection.calls or connection.was_used) and not client.failure:
                    connection.was_used = False
                    await asyncio.sleep(IDLE_S)
        except HopError as error:
            connection.error = error
        except StreamError, TimeoutError:
            pass  # the waiting calls report it
        finally:
            connection.ready.set()
            if self._connections.get(to) is connection:
                del self._connections[to]
