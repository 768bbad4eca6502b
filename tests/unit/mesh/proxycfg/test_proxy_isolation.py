"""A faulty upstream, host or linked service does not stop the rest of a proxy. The time is virtual."""

import asyncio
import json
from collections.abc import AsyncIterator
from copy import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from envoy.config.core.v3.health_check_pb2 import HEALTHY
from envoy.config.endpoint.v3.endpoint_pb2 import ClusterLoadAssignment

from proconsul.domain.acl.requests import ACLTokenResponse
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.catalog import types as c
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import AclNotFoundError, NoLeaderError
from proconsul.domain.mesh.ca.types import CARoot, IndexedCARoots
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryResponse
from proconsul.domain.mesh.discovery_chain.types import DiscoveryChainResponse
from proconsul.domain.mesh.gateways import GatewayService, IndexedGatewayServices, services_behind
from proconsul.domain.queries.types import PreparedQueryExecuteResponse
from proconsul.mesh.envoy.resources import CLUSTER, ENDPOINT, LISTENER, ResourceSet
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.runtime.workers import compute
from tests.support.proxy_support import Agent, chain_of, running_agent, sidecar_row
from tests.support.waiting import until

DB_CLUSTER = "db.default.dc1.internal.t.consul"
DB = sidecar_row("db", "10.0.0.5")
CRITICAL = [c.HealthCheck(status=c.CRITICAL)]
TO_DB = c.Upstream(destination_name="db", local_bind_port=5000)
TO_ODD = c.Upstream(destination_name="odd", local_bind_port=5001)
TO_QUERY = replace(TO_ODD, destination_type="prepared_query")
INGRESS = c.NodeService(c.INGRESS_GATEWAY, "in", "in")


def set_services(agent: Agent) -> None:
    for name in ("db", "odd"):
        agent.servers.set(
            f"DiscoveryChain.Get {name}", DiscoveryChainResponse(chain=chain_of(name))
        )
        agent.servers.set(f"{name}.dc1", c.IndexedCheckServiceNodes(nodes=[DB]))


@pytest.fixture
async def agent() -> AsyncIterator[Agent]:
    async with running_agent() as agent:
        set_services(agent)
        yield agent


def sidecar(*upstreams: c.Upstream) -> c.NodeService:
    proxy = c.ConnectProxyConfig("web", local_service_port=80, upstreams=[*upstreams])
    return c.NodeService(c.CONNECT_PROXY, "p", "web-proxy", port=21000, proxy=proxy)


async def served(agent: Agent, proxy: c.NodeService) -> list[ResourceSet]:
    seen = agent.serve(proxy, "own")
    await asyncio.sleep(10)
    return seen


def healthy(resources: ResourceSet, cluster: str = DB_CLUSTER) -> list[str]:
    groups = ClusterLoadAssignment.FromString(resources.of_type(ENDPOINT)[cluster].body).endpoints
    members = (member for member in groups[0].lb_endpoints if member.health_status == HEALTHY)
    return [member.endpoint.address.socket_address.address for member in members]


async def follows_db(agent: Agent, seen: list[ResourceSet]) -> bool:
    await asyncio.sleep(0.1)
    agent.servers.set("db.dc1", c.IndexedCheckServiceNodes(nodes=[sidecar_row("db", "10.0.0.6")]))
    await asyncio.sleep(0.1)
    return healthy(seen[-1]) == ["10.0.0.6"]


@pytest.mark.virtual_time
@pytest.mark.parametrize("query", ["DiscoveryChain.Get odd", "odd.dc1"])
@pytest.mark.parametrize("error", [remote_error("never seen before"), KeyError("a bug")])
async def test_a_sidecar_starts_whatever_the_error_of_one_upstream_is(
    agent: Agent, query: str, error: Exception
) -> None:
    agent.servers.set(query, error)
    assert await follows_db(agent, await served(agent, sidecar(TO_ODD, TO_DB)))


@pytest.mark.virtual_time
async def test_an_upstream_whose_query_hangs_stays_as_it_is_and_delays_no_other(
    agent: Agent,
) -> None:
    seen = await served(agent, sidecar(TO_ODD, TO_DB))
    del agent.servers.responses["DiscoveryChain.Get odd"]
    agent.state.add_service(sidecar(replace(TO_ODD, config={"protocol": "http"}), TO_DB), "own")
    assert await follows_db(agent, seen)
    assert seen[-1].of_type(LISTENER) == seen[0].of_type(LISTENER)


