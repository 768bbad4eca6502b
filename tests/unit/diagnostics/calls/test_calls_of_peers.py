"""`mesh why` explains calls to and from a peer, and never takes the peer's `web` or `api` for ours."""

from copy import replace
from itertools import product
from unittest.mock import AsyncMock

import pytest

from proconsul.diagnostics.calls import collector, facts
from proconsul.diagnostics.calls.handshake import Handshake, HandshakeResult, Reach
from proconsul.diagnostics.calls.report import Report
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog import types as catalog
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.peering.requests import IndexedPeering
from proconsul.domain.peering.types import TerminateRequest
from proconsul.host.services.definition import DeclaredUpstream
from proconsul.peering.tracker import StreamFault
from proconsul.rpc import methods
from proconsul.util.steps import run_to_completion
from tests.support.access import envoy_access
from tests.support.blocking import run_blocking
from tests.support.endpoint_support import authorizer_for
from tests.support.peer_status_support import PEER_ROOT, Peered
from tests.support.why_support import NOW, TwoDatacenters, to_api

AT_BEST = "unknown at intention: peer-decides"


class Mesh(Peered):
    """We have a `web` and an `api` of our own, and acme has both too."""

    def __init__(self) -> None:
        self.both = TwoDatacenters()
        self.home = ""
        self.sidecars: dict[str, Authorizer | None] = {}
        super().__init__(self.both.dc1)
        self.server.sidecar("web", to_api(destination_peer="acme"))
        self.server.sidecar("api")

    def why(self, source: str = "web", destination: str = "api", **peers: str) -> Report:
        call = facts.MeshCall(source, destination, "dc1", **peers)
        known = facts.Facts(
            call,
            self.server.authorizer,
            default_allows=False,
            now=NOW,
            home=self.home,
            sidecars=self.sidecars,
        )
        report = run_blocking(collector.explain(known, "secret", self.both.rpc))
        assert not known.missing
        return report

    def outcome(self, **peers: str) -> str:
        report = self.why(**peers)
        hop = report.problem
        return f"{report.verdict} at {hop.hop}: {hop.cause}" if hop else "works"

    def remedy_of(self, **peers: str) -> str:
        problem = self.why(**peers).problem
        return problem.remedy if problem else ""


@pytest.fixture
def mesh() -> Mesh:
    return Mesh()


def test_a_call_to_a_peer_needs_its_export_its_gateway_and_its_intention(mesh: Mesh) -> None:
    mesh.intend("api", ("web", "", "allow"))
    assert mesh.outcome() == "fails at export: not-exported-by-peer"
    assert "services export -name api -consumer-peers <its name for us>" in mesh.remedy_of()
    mesh.imports("api", gateway="")
    assert mesh.outcome() == "fails at remote-gateway: no-peer-gateway"
    mesh.imports("api")
    assert mesh.outcome() == mesh.outcome(upstream_peer="acme") == AT_BEST
    assert '{"Name": "web", "Peer": "<its name for us>", "Action": "allow"}' in mesh.remedy_of()
    assert [path.target for path in mesh.why().paths] == ["api of the peer acme"]


@pytest.mark.parametrize(
    ("peers", "hop", "service"),
    [({"upstream_peer": "acme"}, "source", "web"), ({"source_peer": "acme"}, "destination", "api")],
)
def test_a_sidecar_reads_the_roots_of_a_peer_only_with_the_token_of_its_service(
    mesh: Mesh, peers: dict[str, str], hop: str, service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        collector, "shake_hands", AsyncMock(return_value=HandshakeResult(Reach.VERIFIED))
    )
    mesh.imports("api")
    mesh.gateway()
    mesh.export("api")
    mesh.intend("api", ("web", "acme", "allow"))
    mesh.home = "dc1"
    for authorizer in (None, authorizer_for('service_prefix "" { policy = "read" }')):
        mesh.sidecars = {"proxy": authorizer}
        assert mesh.outcome(**peers) == f"unknown at {hop}: proxy-token"
        first, otherwise = mesh.remedy_of(**peers).split("If it was registered in another way")
        assert f"`proconsul services add {service}`" in first
        assert f"acl token create -service-identity {service}" in otherwise
    mesh.sidecars = {"proxy": authorizer_for(f'service "{service}" {{ policy = "write" }}')}
    assert "proxy-token" not in mesh.outcome(**peers)


