"""A handler may return a future, and so wait without a task."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.net.http import HttpServer, Response
from proconsul.net.http.protocol import HttpConnection
from tests.support.waiting import until


class Client:
    """Has sent two pipelined requests. The first waits for `future`."""

    def __init__(self) -> None:
        self.received = bytearray()
        self.future = asyncio.Future[Any]()
        self.server = HttpServer(Mock(side_effect=[self.future, Response(200, b"second")]))
        self.connection = HttpConnection(self.server)
        transport = Mock(asyncio.Transport, write=self.received.extend, close=self.hang_up)
        self.connection.connection_made(transport)
        self.connection.data_received(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n" * 2)

    def hang_up(self) -> None:
        self.connection.connection_lost(None)


@pytest.fixture
async def client() -> AsyncIterator[Client]:
    client = Client()
    yield client
    await client.server.aclose(0)


@pytest.mark.parametrize("is_coroutine", [False, True])
async def test_the_next_request_is_answered_after_it(client: Client, is_coroutine: bool) -> None:
    first = Response(200, b"first")
    client.future.set_result(asyncio.sleep(0, first) if is_coroutine else first)
    await until(lambda: client.received.endswith(b"second"))
    assert b"firstHTTP/1.1 200" in client.received


async def test_it_is_cancelled_if_the_client_hangs_up(client: Client) -> None:
    client.hang_up()
    await until(client.future.cancelled)
    assert not client.received


async def test_its_coroutine_does_not_run_for_a_client_that_is_gone(client: Client) -> None:
    coroutine: Any = asyncio.Event().wait()
    client.future.set_result(coroutine)
    client.hang_up()
    await until(lambda: coroutine.cr_frame is None)


async def test_a_shutdown_ends_it_with_503(client: Client) -> None:
    await client.server.aclose(0)
    assert client.received.startswith(b"HTTP/1.1 503")
