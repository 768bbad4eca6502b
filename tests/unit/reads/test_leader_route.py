"""A busy client calls the leader directly, and leaves it when another server takes over."""

import asyncio
import random
from collections.abc import AsyncIterator
from typing import Any, cast

import pytest

from proconsul.cluster.router import AREA_LAN, Router
from proconsul.cluster.server_meta import ServerMeta
from proconsul.domain.base import encode
from proconsul.reads.leader_route import LeaderRoute
from proconsul.rpc.dialer import Destination
from proconsul.rpc.errors import DeadlineError
from proconsul.runtime.scope import TaskScope

pytestmark = pytest.mark.virtual_time


class Servers:
    """The pool of a client with the servers `a`, `b` and `consul`."""

    def __init__(self) -> None:
        self.leader = "a"
        self.silent = ""
        self.requests = 0
        self.aborted: list[str] = []
        router = Router("dc1", random.Random(0))
        for name in ("a", "b", "consul"):
            router.add_server(
                AREA_LAN, ServerMeta(name, name, "dc1", (name, 1), is_proconsul=name != "consul")
            )
        self.route = LeaderRoute("dc1", router, cast("Any", self), lambda: 3)

    async def rpc(self, to: Destination, _method: str, _body: bytes, deadline: float) -> bytes:
        self.requests += 1
        if not await self.is_responsive(to, deadline):
            raise DeadlineError("timeout")
        return encode(f"{self.leader}:1")

    async def is_responsive(self, to: Destination, _deadline: float) -> bool:
        return await asyncio.sleep(to.node == self.silent, to.node != self.silent)

    def abort(self, to: Destination) -> None:
        self.aborted.append(to.node)

    async def route_after(self, calls_per_s: int) -> str:
        for _ in range(5 * calls_per_s):
            await asyncio.sleep(1 / calls_per_s)
            server = self.route.choose(asyncio.get_running_loop().time())
        return server.name if server else ""


@pytest.fixture
async def servers() -> AsyncIterator[Servers]:
    async with TaskScope("client") as scope:
        servers = Servers()
        _ = scope.spawn("route", servers.route.run())
        yield servers


async def test_only_a_busy_client_looks_for_the_leader(servers: Servers) -> None:
    assert await servers.route_after(100) == "a"
    await asyncio.sleep(30)
    servers.requests = 0
    assert (await servers.route_after(20), servers.requests) == ("", 0)


@pytest.mark.parametrize(
    ("leader", "silent", "route", "aborted"),
    [("b", "", "b", []), ("b", "a", "b", ["a"]), ("b", "b", "", []), ("consul", "a", "", ["a"])],
)
async def test_after_an_election_only_calls_to_a_silent_former_leader_are_given_up(
    servers: Servers, leader: str, silent: str, route: str, aborted: list[str]
) -> None:
    await servers.route_after(100)
    servers.leader = leader
    servers.silent = silent
    assert (await servers.route_after(100), servers.aborted) == (route, aborted)


async def test_calls_and_views_share_the_leader_and_its_failure(servers: Servers) -> None:
    servers.route.follow("a")
    assert await servers.route_after(20) == ""
    assert await servers.route_after(100) == "a"
    leader = servers.route.for_views
    assert leader is not None
    servers.route.failed(leader)
    assert await servers.route_after(100) == "a"
    servers.route.follow("a")
    assert servers.route.for_views is None
