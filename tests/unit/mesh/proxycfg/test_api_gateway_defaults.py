"""The `TLS` and `Defaults` of an API gateway, the `Limits` of its routes, and the protocols of listeners."""

from pathlib import Path
from typing import Any

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import OUTDATED
from proconsul.domain.branch_config.readable import readable_entries
from proconsul.domain.consul_gateways import gateways_for_consul
from proconsul.domain.mesh.config_entries.entry import ConfigEntryError, InvalidEntryError
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.requirements import guarded_needs, guarded_requirements
from proconsul.mesh.envoy.resources import CLUSTER, LISTENER, ResourceSet
from proconsul.util.steps import run_to_completion
from tests.support.edge_entries import Json, gateway, http_route, listener, rule, tcp_route
from tests.support.edge_routes import unless
from tests.support.imports_support import entry
from tests.support.simulation.envoy_rules import settings
from tests.unit.mesh.proxycfg.test_api_gateway import HTTP, certificate, edge, store, store_routes

SDS = {"SDS": {"ClusterName": "vault", "CertResource": "site"}}
OFF = {"ExtAuthz": {"Enabled": False}}
LIMITS = {"MaxConnections": 5, "PassiveHealthCheck": {"Consecutive5xx": 3}}


def tls_by_port(resources: ResourceSet) -> dict[int, Any]:
    """Returns the TLS context of each open port, or None for plaintext."""
    found = {}
    for resource in resources.of_type(LISTENER).values():
        built = Listener.FromString(resource.body)
        socket = built.filter_chains[0].transport_socket
        context = settings(socket).common_tls_context if socket.name else None
        found[built.address.socket_address.port_value] = context
    return found


def limited(name: str, backend: str, **limits: Any) -> Json:
    return http_route(name, rule(prefix=f"/{name}", Services=[{"Name": backend, "Limits": limits}]))


@pytest.mark.virtual_time
async def test_listeners_inherit_tls_and_never_fall_back_to_plaintext(tmp_path: Path) -> None:
    older = {"Certificates": [{"Name": "a"}], "MinVersion": "TLSv1_2"}
    entry = gateway(listener("a", 80), listener("b", 443, "a"), listener("c", 444, TLS=older))
    async with edge() as cluster:
        store(cluster, certificate(tmp_path, "a"))
        store(cluster, entry | {"TLS": {"TLSMinVersion": "TLSv1_3"}})
        plain, modern, old = tls_by_port(await cluster.resources()).values()
        assert plain is None
        assert modern.tls_params.tls_minimum_protocol_version == modern.tls_params.TLSv1_3
        assert old.tls_params.tls_minimum_protocol_version == old.tls_params.TLSv1_2
        store(cluster, entry | {"TLS": {"Enabled": True}})  # Only Consul's servers store this.
        assert set(tls_by_port(await cluster.resources())) == {443, 444}
        store(cluster, entry | {"TLS": SDS})
        contexts = tls_by_port(await cluster.resources()).values()
    secrets = [context.tls_certificate_sds_secret_configs[0].name for context in contexts]
    assert secrets == ["site", "inline-certificate:a", "inline-certificate:a"]


@pytest.mark.virtual_time
async def test_http2_and_grpc_listeners_serve_the_same_as_http() -> None:
    async with edge() as cluster:
        expected = await cluster.resources()
        for protocol in ("HTTP2", "grpc"):
            store(cluster, gateway(listener("a", 80, Protocol=protocol)))
            assert await cluster.resources() == expected


@pytest.mark.virtual_time
async def test_the_lowest_limits_of_routes_override_the_defaults_despite_a_redirect() -> None:
    check = {"MaxFailures": 9, "EnforcingConsecutiveGatewayFailure": 100}
    defaults = {"MaxConnections": 1, "MaxPendingRequests": 2, "PassiveHealthCheck": check}
    own = {"Consecutive5xx": 3, "ConsecutiveGatewayFailure": 2}
    async with edge() as cluster:
        cluster.route("a", HTTP, entry("service-resolver", "a", Redirect={"Service": "db"}))
        store(cluster, gateway() | {"Defaults": defaults})
        store_routes(
            cluster,
            http_route("detour", rule("a")),
            limited("x", "db", MaxConnections=8, MaxPendingRequests=0),
            limited("y", "db", MaxConnections=7, PassiveHealthCheck=own),
            limited("z", "db", MaxConnections=3)
            | {"Parents": [{"Name": "edge", "SectionName": "b"}]},
        )
        [resource] = (await cluster.resources()).of_type(CLUSTER).values()
    built = Cluster.FromString(resource.body)
    [limits] = built.circuit_breakers.thresholds
    detection = built.outlier_detection
    assert (limits.max_connections.value, limits.max_pending_requests.value) == (7, 2)
    assert (detection.consecutive_5xx.value, detection.consecutive_gateway_failure.value) == (3, 2)
    assert detection.enforcing_consecutive_gateway_failure.value == 100


