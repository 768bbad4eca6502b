"""Single settings in the resources that an agent computes for a sidecar. The time is virtual."""

import asyncio
from typing import Any

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
)
from envoy.extensions.transport_sockets.tls.v3.tls_pb2 import DownstreamTlsContext

from proconsul.domain.catalog import types as c
from proconsul.domain.codec.json_view import json_view
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.discovery_chain.types import DiscoveryChainResponse, DiscoveryResolver
from proconsul.domain.mesh.virtual_ips import ImplicitUpstream, IndexedImplicitUpstreams
from proconsul.mesh.envoy.resources import CLUSTER, LISTENER, ResourceSet
from proconsul.rpc import methods
from tests.support.proxy_support import chain_of, running_agent


async def resources_of(responses: dict[str, Any] | None = None, **settings: Any) -> ResourceSet:
    async with running_agent() as agent:
        for query, response in (responses or {}).items():
            agent.servers.set(query, response)
        proxy = c.ConnectProxyConfig("web", local_service_port=80, **settings)
        seen = agent.serve(c.NodeService(c.CONNECT_PROXY, "p", "p", port=21000, proxy=proxy))
        await asyncio.sleep(10)
    return seen[-1]


async def first_chain(listener: str, **settings: Any) -> Any:
    listeners = (await resources_of(**settings)).of_type(LISTENER)
    (body,) = (resource.body for name, resource in listeners.items() if name.startswith(listener))
    return Listener.FromString(body).filter_chains[0]


@pytest.mark.parametrize(
    ("protocol", "alpn"), [("grpc", ["h2"]), ("http2", ["h2"]), ("http", []), ("tcp", [])]
)
@pytest.mark.virtual_time
async def test_the_public_listener_negotiates_http2(protocol: str, alpn: list[str]) -> None:
    """Consul #14356."""
    socket = (await first_chain("public", config={"protocol": protocol})).transport_socket
    context = DownstreamTlsContext.FromString(socket.typed_config.value)
    assert context.common_tls_context.alpn_protocols == alpn


@pytest.mark.parametrize("protocol", ["tcp", "http"])
@pytest.mark.virtual_time
async def test_every_handshake_verifies_the_callers_certificate(protocol: str) -> None:
    socket = (await first_chain("public", config={"protocol": protocol})).transport_socket
    context = DownstreamTlsContext.FromString(socket.typed_config.value)
    assert context.require_client_certificate.value
    assert context.disable_stateless_session_resumption
    assert context.disable_stateful_session_resumption


@pytest.mark.virtual_time
async def test_a_caller_cannot_add_to_the_forwarded_certificates() -> None:
    settings = (await first_chain("public", config={"protocol": "http"})).filters[-1].typed_config
    manager = HttpConnectionManager.FromString(settings.value)
    assert manager.forward_client_cert_details == manager.SANITIZE_SET


@pytest.mark.parametrize(("host", "loopback"), [("0.0.0.0", "127.0.0.0"), ("::", "::1")])
@pytest.mark.virtual_time
async def test_an_exposed_check_needs_ipv6_only_on_such_an_address(
    host: str, loopback: str
) -> None:
    """Consul #9765."""
    expose = c.ExposeConfig(paths=[c.ExposePath(21500, "/health", 80, parsed_from_check=True)])
    match = (
        await first_chain("exposed", expose=expose, config={"bind_address": host})
    ).filter_chain_match
    assert {source.address_prefix for source in match.source_prefix_ranges} == {
        "10.0.0.1",
        "127.0.0.0",
        loopback,
    }


@pytest.mark.virtual_time
async def test_an_instance_that_is_dialed_directly_has_the_timeout_of_its_service() -> None:
    """Consul #12711."""
    resolver = from_map({"Kind": "service-resolver", "Name": "db", "ConnectTimeout": "33s"})
    proxy = c.ConnectProxyConfig(
        "db", transparent_proxy=c.TransparentProxyConfig(dialed_directly=True)
    )
    instance = c.CheckServiceNode(c.Node(address="10.0.0.5"), c.NodeService(port=1, proxy=proxy))
    allowed = (ImplicitUpstream(c.Upstream(destination_name="db")),)
    responses: dict[str, Any] = {
        methods.INTERNAL_IMPLICIT_UPSTREAMS: IndexedImplicitUpstreams(upstreams=allowed),
        methods.DISCOVERY_CHAIN_GET: DiscoveryChainResponse(chain=chain_of("db", resolver)),
        "db.dc1": c.IndexedCheckServiceNodes(nodes=[instance]),
    }
    clusters = (await resources_of(responses, mode=c.TRANSPARENT)).of_type(CLUSTER)
    direct = Cluster.FromString(clusters["passthrough~db.default.dc1.internal.t.consul"].body)
    assert direct.connect_timeout.seconds == 33


@pytest.mark.virtual_time
async def test_an_exposed_path_has_the_connect_timeout_of_the_application() -> None:
    expose = c.ExposeConfig(paths=[c.ExposePath(21500, "/health", 90)])
    found = (await resources_of(expose=expose, config={"local_connect_timeout_ms": 2000})).of_type(
        CLUSTER
    )
    assert Cluster.FromString(found["exposed_cluster_90"].body).connect_timeout.seconds == 2


@pytest.mark.virtual_time
async def test_all_permitted_inbound_connections_may_reach_the_application() -> None:
    """Consul #13143."""
    found = (await resources_of(config={"max_inbound_connections": 30_000})).of_type(CLUSTER)
    (limits,) = Cluster.FromString(found["local_app"].body).circuit_breakers.thresholds
    assert limits.max_connections.value == 30_000


def test_the_json_of_a_chain_has_the_request_timeout_in_nanoseconds() -> None:
    """Consul #16495."""
    assert json_view(DiscoveryResolver(request_timeout_ns=5))["RequestTimeout"] == 5
