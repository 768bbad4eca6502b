"""Which server gets the polls of a client. The router chooses `s1`, and `s2` leads."""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

from proconsul.agent.views.route import MEMBERS_MAX, ViewRoute
from proconsul.cluster.router import AREA_LAN, Router
from proconsul.cluster.server_meta import ServerMeta
from proconsul.domain.base import encode
from proconsul.domain.subscriptions import ChannelEvents, ChannelRequest
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination
from proconsul.rpc.errors import DeadlineError
from proconsul.util.errors import ProconsulError


def polled(*, members: int = 3, consul: str = "", silent: str = "") -> list[str]:
    router, nodes = Router("dc1", random.Random(0)), []
    for name in ("s1", "s2"):
        server = ServerMeta(name, name, "dc1", (name, 8300), is_proconsul=name != consul)
        router.add_server(AREA_LAN, server)

    async def rpc(to: Destination, *_: object) -> bytes:
        await asyncio.sleep(0)
        nodes.append(to.node)
        if to.node == silent:
            raise DeadlineError("no answer before the deadline")
        return encode(ChannelEvents(is_open=True, leader="s2"))

    async def poll() -> None:
        pool: Any = SimpleNamespace(rpc=rpc)
        route = ViewRoute("dc1", router, pool, lambda: members)
        for _ in range(4):
            with suppress(ProconsulError):
                await route.send(methods.SUBSCRIPTION_POLL, ChannelRequest(datacenter="dc1"), 0)

    asyncio.run(poll())
    return nodes


def test_polls_move_to_the_leader_only_in_a_small_datacenter() -> None:
    assert polled() == ["s1", "s2", "s2", "s2"]
    assert polled(members=MEMBERS_MAX + 1) == ["s1"] * 4


def test_a_silent_server_is_left() -> None:
    assert polled(silent="s1") == ["s1", "s2", "s2", "s2"]
    assert polled(silent="s2") == ["s1", "s2", "s1", "s1"]


def test_consul_gets_no_polls() -> None:
    assert polled(consul="s1") == []
    assert polled(consul="s2") == ["s1"] * 4
