"""What one connection's streams may keep in a server's memory, all together."""

import asyncio
import logging
from pathlib import Path
from typing import override

import pytest

from proconsul.net.stream import PeerInfo
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.dialer import Destination, Purpose
from proconsul.rpc.server import listener as listener_module
from proconsul.rpc.server.listener import RpcListener
from proconsul.rpc.yamux.session import Budget, YamuxSession
from proconsul.wire.netrpc import encode_request
from tests.support.certs import TestAuthority
from tests.support.rpc_support import NativeDialer, Service, contexts, soon
from tests.support.waiting import until

pytestmark = pytest.mark.deadline(60)


KB = 1024
STREAMS = 40
BODY = b"\xdb" + (16 * KB).to_bytes(4, "big") + bytes(16 * KB)
"""A string in msgpack."""


@pytest.fixture(autouse=True)
def _small(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener_module, "BUDGET", Budget(unfinished=1024 * KB, busy=64 * KB))


async def connected(listener: RpcListener, native: NativeDialer | None = None) -> YamuxSession:
    dialer = native or DirectDialer()
    to = Destination("dc1", "s1", listener.address)
    return YamuxSession(await dialer.dial(to, Purpose.RPC_MULTI, soon()), client=True)


@pytest.mark.parametrize("encrypted", [False, True])
async def test_unfinished_messages_of_many_streams_close_the_connection(
    encrypted: bool, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.ERROR, "proconsul.rpc"):
        tls = contexts(TestAuthority(tmp_path).server("s1", "dc1")) if encrypted else None
        service = Service()
        async with service.listening(tls) as listener:
            session = await connected(listener, NativeDialer(tls) if tls else None)
            unfinished = encode_request("Test.Echo", 1, BODY)[:-1]
            for _ in range(2 * STREAMS):
                stream = await session.open_stream()
                stream.write_nowait(unfinished)
            await until(lambda: session.closed)
            assert service.calls == []
            other = await connected(listener, NativeDialer(tls) if tls else None)
            client = RpcClientStream(await other.open_stream())
            assert await client.call("Test.Echo", BODY) == BODY, "others are served"
            await other.aclose()
            session.abort()
    assert "bytes of unfinished messages: from=127.0.0.1:" in caplog.text


async def test_finished_messages_are_no_burden() -> None:
    service = Service()
    async with service.listening() as listener:
        session = await connected(listener)
        clients = [RpcClientStream(await session.open_stream()) for _ in range(STREAMS)]
        for _ in range(3):
            for client in clients:
                assert await client.call("Test.Echo", BODY) == BODY
        for client in clients[:20]:  # closed ones are forgotten, whatever they have begun
            client.stream.write_nowait(BODY[: 8 * KB])
            await asyncio.sleep(0)
            client.stream.close_nowait()
            again = RpcClientStream(await session.open_stream())
            assert await again.call("Test.Echo", BODY) == BODY
            again.stream.close_nowait()
        assert not session.closed
        await session.aclose()


async def test_while_too_much_is_worked_on_nothing_is_read() -> None:
    """Nothing is lost by that: a leader that is slow to commit must not cost a connection."""
    go = asyncio.Event()

    class Waiting(Service):
        @override
        async def dispatch(self, method: str, body: bytes, peer: PeerInfo) -> list[bytes]:
            if method == "Test.Wait":
                self.calls.append(method)
                await go.wait()
            return [body]

    service = Waiting()
    async with service.listening() as listener:
        session = await connected(listener)

        async def call(method: str = "Test.Wait") -> bytes:
            return await RpcClientStream(await session.open_stream()).call(method, BODY)

        await call("Test.Echo")  # from then on the server reads as fast as we write
        async with asyncio.TaskGroup() as group:
            calls = [group.create_task(call()) for _ in range(STREAMS)]
            await until(lambda: len(service.calls) >= 4)
            await asyncio.sleep(0.05)
            begun = len(service.calls)
            go.set()
        assert [task.result() for task in calls] == [BODY] * STREAMS
        assert begun < STREAMS
        assert not session.closed
        await session.aclose()
