"""The tasks of small writes, DNS questions and cache entries are spread over loop iterations."""

import asyncio
import random
import socket
import time
from collections import Counter
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.catalog.types import IndexedCheckServiceNodes
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.net.dns_server import DnsListener
from proconsul.net.http import HttpServer, Request, Response
from proconsul.net.http.protocol import HttpConnection
from proconsul.reads.agent_cache.cache import Cache
from proconsul.reads.agent_cache.types import HEALTH_SERVICES
from proconsul.rpc.table import Method
from proconsul.runtime.scope import TaskScope
from proconsul.settings.limits import CacheOptions
from proconsul.telemetry.metrics import Metrics
from tests.support.waiting import until

TASKS = 40


class Gate:
    """Holds tasks back, and counts how many of them work in each loop iteration once it is open."""

    def __init__(self) -> None:
        self.waiting = 0
        self._open = asyncio.Event()
        self._iteration = 0
        self._worked = Counter[int]()

    async def work(self) -> None:
        """Waits for the gate, and then holds the loop for at least a millisecond."""
        self.waiting += 1
        await self._open.wait()
        time.sleep(0.001)  # noqa: ASYNC251 - stands for computation
        self._worked[self._iteration] += 1

    async def most_per_iteration(self) -> int:
        """Opens the gate when all tasks wait."""
        await until(lambda: self.waiting == TASKS)
        self._open.set()
        async with asyncio.timeout(30):
            while self._worked.total() < TASKS:
                self._iteration += 1
                await asyncio.sleep(0)
        return max(self._worked.values())


async def test_small_writes_continue_a_few_at_a_time() -> None:
    async def write(_request: Request) -> Response:
        await gate.work()
        return Response(200)

    gate = Gate()
    server = HttpServer(write)
    connections = [HttpConnection(server) for _ in range(TASKS)]
    for connection in connections:
        connection.connection_made(Mock(asyncio.Transport, get_extra_info=lambda _name: None))
        connection.data_received(b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
    most = await gate.most_per_iteration()
    for connection in connections:
        connection.connection_lost(None)
    await server.aclose(0)
    assert most <= 10


@pytest.mark.parametrize("kind", [socket.SOCK_DGRAM, socket.SOCK_STREAM])
async def test_dns_questions_continue_a_few_at_a_time(kind: socket.SocketKind) -> None:
    gate = Gate()
    listener = DnsListener(lambda *_: gate.work())
    port = await listener.listen("127.0.0.1", 0)
    askers = [socket.socket(socket.AF_INET, kind) for _ in range(TASKS)]
    try:
        for asker in askers:
            asker.connect(("127.0.0.1", port))
            asker.send(b"\x00\x0c" + bytes(12))
        most = await gate.most_per_iteration()
    finally:
        await listener.aclose()
        for asker in askers:
            asker.close()
    assert most <= 10


async def test_cache_entries_are_refreshed_a_few_at_a_time() -> None:
    gate = Gate()
    everything = AllowAll()

    async def resolve_token(_token: str) -> AllowAll:
        return everything

    async def rpc(_method: Method, request: Any) -> IndexedCheckServiceNodes:
        if request.min_query_index == 1:
            await gate.work()
        elif request.min_query_index:
            await asyncio.Event().wait()
        return IndexedCheckServiceNodes(index=request.min_query_index + 1)

    async with TaskScope("test") as scope:
        cache = Cache(rpc, scope, random.Random(1), Metrics(), CacheOptions(), resolve_token)
        for number in range(TASKS):
            await cache.get(HEALTH_SERVICES, ServiceSpecificRequest(service_name=f"s{number}"))
        most = await gate.most_per_iteration()
    assert most <= 10
