"""Our gRPC client, with grpcio as an independent server."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

import grpc
import pytest

from proconsul.net import tcp
from proconsul.net.stream import StreamError
from proconsul.net.tcp_server import TcpServer
from proconsul.rpc.grpc.call import WINDOW_BYTES, GrpcError, Status
from proconsul.rpc.grpc.client import GrpcClient


async def _echo(requests: AsyncIterator[bytes], context: Any) -> None:
    async for request in requests:
        if request == b"fail":
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, "100% nö")
        await context.write(request)


async def _connect(address: tuple[str, int]) -> GrpcClient:
    return GrpcClient(await tcp.connect(address, asyncio.get_running_loop().time() + 30), "test")


@pytest.fixture
async def client() -> AsyncIterator[GrpcClient]:
    server = grpc.aio.server()
    methods = {"Echo": grpc.stream_stream_rpc_method_handler(_echo)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("t", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with await _connect(("127.0.0.1", port)) as connected:
        yield connected
    await server.stop(None)


async def test_concurrent_calls_carry_messages_of_any_size(client: GrpcClient) -> None:
    async def echo(request: bytes) -> bytes:
        with client.call("/t/Echo") as call:
            return await call.unary(request, 3 << 20)

    requests = [b"x" * size for size in (0, 1, WINDOW_BYTES, 2 << 20)]
    assert await asyncio.gather(*map(echo, requests)) == requests


async def test_an_error_or_a_large_response_ends_only_its_own_call(client: GrpcClient) -> None:
    with client.call("/t/Echo") as call, pytest.raises(GrpcError, match="100% nö") as denied:
        await call.unary(b"fail", 100)
    assert denied.value.status is Status.PERMISSION_DENIED
    with client.call("/t/Echo") as call, pytest.raises(GrpcError, match="exceeds 100 bytes"):
        await call.unary(bytes(1 << 20), 100)
    with client.call("/t/Echo") as call:
        assert await call.unary(b"a", 100) == b"a"


@pytest.mark.parametrize("greeting", [b"", b"HTTP/1.1 400 Bad Request\r\n\r\n"])
async def test_a_server_without_http2_fails_before_any_call(greeting: bytes) -> None:
    async with aclosing(TcpServer(lambda stream: stream.write(greeting))) as server:
        await server.start("127.0.0.1", 0)
        with pytest.raises(StreamError):
            await (await _connect(server.address)).start()