@pytest.mark.parametrize(
    ("written", "error"),
    [
        (gateway() | {"TLS": {"Enabled": True}}, 'give "a" Certificates or SDS'),
        (gateway() | {"TLS": {"TLSMinVersion": "1.3"}}, "TLS: no matching TLS version"),
        (gateway() | {"TLS": {"SDS": {"CertResource": "site"}}}, "TLS.SDS needs ClusterName"),
        (gateway(listener("a", 1, TLS=SDS | {"Certificates": [{"Name": "a"}]})), "without Cert"),
        (gateway() | {"ExtAuthz": {}}, "ExtAuthz.Enabled is required"),
        (gateway() | {"Defaults": {"MaxConnections": -1}}, "Defaults: max connections"),
        (limited("x", "a", PassiveHealthCheck={"EnforcingConsecutiveGatewayFailure": 101}), "100"),
        (
            tcp_route("x", "a", Services=[{"Name": "a", "Limits": {"MaxConnections": -1}}]),
            "negative",
        ),
        (tcp_route("x", "a", Services=[{"Name": "a", "TLS": SDS}]), "a listener with TLS.SDS"),
        (http_route("x", rule(Services=[{"Name": "a", "TLS": SDS}])), "a listener with TLS.SDS"),
        (http_route("x", rule(Services=[{"Name": "a", "Filters": OFF}])), "a whole rule"),
        (http_route("x", rule("a", Filters={"ExtProc": [{"Mode": "override"}]})), "Enterprise"),
        (
            http_route(
                "x", {"Matches": [{"Query": [{"Match": "exact", "Name": "q", "Invert": True}]}]}
            ),
            "Invert applies only to Headers",
        ),
    ],
)
def test_a_setting_that_would_have_no_effect_is_refused(written: Json, error: str) -> None:
    with pytest.raises((ConfigEntryError, InvalidEntryError), match=error):
        from_map(written).normalize().validate()


@pytest.mark.parametrize(
    ("written", "is_restriction"),
    [
        (gateway() | {"TLS": {"TLSMinVersion": "TLSv1_3"}}, True),
        (gateway(listener("a", 443, TLS=SDS)), True),
        (gateway() | OFF, True),
        (http_route("x", rule("a", Filters=OFF)), True),
        (http_route("x", unless("h", "1", rule("a"))), True),
        (gateway() | {"Defaults": LIMITS}, False),
        (limited("x", "a", **LIMITS), False),
    ],
)
def test_no_older_reader_serves_a_gateway_without_its_restrictions(
    written: Json, is_restriction: bool
) -> None:
    new = from_map(written).normalize()
    plain = from_map(gateway())
    assert guarded_needs(guarded_requirements(new)) == Capability.MESH_SCHEMA_2_1
    copies: Any = gateways_for_consul([plain], [new], reads_files=True)
    assert bool(copies[0].listeners) != is_restriction
    in_branch = run_to_completion(readable_entries([new], OUTDATED.capabilities))
    assert bool(in_branch) != is_restriction
    assert not guarded_requirements(in_branch)


def test_consul_gets_no_listener_whose_protocol_it_lacks() -> None:
    stored = from_map(gateway(listener("a", 80, Protocol="grpc")))
    copies: Any = gateways_for_consul([stored], [stored], reads_files=True)
    assert not copies[0].listeners


def test_the_zero_values_of_go_need_no_capability() -> None:
    zeros = dict.fromkeys(("Consecutive5xx", "EnforcingConsecutiveGatewayFailure"), 0)
    upstreams = {"Defaults": {"PassiveHealthCheck": zeros}}
    for written in (
        gateway() | {"TLS": {"Enabled": False}, "Defaults": None},
        http_route("x", rule("a", Filters={"ExtAuthz": None, "ExtProc": None})),
        {"Kind": "service-defaults", "Name": "a", "UpstreamConfig": upstreams},
    ):
        assert not guarded_requirements(from_map(written).normalize())
