"""Bidirectional calls, with grpcio as an independent client."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, nullcontext
from pathlib import Path

import grpc
import pytest

from proconsul.rpc.grpc.call import WINDOW_BYTES, GrpcCall
from proconsul.rpc.grpc.ports import GrpcPorts
from proconsul.rpc.grpc.service import GrpcMethod, GrpcRouter
from proconsul.rpc.grpc.session import GrpcSession
from proconsul.rpc.limits import SharedLimits
from proconsul.settings.http import UnixSockets
from tests.support.waiting import until


async def _echo(call: GrpcCall) -> None:
    while (request := await call.receive(3 << 20)) is not None:
        await call.send(request)


@asynccontextmanager
async def _connected() -> AsyncIterator[tuple[grpc.aio.Channel, SharedLimits]]:
    methods = [GrpcMethod("/t/Echo", _echo), GrpcMethod("/t/Deaf", lambda _: asyncio.Future())]
    router = GrpcRouter(methods, {}, lambda _: None, lambda *_: None)
    limits = SharedLimits()
    ports = GrpcPorts(
        lambda stream: GrpcSession(stream, router.handle, limits, nullcontext).serve(),
        UnixSockets(),
    )
    async with aclosing(ports), asyncio.timeout(60):
        _, port = (await ports.listen(("127.0.0.1", 0))).address
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            yield channel, limits
    assert limits.unfinished.total == limits.unsent.total == 0


async def test_messages_of_any_size_pass_in_both_directions() -> None:
    requests = [b"x" * size for size in (0, 1, WINDOW_BYTES - 16, 2 << 20, *[999] * 200)]
    async with _connected() as (channel, _):
        call = channel.stream_stream("/t/Echo")(iter(requests))
        assert [response async for response in call] == requests


async def test_a_request_above_the_limit_ends_only_its_own_call() -> None:
    async with _connected() as (channel, _):
        echo = channel.unary_unary("/t/Echo")
        for _ in range(40):  # together they exceed the window of the connection
            with pytest.raises(grpc.aio.AioRpcError, match="request exceeds"):
                await echo(bytes(3 << 20))
        assert await echo(b"a") == b"a"


async def test_a_handler_that_does_not_read_holds_one_window_and_blocks_no_other_call() -> None:
    async with _connected() as (channel, limits):
        deaf = channel.unary_unary("/t/Deaf")(bytes(2 << 20))
        await until(lambda: limits.unfinished.total >= WINDOW_BYTES)
        assert await channel.unary_unary("/t/Echo")(bytes(1 << 20)) == bytes(1 << 20)
        assert limits.unfinished.total < WINDOW_BYTES + 5000
        deaf.cancel()


async def test_a_unix_socket_gets_the_configured_permissions(tmp_path: Path) -> None:
    ports = GrpcPorts(lambda stream: stream.aclose(), UnixSockets(mode="660"))
    async with aclosing(ports):
        await ports.listen(str(tmp_path / "s"))
        assert (tmp_path / "s").stat().st_mode & 0o777 == 0o660


async def test_a_wildcard_address_accepts_every_family_that_the_machine_has() -> None:
    async with aclosing(GrpcPorts(lambda stream: stream.aclose(), UnixSockets())) as ports:
        port = (await ports.listen(("0.0.0.0", 0))).address[1]
        for family, host in ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")):
            try:
                socket.create_server((host, 0), family=family).close()
            except OSError:
                continue
            _, writer = await asyncio.open_connection(host, port)
            writer.close()
            await writer.wait_closed()
