"""Messages of writes leave together, and nothing else waits for them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack

import pytest
import uvloop

from proconsul.net import tcp, tcp_server
from proconsul.rpc.yamux import session as yamux_session
from proconsul.rpc.yamux.session import CORKED_MAX, YamuxSession
from proconsul.rpc.yamux.stream import YamuxStream, write_message
from proconsul.testing.waiting import until
from proconsul.wire import yamux


class Link:
    """A stream of a real session, and the peer's end of it."""

    def __init__(self, connection: tcp.TcpStream, ours: YamuxStream, theirs: YamuxStream) -> None:
        self.ours, self.theirs = ours, theirs
        self._connection, self._before = connection, connection.bytes_sent

    @property
    def has_sent(self) -> bool:
        return self._connection.bytes_sent > self._before

    async def write(self, method: str, count: int) -> None:
        """Writes messages of one byte, and lets the loop make one turn."""
        for _ in range(count):
            write_message(self.ours, method, b"x")
        await asyncio.sleep(0)


@pytest.fixture(autouse=True)
def _no_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(yamux_session, "CORKED_S", 3600.0)


def run(scenario: Callable[[Link], Awaitable[None]]) -> None:
    async def main() -> None:
        accepted = list[YamuxStream]()

        async def serve(stream: tcp.TcpStream) -> None:
            await YamuxSession(stream, client=False, on_stream=accepted.append).wait_closed()

        async with AsyncExitStack() as stack, asyncio.timeout(60):
            server = tcp_server.TcpServer(serve)
            stack.push_async_callback(server.aclose)
            await server.start("127.0.0.1", 0)
            connection = await tcp.connect(server.address, asyncio.get_running_loop().time() + 30)
            client = YamuxSession(connection, client=True)
            stack.callback(client.abort)
            stream = await client.open_stream()
            await until(lambda: bool(accepted) and connection.bytes_received > 0)
            await scenario(Link(connection, stream, accepted[0]))

    uvloop.run(main())


@pytest.mark.parametrize(
    ("method", "count", "is_sent_at_once"),
    [
        ("KVS.Apply", 1, True),
        ("KVS.Apply", 2, False),
        ("KVS.Apply", CORKED_MAX, True),
        ("KVS.Get", 2, True),
    ],
)
def test_writes_wait_unless_alone_or_enough(method: str, count: int, is_sent_at_once: bool) -> None:
    async def scenario(link: Link) -> None:
        await link.write(method, count)
        assert link.has_sent is is_sent_at_once
        assert await link.theirs.read_exactly(count) == b"x" * count

    run(scenario)


def test_writes_wait_no_longer_than_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(yamux_session, "CORKED_S", 0.0)

    async def scenario(link: Link) -> None:
        await link.write("KVS.Apply", 2)
        assert link.has_sent

    run(scenario)


def test_a_read_takes_the_waiting_writes_along() -> None:
    async def scenario(link: Link) -> None:
        await link.write("KVS.Apply", 2)
        write_message(link.ours, "KVS.Get", b"y")
        await link.write("KVS.Apply", 2)
        assert link.has_sent
        assert await link.theirs.read_exactly(5) == b"xxyxx"

    run(scenario)


@pytest.mark.parametrize(("kind", "is_answered"), [(yamux.PING, True), (yamux.DATA, False)])
def test_a_frame_ends_the_wait_only_if_it_needs_a_response(kind: int, is_answered: bool) -> None:
    async def scenario(link: Link) -> None:
        await link.write("KVS.Apply", 2)
        flags, stream_id = (yamux.SYN, 0) if is_answered else (0, link.ours.stream_id)
        link.ours.session.data_received(yamux.encode_header(kind, flags, stream_id, 0))
        assert link.has_sent is is_answered

    run(scenario)


def test_closing_a_stream_loses_no_waiting_write() -> None:
    async def scenario(link: Link) -> None:
        await link.write("KVS.Apply", 2)
        await link.ours.aclose()
        assert await link.theirs.read_exactly(2) == b"xx"

    run(scenario)
