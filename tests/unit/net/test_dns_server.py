"""DNS listeners: datagrams and streams, their limits, and the address that answers leave from."""

import asyncio
import socket
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.net import dns_server
from proconsul.net.dns_exchange import exchange
from proconsul.net.dns_server import DnsListener
from proconsul.runtime.scheduler import SLICE_S, running_scheduler
from tests.support.waiting import until

QUESTION = b"\x12\x34" + bytes(10) + b"question"


def echo(data: bytes, source: str, tcp: bool) -> bytes:
    return data[:12] + f"{source} {tcp}".encode()


@asynccontextmanager
async def serving(
    handler: Callable[..., Any],
    host: str = "127.0.0.1",
) -> AsyncIterator[tuple[int, DnsListener]]:
    """Yields the port of a running listener, and that listener."""
    listener = DnsListener(handler)
    port = await listener.listen(host, 0)
    try:
        async with asyncio.timeout(20):
            yield port, listener
    finally:
        await listener.aclose()


@pytest.mark.parametrize("tcp", [False, True])
@pytest.mark.parametrize("waits", [False, True])
async def test_questions_are_answered(tcp: bool, waits: bool) -> None:
    def later(data: bytes, source: str, over_tcp: bool) -> Any:
        async def answer() -> bytes:
            await asyncio.sleep(0)
            return echo(data, source, over_tcp)

        return answer() if waits else echo(data, source, over_tcp)

    async with serving(later) as (port, _):
        answer = await exchange(QUESTION, ("127.0.0.1", port), tcp, 5.0)
        assert answer == QUESTION[:12] + f"127.0.0.1 {tcp}".encode()


async def test_a_stream_has_its_questions_answered_in_order_and_not_without_end() -> None:
    def handler(data: bytes, _source: str, _tcp: bool) -> Any:
        async def slow() -> bytes:
            await asyncio.sleep(0.005)
            return data

        return slow() if data[13] % 2 else data

    async with serving(handler) as (port, _):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        sent = [bytes(12) + bytes((0, n)) for n in range(140)]
        writer.write(b"".join(len(item).to_bytes(2, "big") + item for item in sent))
        answers = []
        while head := await reader.read(2):
            answers.append(await reader.readexactly(int.from_bytes(head, "big")))
        assert answers == sent[: dns_server.STREAM_QUERIES_MAX]
        writer.close()


async def test_questions_of_many_streams_share_the_time_of_a_loop_iteration() -> None:
    """Each stream had a slice of its own: 256 of them kept the loop for half a second."""
    answered = 0

    def slow(data: bytes, _source: str, _tcp: bool) -> bytes:
        nonlocal answered
        answered += 1
        busy_until = time.perf_counter() + 0.001
        while time.perf_counter() < busy_until:
            pass
        return data

    async with serving(slow) as (_, listener):
        streams = [dns_server._Stream(listener) for _ in range(30)]
        for stream in streams:
            stream.connection_made(Mock(asyncio.Transport, get_extra_info=lambda _name: None))
            data = (len(QUESTION).to_bytes(2, "big") + QUESTION) * 2
            listener.read_buffer[: len(data)] = data
            stream.buffer_updated(len(data))
        assert answered <= 2 * SLICE_S / 0.001
        await until(lambda: answered == 60)
        for stream in streams:
            stream.connection_lost(None)


@pytest.mark.ci
async def test_a_stream_is_read_only_as_fast_as_its_questions_are_answered() -> None:
    question = (60_000).to_bytes(2, "big") + bytes(60_000)

    def slow(_data: bytes, _source: str, _tcp: bool) -> bytes:
        time.sleep(0.001)
        return b""

    async with serving(slow) as (port, listener):
        writers = [(await asyncio.open_connection("127.0.0.1", port))[1] for _ in range(10)]
        for writer in writers:
            writer.write(question * dns_server.STREAM_QUERIES_MAX)
        most = 0
        while listener.open or not most:
            most = max([most, *(len(stream._buffer) for stream in listener.open)])
            await asyncio.sleep(0)
        assert most < 10 * len(question)
        for writer in writers:
            writer.close()


