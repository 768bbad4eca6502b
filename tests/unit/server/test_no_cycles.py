"""Connections that have ended are freed immediately.

The collector does not look again at objects that survived a slow run (`telemetry.runtime_metrics`), so a
cycle would keep them for a day, and anybody can open connections.
"""

import asyncio
import gc
import weakref
from collections.abc import Iterator

import pytest

from proconsul.net.http import HttpServer, Response
from proconsul.rpc.yamux.session import YamuxSession
from tests.support.memory_stream import memory_pair
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def _no_collections() -> Iterator[None]:
    gc.collect()
    gc.disable()
    yield
    gc.enable()


def _alive(name: str) -> int:
    return sum(type(value).__name__ == name for value in gc.get_objects())


async def test_a_closed_http_connection_leaves_no_cycle() -> None:
    server = HttpServer(lambda _: Response(200, b""))
    before = _alive("Incoming")
    reader, writer = await asyncio.open_connection(*await server.listen_tcp("127.0.0.1", 0))
    writer.write(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
    await reader.read()
    writer.close()
    await until(lambda: not server.connections)
    await server.aclose()
    assert _alive("Incoming") == before


async def test_a_closed_yamux_stream_leaves_no_cycle() -> None:
    ours, theirs = memory_pair()
    sessions = YamuxSession(ours, client=True), YamuxSession(theirs, client=False)
    stream = await sessions[0].open_stream()
    await stream.aclose()
    freed = weakref.ref(stream)
    del stream
    assert freed() is None
    for session in sessions:
        session.abort()
