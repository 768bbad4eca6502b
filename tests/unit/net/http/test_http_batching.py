"""Equal reads that arrive in one loop iteration."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from proconsul.net.http import HttpServer, batching
from proconsul.net.http.batching import GetBatcher
from proconsul.net.http.protocol import HttpConnection
from proconsul.testing.waiting import until
from tests.support.scheduling import use_clock
from tests.unit.net.http.http_world import World, serving

WAIT = b"GET /wait HTTP/1.1\r\nHost: x\r\n\r\n"


class Client:
    """A connection whose bytes arrive exactly when the test says so."""

    def __init__(self, server: HttpServer, request: bytes) -> None:
        self.received = bytearray()
        self.connection = HttpConnection(server)
        transport = Mock(asyncio.Transport, write=self.received.extend, close=self.hang_up)
        self.connection.connection_made(transport)
        self.connection.data_received(request)

    def hang_up(self) -> None:
        self.connection.connection_lost(None)


def three_clients(
    server: HttpServer, request: bytes, *, may_share: bool = True, blocks: bool = False
) -> list[Client]:
    use_clock(float)
    rules = Mock(
        lookup=lambda _: {},
        revalidate=lambda *_: False,
        may_share=lambda _: may_share and not blocks,
        may_wait_together=lambda _: blocks,
    )
    server.batcher = GetBatcher(server, rules)
    return [Client(server, request) for _ in range(3)]


async def served(world: World, clients: list[Client]) -> None:
    world.gate.set()
    await until(lambda: all(b"waited" in client.received for client in clients))


async def test_they_share_one_evaluation_but_a_later_request_gets_its_own() -> None:
    async with serving() as (world, server, _):
        clients = three_clients(server, WAIT)
        await until(lambda: world.waiting == 1)
        await served(world, [*clients, Client(server, WAIT)])
        assert [request.copies for request in world.requests] == [2, 0]


@pytest.mark.parametrize(
    ("request_", "may_share"),
    [(WAIT, False), (WAIT.replace(b"1.1", b"1.0"), True), (WAIT + b"GET /", True)],
    ids=["not allowed", "not kept alive", "followed by more"],
)
async def test_other_requests_are_evaluated_one_by_one(request_: bytes, may_share: bool) -> None:
    async with serving() as (world, server, _):
        await served(world, three_clients(server, request_, may_share=may_share))
        assert [request.copies for request in world.requests] == [0, 0, 0]


async def test_the_others_are_served_if_the_first_client_hangs_up() -> None:
    async with serving() as (world, server, _):
        first, *others = three_clients(server, WAIT)
        await until(lambda: world.waiting == 1)
        first.hang_up()
        await served(world, others)
        assert len(world.requests) == 1, "their wait must not begin again"


async def test_a_request_behind_a_shared_one_is_served_after_it() -> None:
    async with serving() as (world, server, _):
        clients = three_clients(server, WAIT)
        clients[2].connection.data_received(b"GET /next HTTP/1.1\r\nHost: x\r\n\r\n")
        await served(world, clients)
        await until(lambda: clients[2].received.endswith(b"/next|"))


async def test_a_shared_request_ends_when_its_last_client_hangs_up() -> None:
    async with serving() as (world, server, _):
        clients = three_clients(server, WAIT, blocks=True)
        await until(lambda: world.waiting == 1)
        for client in clients:
            client.hang_up()
        await until(lambda: len(server.scope) == 0)


async def test_they_stay_together_if_the_server_has_no_time_for_them_yet() -> None:
    async with serving() as (world, server, _):
        clients = three_clients(server, WAIT)
        server.scheduler.has_time()
        server.scheduler.spend(1)
        await served(world, clients)
        assert [request.copies for request in world.requests] == [2]


async def test_later_blocking_queries_begin_as_one_when_the_earlier_one_is_served(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(batching, "BATCH_S", 3600)
    async with serving() as (world, server, _):
        clients = three_clients(server, WAIT, blocks=True)
        await until(lambda: world.waiting == 1)
        for _ in range(5):
            clients.append(Client(server, WAIT))
            await asyncio.sleep(0)
        clients.pop(3).hang_up()
        await served(world, clients)
        assert [request.copies for request in world.requests] == [2, 3]


async def test_a_later_blocking_query_begins_although_the_earlier_one_still_waits() -> None:
    async with serving() as (world, server, _):
        clients = three_clients(server, WAIT, blocks=True)
        await until(lambda: world.waiting == 1)
        clients.append(Client(server, WAIT))
        await until(lambda: world.waiting == 2)
        await served(world, clients)
