"""When proxies get a configuration, and by whose permissions. The time is virtual."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from copy import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from proconsul.domain.acl.authorizer import NOBODY
from proconsul.domain.catalog import types as c
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import (
    AclNotFoundError,
    NoLeaderError,
    NoServersError,
    PermissionDeniedError,
)
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.messages import ConfigEntryResponse, IndexedConfigEntries
from proconsul.domain.mesh.discovery_chain.graph import ChainError
from proconsul.domain.mesh.discovery_chain.types import DiscoveryChainResponse
from proconsul.domain.mesh.gateways import GatewayService, IndexedGatewayServices
from proconsul.domain.mesh.intentions.types import IndexedIntentionMatches, Intention
from proconsul.mesh.envoy.errors import ProxyDeniedError, UnknownProxyError
from proconsul.mesh.envoy.resources import CLUSTER, ENDPOINT, LISTENER, ResourceSet
from proconsul.rpc import methods
from tests.support.proxy_support import Agent, chain_of, running_agent, sidecar_row

pytestmark = pytest.mark.virtual_time


GATEWAY = c.NodeService(c.MESH_GATEWAY, "gw", "mesh-gateway", address="10.0.0.1", port=8443)
TO_DB = c.ConnectProxyConfig(
    "web",
    local_service_port=80,
    upstreams=[c.Upstream(destination_name="db", local_bind_port=5000)],
)
SIDECAR = c.NodeService(c.CONNECT_PROXY, "p", "web-proxy", port=21000, proxy=TO_DB)
DB = sidecar_row("db", "10.0.0.5")
WEB = sidecar_row("web", "10.0.0.6")
BLUE_DB = kinds.ServiceResolverConfigEntry(
    kinds.SERVICE_RESOLVER,
    "db",
    default_subset="blue",
    subsets={"blue": kinds.ServiceResolverSubset()},
)
BLUE_CLUSTER = "blue.db.default.dc1.internal.t.consul"
DUMP = methods.INTERNAL_SERVICE_DUMP


@pytest.fixture
async def agent() -> AsyncIterator[Agent]:
    async with running_agent() as agent:
        agent.servers.set(methods.DISCOVERY_CHAIN_GET, DiscoveryChainResponse(chain=chain_of("db")))
        agent.servers.set("db.dc1", c.IndexedCheckServiceNodes(nodes=[DB]))
        entry = kinds.TerminatingGatewayConfigEntry(services=[kinds.LinkedService("*")])
        agent.servers.set(
            f"{methods.CONFIG_ENTRY_GET} {GATEWAY.service}", ConfigEntryResponse(entry=entry)
        )
        yield agent


async def settle() -> None:
    await asyncio.sleep(10)


def changes(seen: list[ResourceSet]) -> set[tuple[str, str]]:
    """Returns the type and the first label of the resources in which the last two configurations differ."""
    old, new = ({r for of_type in s.by_type.values() for r in of_type.values()} for s in seen[-2:])
    return {(resource.type_url, resource.name.partition(".")[0]) for resource in old ^ new}


async def test_nothing_is_given_before_our_servers_have_answered_every_query(agent: Agent) -> None:
    agent.servers.set(DUMP, NoLeaderError())
    seen = agent.serve(GATEWAY)
    await settle()
    assert not seen
    for _ in range(2):  # the second time, only the index is new
        agent.servers.set(DUMP, c.ServiceDump(nodes=[DB]))
        await settle()
        assert len(seen) == 1


async def test_the_configuration_outlasts_the_servers_which_may_come_back_older(
    agent: Agent,
) -> None:
    seen = agent.serve(SIDECAR)
    await settle()
    agent.servers.set("db.dc1", NoLeaderError())
    await settle()
    assert len(seen) == 1
    agent.servers.index = 2
    agent.servers.set("db.dc1", c.IndexedCheckServiceNodes())
    await settle()
    assert changes(seen) == {(ENDPOINT, "db")}
    calls = len(agent.servers.calls)
    await settle()
    assert len(agent.servers.calls) == calls  # every query blocks again


async def test_an_upstream_that_the_token_may_not_read_holds_up_nothing(agent: Agent) -> None:
    agent.servers.set(methods.DISCOVERY_CHAIN_GET, PermissionDeniedError())
    seen = agent.serve(SIDECAR)
    await settle()
    assert list(seen[-1].of_type(LISTENER)) == ["public_listener:0.0.0.0:21000"]


async def test_a_target_in_a_peer_never_leads_to_the_local_service(agent: Agent) -> None:
    redirect = kinds.ServiceResolverRedirect(peer="other")
    resolver = kinds.ServiceResolverConfigEntry(kinds.SERVICE_RESOLVER, "db", redirect=redirect)
    agent.servers.set(
        methods.DISCOVERY_CHAIN_GET, DiscoveryChainResponse(chain=chain_of("db", resolver))
    )
    seen = agent.serve(SIDECAR)
    await settle()
    assert "db.default.other.external.unknown" in seen[-1].of_type(CLUSTER)
    assert not [name for name, _ in agent.servers.calls if str(name).startswith("db.")]


async def test_an_upstream_whose_chain_cannot_be_compiled_holds_up_nothing(agent: Agent) -> None:
    resolver = kinds.ServiceResolverConfigEntry(kinds.SERVICE_RESOLVER, "db", default_subset="v1")
    with pytest.raises(ChainError) as refusal:
        chain_of("db", resolver)
    agent.servers.set(methods.DISCOVERY_CHAIN_GET, remote_error(str(refusal.value)))
    seen = agent.serve(SIDECAR)
    await settle()
    assert list(seen[-1].of_type(LISTENER)) == ["public_listener:0.0.0.0:21000"]


async def test_a_service_with_an_odd_name_does_not_hold_up_a_gateway(agent: Agent) -> None:
    link = GatewayService(gateway_kind=c.TERMINATING_GATEWAY, from_wildcard=True)
    links = [replace(link, service=c.ServiceName(name)) for name in ("a/b", "a\nb", "*", "db")]
    agent.servers.set(methods.CATALOG_GATEWAY_SERVICES, IndexedGatewayServices(services=links))
    seen = agent.serve(replace(GATEWAY, kind=c.TERMINATING_GATEWAY))
    await settle()
    assert list(seen[-1].of_type(CLUSTER)) == ["db.default.dc1.internal.t.consul"]


async def test_a_silent_datacenter_holds_up_nothing(agent: Agent) -> None:
    failover = {"*": kinds.ServiceResolverFailover(datacenters=["dc2"])}
    resolver = kinds.ServiceResolverConfigEntry(kinds.SERVICE_RESOLVER, "db", failover=failover)
    agent.servers.set(
        methods.DISCOVERY_CHAIN_GET, DiscoveryChainResponse(chain=chain_of("db", resolver))
    )
    seen = agent.serve(SIDECAR)
    await asyncio.sleep(1.1)
    assert b"10.0.0.5" in seen[-1].of_type(ENDPOINT)["db.default.dc1.internal.t.consul"].body


async def test_a_sidecar_without_intentions_gets_no_listener(agent: Agent) -> None:
    agent.servers.set(methods.INTENTION_MATCH, PermissionDeniedError())
    seen = agent.serve(SIDECAR)
    await settle()
    assert not seen


async def test_a_change_of_one_service_touches_nothing_else_in_a_gateway(agent: Agent) -> None:
    agent.servers.set(DUMP, c.ServiceDump(nodes=[DB], versions={"db-proxy": (5, 1)}))
    seen = agent.serve(GATEWAY)
    await settle()
    agent.servers.set(
        DUMP, c.ServiceDump(nodes=[WEB], versions={"db-proxy": (5, 1), "web-proxy": (6, 1)})
    )
    await settle()
    assert changes(seen) == {(CLUSTER, "web"), (ENDPOINT, "web")}
    moved = sidecar_row("db", "10.0.0.7")
    agent.servers.set(
        DUMP, c.ServiceDump(nodes=[moved], versions={"db-proxy": (7, 1), "web-proxy": (6, 1)})
    )
    await settle()
    assert changes(seen) == {(ENDPOINT, "db")}


async def test_a_gateway_requests_all_instances_if_it_lacks_an_unchanged_service(
    agent: Agent,
) -> None:
    seen = agent.serve(GATEWAY)
    await settle()
    assert [request for name, request in agent.servers.calls if name == DUMP][-1].mesh_since > 0
    agent.servers.set(DUMP, c.ServiceDump(versions={"db-proxy": (5, 1)}))
    await asyncio.sleep(0.01)
    assert agent.servers.calls[-1][1].mesh_since == 0
    assert len(seen) == 1


async def test_proxies_share_a_query_if_they_were_registered_with_the_same_token(
    agent: Agent,
) -> None:
    for name, token in (("a", "own"), ("b", "own"), ("c", "")):
        agent.serve(replace(SIDECAR, id=name), token)
    await settle()
    first = (r for name, r in agent.servers.calls if name == "db.dc1" and not r.min_query_index)
    assert sorted(request.token for request in first) == ["default", "own"]


async def test_a_changed_registration_is_followed_and_its_old_queries_end(agent: Agent) -> None:
    seen = agent.serve(SIDECAR)
    await settle()
    agent.state.add_service(replace(SIDECAR, proxy=replace(TO_DB, upstreams=None)))
    await settle()
    assert list(seen[-1].of_type(CLUSTER)) == ["local_app"]
    calls = len(agent.servers.calls)
    agent.servers.set("db.dc1", c.IndexedCheckServiceNodes())
    await settle()
    assert len(agent.servers.calls) == calls


async def test_only_registered_proxies_are_served(agent: Agent) -> None:
    agent.state.add_service(GATEWAY)
    watching = agent.source.watch("gw", "")
    await anext(watching)
    agent.state.remove_service("gw")
    with pytest.raises(UnknownProxyError, match='unknown proxy ID "gw"'):
        await anext(watching)
    agent.state.add_service(c.NodeService(id="web", service="web"))
    with pytest.raises(UnknownProxyError, match="-sidecar-for web"):
        await anext(agent.source.watch("web", ""))


async def test_an_envoy_needs_the_permission_to_write_the_service_that_it_acts_for(
    agent: Agent,
) -> None:
    agent.state.add_service(SIDECAR)
    agent.state.add_service(GATEWAY)
    only_the_proxy = SimpleNamespace(
        service_write="web-proxy".__eq__, service_write_any=lambda: True
    )
    for authorizer, proxy in (
        (lambda: only_the_proxy, "p"),
        (lambda: only_the_proxy, "gw"),
        (Mock(side_effect=AclNotFoundError), "gw"),
        (lambda: NOBODY, "one that does not exist"),
    ):
        agent.authorizer = authorizer
        with pytest.raises(ProxyDeniedError):
            await anext(agent.source.watch(proxy, "t"))
    assert agent.servers.calls == []


async def test_envoys_token_reads_while_that_of_the_registration_does_not_exist(
    agent: Agent,
) -> None:
    seen = agent.serve(SIDECAR, "own")
    await settle()
    agent.servers.deleted_tokens.add("own")
    agent.servers.set("db.dc1", c.IndexedCheckServiceNodes())
    await settle()
    assert changes(seen) == {(ENDPOINT, "db")}
    assert agent.servers.calls[-1][1].token == "Envoy's"
    agent.servers.deleted_tokens.clear()
    await asyncio.sleep(600)
    assert agent.servers.calls[-1][1].token == "own"


def link_services(agent: Agent, *names: str) -> None:
    link = GatewayService(gateway_kind=c.TERMINATING_GATEWAY)
    links = [replace(link, service=c.ServiceName(name)) for name in names]
    agent.servers.set(methods.CATALOG_GATEWAY_SERVICES, IndexedGatewayServices(services=links))
    for name in set(names) - {"db"}:
        agent.servers.set(f"{name}.dc1", c.IndexedCheckServiceNodes(nodes=[WEB]))


async def test_a_service_without_a_certificate_does_not_hold_up_a_gateway(agent: Agent) -> None:
    refusal = remote_error("SPIFFE ID in CSR must be a service or agent ID")
    agent.servers.unsigned = {"odd": refusal, "new": NoLeaderError()}
    link_services(agent, "db", "odd")
    seen = agent.serve(replace(GATEWAY, kind=c.TERMINATING_GATEWAY))
    await settle()
    link_services(agent, "db", "new")
    await settle()
    agent.servers.set("db.dc1", c.IndexedCheckServiceNodes())
    await settle()
    assert changes(seen) == {(ENDPOINT, "db")}


async def test_a_restarted_agent_takes_no_service_from_a_gateway_while_nobody_signs(
    agent: Agent,
) -> None:
    agent.servers.unsigned = {"db": NoLeaderError()}
    link_services(agent, "db")
    seen = agent.serve(replace(GATEWAY, kind=c.TERMINATING_GATEWAY))
    await settle()
    assert not seen


async def test_a_service_cannot_take_the_name_of_a_subset_in_a_gateway(agent: Agent) -> None:
    agent.servers.set(methods.CONFIG_ENTRY_LIST, IndexedConfigEntries(entries=[BLUE_DB]))
    agent.servers.set(DUMP, c.ServiceDump(nodes=[sidecar_row("blue.db", "10.0.0.6"), DB]))
    link_services(agent, "blue.db", "db")
    for kind in (c.MESH_GATEWAY, c.TERMINATING_GATEWAY):
        seen = agent.serve(replace(GATEWAY, kind=kind, id=kind))
        await settle()
        assert b"10.0.0.5" in seen[-1].of_type(ENDPOINT)[BLUE_CLUSTER].body
        assert seen[-1].problems[0].startswith("blue.db is left out: a subset")


@pytest.mark.parametrize("kind", [c.MESH_GATEWAY, c.TERMINATING_GATEWAY])
async def test_a_gateway_serves_a_deleted_subset_for_half_a_minute(agent: Agent, kind: str) -> None:
    agent.servers.set(DUMP, c.ServiceDump(nodes=[DB]))
    link_services(agent, "db")
    seen = agent.serve(replace(GATEWAY, kind=kind))
    served = []
    for entries in ([BLUE_DB], [], [], [], []):
        agent.servers.set(methods.CONFIG_ENTRY_LIST, IndexedConfigEntries(entries=entries))
        await asyncio.sleep(11)
        served.append(BLUE_CLUSTER in seen[-1].of_type(ENDPOINT))
    assert served == [True, True, True, True, False]


async def test_a_sidecar_keeps_a_subset_apart_from_a_service_of_the_same_name(agent: Agent) -> None:
    agent.servers.set(
        methods.DISCOVERY_CHAIN_GET, DiscoveryChainResponse(chain=chain_of("db", BLUE_DB))
    )
    agent.servers.set(
        "DiscoveryChain.Get blue.db", DiscoveryChainResponse(chain=chain_of("blue.db"))
    )
    agent.servers.set("blue.db.dc1", c.IndexedCheckServiceNodes(nodes=[WEB]))
    both = [c.Upstream(destination_name="blue.db", local_bind_port=5001), *(TO_DB.upstreams or ())]
    seen = agent.serve(replace(SIDECAR, proxy=replace(TO_DB, upstreams=both)))
    await settle()
    endpoints = seen[-1].of_type(ENDPOINT)
    to_db = seen[-1].of_type(LISTENER)["db:127.0.0.1:5000"]
    assert b"10.0.0.6" in endpoints[BLUE_CLUSTER].body
    assert b"10.0.0.5" in endpoints[f"{BLUE_CLUSTER}~db"].body
    assert f"{BLUE_CLUSTER}~db".encode() in to_db.body


async def test_a_sidecar_denies_all_calls_without_an_extension_that_authorizes(
    agent: Agent,
) -> None:
    allowed = Intention(
        source_namespace="default", source_name="api", destination_name="web", action="allow"
    )
    agent.servers.set(methods.INTENTION_MATCH, IndexedIntentionMatches(matches=[[allowed]]))
    seen = agent.serve(SIDECAR)
    for name, is_denied in (("builtin/property-override", False), ("builtin/ext-authz", True)):
        await settle()
        before = [row.body for row in seen[-1].by_type[LISTENER].values()]
        proxy = replace(TO_DB, envoy_extensions=[c.EnvoyExtension(name)])
        agent.state.add_service(replace(SIDECAR, proxy=proxy), "")
        await settle()
        assert ([row.body for row in seen[-1].by_type[LISTENER].values()] != before) is is_denied


async def start_envoy(agent: Agent, token: str = "Envoy's") -> ResourceSet:
    """Returns the first configuration of the sidecar, and disconnects."""
    async with asyncio.timeout(10), aclosing(agent.source.watch("p", token)) as watching:
        return await anext(watching)


async def stop_servers(agent: Agent) -> None:
    await settle()
    agent.servers.deleted_tokens.clear()
    for name in list(agent.servers.responses):
        agent.servers.set(name, NoServersError())
    await asyncio.sleep(600)


async def test_an_envoy_that_restarts_without_servers_gets_the_newest_state(agent: Agent) -> None:
    agent.state.add_service(SIDECAR)
    await start_envoy(agent)
    agent.servers.set("db.dc1", c.IndexedCheckServiceNodes(nodes=[WEB]))
    await stop_servers(agent)
    for _ in range(2):
        (endpoints,) = (await start_envoy(agent)).of_type(ENDPOINT).values()
        assert b"10.0.0.6" in endpoints.body
    agent.authorizer = lambda: NOBODY
    with pytest.raises(ProxyDeniedError):
        await start_envoy(agent)


async def test_a_proxy_is_followed_from_its_registration_to_its_removal(agent: Agent) -> None:
    _ = agent.queries.scope.spawn("standby", agent.source.run())
    agent.state.add_service(SIDECAR)
    await stop_servers(agent)
    assert (await start_envoy(agent)).of_type(LISTENER)
    agent.state.remove_service("p")
    await settle()
    agent.servers.calls.clear()
    await settle()
    assert not agent.servers.calls


async def test_state_that_its_token_may_no_longer_read_is_not_kept(agent: Agent) -> None:
    agent.state.add_service(SIDECAR)
    await start_envoy(agent)
    agent.servers.set(methods.INTENTION_MATCH, PermissionDeniedError())
    await stop_servers(agent)
    with pytest.raises(TimeoutError):
        await start_envoy(agent)


async def test_state_that_an_envoys_token_has_read_is_kept_only_for_it(agent: Agent) -> None:
    agent.servers.deleted_tokens.add("own")
    agent.state.add_service(SIDECAR, "own")
    await start_envoy(agent)
    await stop_servers(agent)
    await start_envoy(agent)
    with pytest.raises(TimeoutError):
        await start_envoy(agent, "another")