@pytest.mark.virtual_time
@pytest.mark.parametrize(("instances", "on_thread"), [(10, False), (1000, True)])
async def test_only_large_configurations_are_built_on_a_thread(
    agent: Agent, instances: int, on_thread: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.mesh.proxycfg.source.compute", spy := AsyncMock(wraps=compute))
    rows = [sidecar_row("db", f"10.1.{n // 250}.{n % 250}") for n in range(instances)]
    agent.servers.set("db.dc1", c.IndexedCheckServiceNodes(nodes=rows))
    seen = await served(agent, sidecar(TO_DB))
    assert (len(healthy(seen[-1])), spy.called) == (instances, on_thread)
    assert await follows_db(agent, seen)


def configure_gateway(agent: Agent, kind: str, **fields: object) -> None:
    entry = from_map({"Kind": kind, "Name": "in", **fields})
    agent.servers.set(methods.CONFIG_ENTRY_GET, ConfigEntryResponse(entry=entry))
    agent.servers.set(
        methods.CATALOG_GATEWAY_SERVICES, IndexedGatewayServices(services=services_behind(entry))
    )


def configure_hosts(agent: Agent, *hosts: str) -> None:
    listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": "db", "Hosts": [*hosts]}]}
    configure_gateway(agent, c.INGRESS_GATEWAY, Listeners=[listener], TLS={"Enabled": True})


@pytest.mark.virtual_time
async def test_an_ingress_gateway_keeps_its_certificate_until_that_for_a_new_host_is_signed(
    agent: Agent,
) -> None:
    configure_hosts(agent)
    seen = await served(agent, INGRESS)
    agent.servers.unsigned = {"in": NoLeaderError()}
    configure_hosts(agent, "shop.example")
    assert await follows_db(agent, seen)


@pytest.mark.virtual_time
async def test_an_ingress_gateway_starts_with_the_usual_names_if_the_ca_refuses_its_hosts(
    agent: Agent,
) -> None:
    async def get(request: Any, index: int) -> Any:
        if "shop.example" in request.dns_names:
            raise remote_error("refused")
        return await agent.servers.get(request, index)

    leaves: Any = SimpleNamespace(get=get)
    agent.queries.leaves = leaves
    configure_hosts(agent, "shop.example")
    assert await follows_db(agent, await served(agent, INGRESS))


@pytest.mark.virtual_time
async def test_a_linked_service_whose_query_hangs_delays_no_other(agent: Agent) -> None:
    configure_gateway(agent, c.TERMINATING_GATEWAY, Services=[{"Name": "db"}])
    seen = await served(agent, replace(INGRESS, kind=c.TERMINATING_GATEWAY))
    configure_gateway(agent, c.TERMINATING_GATEWAY, Services=[{"Name": "silent"}, {"Name": "db"}])
    assert await follows_db(agent, seen)


@pytest.mark.virtual_time
async def test_a_terminating_gateway_before_a_critical_service_is_the_last_resort(
    agent: Agent,
) -> None:
    call = agent.servers.call

    async def by_kind(method: Method, request: Any) -> Any:
        is_plain = method == methods.HEALTH_SERVICE_NODES and not request.connect
        return await call(method, replace(request, service_name="odd") if is_plain else request)

    agent.servers.call = by_kind
    agent.servers.set("odd.dc1", c.IndexedCheckServiceNodes(nodes=[replace(DB, checks=CRITICAL)]))
    gateway = replace(DB, service=c.NodeService(c.TERMINATING_GATEWAY, address="10.0.0.9", port=1))
    seen = await served(agent, sidecar(TO_DB))
    for proxies, used in (([gateway, DB], "10.0.0.5"), ([gateway], "10.0.0.9")):
        agent.servers.set("db.dc1", c.IndexedCheckServiceNodes(nodes=proxies))
        await asyncio.sleep(1)
        assert healthy(seen[-1]) == [used]


@pytest.mark.virtual_time
async def test_the_deleted_token_of_a_prepared_query_does_not_replace_that_of_the_proxy(
    agent: Agent,
) -> None:
    agent.servers.set(methods.PREPARED_QUERY_EXECUTE, AclNotFoundError())
    assert await follows_db(agent, await served(agent, sidecar(TO_QUERY, TO_DB)))
    assert {request.token for _, request in agent.servers.calls} == {"own"}


@pytest.mark.virtual_time
async def test_each_upstream_of_a_prepared_query_has_its_settings_and_all_selected_instances(
    agent: Agent,
) -> None:
    ignoring = [replace(DB, checks=CRITICAL)]
    result = PreparedQueryExecuteResponse(service="db", datacenter="dc1", nodes=ignoring)
    agent.servers.set(methods.PREPARED_QUERY_EXECUTE, result)
    by_grpc = replace(TO_QUERY, local_bind_port=5002, config={"protocol": "grpc"})
    resources = (await served(agent, sidecar(TO_QUERY, by_grpc)))[-1]
    assert [healthy(resources, name) for name in resources.of_type(ENDPOINT)] == [["10.0.0.5"]] * 2


@pytest.mark.parametrize(
    ("cluster", "problem"),
    [
        ({"name": DB_CLUSTER}, "leads elsewhere"),
        ({"name": "local_app"}, "leads elsewhere"),
        (
            {"name": "own", "transport_socket_matches": [{"name": "plain"}]},
            "would replace mutual TLS",
        ),
    ],
)
async def test_an_escape_hatch_takes_over_neither_another_cluster_nor_tls(
    cluster: object, problem: str
) -> None:
    async with running_agent() as agent:
        set_services(agent)
        odd = replace(TO_ODD, config={"envoy_cluster_json": json.dumps(cluster)})
        seen = agent.serve(sidecar(odd, TO_DB))
        await until(lambda: bool(seen))
    assert problem in seen[0].problems[0]
    assert "odd:127.0.0.1:5001" not in seen[0].of_type(LISTENER)
    assert b"/svc/db" in seen[0].of_type(CLUSTER)[DB_CLUSTER].body


@pytest.mark.virtual_time
@pytest.mark.parametrize("index", [0, 7], ids=["its name", "its nodes"])
async def test_calls_go_through_gateways_to_a_service_that_its_datacenter_hides_from_the_token(
    agent: Agent,
    index: int,
) -> None:
    call = agent.servers.call

    async def hiding(method: Method, request: Any) -> Any:
        is_hidden = request.datacenter == "dc2"
        is_hidden &= not request.min_query_index
        return c.IndexedCheckServiceNodes(index=index) if is_hidden else await call(method, request)

    agent.servers.call = hiding
    agent.servers.set(methods.ACL_TOKEN_READ, ACLTokenResponse(token=ACLToken(local=True)))
    redirect = from_map(
        {"Kind": "service-resolver", "Name": "db", "Redirect": {"Datacenter": "dc2"}}
    )
    chain = chain_of("db", redirect, mode="local")
    agent.servers.set("DiscoveryChain.Get db", DiscoveryChainResponse(chain=chain))
    agent.servers.set(
        methods.INTERNAL_SERVICE_DUMP, c.ServiceDump(nodes=[sidecar_row("gateway", "10.0.0.9")])
    )
    resources = (await served(agent, sidecar(TO_DB)))[-1]
    assert healthy(resources, *resources.of_type(ENDPOINT)) == ["10.0.0.9"]


@pytest.mark.virtual_time
async def test_a_new_trust_domain_changes_no_listener_and_both_identities_are_accepted(
    agent: Agent,
) -> None:
    seen = await served(agent, sidecar(TO_DB))
    before = seen[-1]
    domain = "11111111-2222-3333-4444-555555555555.consul"
    chain = chain_of("db")
    name = f"db.default.dc1.internal.{domain}"
    targets = {key: replace(old, name=name, sni=name) for key, old in (chain.targets or {}).items()}
    roots = IndexedCARoots(trust_domain=domain, roots=[CARoot(external_trust_domain="t")])
    agent.servers.set(methods.CONNECT_CA_ROOTS, roots)
    agent.servers.set(
        "DiscoveryChain.Get db", DiscoveryChainResponse(chain=replace(chain, targets=targets))
    )
    await asyncio.sleep(10)
    assert seen[-1].of_type(LISTENER) == before.of_type(LISTENER)
    for text in (name, "spiffe://t.consul/", f"spiffe://{domain}/"):
        assert text.encode() in seen[-1].of_type(CLUSTER)[DB_CLUSTER].body


@pytest.mark.virtual_time
async def test_a_named_service_keeps_its_tls_when_the_wildcard_of_its_gateway_matches_it(
    agent: Agent,
) -> None:
    services = [{"Name": "*"}, {"Name": "db", "CAFile": "/db-ca.pem"}]
    configure_gateway(agent, c.TERMINATING_GATEWAY, Services=services)
    row = GatewayService(
        service=c.ServiceName("db"), gateway_kind=c.TERMINATING_GATEWAY, from_wildcard=True
    )
    agent.servers.set(methods.CATALOG_GATEWAY_SERVICES, IndexedGatewayServices(services=[row]))
    seen = await served(agent, replace(INGRESS, kind=c.TERMINATING_GATEWAY))
    assert b"/db-ca.pem" in seen[-1].of_type(CLUSTER)[DB_CLUSTER].body
