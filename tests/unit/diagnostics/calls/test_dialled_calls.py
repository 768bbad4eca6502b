"""`mesh why` follows the calls of `connect dial`, and knows which protocols the sidecars take."""

import pytest

from proconsul.cli.mesh.why import render
from proconsul.diagnostics.calls import collector
from proconsul.diagnostics.calls.facts import Dial, Facts, MeshCall
from proconsul.diagnostics.calls.report import Report
from proconsul.domain.catalog import types as catalog
from proconsul.mesh.builtin_proxy.process import own_definition
from proconsul.rpc import methods
from tests.support.blocking import run_blocking
from tests.support.endpoint_support import authorizer_for, registration
from tests.support.why_support import NOW, TwoDatacenters, to_api


@pytest.fixture
def mesh() -> TwoDatacenters:
    """api runs in dc2. Both datacenters have a gateway, and admin is not registered."""
    made = TwoDatacenters()
    made.dc1.configure("proxy-defaults", "global", MeshGateway={"Mode": "remote"})
    made.dc2.sidecar("api")
    made.gateway(made.dc1)
    made.gateway(made.dc2)
    return made


def explain(mesh: TwoDatacenters, call: MeshCall, *local_sidecars: str) -> Report:
    """Asks an agent that has these sidecars. Only with some, it knows its datacenter."""
    home = "dc1" if local_sidecars else ""
    sidecars = dict.fromkeys(local_sidecars)
    facts = Facts(call, mesh.dc1.authorizer, True, NOW, home, sidecars=sidecars)
    return run_blocking(collector.explain(facts, "secret", mesh.rpc))


def connect_proxy(mesh: TwoDatacenters, status: str) -> None:
    """Registers admin in dc1 as `connect proxy -register` does."""
    own = own_definition("admin", ("10.0.0.9", 8443), "")
    proxy = catalog.ConnectProxyConfig(destination_service_name="admin")
    assert own.check
    service = catalog.NodeService(own.kind, id=own.id, service=own.name, port=own.port, proxy=proxy)
    check = catalog.HealthCheck(check_id=own.check.check_id, service_id=own.id, status=status)
    mesh.dc1.handle(methods.CATALOG_REGISTER, registration(node="n9", service=service, check=check))


@pytest.mark.parametrize("has_sidecar", [False, True])
def test_a_connect_proxy_may_have_the_upstream_for_another_datacenter(
    mesh: TwoDatacenters, has_sidecar: bool
) -> None:
    connect_proxy(mesh, "passing")
    if has_sidecar:
        mesh.dc1.sidecar("admin")
    report = mesh.why("admin")
    assert (report.verdict, report.paths[0].target) == ("works", "api in dc2")
    assert report.caveat.startswith("Its connect proxy needs an -upstream for api.dc2.")


def test_a_caller_that_is_not_registered_dials_through_its_own_gateways(
    mesh: TwoDatacenters,
) -> None:
    report = mesh.why("admin", upstream="dc2")
    assert report.verdict == "works"
    assert [hop.hop for hop in report.paths[0].hops][2:4] == ["local-gateway", "remote-gateway"]


@pytest.mark.parametrize(("action", "verdict"), [("allow", "works"), ("deny", "fails")])
def test_every_verdict_on_a_misspelt_source_says_that_it_is_not_registered(
    mesh: TwoDatacenters, action: str, verdict: str
) -> None:
    mesh.dc2.intend("*", "api", action)
    report = mesh.why("shpo", upstream="dc2")
    assert report.verdict == verdict
    warning = "shpo is not registered in dc1, so the verdict holds only for `connect dial`."
    assert report.assumption == warning
    assert warning in render(report)


def test_nothing_is_assumed_about_a_registered_source_or_an_explicit_dial(
    mesh: TwoDatacenters,
) -> None:
    assert explain(mesh, MeshCall("admin", "api.dc2", "dc1", dial=Dial.GIVEN)).assumption == ""
    mesh.dc1.register("admin")
    assert mesh.why("admin", upstream="dc2").assumption == ""


def test_intentions_decide_about_a_dialled_call(mesh: TwoDatacenters) -> None:
    mesh.dc2.intend("admin", "api", "deny")
    assert mesh.outcome("admin", upstream="dc2") == "fails at intention: denied"


def test_a_registered_service_without_a_sidecar_can_only_dial(mesh: TwoDatacenters) -> None:
    mesh.dc1.register("admin")
    assert mesh.outcome("admin", upstream="dc2") == "depends at source: no-sidecar"


@pytest.mark.parametrize(("action", "verdict"), [("allow", "works"), ("deny", "fails")])
def test_a_registered_connect_proxy_needs_no_upstream_in_the_catalog(
    mesh: TwoDatacenters, action: str, verdict: str
) -> None:
    connect_proxy(mesh, "passing")
    mesh.dc2.intend("admin", "api", action)
    report = mesh.why("admin", upstream="dc2")
    assert (report.verdict, report.assumption) == (verdict, "")
    assert "calls with connect proxy" in report.paths[0].hops[0].reason
    connect_proxy(mesh, "critical")
    report = mesh.why("admin", upstream="dc2")
    assert report.verdict == ("unknown" if action == "allow" else "fails")
    assert report.paths[0].hops[0].reason == "No connect proxy of admin sends its heartbeat."


def test_a_service_with_a_sidecar_needs_no_upstream_to_dial(mesh: TwoDatacenters) -> None:
    mesh.dc1.sidecar("office")
    report = explain(mesh, MeshCall("office", "api.dc2", "dc1", dial=Dial.GIVEN))
    assert report.verdict == "works"
    assert report.paths[0].target == "api in dc2"


