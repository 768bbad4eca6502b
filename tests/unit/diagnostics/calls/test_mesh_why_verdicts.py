"""`mesh why` names the hop and the cause of each kind of failure."""

import asyncio
import subprocess
import sys
from copy import replace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from proconsul.diagnostics.calls import collector, diagnosis
from proconsul.diagnostics.calls.handshake import Handshake, HandshakeResult, Reach
from proconsul.domain import errors
from proconsul.domain.catalog import types as catalog
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionHTTPPermission,
    IntentionPermission,
)
from proconsul.domain.mesh.intentions import types as intention
from proconsul.domain.options import DCSpecificRequest, ServiceSpecificRequest
from proconsul.domain.queries.types import PreparedQueryExecuteResponse
from proconsul.rpc import methods
from proconsul.settings.acl import AclSettings
from tests.support.configs import changed
from tests.support.endpoint_support import authorizer_for, registration
from tests.support.why_support import NOW, ROOT, ROOTS, TwoDatacenters, certificate, to_api

READ_ALL = 'node_prefix "" { policy = "read" }\nservice_prefix "" { policy = "read" }\n'
EXPIRED = certificate(NOW.replace(year=2010))


@pytest.fixture
def mesh() -> TwoDatacenters:
    """web in dc1 calls api in dc2, through both gateways."""
    made = TwoDatacenters()
    made.dc1.sidecar("web", to_api("dc2", "local"))
    made.dc2.sidecar("api")
    made.gateway(made.dc1)
    made.gateway(made.dc2)
    return made


@pytest.mark.parametrize(
    ("mode", "between", "outcome"),
    [
        ("local", "local-gateway remote-gateway", "works"),
        ("remote", "remote-gateway", "works"),
        ("none", "network", "unknown at network: gateways-unused"),
    ],
)
def test_the_mode_selects_the_hops(
    mesh: TwoDatacenters, mode: str, between: str, outcome: str
) -> None:
    mesh.dc1.sidecar("web", to_api("dc2", mode))
    hops = " ".join(hop.hop for hop in mesh.why().paths[0].hops)
    assert hops == f"source chain {between} datacenter destination certificates intention"
    assert mesh.outcome() == outcome


@pytest.mark.parametrize(
    ("barrier", "mode"),
    [
        *(({"outbound_only": ("dc2",)}, mode) for mode in ("remote", "none", "")),
        *(({"branches": ("dc2",)}, mode) for mode in ("remote", "none", "")),
        ({"is_behind_http_proxy": True}, "remote"),
    ],
)
def test_a_call_that_has_to_take_our_gateways_fails_with_them(
    mesh: TwoDatacenters, barrier: dict[str, Any], mode: str
) -> None:
    method = methods.FEDERATION_STATE_LIST_MESH_GATEWAYS
    mesh.dc1.fixed[method] = replace(mesh.dc1.handle(method, DCSpecificRequest()), **barrier)
    mesh.dc1.sidecar("web", to_api("dc2", mode))
    assert mesh.outcome() == "works"
    assert "The call takes them, because" in mesh.why().paths[0].hops[2].reason
    mesh.gateway(mesh.dc1, "critical")
    assert mesh.outcome() == "fails at local-gateway: unhealthy"


def test_the_source_needs_a_running_sidecar_with_the_upstream(mesh: TwoDatacenters) -> None:
    mesh.dc2.register("web")
    assert mesh.outcome(datacenter="dc2") == "depends at source: no-sidecar"
    mesh.dc2.sidecar("web")
    assert mesh.outcome(datacenter="dc2") == "unknown at source: no-upstream"
    mesh.dc2.sidecar("web", to_api(), status="critical")
    assert mesh.outcome(datacenter="dc2") == "fails at source: proxy-down"
    mesh.dc2.sidecar("web", to_api(), node="n2", status="critical", check="alias")
    assert mesh.outcome(datacenter="dc2") == "depends at source: proxy-down"


@pytest.mark.parametrize("reach", Reach)
def test_a_sidecar_that_has_started_since_its_last_check_is_not_called_down(
    mesh: TwoDatacenters, monkeypatch: pytest.MonkeyPatch, reach: Reach
) -> None:
    def respond(request: Handshake) -> HandshakeResult:
        return HandshakeResult(reach if request.server_name.startswith("web.") else Reach.VERIFIED)

    monkeypatch.setattr(collector, "shake_hands", AsyncMock(side_effect=respond))
    mesh.dc1.sidecar("web", to_api(), status="critical")
    mesh.dc1.sidecar("api")
    listens = reach in (Reach.VERIFIED, Reach.CLOSED)
    expected = "works" if listens else "fails at source: proxy-down"
    assert mesh.outcome(home="dc1") == expected


