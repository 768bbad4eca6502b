"""When callers keep their HTTP connections, and when either side renews them (docs/design/calls.md)."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import replace
from typing import Any

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
)
from envoy.extensions.upstreams.http.v3.http_protocol_options_pb2 import HttpProtocolOptions

from proconsul import CONSUL_VERSION
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.mesh.ca.types import CARoot, IndexedCARoots
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryResponse, ServiceConfigResponse
from proconsul.domain.mesh.discovery_chain.types import DiscoveryChainResponse
from proconsul.domain.mesh.intentions.types import IndexedIntentionMatches, Intention
from proconsul.mesh.envoy.resources import CLUSTER, FILTER, LISTENER, ResourceSet
from proconsul.mesh.xds.subscriptions import DeltaRequest, Subscriptions
from proconsul.pki import certs
from proconsul.rpc import methods
from tests.support.proxy_support import Servers, chain_of, running_agent, sidecar_row
from tests.unit.mesh.proxycfg.test_proxy_isolation import TO_DB, sidecar

pytestmark = pytest.mark.virtual_time
ROUTES = methods.FEDERATION_STATE_LIST_MESH_GATEWAYS
type Change = tuple[str, object]


def rows(*numbers: int, version: str = CONSUL_VERSION) -> list[c.CheckServiceNode]:
    plain = (sidecar_row("db", f"10.0.1.{number}") for number in numbers)
    return [replace(row, node=replace(row.node, meta={"consul-version": version})) for row in plain]


def instances(
    *numbers: int, version: str = CONSUL_VERSION, settings: dict[str, int] | None = None
) -> Change:
    nodes = [
        replace(
            row, service=replace(row.service, proxy=replace(row.service.proxy, config=settings))
        )
        for row in rows(*numbers, version=version)
    ]
    return "db.dc2", c.IndexedCheckServiceNodes(nodes=nodes)


def routes(**gateways: list[c.CheckServiceNode]) -> Change:
    nodes = {"dc2": rows(20), "relay": rows(30)} | gateways
    return ROUTES, c.DatacenterIndexedCheckServiceNodes(
        datacenter_nodes=nodes, next_hops={"dc2": ("relay",)}
    )


def chain(protocol: str) -> Change:
    redirect = from_map(
        {"Kind": "service-resolver", "Name": "db", "Redirect": {"Datacenter": "dc2"}}
    )
    defaults = from_map({"Kind": "service-defaults", "Name": "db", "Protocol": protocol})
    compiled = chain_of("db", redirect, defaults, mode="local")
    return "DiscoveryChain.Get db", DiscoveryChainResponse(chain=compiled)


def own_protocol(protocol: str) -> Change:
    config = ServiceConfigResponse(proxy_config={"protocol": protocol})
    return methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, config


def new_root() -> Change:
    root = CARoot(root_cert=certs.create_ca().certificate.decode(), active=True)
    return methods.CONNECT_CA_ROOTS, IndexedCARoots(trust_domain="t.consul", roots=[root])


def jwt_required() -> Change:
    keys = {"Remote": {"URI": "http://keys.example"}}
    provider: Any = from_map({"Kind": "jwt-provider", "Name": "sso", "JSONWebKeySet": keys})
    entry: Any = from_map(
        {"Kind": "service-intentions", "Name": "web", "JWT": {"Providers": [{"Name": "sso"}]}}
    )
    row = Intention(source_name="shop", destination_name="web", action="allow", jwt=entry.jwt)
    return methods.INTENTION_MATCH, IndexedIntentionMatches(
        matches=[[row]], jwt_providers=[provider]
    )


def allowed(*sources: str) -> Change:
    actions = {"*": "deny"} | dict.fromkeys(sources, "allow")
    matches = [
        Intention(
            source_namespace="default", source_name=name, destination_name="db", action=action
        )
        for name, action in reversed(actions.items())
    ]
    return methods.INTENTION_MATCH, IndexedIntentionMatches(matches=[matches])


def tls_restricted() -> Change:
    entry = from_map({"Kind": "mesh", "TLS": {"Incoming": {"TLSMinVersion": "TLSv1_3"}}})
    return f"{methods.CONFIG_ENTRY_GET} mesh", ConfigEntryResponse(entry=entry)


def access_logs() -> Change:
    entry = from_map({"Kind": "proxy-defaults", "Name": "global", "AccessLogs": {"Enabled": True}})
    return f"{methods.CONFIG_ENTRY_GET} global", ConfigEntryResponse(entry=entry)


@asynccontextmanager
async def proxy(
    *changes: Change, envoy: tuple[int, ...] = (1, 40, 0)
) -> AsyncIterator[tuple[Servers, list[ResourceSet]]]:
    """Serves an HTTP sidecar that calls one instance through a relay."""
    async with running_agent() as agent:
        agent.servers.set(methods.INTERNAL_SERVICE_DUMP, c.ServiceDump(nodes=rows(10)))
        agent.servers.set(f"{methods.CONFIG_ENTRY_GET} global", ConfigEntryResponse())
        for change in (chain("http"), own_protocol("http"), instances(1), routes(), *changes):
            agent.servers.set(*change)
        seen = agent.serve(sidecar(TO_DB), envoy_version=envoy)
        await asyncio.sleep(10)
        yield agent.servers, seen


def cluster(resources: ResourceSet) -> bytes:
    (body,) = (row.body for name, row in resources.of_type(CLUSTER).items() if "db." in name)
    return body


def limits(resources: ResourceSet) -> tuple[int, int, int]:
    """Returns the age and the idle time in seconds, and the number of requests. 0 is Envoy's default."""
    (packed,) = Cluster.FromString(cluster(resources)).typed_extension_protocol_options.values()
    options = HttpProtocolOptions.FromString(packed.value)
    assert not options.explicit_http_config.http2_protocol_options.HasField("connection_keepalive")
    common = options.common_http_protocol_options
    return (
        common.max_connection_duration.seconds,
        common.idle_timeout.seconds,
        common.max_requests_per_connection.value,
    )