async def test_streams_that_say_nothing_are_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dns_server, "FIRST_S", 0.05)
    monkeypatch.setattr(dns_server, "IDLE_S", 0.05)
    async with serving(echo) as (port, listener):
        for first in (b"", b"\0", len(QUESTION).to_bytes(2, "big") + QUESTION):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(first)
            try:
                await reader.read()
            except ConnectionResetError:
                pass
            writer.close()
        assert not listener.open
        assert not listener.streams


async def test_one_client_opens_only_so_many_streams(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dns_server, "STREAMS_PER_CLIENT_MAX", 2)
    async with serving(echo) as (port, listener):
        kept = [await asyncio.open_connection("127.0.0.1", port) for _ in range(2)]
        await until(lambda: len(listener.open) == 2)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with pytest.raises((ConnectionResetError, asyncio.IncompleteReadError)):
            await reader.readexactly(1)
        for _, item in (*kept, (reader, writer)):
            item.close()


async def test_datagrams_beyond_what_may_wait_are_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dns_server, "TASKS_MAX", 1)
    hold = asyncio.Event()

    def handler(data: bytes, _source: str, _tcp: bool) -> Any:
        async def wait() -> bytes:
            await hold.wait()
            return data

        return wait()

    async with serving(handler) as (port, listener):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.setblocking(False)
            sock.connect(("127.0.0.1", port))
            for _ in range(3):
                sock.send(QUESTION)
            await until(lambda: listener.dropped == 2)
            hold.set()
            assert await asyncio.get_running_loop().sock_recv(sock, 100) == QUESTION


@pytest.mark.skipif(sys.platform != "linux", reason="IP_PKTINFO, 127.0.0.0/8")
async def test_answers_leave_from_the_address_that_was_asked() -> None:
    async with serving(echo, "0.0.0.0") as (port, _):
        # A connected socket drops what comes from elsewhere: by route it would be 127.0.0.1
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.setblocking(False)
            sock.bind(("127.0.0.1", 0))
            sock.connect(("127.3.2.1", port))
            sock.send(QUESTION)
            answer = await asyncio.get_running_loop().sock_recv(sock, 100)
            assert answer.endswith(b"127.0.0.1 False")


async def test_a_taken_port_is_refused_for_both() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
        taken.bind(("127.0.0.1", 0))
        listener = DnsListener(echo)
        with pytest.raises(OSError, match="in use"):
            await listener.listen("127.0.0.1", taken.getsockname()[1])
        await listener.aclose()


async def test_exchanges_that_fail() -> None:
    async with serving(lambda data, *_: b"\0\0" + data[2:]) as (port, _):
        for tcp in (False, True):
            with pytest.raises((TimeoutError, ConnectionResetError)):
                await exchange(QUESTION, ("127.0.0.1", port), tcp, 0.1)


def test_addresses_in_short() -> None:
    assert dns_server.plain_address("::ffff:10.0.0.1") == "10.0.0.1"
    assert dns_server.plain_address("fe80::1%eth0") == "fe80::1"


async def test_one_client_cannot_have_all_questions_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dns_server, "TASKS_PER_CLIENT_MAX", 3)
    askers = []

    def handler(_data: bytes, _source: str, _tcp: bool) -> Any:
        async def never() -> None:
            askers.append(dns_server.client.get())
            await asyncio.Event().wait()

        return never()

    async with serving(handler) as (port, listener):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            for _ in range(10):
                sock.sendto(QUESTION, ("127.0.0.1", port))
            await until(lambda: listener.dropped == 7)
        await until(lambda: askers == ["127.0.0.1"] * 3)


@pytest.mark.skipif(sys.platform != "linux", reason="127.0.0.0/8")
async def test_a_question_overtakes_the_flood_of_another_client() -> None:
    askers: list[str] = []

    def handler(_data: bytes, source: str, _tcp: bool) -> None:
        askers.append(source)  # by the clock below, this takes longer than a slice

    async with serving(handler) as (port, _):
        running_scheduler().clock = lambda: len(askers)
        for host, count in (("127.0.0.66", 100), ("127.0.0.1", 1)):
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
                sock.bind((host, 0))
                for _ in range(count):
                    sock.sendto(QUESTION, ("127.0.0.1", port))
        await until(lambda: len(askers) == 101)
        assert askers.index("127.0.0.1") < 6