def test_a_named_port_fails_at_a_proxy_that_knows_no_ports(
    mesh: TwoDatacenters, monkeypatch: pytest.MonkeyPatch
) -> None:
    def respond(request: Handshake) -> HandshakeResult:
        return HandshakeResult(Reach.NO_PORT if request.port_hints else Reach.VERIFIED)

    monkeypatch.setattr(collector, "shake_hands", AsyncMock(side_effect=respond))
    config = {"external_host": "192.0.2.7"}
    device = catalog.ConnectProxyConfig("api", local_service_port=502, config=config)
    mesh.dc1.register("api-sidecar-proxy", kind=catalog.CONNECT_PROXY, proxy=device)
    mesh.dc1.sidecar("web", to_api(), replace(to_api(), local_bind_port=5020, device_port=502))
    assert mesh.outcome(home="dc1") == "works"
    assert mesh.outcome(home="dc1", destination="api/502") == "fails at handshake: no-port"
    mesh.dc1.intend("web", "api", "deny")
    assert mesh.outcome(home="dc1", destination="api/502").startswith("fails at intention")


def test_sources_that_choose_their_own_route_are_not_evaluated(mesh: TwoDatacenters) -> None:
    mesh.dc1.register("own", connect=catalog.ServiceConnect(native=True))
    assert mesh.outcome("own") == "unknown at source: native"
    mesh.dc1.sidecar("web", to_api(config={"envoy_cluster_json": "{}"}))
    assert mesh.outcome() == "unknown at source: escape-hatch"


def test_a_sidecar_may_outlive_its_agent(mesh: TwoDatacenters) -> None:
    check = catalog.HealthCheck(check_id="serfHealth", status="critical")
    mesh.dc1.handle(methods.CATALOG_REGISTER, registration(node="n1", check=check))
    mesh.dc1.sidecar("web", to_api("dc2", "remote"))
    assert mesh.outcome() == "unknown at source: agent-down"


def test_one_of_several_upstreams_can_be_selected(mesh: TwoDatacenters) -> None:
    mesh.dc1.sidecar("web", to_api("dc2", "local"), to_api("dc9", local_bind_port=9001))
    assert mesh.outcome() == "depends at datacenter: unknown-datacenter"
    assert mesh.outcome(upstream="dc2") == "works"


def test_an_ingress_gateway_needs_a_listener_with_the_protocol(mesh: TwoDatacenters) -> None:
    mesh.dc1.register("edge", kind=catalog.INGRESS_GATEWAY)
    mesh.dc1.register("api")
    mesh.dc1.sidecar("api")
    assert mesh.outcome("edge") == "fails at source: no-upstream"
    listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": "*"}]}
    mesh.dc1.configure("ingress-gateway", "edge", Listeners=[listener])
    assert mesh.outcome("edge") == "fails at source: no-upstream"
    mesh.dc1.configure("service-defaults", "api", Protocol="http")
    assert mesh.outcome("edge") == "works"


def test_both_gateways_must_exist_and_be_healthy() -> None:
    mesh = TwoDatacenters()
    mesh.dc1.sidecar("web", to_api("dc2", "local"))
    mesh.dc2.sidecar("api")
    assert mesh.outcome() == "fails at local-gateway: no-gateway"
    mesh.gateway(mesh.dc1, "critical")
    assert mesh.outcome() == "fails at local-gateway: unhealthy"
    mesh.gateway(mesh.dc1)
    assert mesh.outcome() == "fails at remote-gateway: no-gateway"
    mesh.gateway(mesh.dc2, "critical")
    assert mesh.outcome() == "unknown at remote-gateway: unhealthy", "a gateway still tries it"
    mesh.dc1.sidecar("web", to_api("dc2", "remote"))
    assert mesh.outcome() == "fails at remote-gateway: unhealthy"


def test_failing_checks_are_shown(mesh: TwoDatacenters) -> None:
    mesh.dc2.sidecar("api", status="critical")
    problem = mesh.why().problem
    assert problem is not None
    assert problem.details == (
        'api-sidecar-proxy on n1 at 10.0.0.1:80: "up" is critical (refused)',
    )


@pytest.mark.parametrize(
    ("subset", "cause"),
    [({"Filter": "Service.Meta.v == 2"}, "empty-subset"), ({"OnlyPassing": True}, "unhealthy")],
)
def test_a_subset_may_leave_no_instance(mesh: TwoDatacenters, subset: Any, cause: str) -> None:
    mesh.dc2.sidecar("api", status="warning", meta={"v": "1"})
    assert mesh.outcome() == "works"
    mesh.dc1.configure("service-resolver", "api", DefaultSubset="new", Subsets={"new": subset})
    assert mesh.outcome() == f"fails at destination: {cause}"


