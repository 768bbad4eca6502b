"""Strangers at the server port evict each other, and keep nobody out (docs/design/tunnels.md)."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from proconsul.net.stream import PeerInfo, PushStream, StreamError
from proconsul.net.tcp import TcpStream, connect
from proconsul.net.tls import client_handshake
from proconsul.net.tls_config import TlsContexts
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.dialer import Destination, Dialer, Purpose
from proconsul.rpc.server import enrolment
from proconsul.rpc.server.listener import RpcListener
from proconsul.wire.netrpc import encode_request
from tests.support.certs import TestAuthority, costly_hello
from tests.support.rpc_support import NativeDialer, Service, contexts, soon
from tests.support.waiting import until

pytestmark = pytest.mark.deadline(60)

HOST = "127.0.0.1"


class Callers(ExitStack):
    """Opens connections that last until the end of the test."""

    async def connect(self, listener: RpcListener, host: str = HOST) -> TcpStream:
        stream = await connect(listener.address, soon(), (host, 0))
        self.callback(stream.abort)
        return stream

    async def dial(self, listener: RpcListener, dialer: Dialer, purpose: Purpose) -> PushStream:
        stream = await dialer.dial(Destination("dc1", "s1", listener.address), purpose, soon())
        self.callback(stream.abort)
        return stream


@pytest.fixture
async def callers() -> AsyncIterator[Callers]:
    with Callers() as opened:
        yield opened
    await asyncio.sleep(0)


@pytest.fixture
def tls(tmp_path: Path) -> TlsContexts:
    return contexts(TestAuthority(tmp_path).server("s1", "dc1"))


async def _begin_raft(stream: TcpStream) -> bytes:
    await stream.write(b"\x01")
    return await stream.read(4)


async def test_the_oldest_unfinished_connection_is_evicted_and_no_established_one(
    callers: Callers,
) -> None:
    async with Service().listening(max_conns_per_client=3, timeout_s=600) as listener:
        established = await callers.dial(listener, DirectDialer(), Purpose.RAFT)
        assert await established.read(4) == b"raft"
        oldest, older, newest = [await callers.connect(listener) for _ in range(3)]
        assert await _begin_raft(newest) == await _begin_raft(older) == b"raft"
        assert await oldest.read() == b""
        await established.write(b"echo")
        assert await established.read(4) == b"echo"
        callers.close()
        await until(lambda: not listener.connections)
        assert listener.limiter.held(HOST) == 0


async def test_the_address_with_the_most_unfinished_connections_makes_room(
    callers: Callers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.rpc.server.slots.EVICTABLE_MAX", 3)
    async with Service().listening(timeout_s=600) as listener:
        slow = await callers.connect(listener)
        flood = [await callers.connect(listener, "127.0.0.2") for _ in range(3)]
        assert await flood[0].read() == b""
        assert await _begin_raft(slow) == b"raft"


async def test_a_running_enrolment_is_not_evicted_but_a_finished_one_is(
    callers: Callers, tls: TlsContexts
) -> None:
    async def dispatch(_method: str, _body: bytes, _peer: PeerInfo) -> list[bytes]:
        flood = [await callers.connect(listener) for _ in range(20)]
        with pytest.raises(StreamError, match="reset"):
            await flood[0].read()
        return [b"\xc3"]

    async with Service().listening(tls, max_conns_per_client=1, on_enrolment=dispatch) as listener:
        listener.limiter.gateways = frozenset({HOST})
        for _ in range(2):
            stream = await callers.dial(listener, NativeDialer(tls), Purpose.ENROLMENT)
            assert await RpcClientStream(stream).call("Enrolment.Roots", b"\x80") == b"\xc3"
        for stream in [await callers.connect(listener) for _ in range(20)]:
            assert await _begin_raft(stream) == b"raft"


async def test_a_flood_of_enrolments_through_the_gateways_leaves_the_lan_its_share(
    callers: Callers, tls: TlsContexts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(enrolment, "CALLS_MAX", 2)
    monkeypatch.setattr(enrolment, "CALLS_OF_HOST_MAX", 1)
    running: list[str] = []

    async def dispatch(_method: str, _body: bytes, peer: PeerInfo) -> list[bytes]:
        running.append(peer.address[0])
        return await asyncio.Future[list[bytes]]()

    async with Service().listening(tls, on_enrolment=dispatch) as listener:
        listener.limiter.gateways = frozenset({"127.0.0.2", "127.0.0.3"})
        for host in (*listener.limiter.gateways, HOST):
            tcp = await callers.connect(listener, host)
            secure = await client_handshake(tcp, tls.client(alpn=enrolment.ALPN), deadline=soon())
            await secure.write(encode_request("Enrolment.Roots", 1, b"\x80"))
        await until(lambda: len(running) == 2)
        assert HOST in running


async def test_a_stranger_behind_a_gateway_gets_its_alert_and_then_a_reset(
    callers: Callers, tls: TlsContexts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(enrolment, "CALL_S", 0.05)
    async with Service().listening(tls) as listener:
        listener.limiter.gateways = frozenset({HOST})
        stream = await callers.connect(listener)
        await stream.write(costly_hello()[:5] + bytes(2000))
        assert (await stream.read()).startswith(b"\x15")
        with pytest.raises(StreamError, match="reset"):
            await stream.read()
