"""A real leader serves the anti-entropy of a client of Consul 2.0.4, whose service has several ports."""

from collections.abc import AsyncIterator
from copy import replace
from typing import Any

import pytest

from proconsul.app.server import Server
from proconsul.cluster.router import AREA_WAN
from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.releases import BASELINE, THIS_BUILD
from proconsul.domain.base import decode, encode
from proconsul.domain.catalog import types as c
from proconsul.domain.kv.txn import TxnOp, TxnRequest, TxnServiceOp
from proconsul.domain.options import NodeSpecificRequest
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.net.stream import PeerInfo
from tests.support.promotion_support import MASTER
from tests.support.single_server import call, error_of, leading_server
from tests.unit.domain.test_port_forms import ADMIN, HTTP, OURS, THEIRS

MEMBERS = {
    "n1": Member("n1", ("10.0.0.1", 8301), {"build": "2.0.4:"}, MemberStatus.ALIVE),
    "n2": Member("n2", ("10.0.0.2", 8301), {"proconsul": "0.5.0"}, MemberStatus.ALIVE),
}
PASSING = c.HealthCheck(check_id="up", service_id="web", status=c.PASSING)
FAILING = replace(PASSING, status=c.CRITICAL)


def consul(build: str, datacenter: str = "dc1") -> ServerMeta:
    return ServerMeta("s2", "s2", datacenter, ("127.0.0.2", 8300), build=build)


@pytest.fixture
async def server(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Server]:
    async with leading_server() as server:
        member = server.lan.member
        monkeypatch.setattr(server.lan, "member", lambda name: MEMBERS.get(name) or member(name))
        yield server


async def register(server: Server, node: str, service: c.NodeService, **fields: Any) -> str:
    return await error_of(server, "Catalog.Register", node=node, service=service, **fields)


@pytest.mark.parametrize(
    "changed", [THEIRS, replace(THEIRS, ports=[HTTP, replace(ADMIN, name="HTTP")])]
)
async def test_a_failing_check_is_written_even_if_its_service_is_refused(
    server: Server, changed: c.NodeService
) -> None:
    catalog = server.store.catalog
    for node in MEMBERS:
        assert not await register(server, node, THEIRS, check=PASSING)
    before = catalog.instance("n1", "web")
    if changed is THEIRS:
        server.context.replicas.joining = consul("1.16.4")
    assert "Ports" in await register(server, "n1", changed)
    assert "denied" in await register(server, "n1", changed, check=FAILING, token="")
    assert not await register(server, "n1", changed, check=FAILING)
    assert (catalog.check("n1", "up").status, catalog.instance("n1", "web")) == (c.CRITICAL, before)
    # Our agents send the check alone after this error, and other callers must learn of it.
    assert "Ports" in await register(server, "n2", changed, check=FAILING)


async def test_the_log_has_consuls_form_only_for_its_agent_and_without_a_release_that_misreads_it(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def stored_port(node: str, service: c.NodeService = THEIRS) -> int:
        await call(server, "Catalog.Register", node=node, service=service)
        return server.store.catalog.instance(node, "web").port

    assert await stored_port("n1") == 80
    server.context.replicas.joining = consul("2.0.4")
    assert (await stored_port("n1"), await stored_port("n2")) == (0, 80)
    moved = replace(THEIRS, ports=[replace(ADMIN, default=True), replace(HTTP, default=False)])
    assert [await stored_port("n1", each) for each in (moved, moved, THEIRS)] == [90, 0, 80]
    servers = server.context.raft_servers()
    older = [
        row._replace(release=BASELINE) if row.release is THIS_BUILD else row
        for row in servers.replicas
    ]
    monkeypatch.setattr(
        server.context.replicas, "current", lambda: servers._replace(replicas=older)
    )
    assert await stored_port("n1") == 80


@pytest.mark.parametrize("pool", ["lan", "wan"])
async def test_the_log_has_our_form_while_an_older_agent_may_ask_consuls_server(
    server: Server, monkeypatch: pytest.MonkeyPatch, pool: str
) -> None:
    server.context.replicas.joining = consul("2.0.4")
    if pool == "lan":
        monkeypatch.setattr(server.lan, "members", lambda: list(MEMBERS.values()))
    else:
        older = replace(consul("", "dc2"), is_proconsul=True, announced=BASELINE.capabilities)
        server.router.add_server(AREA_WAN, older)
    await call(server, "Catalog.Register", node="n1", service=THEIRS)
    assert server.store.catalog.instance("n1", "web").port == 80


async def test_only_consuls_own_agent_reads_its_services_in_its_form(server: Server) -> None:
    async def port(node: str, caller: str) -> int:
        request = encode(NodeSpecificRequest(datacenter="dc1", node=node, token=MASTER))
        peer = PeerInfo(MEMBERS[caller].address)
        parts = await server.forwarder.dispatch("Catalog.NodeServiceList", request, peer)
        return decode(b"".join(parts), c.IndexedNodeServiceList).node_services.services[0].port

    for node in MEMBERS:
        await call(server, "Catalog.Register", node=node, service=THEIRS)
    assert [await port(node, caller) for node in MEMBERS for caller in MEMBERS] == [0, 80, 80, 80]


async def test_a_write_has_consuls_form_only_on_its_way_to_consul(server: Server) -> None:
    server.router.add_server(AREA_WAN, consul("2.0.4", "dc2"))

    def writes(service: c.NodeService) -> list[object]:
        ops = [TxnOp(), TxnOp(service=TxnServiceOp("set", "n1", service))]
        return [c.RegisterRequest(service=service), TxnRequest(ops=ops)]

    for datacenter, service in (("dc1", OURS), ("dc2", THEIRS)):
        adapted = [server.router.adapt_write(datacenter, write) for write in writes(OURS)]
        assert adapted == writes(service)