def managers(resources: ResourceSet) -> list[HttpConnectionManager]:
    (body,) = (row.body for name, row in resources.of_type(LISTENER).items() if "public" in name)
    chains = Listener.FromString(body).filter_chains
    return [HttpConnectionManager.FromString(row.filters[-1].typed_config.value) for row in chains]


@pytest.mark.parametrize(
    ("changes", "wanted"),
    [
        pytest.param([], (600, 45, 0), id="one route"),
        pytest.param([routes(relay=rows(30, 31))], (600, 13, 0), id="two routes"),
        pytest.param([instances(1, 2)], (45, 45, 150), id="two instances"),
        pytest.param([chain("grpc")], (45, 0, 0), id="gRPC"),
        pytest.param([chain("grpc"), routes(dc2=rows(20, 21))], (13, 0, 0), id="gRPC, two routes"),
        pytest.param([instances(1, version="1.16.4")], (5, 0, 0), id="Consul"),
        pytest.param([("db.dc2", PermissionDeniedError())], (5, 0, 0), id="unknown instances"),
    ],
)
async def test_connections_age_only_where_that_is_needed(
    changes: list[Change], wanted: tuple[int, int, int]
) -> None:
    async with proxy(*changes) as (_, seen):
        assert limits(seen[-1]) == wanted


async def test_each_change_renews_the_pool_until_the_gateways_know_it_too() -> None:
    async with proxy() as (servers, seen):
        for change in (
            instances(2),
            routes(dc2=rows(21)),
            routes(dc2=rows(21), relay=rows(31)),
            (methods.INTERNAL_SERVICE_DUMP, c.ServiceDump(nodes=rows(11))),
            new_root(),
            allowed("web"),  # Its connections have to leave the chain that all callers share.
            allowed("*"),
            jwt_required(),
            tls_restricted(),
            access_logs(),
            instances(2, settings={"local_request_timeout_ms": 5000}),
        ):
            before = cluster(seen[-1])
            servers.set(*change)
            for pause_s, age_s in ((1, 5), (18, 5), (2, 600)):
                await asyncio.sleep(pause_s)
                assert limits(seen[-1])[0] == age_s, change
            assert cluster(seen[-1]) != before  # A restarted agent has only this difference.


async def test_a_join_changes_nothing_and_flapping_replaces_the_cluster_once() -> None:
    async with proxy() as (servers, seen):
        seen.clear()
        servers.set(*routes(shop=rows(40)))
        await asyncio.sleep(30)
        assert not seen
        for change in (instances(2), instances(1)) * 3:
            servers.set(*change)
            await asyncio.sleep(10)
        assert len(seen) == 1


@pytest.mark.parametrize("has_restarted", [False, True])
async def test_new_settings_end_the_reuse_of_older_connections(has_restarted: bool) -> None:
    async with proxy() as (servers, seen):
        for change in (new_root(), jwt_required(), tls_restricted(), own_protocol("tcp")):
            renewal = managers(seen[-1])[-1].http_filters[0]
            assert b"drainConnection" in renewal.config_discovery.default_config.value
            versions = {renewal.name: seen[-1].of_type(FILTER)[renewal.name].version}
            stream = Subscriptions()
            if not has_restarted:
                stream.update(seen[-1])
            stream.handle(DeltaRequest(FILTER, (renewal.name,), initial_versions=versions))
            assert not stream.poll(0)
            servers.set(*change)
            await asyncio.sleep(1)
            stream.update(seen[-1])
            assert [response.removed for response in stream.poll(1)] == [(renewal.name,)], change


@pytest.mark.parametrize(("envoy", "ages_s"), [((1, 37, 0), [30, 900]), ((1, 36, 9), [30])])
async def test_other_callers_and_older_envoys_keep_the_short_age(
    envoy: tuple[int, ...], ages_s: list[int]
) -> None:
    async with proxy(envoy=envoy) as (_, seen):
        options = (manager.common_http_protocol_options for manager in managers(seen[-1]))
        assert [row.max_connection_duration.seconds for row in options] == ages_s