@pytest.mark.parametrize("upstream", ["", "dc2"])
def test_beside_a_sidecar_without_the_upstream_an_unregistered_proxy_may_make_the_call(
    mesh: TwoDatacenters, upstream: str
) -> None:
    mesh.dc1.sidecar("office")
    assert mesh.outcome("office", upstream=upstream) == "unknown at source: no-upstream"
    assert "connect proxy for api.dc2" in "".join(render(mesh.why("office", upstream=upstream)))
    mesh.dc2.intend("office", "api", "deny")
    assert mesh.outcome("office", upstream=upstream) == "fails at source: no-upstream"


def test_a_port_names_the_sidecar_so_a_missing_upstream_fails(mesh: TwoDatacenters) -> None:
    mesh.dc1.sidecar("office")
    assert explain(mesh, MeshCall("office", "api.dc2:9000", "dc1")).verdict == "fails"


def test_an_unregistered_proxy_may_name_the_datacenter_that_the_user_left_out(
    mesh: TwoDatacenters,
) -> None:
    assert mesh.outcome("admin") == "unknown at destination: not-registered"
    assert explain(mesh, MeshCall("admin", "api", "dc1", dial=Dial.GIVEN)).verdict == "fails"
    mesh.dc2.intend("admin", "api", "deny")
    assert mesh.outcome("admin") == "fails at destination: not-registered"


def test_a_sidecar_that_the_catalog_lacks_or_hides_is_not_taken_for_a_dial(
    mesh: TwoDatacenters,
) -> None:
    report = explain(mesh, MeshCall("web", "api", "dc1", "dc2"), "web-proxy")
    assert report.problem
    assert report.problem.cause == "not-registered"
    mesh.dc1.authorizer = authorizer_for('service "api" { policy = "read" }')
    assert mesh.outcome(upstream="dc2") == "unknown at source: missing-rights"


def test_a_dial_fails_over_only_if_it_names_no_datacenter(mesh: TwoDatacenters) -> None:
    mesh.dc1.configure("service-resolver", "api", Failover={"*": {"Datacenters": ["dc2"]}})
    assert mesh.outcome("admin") == "works"
    assert mesh.outcome("admin", upstream="dc1") == "fails at destination: not-registered"


def test_a_dial_to_a_named_datacenter_follows_no_redirect(mesh: TwoDatacenters) -> None:
    mesh.dc1.configure("service-resolver", "api", Redirect={"Datacenter": "dc2"})
    assert mesh.outcome("admin") == "works"
    assert mesh.outcome("admin", upstream="dc1") == "fails at chain: dial-redirected"


def test_a_dial_to_a_named_datacenter_may_reach_a_drained_instance(mesh: TwoDatacenters) -> None:
    check = catalog.HealthCheck(check_id="_node_maintenance", status="critical", type="maintenance")
    mesh.dc2.sidecar("db", node="n2")
    mesh.dc2.handle(methods.CATALOG_REGISTER, registration(node="n2", check=check))
    assert explain(mesh, MeshCall("admin", "db.dc2", "dc1")).verdict == "unknown"
    mesh.dc1.configure("service-resolver", "db", Redirect={"Datacenter": "dc2"})
    assert explain(mesh, MeshCall("admin", "db", "dc1")).verdict == "fails"


def test_a_dial_does_not_reach_a_peer(mesh: TwoDatacenters) -> None:
    report = explain(mesh, MeshCall("admin", "api.bank.peer", "dc1", dial=Dial.GIVEN))
    assert report.problem
    assert (report.verdict, report.problem.cause) == ("fails", "dial-to-peer")


def test_a_dial_ignores_routers_and_splitters(mesh: TwoDatacenters) -> None:
    mesh.dc1.configure("proxy-defaults", "global", Config={"protocol": "http"})
    mesh.dc1.configure("service-splitter", "api", Splits=[{"Weight": 100, "Service": "other"}])
    assert [path.target for path in mesh.why("admin").paths] == ["api in dc1"]


def test_without_a_mode_a_dial_takes_the_gateways_that_the_servers_take(
    mesh: TwoDatacenters,
) -> None:
    mesh.dc1.configure("proxy-defaults", "global")
    assert mesh.outcome("admin", upstream="dc2") == "unknown at network: gateways-unused"
    meta = {catalog.META_WAN_FEDERATION: "1"}
    mesh.dc1.register("gateway", kind=catalog.MESH_GATEWAY, meta=meta)
    assert mesh.outcome("admin", upstream="dc2") == "works"


def test_a_dial_to_an_http_sidecar_works_only_with_http(mesh: TwoDatacenters) -> None:
    mesh.dc2.configure("proxy-defaults", "global", Config={"protocol": "http"})
    assert mesh.outcome("admin", upstream="dc2") == "depends at protocol: http-only"
    mesh.dc2.sidecar("api", protocol="tcp")
    assert mesh.outcome("admin", upstream="dc2") == "works"


def test_a_sidecar_that_takes_only_http_for_a_tcp_service_is_named(mesh: TwoDatacenters) -> None:
    mesh.dc1.sidecar("web", to_api("dc2", "local"))
    mesh.dc2.sidecar("api", protocol="tcp")
    assert mesh.outcome() == "works"
    mesh.dc1.configure("proxy-defaults", "global", Config={"protocol": "http"})
    assert mesh.outcome() == "depends at protocol: protocols-differ"
