"""Which streams a server sends to other servers."""

import asyncio
from contextlib import ExitStack
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.domain.catalog.types import MESH_GATEWAY, NodeService
from proconsul.domain.log.messages import MessageType
from proconsul.mesh.dataplane.balancing import (
    MOVING_S,
    PINNED_S,
    SETTLE_S,
    SHED_MAX,
    STALE_S,
    Balancer,
)
from proconsul.mesh.envoy.errors import ProxyShedError
from proconsul.runtime.scope import TaskScope
from tests.support.endpoint_support import ServerInMemory, registration


class Server:
    """One of several servers, which has the streams of all 90 proxies."""

    def __init__(self, servers: int, *, is_enabled: bool = True) -> None:
        self.shed: list[int] = []
        self._stack = ExitStack()
        context = ServerInMemory(enable_xds_load_balancing=is_enabled)
        for name in map(str, range(90)):
            gateway = NodeService(MESH_GATEWAY, name, "gateway")
            context.commit(MessageType.REGISTER, registration(service=gateway))
        self.raft = context.raft
        self.ready: list[Any] = [
            SimpleNamespace(id=str(number or "i"), offers_reads=False) for number in range(servers)
        ]
        self._balancer = Balancer(context, self.ready.copy)
        self._now = asyncio.get_running_loop().time()
        self._balancer._clock = lambda: self._now
        for proxy in range(90):
            self.connect(proxy)

    def connect(self, proxy: int) -> None:
        self._balancer.admit(proxy)
        self._stack.enter_context(self._balancer.serving(proxy, lambda _: self.shed.append(proxy)))

    def shed_within(self, seconds: float) -> list[int]:
        self.shed = []
        for _ in range(int(seconds)):
            self._now += 1.001
            self._balancer._balance(self._now)
        return self.shed


@pytest.mark.virtual_time
async def test_the_servers_are_followed_each_second_once_a_dataplane_has_come() -> None:
    ready: list[Any] = []
    balancer = Balancer(ServerInMemory(), ready.copy)
    async with TaskScope("test") as scope:
        scope.spawn("balancer", balancer.run())
        await asyncio.sleep(0.1)
        ready.append(SimpleNamespace(id="a", offers_reads=False))
        await asyncio.sleep(2)
        assert not balancer.servers
        balancer.note_use()
        assert len(balancer.servers) == 1
        await asyncio.sleep(0.1)
        ready.clear()
        await asyncio.sleep(1)
        assert not balancer.servers


async def test_a_server_gradually_sheds_what_exceeds_its_share_by_a_tenth() -> None:
    server = Server(3)
    assert not server.shed_within(SETTLE_S - 1)
    assert len(server.shed_within(1)) == SHED_MAX
    assert len(server.shed_within(60)) == 90 - 33 - SHED_MAX


async def test_the_streams_of_a_crashed_server_displace_none_before_gossip_notices() -> None:
    server = Server(3)
    server.shed_within(60)
    for proxy in range(100, 115):
        server.connect(proxy)
    assert not server.shed_within(SETTLE_S - 1)


async def test_a_shed_proxy_is_refused_until_its_dataplane_has_had_time_to_change_servers() -> None:
    server = Server(3)
    proxy = server.shed_within(SETTLE_S)[0]
    server.shed_within(MOVING_S - 1)
    with pytest.raises(ProxyShedError):
        server.connect(proxy)


@pytest.mark.parametrize(("servers", "leaver", "shed"), [(3, 0, 90), (3, 1, 0), (1, 0, 0)])
async def test_a_server_that_leaves_sheds_all_streams_unless_it_is_the_last(
    servers: int, leaver: int, shed: int
) -> None:
    server = Server(servers)
    del server.ready[leaver]
    assert len(server.shed_within(1)) == shed


@pytest.mark.parametrize(("replicas", "kept"), [([4], 0), ([0], 90), ([0, 4], 50)])
async def test_read_replicas_share_all_proxies(replicas: list[int], kept: int) -> None:
    server = Server(5)
    for number in replicas:
        server.ready[number].offers_reads = True
    assert len(server.shed_within(60)) == 90 - kept


async def test_proxies_that_return_may_stay() -> None:
    server = Server(3)
    shed = []
    for second in range(int(PINNED_S)):
        shed.append(server.shed_within(1))
        for proxy in shed[second - int(MOVING_S)] if second >= MOVING_S else ():
            server.connect(proxy)
    assert sorted(proxy for batch in shed for proxy in batch) == list(range(90))


@pytest.mark.parametrize(("servers", "is_enabled"), [(1, True), (3, False)])
async def test_without_balancing_only_the_loss_of_the_leader_sheds(
    servers: int, is_enabled: bool
) -> None:
    server = Server(servers, is_enabled=is_enabled)
    assert not server.shed_within(60)
    server.raft.leader = None
    with pytest.raises(ProxyShedError, match="leader"):
        server.connect(100)
    assert not server.shed_within(STALE_S - 1)
    assert len(server.shed_within(60)) == 90


async def test_further_streams_of_one_proxy_displace_nobody() -> None:
    server = Server(3)
    server.shed_within(60)
    for _ in range(200):
        server.connect(89)
    assert not server.shed_within(60)