def test_the_mode_local_needs_our_gateway(mesh: Mesh) -> None:
    mesh.imports("api")
    mesh.server.sidecar("web", to_api(mode="local", destination_peer="acme"))
    assert mesh.outcome() == "fails at local-gateway: no-gateway"
    mesh.gateway()
    assert mesh.outcome() == AT_BEST


def test_calls_outlast_the_stream_but_not_the_peering(mesh: Mesh) -> None:
    mesh.imports("api")
    mesh.fail(StreamFault.SECRET_REFUSED)
    assert mesh.outcome() == "unknown at peering: secret-refused"
    mesh.apply(MessageType.PEERING_TERMINATE, TerminateRequest(mesh.row.id))
    assert mesh.outcome() == mesh.outcome(source_peer="acme") == "fails at peering: terminated"
    assert mesh.outcome(source_peer="other") == "fails at peering: unknown-peer"


def test_an_upstream_for_one_place_does_not_count_for_another(mesh: Mesh) -> None:
    assert mesh.outcome(upstream_peer="other") == "fails at source: no-upstream"
    assert mesh.outcome(upstream_datacenter="dc1") == "fails at source: no-upstream"
    mesh.server.sidecar("web", to_api())
    assert mesh.outcome(upstream_peer="acme") == "fails at source: no-upstream"


def test_our_resolver_redirects_and_fails_over_to_a_peer_but_does_not_route_its_service(
    mesh: Mesh,
) -> None:
    mesh.imports("api")
    mesh.server.configure("service-resolver", "api", Redirect={"Service": "nowhere"})
    assert mesh.outcome() == AT_BEST
    mesh.server.sidecar("web", to_api())
    mesh.intend("api", ("web", "", "allow"))
    mesh.server.configure("service-resolver", "api", Redirect={"Service": "api", "Peer": "acme"})
    assert mesh.outcome() == AT_BEST
    mesh.server.configure(
        "service-resolver", "api", Failover={"*": {"Targets": [{"Peer": "acme"}]}}
    )
    assert mesh.outcome() == "works"
    mesh.server.sidecar("api", status="critical")
    assert [path.role for path in mesh.why().paths] == ["skipped", "used"]
    assert mesh.outcome() == AT_BEST


def test_a_transparent_proxy_reaches_every_imported_service(mesh: Mesh) -> None:
    proxy = replace(catalog.ConnectProxyConfig("web"), mode=catalog.TRANSPARENT)
    mesh.server.register("web-sidecar-proxy", kind=catalog.CONNECT_PROXY, proxy=proxy)
    assert mesh.outcome(upstream_peer="acme") == "fails at export: not-exported-by-peer"
    mesh.imports("api")
    assert mesh.outcome(upstream_peer="acme") == AT_BEST


def test_a_call_from_a_peer_needs_an_export_our_gateway_and_an_intention_with_peer(
    mesh: Mesh,
) -> None:
    mesh.intend("api", ("web", "", "allow"), ("*", "", "allow"))
    assert mesh.outcome(source_peer="acme") == "fails at export: not-exported"
    mesh.export("api")
    assert mesh.outcome(source_peer="acme") == "fails at local-gateway: no-gateway"
    mesh.gateway()
    assert mesh.outcome(source_peer="acme") == "fails at intention: denied-by-default"
    assert "intention create -replace peer:acme/web api" in mesh.remedy_of(source_peer="acme")
    mesh.intend("api", ("web", "", "deny"), ("web", "acme", "allow"))
    mesh.server.sidecar("web", status="critical")
    assert mesh.outcome(source_peer="acme") == "works"
    assert mesh.why(source_peer="acme").source == "web.acme.peer"


def test_a_call_from_a_peer_does_not_fail_over(mesh: Mesh) -> None:
    mesh.server.configure("service-resolver", "api", Failover={"*": {"Service": "spare"}})
    mesh.export("api")
    mesh.gateway()
    mesh.intend("*", ("web", "acme", "allow"))
    mesh.server.sidecar("spare")
    mesh.server.sidecar("api", status="critical")
    assert mesh.outcome(source_peer="acme") == "fails at destination: unhealthy"


def test_healthy_gateways_do_not_hide_the_failing_instances_of_a_peer(mesh: Mesh) -> None:
    mesh.imports("api", instance="critical")
    assert mesh.outcome() == "unknown at destination: unhealthy"


