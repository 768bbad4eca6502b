"""Envoy itself checks the resources of each kind of proxy (`--mode validate`)."""

from pathlib import Path
from typing import Any

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster

from proconsul.domain.catalog.types import ExposePath, ServiceName
from proconsul.domain.federation.gateway_banner import Banner
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.ingress_tls import GatewayTLSConfig
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionHTTPPermission,
    IntentionPermission,
)
from proconsul.domain.mesh.config_entries.jwt_provider import JSONWebKeySet, LocalJWKS
from proconsul.domain.mesh.config_entries.kinds import (
    IngressGatewayConfigEntry,
    IngressListener,
    IngressService,
)
from proconsul.domain.mesh.gateways import GatewayService
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.ingress_gateway import IngressGatewaySnapshot, ingress_gateway_resources
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.mesh_gateway import (
    LocalServer,
    LocalService,
    MeshGatewaySnapshot,
    RemoteDatacenter,
    mesh_gateway_resources,
)
from proconsul.mesh.envoy.options import ProxyOptions, apply_options
from proconsul.mesh.envoy.resources import ResourceSet, XdsResource
from proconsul.mesh.envoy.sidecar import SidecarSnapshot, sidecar_resources
from proconsul.mesh.envoy.terminating_gateway import (
    ExternalService,
    TerminatingGatewaySnapshot,
    terminating_gateway_resources,
)
from proconsul.mesh.envoy.tls import Leaf, ProxyTrust
from proconsul.mesh.envoy.upstreams import ResolvedUpstream, UpstreamTarget
from tests.interop.envoy_validation import validation_errors
from tests.support.certs import TestAuthority
from tests.support.made_up_proxy import https_proxy
from tests.support.proxy_support import chain_of

pytestmark = [pytest.mark.peer, pytest.mark.ci]


def test_a_mesh_gateways_resources_are_valid(tmp_path: Path) -> None:
    address = ClusterEndpoint("192.0.2.1", 8443)
    name = ClusterEndpoint("gateway.example", 443, healthy=False)
    snapshot = MeshGatewaySnapshot(
        datacenter="dc1",
        domain="consul",
        trust_domain="t.consul",
        binds=(Bind("lan", "127.0.0.1", 1), Bind("wan", "::1", 2)),
        datacenters=(
            RemoteDatacenter("dc2", (address, name), (address,), ("dc2", "dc3"), has_transit=True),
            RemoteDatacenter("dc3", (), (address, name, ClusterEndpoint("no host", 0))),
        ),
        servers=(LocalServer("s1", address),),
        services=(LocalService("web", (address,), subset="v1"), LocalService("empty", ())),
        wan_federation=True,
        banner=Banner.READY,
    )
    assert validation_errors(mesh_gateway_resources(snapshot, Assembly()), tmp_path) == ""


def upstream_of(protocol: str, *, through_gateways: bool) -> ResolvedUpstream:
    """Returns the upstream `db`, with every kind of config entry that its protocol allows."""
    failover = {"*": kinds.ServiceResolverFailover(datacenters=["dc2", "dc3"])}
    entries: list[Any] = [
        kinds.ProxyConfigEntry(kinds.PROXY_DEFAULTS, "global", {"protocol": protocol}),
        kinds.ServiceResolverConfigEntry(kinds.SERVICE_RESOLVER, "db", failover=failover),
    ]
    if protocol != "tcp":
        match = kinds.ServiceRouteHTTPMatch(
            path_prefix="/a",
            header=[kinds.ServiceRouteHTTPMatchHeader("h", regex="a+", invert=True)],
            query_param=[kinds.ServiceRouteHTTPMatchQueryParam("q", present=True)],
            methods=["GET", "PUT"],
        )
        destination = kinds.ServiceRouteDestination(
            "new", prefix_rewrite="/b", request_timeout_ns=1, retry_on_status_codes=[503]
        )
        route = kinds.ServiceRoute(kinds.ServiceRouteMatch(match), destination)
        splits = [kinds.ServiceSplit(100), kinds.ServiceSplit(0, "new")]
        entries.append(kinds.ServiceRouterConfigEntry(kinds.SERVICE_ROUTER, "db", [route]))
        entries.append(kinds.ServiceSplitterConfigEntry(kinds.SERVICE_SPLITTER, "db", splits))
    chain = chain_of("db", *entries)
    endpoints = (ClusterEndpoint("192.0.2.1", 1), ClusterEndpoint("::1", 1))
    targets = {
        key: UpstreamTarget(
            target.datacenter, target.sni, "spiffe://t/db", endpoints, through_gateways
        )
        for key, target in (chain.targets or {}).items()
    }
    config = {"limits": [{"max_connections": "3"}], "passive_health_check": {"max_failures": 2}}
    return ResolvedUpstream(chain, targets, config)


