"""The server port: what each first byte and ALPN name leads to, and who is refused."""

import asyncio
import logging
import threading
import time
from pathlib import Path

import pytest

from proconsul.net.stream import PushStream, StreamError
from proconsul.net.tcp import TcpStream, connect
from proconsul.net.tls import client_handshake
from proconsul.net.tls_config import TlsConfig, TlsContexts
from proconsul.net.tls_errors import TlsClientCertificateError, TlsError
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.dialer import Destination, HopError, Purpose
from proconsul.rpc.limits import GATEWAY_FACTOR, ConnectionLimiter
from proconsul.rpc.server.listener import RpcListener
from proconsul.rpc.yamux.session import YamuxSession
from proconsul.runtime.loops import EventLoop
from proconsul.util.errors import RemoteError
from proconsul.wire.netrpc import encode_request
from tests.support.certs import TestAuthority, costly_hello
from tests.support.durations import assert_brief
from tests.support.rpc_support import NativeDialer, Service, contexts, soon
from tests.support.waiting import until

pytestmark = pytest.mark.deadline(60)


TAGS = [
    (Purpose.RAFT, b"raft"),
    (Purpose.RPC_SNAPSHOT, b"snap"),
    (Purpose.WAN_GOSSIP_PACKET, b"pckt"),
    (Purpose.WAN_GOSSIP_STREAM, b"strm"),
]


@pytest.fixture
def authority(tmp_path: Path) -> TestAuthority:
    return TestAuthority(tmp_path)


def at(listener: RpcListener) -> Destination:
    return Destination("dc1", "s1", listener.address)


async def is_closed(stream: PushStream) -> bool:
    try:
        return await stream.read() == b""
    except StreamError:
        return True
    finally:
        await stream.aclose()


@pytest.mark.parametrize(("purpose", "tag"), TAGS[1:])
async def test_native_tls_goes_by_alpn(
    authority: TestAuthority, purpose: Purpose, tag: bytes
) -> None:
    server = contexts(authority.server("s1", "dc1"))
    async with Service().listening(server) as listener:
        stream = await NativeDialer(server).dial(at(listener), purpose, soon())
        assert await stream.read_exactly(4) == tag
        await stream.write(b"x" * 100_000)
        await stream.write_eof()
        assert await stream.read_exactly(100_000) == b"x" * 100_000
        assert await stream.read() == b""
        await stream.aclose()


@pytest.mark.ci
@pytest.mark.parametrize("wrapped", [False, True])
async def test_many_handshakes_concurrently_do_not_hold_the_loop(
    authority: TestAuthority, wrapped: bool
) -> None:
    """Raft and gossip live on it."""

    async def watch(iterations_s: list[float]) -> None:
        while True:
            began = time.thread_time()
            await asyncio.sleep(0)
            iterations_s.append(time.thread_time() - began)

    async def shake_hands(iterations_s: list[float]) -> None:
        service = Service()
        async with service.listening(tls) as listener:
            assert service.loop is not None
            clients = [await connect(listener.address, soon()) for _ in range(60)]
            watching = asyncio.create_task(service.loop.run(watch(iterations_s)))
            await until(lambda: bool(iterations_s))
            first = (b"\x03" if wrapped else b"") + costly_hello()
            for client in clients:
                client.write_nowait(first)
            for client in clients:
                assert await client.read(1) == b"\x16"  # a handshake's message
                client.abort()
            watching.cancel()

    def longest_iteration() -> float:
        iterations_s: list[float] = []
        asyncio.run_coroutine_threadsafe(shake_hands(iterations_s), loop).result()
        return max(iterations_s)

    tls = contexts(authority.server("s1", "dc1"))
    loop = asyncio.get_running_loop()
    await asyncio.to_thread(assert_brief, longest_iteration, 0.04)


@pytest.mark.parametrize(("purpose", "tag"), TAGS[:2])
@pytest.mark.parametrize("wrapped", [False, True])
async def test_type_bytes(
    authority: TestAuthority, purpose: Purpose, tag: bytes, wrapped: bool
) -> None:
    tls = contexts(authority.server("s1", "dc1"), verify_outgoing=wrapped)
    async with Service().listening(tls) as listener:
        stream = await DirectDialer(tls).dial(at(listener), purpose, soon())
        assert await stream.read_exactly(4) == tag
        await stream.aclose()