def test_the_intentions_for_a_peer_are_evaluated_as_by_its_proxies(mesh: Mesh) -> None:
    mesh.export("api")
    mesh.gateway()
    sources = [("web", "acme"), ("*", "acme"), ("web", "")]
    for *actions, for_all in product(("", "allow", "deny"), repeat=len(sources) + 1):
        rows = [
            (*source, action) for source, action in zip(sources, actions, strict=True) if action
        ]
        mesh.intend("api", ("web", "other", "allow"), *rows)
        mesh.intend("*", ("web", "acme" if for_all else "other", for_all or "allow"))
        intentions = run_to_completion(mesh.server.store.intentions.all()).value.all
        access = envoy_access(intentions, default_allows=False).peers.get("acme")
        is_allowed = access is not None and access.sources.get("web", access.others)
        assert (mesh.outcome(source_peer="acme") == "works") == is_allowed, (rows, for_all)


def test_a_peering_that_cannot_be_read_is_not_taken_for_working(mesh: Mesh) -> None:
    mesh.imports("api")
    rules = 'node_prefix "" { policy = "read" }\nservice_prefix "" { policy = "read" }'
    mesh.server.authorizer = authorizer_for(rules)
    assert mesh.outcome() == "unknown at peering: missing-rights"
    mesh.server.fixed[methods.INTERNAL_PEERING_STATUS] = UnknownMethodError("method")
    assert mesh.outcome(source_peer="acme") == "unknown at peering: no-answer"


@pytest.mark.parametrize(
    ("address", "dialed"), [("192.0.2.7", 1), ("127.0.0.1", 0), ("169.254.169.254", 0), ("name", 0)]
)
def test_a_peer_cannot_make_the_agent_dial_its_own_machine(
    mesh: Mesh, monkeypatch: pytest.MonkeyPatch, address: str, dialed: int
) -> None:
    handshakes = []

    async def shake_hands(request: Handshake) -> tuple[Reach, str]:  # noqa: ASYNC124 - as the real one
        handshakes.append((request.address[0], request.roots))
        return Reach.BAD_CERTIFICATE, "unknown authority"

    monkeypatch.setattr(collector, "shake_hands", shake_hands)
    mesh.both.dc1.fixed[methods.PEERING_READ] = IndexedPeering(
        peering=mesh.server.store.peerings.get("acme").value
    )
    mesh.home = "dc1"
    mesh.imports("api", address=address)
    assert mesh.outcome() == ("fails at handshake: leaf-invalid" if dialed else AT_BEST)
    assert handshakes == [(address, PEER_ROOT)] * dialed


@pytest.mark.ci
@pytest.mark.parametrize("place", ["", ".dc1", ".dc2", ".acme.peer"])
@pytest.mark.parametrize("port", ["", ":9000"])
def test_an_upstream_is_found_by_the_spelling_that_added_it(
    mesh: Mesh, place: str, port: str
) -> None:
    spelling = f"api{place}{port}"
    added = DeclaredUpstream.parse(spelling)
    mesh.imports("api")
    mesh.server.sidecar("web", to_api(added.datacenter, destination_peer=added.peer))
    assert mesh.why(destination=spelling).paths == mesh.why().paths
    for host in (f"api{place}.mesh.consul:80", f"api{place}.from.web.mesh.consul"):
        assert mesh.why(destination=host).paths == mesh.why().paths
    for other in (f"api{place}:9001", f"api.dc3{port}", f"api.bank.peer{port}"):
        assert mesh.outcome(destination=other) == "fails at source: no-upstream"


def test_the_names_that_a_report_prints_can_be_asked_for(mesh: Mesh) -> None:
    for report in (mesh.why(source_peer="acme"), mesh.why(upstream_peer="acme")):
        assert mesh.why(report.source, report.destination) == report


def test_a_peer_in_the_name_may_be_reached_by_a_redirect(mesh: Mesh) -> None:
    mesh.imports("api")
    mesh.server.sidecar("web", to_api())
    mesh.server.configure("service-resolver", "api", Redirect={"Service": "api", "Peer": "acme"})
    assert mesh.outcome(destination="api.acme.peer") == AT_BEST


def test_a_service_may_have_a_dot_in_its_name(mesh: Mesh) -> None:
    mesh.server.sidecar("web.v1", catalog.Upstream(destination_name="api.v2", local_bind_port=9000))
    assert [path.target for path in mesh.why("web.v1", "api.v2").paths] == ["api.v2 in dc1"]


@pytest.mark.parametrize("option", ["upstream_peer", "upstream_datacenter", "source_peer"])
def test_an_option_that_contradicts_the_name_is_not_ignored(mesh: Mesh, option: str) -> None:
    outcome = mesh.outcome(destination="api.acme.peer", **{option: "other"})
    assert outcome == "unknown at source: contradictory-places"
