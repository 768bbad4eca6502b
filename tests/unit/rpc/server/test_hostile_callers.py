"""Callers that flood a server with small requests, or never read its responses."""

import asyncio
from collections import Counter
from contextlib import suppress
from typing import override

import pytest

from proconsul.net.stream import PeerInfo, StreamError
from proconsul.rpc import limits
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.errors import TransportError
from proconsul.rpc.server import listener as listener_module
from proconsul.rpc.yamux import progress
from proconsul.rpc.yamux.session import Budget, YamuxSession
from proconsul.rpc.yamux.stream import YamuxStream
from proconsul.util.errors import ProconsulError, WireError
from proconsul.wire.netrpc import encode_request, request_decoder
from tests.support.rpc_support import Service
from tests.support.scheduling import one_step_at_a_time
from tests.support.waiting import until
from tests.unit.rpc.server.test_receive_budget import connected
from tests.unit.rpc.server.test_unfinished import dialled

pytestmark = pytest.mark.deadline(60)


MB = 1 << 20
ROWS = b"\xdb" + MB.to_bytes(4, "big") + bytes(MB)


class Failing(Service):
    """Refuses every request immediately, and counts the requests of each loop iteration."""

    def __init__(self) -> None:
        super().__init__()
        self.by_iteration = Counter[int]()
        self._turn = 0
        self._tick()

    def _tick(self) -> None:
        self._turn += 1
        asyncio.get_running_loop().call_soon(self._tick)

    @override
    async def dispatch(self, method: str, body: bytes, peer: PeerInfo) -> list[bytes]:
        self.by_iteration[self._turn] += 1
        raise ProconsulError("no such method")


class Large(Service):
    """Responds with a megabyte. All callers of `Test.Shared` get the same object."""

    @override
    async def dispatch(self, method: str, body: bytes, peer: PeerInfo) -> list[bytes]:
        self.calls.append(method)
        return [b"\x91", ROWS if method == "Test.Shared" else bytes(bytearray(ROWS)), b""]


async def send_request(session: YamuxSession, request: bytes) -> YamuxStream:
    stream = await session.open_stream()
    stream.write_nowait(request)
    return stream


async def test_pipelined_requests_that_fail_do_not_hold_the_loop() -> None:
    service = Failing()
    async with service.listening() as listener:
        stream = await dialled(listener)
        stream.write_nowait(b"\x80\x80" * 500)
        await until(lambda: service.by_iteration.total() == 500)
        assert max(service.by_iteration.values()) == 1
        stream.abort()


async def test_requests_on_many_streams_begin_a_few_at_a_time() -> None:
    one_step_at_a_time()
    service = Failing()
    async with service.listening() as listener:
        session = await connected(listener)
        streams = [await send_request(session, b"\x80\x80") for _ in range(200)]
        await until(lambda: service.by_iteration.total() == 200)
        for stream in streams:
            stream.write_nowait(b"\x80\x80")
        await until(lambda: service.by_iteration.total() == 400)
        assert max(service.by_iteration.values()) <= 8
        session.abort()


@pytest.mark.parametrize("missing", [0, 50], ids=["complete", "unfinished"])
def test_the_header_of_a_request_is_small(missing: int) -> None:
    request = encode_request("x" * 2000, 1, b"\x80")
    decoder = request_decoder()
    decoder.feed(request[: len(request) - missing])
    with pytest.raises(WireError, match="header is larger than 1024 bytes"):
        decoder.next()


async def test_a_long_unfinished_message_counts_with_the_memory_of_its_decoder(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(listener_module, "BUDGET", Budget(unfinished=MB, busy=MB))
    service = Service()
    async with service.listening() as listener:
        session = await connected(listener)
        for _ in range(100):
            await send_request(session, encode_request("Test.Slow", 1, b"\x80"))
        await until(lambda: len(service.calls) == 100)
        assert listener.shared.unfinished.total == 0, "blocking queries are not charged"
        for _ in range(30):
            await send_request(session, b"\x82")
        await until(lambda: listener.shared.unfinished.total == 30)  # short ones keep no decoder
        for _ in range(30):
            with suppress(StreamError):
                await send_request(
                    session, encode_request("Test.Slow", 1, b"\xda\xff\xff" + bytes(5000))
                )
        await until(lambda: session.closed)
        session.abort()


async def test_a_response_that_is_not_read_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "STALL_S", 0.05)
    service = Large()
    async with service.listening() as listener:
        session = await connected(listener)
        stream = await send_request(session, encode_request("Test.Own", 1, b"\x80"))
        await until(lambda: stream.broken)
        assert service.shared.unsent.total == 0
        with pytest.raises(StreamError, match="reset"):
            await stream.read_exactly(MB)
        session.abort()


@pytest.mark.parametrize(("method", "kept"), [("Test.Own", 2), ("Test.Shared", 6)])
async def test_unread_responses_are_limited_together_and_shared_rows_count_once(
    method: str, kept: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "UNSENT_BYTES_MAX", 3 * MB)
    service = Large()
    async with service.listening() as listener:
        session = await connected(listener)
        streams = [
            await send_request(session, encode_request(method, 1, b"\x80")) for _ in range(6)
        ]
        await until(lambda: len(service.calls) == 6)
        assert len(service.shared.unsent) == kept
        await until(lambda: sum(not stream.broken for stream in streams) == kept)
        session.abort()


async def test_the_streams_of_a_client_are_limited_over_all_its_connections(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(listener_module, "STREAMS_PER_CONNECTION", 2)
    async with Service().listening(max_conns_per_client=2) as listener:
        first = await connected(listener)
        second = await connected(listener)
        clients = [RpcClientStream(await first.open_stream()) for _ in range(4)]
        for client in clients:
            await client.call("Test.Echo", b"\x05")
        with pytest.raises(TransportError, match="reset"):
            await RpcClientStream(await second.open_stream()).call("Test.Echo", b"\x05")
        clients[0].stream.close_nowait()
        await until(lambda: listener._streams.held("127.0.0.1") == 3)
        await RpcClientStream(await second.open_stream()).call("Test.Echo", b"\x05")
        first.abort()
        second.abort()