def test_a_terminating_gateway_takes_the_place_of_a_sidecar(mesh: TwoDatacenters) -> None:
    mesh.dc1.sidecar("web", to_api())
    mesh.dc1.register("api")
    assert mesh.outcome() == "fails at destination: no-sidecar"
    mesh.dc1.register("exit", kind=catalog.TERMINATING_GATEWAY)
    mesh.dc1.configure("terminating-gateway", "exit", Services=[{"Name": "api"}])
    assert mesh.outcome() == "works"
    mesh.dc1.handle(
        methods.CATALOG_DEREGISTER, catalog.DeregisterRequest(node="n1", service_id="api")
    )
    assert mesh.outcome() == "fails at external-service: not-registered"


def test_each_route_and_split_has_a_path(
    mesh: TwoDatacenters, monkeypatch: pytest.MonkeyPatch
) -> None:
    mesh.dc1.configure("proxy-defaults", "global", Config={"protocol": "http"})
    route = {"Match": {"HTTP": {"PathPrefix": "/admin"}}, "Destination": {"Service": "admin"}}
    splits = [{"Weight": 90}, {"Weight": 10, "Service": "new"}, {"Weight": 0, "Service": "old"}]
    mesh.dc1.configure("service-router", "api", Routes=[route])
    mesh.dc1.configure("service-splitter", "api", Splits=splits)
    assert [path.hops[1].reason for path in mesh.why().paths] == [
        "It sends requests with PathPrefix=/admin to admin in dc2.",
        "It sends 90% of all other requests to api in dc2.",
        "It sends 10% of all other requests to new in dc2.",
    ]
    assert mesh.outcome() == "depends at destination: not-registered"
    monkeypatch.setattr(diagnosis, "PATHS_MAX", 2)
    assert mesh.outcome() == "unknown at chain: too-many-paths"


def test_calls_fail_over_from_dead_instances_but_not_from_a_denial(mesh: TwoDatacenters) -> None:
    mesh.dc1.configure("service-resolver", "api", Failover={"*": {"Service": "spare"}})
    mesh.dc2.sidecar("spare")
    mesh.dc2.intend("web", "api", "deny")
    assert mesh.outcome() == "fails at intention: denied"
    assert [path.role for path in mesh.why().paths] == ["used", "standby"]
    mesh.dc2.sidecar("api", status="critical")
    assert mesh.outcome() == "works"
    assert [path.role for path in mesh.why().paths] == ["skipped", "used"]


def test_a_silent_datacenter_matters_only_without_failover(mesh: TwoDatacenters) -> None:
    mesh.dc2.failure = errors.DatacenterNotAvailableError()
    assert mesh.outcome() == "unknown at datacenter: datacenter-silent"
    mesh.dc1.sidecar("api")
    mesh.dc1.configure("service-resolver", "api", Failover={"*": {"Datacenters": ["dc1"]}})
    assert mesh.outcome() == "works"


