"""After any changes, the summary that follows them equals one that is made from the whole state."""

import random
from contextlib import suppress
from typing import Any

import pytest

from proconsul.diagnostics.sites.summary import SiteSummary
from proconsul.domain.catalog import types as catalog
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.peering.types import Peering, PeeringWriteRequest
from proconsul.domain.queries.types import PreparedQuery, PreparedQueryRequest, ServiceQuery
from proconsul.util.errors import ProconsulError
from tests.support.endpoint_support import ServerInMemory
from tests.unit.diagnostics.inventory.test_what_if import exported_as

NAMES = "web", "Web", "db", "api", "cache"
QUERY_ID = "11111111-2222-3333-4444-555555555555"


def registration(rng: random.Random) -> catalog.RegisterRequest:
    name = rng.choice(NAMES)
    upstream = catalog.Upstream(
        destination_name=rng.choice(NAMES),
        destination_type=rng.choice(["", "", "prepared_query"]),
        datacenter=rng.choice(["", "", "dc2"]),
    )
    mode = rng.choice(["", catalog.TRANSPARENT])
    proxy = catalog.ConnectProxyConfig(name, name, upstreams=[upstream], mode=mode)
    sidecar = catalog.NodeService(
        id=f"proxy{rng.randrange(3)}",
        service=rng.choice([f"{name}-proxy", "proxies"]),
        kind=catalog.CONNECT_PROXY,
        proxy=proxy,
    )
    kind = rng.choice([catalog.INGRESS_GATEWAY, catalog.TERMINATING_GATEWAY, catalog.MESH_GATEWAY])
    gateway = catalog.NodeService(id=kind, service=kind, kind=kind)
    application = catalog.NodeService(id=name, service=name)
    service = rng.choice([application, application, sidecar, sidecar, sidecar, gateway])
    node = f"n{rng.randrange(2)}"
    owner = rng.choice([service.id, service.id, ""])
    status = rng.choice([catalog.PASSING, catalog.PASSING, catalog.CRITICAL])
    check = catalog.HealthCheck(node=node, check_id=f"of-{owner}", service_id=owner, status=status)
    return catalog.RegisterRequest(node=node, address="10.0.0.1", service=service, check=check)


def entry(rng: random.Random) -> ConfigEntryRequest:
    name = rng.choice(NAMES)
    other = rng.choice(NAMES)
    named = rng.choice([other, other, "*"])
    source = {"Name": named, "Action": rng.choice(["allow", "allow", "deny"])}
    listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": named}]}
    kind, name, fields = rng.choice([
        ("service-resolver", name, {"Redirect": {"Service": other}}),
        ("service-resolver", name, {"Failover": {"*": {"Service": other, "Datacenters": ["dc1", "dc2"]}}}),
        ("service-splitter", name, {"Splits": [{"Weight": 100, "Service": other}]}),
        ("service-intentions", rng.choice([*NAMES, "*"]), {"Sources": [source]}),
        ("service-intentions", name, {"Sources": [source]}),
        ("proxy-defaults", "global", {"Config": {"protocol": "http"}}),
        ("ingress-gateway", "ingress-gateway", {"Listeners": [listener]}),
        ("terminating-gateway", "terminating-gateway", {"Services": [{"Name": named}]}),
    ])  # fmt: skip
    row = from_map({"Kind": kind, "Name": name, **fields}).normalize()
    return ConfigEntryRequest(rng.choice(["upsert", "upsert", "delete"]), "dc1", row)


def command(rng: random.Random) -> tuple[MessageType, Any]:
    service_id = rng.choice([*NAMES, "proxy0", "proxy1", "proxy2", "terminating-gateway", ""])
    removal = catalog.DeregisterRequest(node=f"n{rng.randrange(2)}", service_id=service_id)
    target = ServiceQuery(service=rng.choice(NAMES))
    query = PreparedQuery(id=QUERY_ID, name=rng.choice(NAMES), service=target)
    return rng.choice([
        *[(MessageType.REGISTER, registration(rng))] * 4,
        *[(MessageType.CONFIG_ENTRY, entry(rng))] * 3,
        (MessageType.DEREGISTER, removal),
        (MessageType.PREPARED_QUERY, PreparedQueryRequest(op="create", query=query)),
    ])  # fmt: skip


async def inline(call: Any) -> Any:
    return call()


@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(2, 60))]
)
async def test_a_summary_that_follows_changes_equals_a_new_one(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.diagnostics.sites.summary.compute", inline)
    rng = random.Random(seed)
    context = ServerInMemory(default_intention_policy="allow" if seed % 4 == 1 else "deny")
    following = SiteSummary(context)
    reports = set()
    for _ in range(120):
        with suppress(ProconsulError):
            await context.apply(*command(rng))
        if rng.random() < 0.7:
            new = SiteSummary(context)
            await following.refresh({"dc2"})
            await new.refresh({"dc2"})
            assert following.report == new.report
            reports.add(new.report)
    assert len(reports) > 10
    for node in ("n0", "n1"):
        await context.apply(MessageType.DEREGISTER, catalog.DeregisterRequest(node=node))
    await following.refresh({"dc2"})
    tables = vars(following._summary).values()
    assert not any(table for table in tables if isinstance(table, dict | list))


async def test_the_summary_follows_a_peer_from_its_first_import(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("proconsul.diagnostics.sites.summary.compute", inline)
    context = ServerInMemory()
    following = SiteSummary(context)

    async def report_after(name: str, peer: str = "", **proxy: Any) -> object:
        config = catalog.ConnectProxyConfig(name, name, **proxy)
        service = catalog.NodeService(
            id=name,
            service=f"{name}-proxy",
            kind=catalog.CONNECT_PROXY,
            proxy=config,
            peer_name=peer,
            connect=exported_as(name) if peer else catalog.ServiceConnect(),
        )
        request = catalog.RegisterRequest(
            node="n", address="10.0.0.1", service=service, peer_name=peer
        )
        await context.apply(MessageType.REGISTER, request, peer=peer)
        new = SiteSummary(context)
        await following.refresh(set())
        await new.refresh(set())
        assert following.report == new.report
        return new.report

    await context.apply(MessageType.PEERING_WRITE, PeeringWriteRequest(Peering(QUERY_ID, "east")))
    upstream = catalog.Upstream(destination_name="db", destination_peer="east")
    before = await report_after("web", upstreams=[upstream])
    assert await report_after("other", peer="east") == before
    assert await report_after("db", peer="east") != before