@pytest.mark.parametrize("protocol", ["tcp", "http", "http2", "grpc"])
def test_sidecars_and_the_other_gateways_get_valid_resources(tmp_path: Path, protocol: str) -> None:
    files = TestAuthority(tmp_path).issue("web", ["web.example"])
    leaf = Leaf("web", Path(files.certificate).read_text(), Path(files.key).read_text())
    trust = ProxyTrust("t.consul", leaf.chain_pem)
    bind = Bind("public", "127.0.0.1", 1)
    reads = IntentionPermission("allow", IntentionHTTPPermission(path_prefix="/", methods=["GET"]))
    access = ServiceAccess({"a" * 200: True, "reader": (reads,)}, others=False)
    link = GatewayService(
        service=ServiceName("db"), port=2, protocol=protocol, hosts=["db.example"]
    )
    linked = kinds.LinkedService(
        "db", files.certificate, files.certificate, files.key, "db.example"
    )
    upstreams = ((Bind("db", "::1", 2), upstream_of(protocol, through_gateways=True)),)
    exposed = (ExposePath(3, "/health", 81, "http2", parsed_from_check=True),)
    sidecar = SidecarSnapshot(
        trust,
        leaf,
        bind,
        ClusterEndpoint("localhost", 80),
        protocol,
        access,
        None,
        upstreams,
        exposed,
    )
    direct = {"db": upstream_of(protocol, through_gateways=False)}
    listener = IngressListener(link.port, link.protocol, [IngressService(link.service.name)])
    entry = IngressGatewayConfigEntry(tls=GatewayTLSConfig(enabled=True), listeners=[listener])
    ingress = IngressGatewaySnapshot(trust, leaf, ("127.0.0.1",), entry, (link,), direct)
    external = ExternalService(
        linked,
        leaf,
        protocol,
        access,
        {"": (ClusterEndpoint("db.example", 1),), "v1": ()},
        rewrites_host=True,
    )
    terminating = TerminatingGatewaySnapshot(
        "dc1", trust, (bind,), (external,), is_dns_logical=True
    )
    for make, snapshot in (
        (sidecar_resources, sidecar),
        (ingress_gateway_resources, ingress),
        (terminating_gateway_resources, terminating),
    ):
        resources = make(snapshot, Assembly())
        assert resources == make(snapshot, Assembly())
        assert resources.problems == ()
        assert validation_errors(resources, tmp_path) == ""


def test_a_listener_whose_jwt_keys_are_missing_has_a_valid_fallback(tmp_path: Path) -> None:
    files = TestAuthority(tmp_path).issue("web", ["web.example"])
    leaf = Leaf("web", Path(files.certificate).read_text(), Path(files.key).read_text())
    trust = ProxyTrust("t.consul", leaf.chain_pem)
    bind = Bind("public", "127.0.0.1", 1)
    keys = JSONWebKeySet(local=LocalJWKS(filename=str(tmp_path / "missing.json")))
    provider = kinds.JWTProviderConfigEntry(name="login", json_web_key_set=keys).normalize()
    access = ServiceAccess({}, others=True, providers=(provider,))
    external = ExternalService(kinds.LinkedService(), leaf, "http", access, {"": ()})
    gateway = TerminatingGatewaySnapshot("dc1", trust, (bind,), (external,))
    sidecar = SidecarSnapshot(trust, leaf, bind, ClusterEndpoint("::1", 80), "http", access)
    options = ProxyOptions(headers_kb_max=96)
    for resources in (
        terminating_gateway_resources(gateway, Assembly()),
        apply_options(sidecar_resources(sidecar, Assembly()), options, Assembly()),
    ):
        assert "missing.json" in validation_errors(resources, tmp_path)
        every = (resource for named in resources.by_type.values() for resource in named.values())
        fallbacks = ResourceSet.of(resource.fallback or resource for resource in every)
        assert validation_errors(fallbacks, tmp_path) == ""


def test_every_type_of_resource_is_checked(tmp_path: Path) -> None:
    files = TestAuthority(tmp_path).issue("web", ["web.example"])
    backend = ClusterEndpoint("127.0.0.1", 2)
    good = https_proxy(("127.0.0.1", 1), "a", backend, files)
    assert validation_errors(good, tmp_path) == ""
    assert "Cluster" in validation_errors(https_proxy(("::1", 1), "", backend, files), tmp_path)


def test_a_deprecated_field_is_reported(tmp_path: Path) -> None:
    cluster = XdsResource.of("db", Cluster(name="db", max_requests_per_connection={"value": 1}))
    assert "max_requests_per_connection" in validation_errors(ResourceSet.of([cluster]), tmp_path)