def test_servers_that_hang_are_reported(
    mesh: TwoDatacenters, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(collector, "RESPONSE_TIMEOUT_S", 0.01)
    monkeypatch.setattr(mesh, "rpc", lambda *_: asyncio.Event().wait())
    assert mesh.outcome() == "unknown at source: no-answer"


def test_a_prepared_query_selects_the_target(mesh: TwoDatacenters) -> None:
    mesh.dc1.sidecar("web", to_api(mode="local", destination_type="prepared_query"))
    mesh.dc1.fixed[methods.PREPARED_QUERY_EXECUTE] = errors.DomainError(
        errors.QueryNotFoundError.MESSAGE
    )
    assert mesh.outcome() == "fails at chain: no-query"
    found = mesh.dc2.handle(
        methods.HEALTH_SERVICE_NODES, ServiceSpecificRequest(service_name="api", connect=True)
    )
    result = PreparedQueryExecuteResponse(service="api", datacenter="dc2", nodes=found.nodes)
    mesh.dc1.fixed[methods.PREPARED_QUERY_EXECUTE] = result
    assert mesh.outcome() == "works"
    tagged = [replace(row, service=replace(row.service, tags=["primary"])) for row in found.nodes]
    mesh.dc1.fixed[methods.PREPARED_QUERY_EXECUTE] = replace(result, nodes=tagged)
    assert mesh.outcome() == "fails at destination: query-behind-gateways"
    served = replace(result, nodes=tagged, gateway_subset="query_1", is_subset_served=True)
    mesh.dc1.fixed[methods.PREPARED_QUERY_EXECUTE] = served
    assert mesh.outcome() == "works"
    untagged = replace(result, nodes=tagged, ignores_labels=True)
    mesh.dc1.fixed[methods.PREPARED_QUERY_EXECUTE] = untagged
    assert mesh.outcome() == "works"


def test_the_most_exact_intention_decides_and_else_the_default(mesh: TwoDatacenters) -> None:
    mesh.dc2.config = changed(mesh.dc2.config, acl=AclSettings(enabled=True, default_policy="deny"))
    assert mesh.outcome() == "unknown at intention: default-differs"
    mesh.default_allows = False
    assert mesh.outcome() == "fails at intention: denied-by-default"
    mesh.dc2.intend("web", "*", "allow")
    assert mesh.outcome() == "works"
    mesh.dc2.intend("*", "api", "deny")
    assert mesh.outcome() == "fails at intention: denied"


@pytest.mark.parametrize(
    ("rule", "default", "protocol", "outcome"),
    [
        ("deny /admin", "allow", "http", "depends at intention: permissions"),
        ("deny /admin", "deny", "http", "fails at intention: denied"),
        ("allow /v1", "allow", "http", "works"),
        ("allow /", "deny", "grpc", "works"),
        ("allow /", "allow", "", "fails at intention: permissions-need-http"),
    ],
)
def test_permissions_evaluate_requests(
    mesh: TwoDatacenters, rule: str, default: str, protocol: str, outcome: str
) -> None:
    action, prefix = rule.split()
    permission = IntentionPermission(action, IntentionHTTPPermission(path_prefix=prefix))
    found = intention.Intention(
        "", "", "default", "web", "default", "api", permissions=[permission]
    )
    mesh.dc2.fixed[methods.INTENTION_MATCH] = intention.IndexedIntentionMatches(matches=[[found]])
    mesh.dc2.sidecar("api", protocol=protocol)
    mesh.default_allows = default == "allow"
    assert mesh.outcome() == outcome


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ({"roots": []}, "no-roots"),
        ({"trust_domain": "b.consul"}, "trust-domains-differ"),
        ({"roots": [replace(ROOT, id="other")]}, "roots-differ"),
        ({"roots": [replace(ROOT, root_cert=EXPIRED)]}, "expired"),
        ({"roots": [replace(ROOT, intermediate_certs=[EXPIRED])]}, "expired"),
    ],
)
def test_the_authorities_must_fit(mesh: TwoDatacenters, change: Any, cause: str) -> None:
    mesh.dc2.fixed[methods.CONNECT_CA_ROOTS] = replace(ROOTS, **change)
    assert mesh.outcome() == f"fails at certificates: {cause}"


@pytest.mark.parametrize(
    ("rule", "hop"),
    [
        ('node "n1" { policy = "deny" }', "source"),
        ('service "api" { policy = "deny" }', "chain"),
        ('service "gateway" { policy = "deny" }', "local-gateway"),
        ('service "api-sidecar-proxy" { policy = "deny" }', "destination"),
        ('service "api" { policy = "read"\nintentions = "deny" }', "intention"),
    ],
)
def test_hidden_things_are_not_taken_for_absent(mesh: TwoDatacenters, rule: str, hop: str) -> None:
    mesh.dc1.authorizer = mesh.dc2.authorizer = authorizer_for(READ_ALL + rule)
    assert mesh.outcome() == f"unknown at {hop}: missing-rights"


def test_permissions_may_end_at_the_own_datacenter(mesh: TwoDatacenters) -> None:
    mesh.dc1.authorizer = authorizer_for(READ_ALL)
    mesh.dc2.authorizer = authorizer_for("")
    assert mesh.outcome("nobody") == "fails at destination: not-registered"
    assert mesh.outcome() == "unknown at destination: missing-rights"


@pytest.mark.ci
def test_envoys_types_are_not_loaded() -> None:
    module = "proconsul.diagnostics.calls.collector"
    code = f"import sys, {module}; assert 'google.protobuf' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True)


def test_a_subset_selects_the_instances_behind_a_terminating_gateway(mesh: TwoDatacenters) -> None:
    """Consul #16499."""
    mesh.dc1.sidecar("web", to_api())
    mesh.dc1.register("exit", kind=catalog.TERMINATING_GATEWAY)
    mesh.dc1.configure("terminating-gateway", "exit", Services=[{"Name": "api"}])
    subsets = {"new": {"Filter": " Service.Meta.v == 2 and Service.Port == 80"}}
    mesh.dc1.configure("service-resolver", "api", DefaultSubset="new", Subsets=subsets)
    mesh.dc1.register("api", meta={"v": "1"})
    assert mesh.outcome() == "fails at external-service: not-registered"
    mesh.dc1.register("api", meta={"v": "2"})
    assert mesh.outcome() == "works"
