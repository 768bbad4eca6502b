"""Which server gets the polls of a client. The router chooses `s1`, and `s2` leads."""

import asyncio
import random
from contextlib import nullcontext, suppress
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.cluster.router import AREA_LAN, Router
from proconsul.cluster.server_backoff import ServerBackoff
from proconsul.cluster.server_meta import ServerMeta
from proconsul.domain.base import encode
from proconsul.domain.catalog.subscriptions import ChannelEvents, ChannelRequest
from proconsul.reads.leader_route import MEMBERS_MAX, LeaderRoute
from proconsul.reads.views.route import ViewRoute
from proconsul.rpc import methods
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.dialer import Destination
from proconsul.rpc.errors import DeadlineError
from proconsul.rpc.routing.cross_dc import CrossDatacenter
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError


def view_route(router: Router, pool: Any, members: int) -> ViewRoute:
    leader = LeaderRoute("dc1", router, pool, lambda: members)
    backoff = ServerBackoff("dc1", router, DirectDialer(), lambda: members)
    return ViewRoute("dc1", router, pool, leader, backoff)


async def polled(*, members: int = 3, consul: str = "", silent: str = "") -> list[str]:
    router = Router("dc1", random.Random(0))
    nodes = []
    for name in ("s1", "s2"):
        server = ServerMeta(name, name, "dc1", (name, 8300), is_proconsul=name != consul)
        router.add_server(AREA_LAN, server)

    async def rpc(to: Destination, *_: object) -> bytes:
        await asyncio.sleep(0)
        nodes.append(to.node)
        if to.node == silent:
            raise DeadlineError("no answer before the deadline")
        return encode(ChannelEvents(is_open=True, leader="s2"))

    pool: Any = SimpleNamespace(rpc=rpc)
    route = view_route(router, pool, members)
    for _ in range(4):
        with suppress(ProconsulError):
            await route.send(methods.SUBSCRIPTION_POLL, ChannelRequest(datacenter="dc1"), 0)
    return nodes


async def test_polls_move_to_the_leader_only_in_a_small_datacenter() -> None:
    assert await polled() == ["s1", "s2", "s2", "s2"]
    assert await polled(members=MEMBERS_MAX + 1) == ["s1"] * 4


async def test_a_silent_server_is_left() -> None:
    assert await polled(silent="s1") == ["s1", "s2", "s2", "s2"]
    assert await polled(silent="s2") == ["s1", "s2", "s1", "s1"]


async def test_consul_gets_no_polls() -> None:
    assert await polled(consul="s1") == []
    assert await polled(consul="s2") == ["s1"] * 4


@pytest.mark.parametrize("is_forwarded", [False, True])
@pytest.mark.parametrize(("with_leader", "expected"), [("c", "aacc"), ("", "aaaa")])
async def test_a_server_without_a_leader_is_left_only_for_one_with_a_leader(
    is_forwarded: bool, with_leader: str, expected: str
) -> None:
    router = Router("dc1", random.Random(0))
    nodes = []
    servers = {n: ServerMeta(n, n, "dc1", (n, 8300), is_proconsul=True) for n in "abc"}
    for server in servers.values():
        router.add_server(AREA_LAN, server)

    async def rpc(to: Destination, method: str, *_: object) -> bytes:
        await asyncio.sleep(0)
        knows = to.node == with_leader
        if method == methods.STATUS_LEADER.name:
            return encode("c:8300" if knows else "")
        nodes.append(to.node)
        return encode(ChannelEvents(True, [], known_leader=knows, last_contact_ns=10**10))

    peers: Any = SimpleNamespace(
        rpc=rpc,
        send=rpc,
        servers=lambda name: [server.destination for server in router.servers(name)],
        failed_server=lambda to: router.failed(servers[to.node]),
        outages=SimpleNamespace(error=lambda _: None, fail_fast=lambda *_, **__: nullcontext()),
    )
    method = methods.SUBSCRIPTION_POLL
    for number in range(2, 6):
        request = ChannelRequest(datacenter="dc1", min_query_index=number)
        if is_forwarded:
            await CrossDatacenter(peers, Metrics()).send(method, "dc1", request, b"")
        else:
            await view_route(router, peers, 3).send(method, request, 0)
    assert "".join(nodes) == expected