async def test_a_moved_connection_is_closed_by_its_new_loop_if_its_handler_is_cancelled_before_it_begins(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    closed_on: list[threading.Thread] = []
    move_to = TcpStream.move_to
    aclose = TcpStream.aclose
    is_cancelled = threading.Event()

    async def move_and_cancel(stream: TcpStream, loop: EventLoop) -> None:
        await move_to(stream, loop)
        loop.post(is_cancelled.wait, 20)  # so that the start and the cancellation arrive together
        task = asyncio.current_task()
        assert task is not None
        task.cancel()
        asyncio.get_running_loop().call_later(0.05, is_cancelled.set)

    async def record_close(stream: TcpStream) -> None:
        closed_on.append(threading.current_thread())
        await aclose(stream)

    monkeypatch.setattr(TcpStream, "move_to", move_and_cancel)
    monkeypatch.setattr(TcpStream, "aclose", record_close)
    async with Service().listening() as listener:
        stream = await connect(listener.address, soon())
        await stream.write(b"\x00")
        await until(lambda: closed_on)
        assert await is_closed(stream)
    assert closed_on[0] is threading.current_thread()


@pytest.mark.parametrize("first", [2, 6, 7, 0x16, 0xFF])
async def test_a_connection_of_an_unsupported_protocol_is_closed(first: int) -> None:
    async with Service().listening() as listener:
        stream = await connect(listener.address, soon())
        await stream.write(bytes([first]))
        assert await is_closed(stream)


async def test_plain_is_refused_with_verify_incoming(
    authority: TestAuthority, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.WARNING, "proconsul.rpc"):
        tls = contexts(authority.server("s1", "dc1"), verify_incoming=True)
        service = Service()
        async with service.listening(tls) as listener:
            stream = await DirectDialer().dial(at(listener), Purpose.RPC_SINGLE, soon())
            assert await is_closed(stream)
        assert service.calls == []
    assert "Non-TLS connection attempted with VerifyIncoming set" in caplog.text


async def test_tls_inside_tls_is_refused(authority: TestAuthority) -> None:
    tls = contexts(authority.server("s1", "dc1"), verify_outgoing=True)
    async with Service().listening(tls) as listener:
        stream = await connect(listener.address, soon())
        await stream.write(b"\x03")
        secure = await client_handshake(stream, tls.client(), deadline=soon())
        await secure.write(b"\x03")
        assert await is_closed(secure)


async def test_native_tls_always_demands_a_certificate(authority: TestAuthority) -> None:
    tls = contexts(authority.server("s1", "dc1"))  # verify_incoming is off
    bare = TlsContexts(TlsConfig(ca_file=authority.ca_file))
    async with Service().listening(tls) as listener:

        async def dial_and_read() -> None:
            # In TLS 1.3 the refusal may come with the handshake or after it.
            stream = await NativeDialer(bare).dial(at(listener), Purpose.RPC_MULTI, soon())
            try:
                await stream.read()
            finally:
                await stream.aclose()

        with pytest.raises(TlsClientCertificateError):
            await dial_and_read()


@pytest.mark.parametrize(
    ("node", "datacenter", "purpose", "allowed"),
    [
        ("s2", "dc2", Purpose.WAN_GOSSIP_PACKET, True),
        ("", "dc2", Purpose.WAN_GOSSIP_PACKET, False),
        ("", "dc2", Purpose.WAN_GOSSIP_STREAM, False),
        ("", "dc1", Purpose.RPC_SNAPSHOT, True),
    ],
)
async def test_permissions_by_certificate(
    authority: TestAuthority, node: str, datacenter: str, purpose: Purpose, allowed: bool
) -> None:
    server = contexts(authority.server("s1", "dc1"))
    files = authority.server(node, datacenter) if node else authority.client(datacenter)
    async with Service().listening(server) as listener:
        stream = await NativeDialer(contexts(files)).dial(at(listener), purpose, soon())
        assert await is_closed(stream) is not allowed


@pytest.mark.parametrize(
    ("settings", "federated", "node", "datacenter", "allowed"),
    [
        ({"verify_server_hostname": True}, False, "", "dc1", False),
        ({"verify_server_hostname": True}, False, "s2", "dc2", False),
        ({"verify_server_hostname": True}, False, "s2", "dc1", True),
        ({}, True, "", "dc1", False),
        ({}, True, "s2", "dc1", True),
        ({}, False, "", "dc1", True),  # docs/design/rpc.md: there servers may lack the name
        ({"verify_incoming": False, "verify_server_hostname": True}, True, "", "dc1", True),
    ],
)
async def test_permissions_by_certificate_after_a_type_byte(
    authority: TestAuthority,
    settings: dict[str, bool],
    federated: bool,
    node: str,
    datacenter: str,
    allowed: bool,
) -> None:
    """Raft (byte 1) within TLS (byte 3); calls are everybody's."""
    server = contexts(authority.server("s1", "dc1"), **{"verify_incoming": True, **settings})
    files = authority.server(node, datacenter) if node else authority.client(datacenter)
    dialer = DirectDialer(contexts(files, verify_outgoing=True))
    service = Service()
    async with service.listening(server, servers_have_names=federated) as listener:
        stream = await dialer.dial(at(listener), Purpose.RAFT, soon())
        assert await is_closed(stream) is not allowed
        assert (service.metrics.counter("consul.rpc.unauthorized") == 0) is allowed
        stream = await dialer.dial(at(listener), Purpose.RPC_SNAPSHOT, soon())
        assert await stream.read_exactly(4) == b"snap"
        await stream.aclose()


@pytest.mark.parametrize("sent", [b"", b"\x03", b"\x16\x03\x01"])
async def test_a_silent_client_is_dropped(authority: TestAuthority, sent: bytes) -> None:
    tls = contexts(authority.server("s1", "dc1"))
    async with Service().listening(tls, timeout_s=0.05) as listener:
        stream = await connect(listener.address, soon())
        if sent:
            await stream.write(sent)
        assert await is_closed(stream)


async def test_connections_of_one_address_are_limited() -> None:
    async with Service().listening(max_conns_per_client=2) as listener:
        held = [await DirectDialer().dial(at(listener), Purpose.RAFT, soon()) for _ in range(2)]
        for stream in held:
            assert await stream.read_exactly(4) == b"raft"
        extra = await connect(listener.address, soon())
        assert await is_closed(extra)
        await held[0].aclose()
        await until(lambda: listener.limiter.held("127.0.0.1") == 1)
        again = await DirectDialer().dial(at(listener), Purpose.RAFT, soon())
        assert await again.read_exactly(4) == b"raft"
        for stream in (*held, again):
            await stream.aclose()


async def test_native_tls_is_counted_by_certificate(authority: TestAuthority) -> None:
    server = contexts(authority.server("s1", "dc1"))
    one = NativeDialer(contexts(authority.server("s1", "dc2")))
    two = NativeDialer(contexts(authority.server("s2", "dc2")))
    async with Service().listening(server, max_conns_per_client=2) as listener:
        listener.limiter.gateways = frozenset({"127.0.0.1"})
        streams = [
            await dialer.dial(at(listener), Purpose.RPC_SNAPSHOT, soon())
            for dialer in (one, one, two, two)
        ]
        for stream in streams:
            assert await stream.read_exactly(4) == b"snap"
        assert listener.limiter.held("127.0.0.1") == 0
        extra = await one.dial(at(listener), Purpose.RPC_SNAPSHOT, soon())
        assert await is_closed(extra)
        for stream in streams:
            await stream.aclose()


def test_limiter_allows_gateways_more() -> None:
    limiter = ConnectionLimiter(1, {"192.0.2.1"})
    assert limiter.acquire("192.0.2.9")
    assert not limiter.acquire("192.0.2.9")
    assert [limiter.acquire("192.0.2.1") for _ in range(GATEWAY_FACTOR + 1)].count(True) == (
        GATEWAY_FACTOR
    )
    limiter.release("192.0.2.9")
    assert limiter.held("192.0.2.9") == 0
    unlimited = ConnectionLimiter(0)
    assert all(unlimited.acquire("a") for _ in range(1000))


async def test_dialling_names_the_hop(authority: TestAuthority) -> None:
    tls = contexts(authority.server("s1", "dc2"), verify_outgoing=True, verify_server_hostname=True)
    async with Service().listening(tls) as listener:
        with pytest.raises(HopError, match=r"TLS failed.*server\.dc1\.consul"):
            await DirectDialer(tls).dial(at(listener), Purpose.RAFT, soon())
        address = listener.address
    with pytest.raises(HopError, match=r"dial failed.*connection refused"):
        await DirectDialer().dial(Destination("dc1", "s1", address), Purpose.RAFT, soon())
    with pytest.raises(HopError, match="mesh gateways only"):
        await DirectDialer().dial(
            Destination("dc1", "s1", address), Purpose.WAN_GOSSIP_STREAM, soon()
        )


async def test_an_error_leaves_its_stream_open() -> None:
    """Consul closes it after an unknown method."""
    service = Service()
    async with service.listening() as listener:
        dialer = DirectDialer()
        stream = await dialer.dial(at(listener), Purpose.RPC_MULTI, soon())
        session = YamuxSession(stream, client=True)
        calls = RpcClientStream(await session.open_stream())
        with pytest.raises(RemoteError, match="no such thing"):
            await calls.call("Test.Fail", b"\x80")
        assert await calls.call("Test.Echo", b"\xa1x") == b"\xa1x"
        await session.aclose()


async def test_calls_of_a_lost_connection_end_a_few_at_a_time() -> None:
    calls = 400
    service = Service()
    async with service.listening() as listener:
        stream = await DirectDialer().dial(at(listener), Purpose.RPC_MULTI, soon())
        session = YamuxSession(stream, client=True)
        for _ in range(calls):
            (await session.open_stream()).write_nowait(encode_request("Test.Slow", 1, b"\x80"))
        await until(lambda: len(service.calls) == calls)
        session.abort()
        most = before = 0
        async with asyncio.timeout(10):
            while service.cancelled < calls:
                await asyncio.sleep(0)
                most = max(most, service.cancelled - before)
                before = service.cancelled
    assert most < calls // 2


@pytest.mark.parametrize("purpose", [Purpose.RAFT, Purpose.RPC_GOSSIP])
async def test_even_a_server_cannot_speak_raft_in_the_form_that_passes_gateways(
    authority: TestAuthority, purpose: Purpose
) -> None:
    dialer = NativeDialer(contexts(authority.server("s2", "dc1")))
    async with Service().listening(contexts(authority.server("s1", "dc1"))) as listener:
        with pytest.raises(TlsError):
            await dialer.dial(at(listener), purpose, soon())
