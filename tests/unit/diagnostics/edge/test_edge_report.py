"""`status` and `mesh why` name each fault of the edge, from the responses of real endpoints."""

import re
from copy import replace
from pathlib import Path
from typing import Any

import pytest
from msgspec import msgpack

from proconsul.domain.base import encode
from proconsul.domain.catalog.types import NodeService
from proconsul.domain.diagnosis.edge_summary import (
    EdgeQuery,
    EdgeSummary,
    GatewaySummary,
    UrlRequest,
)
from proconsul.domain.errors import (
    NoPathToDatacenterError,
    PermissionDeniedError,
    UnknownMethodError,
)
from proconsul.domain.federation.history import LastKnown
from proconsul.domain.options import DCSpecificRequest
from proconsul.host.status.advice import advise
from proconsul.host.status.edge import edge_rows
from proconsul.host.status.observations import LocalMachine
from proconsul.mesh.edge.inspection.endpoints import edge_warnings
from proconsul.rpc import methods
from proconsul.rpc.to_branch.responses import checked_response
from tests.support.blocking import run_blocking
from tests.support.edge_entries import NEEDS_JWT, Json, gateway, listener, protocol, rule, tcp_route
from tests.support.endpoint_support import authorizer_for, registration
from tests.support.published_site import LISTENERS, PublishedSite, shop_route

MACHINE = LocalMachine(datacenter="dc1", node="n1", address="", roles=(), folder=Path("/etc"))
READER = 'node_prefix "" { policy = "read" }\nservice_prefix "" { policy = "read" }\n'
PAST = "2020-01-01T00:00:00Z"
IN_FILES = {"Kind": "file-system-certificate", "Name": "files"}


@pytest.fixture
def site(tmp_path: Path) -> PublishedSite:
    site = PublishedSite()
    site.publish(tmp_path)
    site.dc1.authorizer = authorizer_for(READER)
    return site


def status(site: PublishedSite) -> list[str]:
    """Returns the causes in `status`. A tolerated one begins with "~"."""
    advice = advise(MACHINE, list(edge_rows(MACHINE, site.report())))
    assert all(text and not re.search(r"<\w+>", text) for text in advice.values())
    return ["~" * row.is_tolerated + row.finding.cause.code for row in advice if row.finding]


def federation_warnings(site: PublishedSite) -> Any:
    context: Any = site.dc1
    return run_blocking(edge_warnings(context))


def describe(site: PublishedSite, query: EdgeQuery) -> Any:
    return run_blocking(site.rpc(methods.EDGE_DESCRIBE, query))


def order(name: str = "shop", **issuance: str) -> Json:
    return {
        "Kind": "acme-certificate",
        "Name": name,
        "Hostnames": ["shop.test"],
        "Issuance": issuance,
    }


@pytest.mark.ci
@pytest.mark.parametrize(
    ("entry", "cause"),
    [
        (gateway(listener("https", 443, "other")), "edge-certificate-missing"),
        (shop_route(Parents=[{"Name": "typo"}]), "edge-route-unbound"),
        (shop_route(Parents=[{"Name": "edge", "SectionName": "typo"}]), "edge-route-unbound"),
        (shop_route(rule()), "edge-route-invalid"),
        (shop_route(rule("db")), "edge-backend-protocol"),
        (shop_route(rule("web", Filters=NEEDS_JWT)), "edge-jwt-provider-missing"),
        (
            {"Kind": "service-resolver", "Name": "web", "Redirect": {"Datacenter": "dc2"}},
            "not-registered",
        ),
    ],
)
def test_both_commands_name_the_same_fault(site: PublishedSite, entry: Json, cause: str) -> None:
    site.write(entry)
    assert status(site) == [cause]
    assert site.verdict() == f"fails: {cause}"


@pytest.mark.ci
@pytest.mark.parametrize(
    ("entries", "causes"),
    [
        ([], []),
        ([order(RenewAt="2999-01-01T00:00:00Z")], []),
        ([order(RenewAt=PAST)], ["edge-acme-pending"]),
        ([order(RenewAt=PAST, LastError="port 80 is closed")], ["edge-acme-fails"]),
        ([gateway(name="idle")], ["edge-no-instance"]),
        ([shop_route(name="deep", Hostnames=["a.b.shop.test"])], ["edge-host-uncovered"]),
        ([shop_route(name="again")], ["~edge-route-shadowed"]),
        (
            [
                {"Kind": "route-policy", "Name": "shop", "RateLimit": {"Requests": 1}},
                shop_route(rule("web", prefix="/export"), name="export"),
            ],
            ["~edge-path-open"],
        ),
        ([{"Kind": "route-policy", "Name": "typo"}], ["~edge-policy-unused"]),
        ([{"Kind": "gateway-policy", "Name": "typo"}], ["~edge-policy-unused"]),
        (
            [
                gateway(*LISTENERS, listener("db", 5432, Protocol="tcp")),
                tcp_route("a", "db"),
                tcp_route("b", "db"),
            ],
            ["edge-route-conflict"],
        ),
        (
            [
                protocol("old"),
                shop_route({"Services": [{"Name": "web"}, {"Name": "old", "Weight": 0}]}),
            ],
            [],
        ),
    ],
)
def test_status_names_what_does_not_break_this_url(
    site: PublishedSite, entries: list[Json], causes: list[str]
) -> None:
    site.write(*entries)
    assert status(site) == causes
    assert site.verdict() == "works"


def test_a_certificate_is_reported_before_it_expires(site: PublishedSite) -> None:
    site.hours_later = 13
    assert (status(site), site.verdict()) == (["edge-certificate-expires"], "works")
    site.hours_later = 25
    assert status(site) == ["edge-certificate-invalid"]
    assert site.verdict() == "fails: edge-certificate-invalid"


def test_a_failed_order_explains_only_its_own_missing_certificate(site: PublishedSite) -> None:
    site.write(
        order("new", LastError="port 80 is closed"), gateway(listener("https", 443, "lost", "new"))
    )
    root, consequence, other = site.report().problems
    assert "port 80 is closed" in root.reason
    assert root.remedy == consequence.remedy != other.remedy
    assert site.verdict() == "fails: edge-acme-fails"


def test_failed_instances_are_named_and_are_warnings_for_the_federation(
    site: PublishedSite,
) -> None:
    site.dc1.register("edge", "critical", node="n2", kind="api-gateway")
    assert (status(site), site.verdict()) == (["~edge-degraded"], "depends: edge-degraded")
    site.dc1.register("edge", "critical", kind="api-gateway")
    assert (status(site), site.verdict()) == (["edge-down"], "fails: edge-down")
    (warning,) = federation_warnings(site)
    assert (warning.cause.id, warning.severity) == ("edge-down", "warning")


def test_an_instance_without_a_check_is_not_green(site: PublishedSite) -> None:
    service = NodeService(kind="api-gateway", id="edge", service="edge", port=80)
    site.dc1.handle(methods.CATALOG_REGISTER, registration(node="n2", service=service))
    assert status(site) == ["~edge-unchecked"]


def test_a_datacenter_that_hides_its_gateway_from_the_token_is_a_gap(site: PublishedSite) -> None:
    site.dc2.register("edge", kind="api-gateway")
    site.dc2.authorizer = authorizer_for("")
    site.last_known = LastKnown(services=[])
    assert site.verdict() == "unknown: denied"


def test_a_backend_needs_an_intention(site: PublishedSite) -> None:
    site.dc1.intend("edge", "web", "deny")
    assert (status(site), site.verdict()) == (["denied"], "fails: denied")


def test_a_gateway_and_a_backend_are_found_in_another_datacenter(site: PublishedSite) -> None:
    site.write({"Kind": "service-resolver", "Name": "web", "Redirect": {"Datacenter": "dc2"}})
    site.dc2.sidecar("web")
    assert site.report("dc2").problems == []
    (path,) = site.explain("https://shop.test", datacenter="dc2").paths
    assert (path.hops[0].datacenter, path.target, path.verdict) == ("dc1", "web in dc2", "works")


def test_a_request_is_redirected_and_then_matched_as_it_was_sent(site: PublishedSite) -> None:
    match = {
        "Path": {"Match": "exact", "Value": "/cart"},
        "Method": "POST",
        "Headers": [{"Match": "exact", "Name": "x-beta", "Value": "yes"}],
        "Query": [{"Match": "exact", "Name": "v", "Value": "2"}],
    }
    site.write(shop_route(rule("web", prefix="/a"), rule("web", Matches=[match])))
    (path,) = site.explain("http://Shop.test/cart?v=2&v=3", "post", "X-Beta: yes").paths
    reasons = {hop.hop: hop.reason for hop in path.hops}
    assert "308" in reasons["redirect"]
    assert reasons["route"].startswith("Rule 2 of the http-route shop takes POST /cart")
    assert site.verdict("https://shop.test/cart?v=2") == "fails: edge-no-route"
    assert site.verdict("https://shop.test/a/%2E./b") == "fails: edge-no-route"
    assert site.verdict("https://shop.test/a/b%2Fc") == "works"
    site.write(
        {"Kind": "gateway-policy", "Name": "edge", "PathWithEscapedSlashesAction": "REJECT_REQUEST"}
    )
    assert site.verdict("https://shop.test/a%2Fb") == "unknown: edge-match-unknown"
    assert site.verdict("https://shop.test:80/a") == "fails: edge-no-listener"


def test_an_intention_that_lists_paths_is_evaluated_for_the_url(site: PublishedSite) -> None:
    permissions = [
        {"Action": "allow", "HTTP": {"PathExact": "/cart"}},
        {"Action": "deny", "HTTP": {"PathPrefix": "/"}},
    ]
    sources = [{"Name": "edge", "Permissions": permissions}]
    site.dc1.configure("service-intentions", "web", Sources=sources)
    assert site.verdict() == "works"
    assert site.verdict("https://shop.test/refund") == "fails: denied"


def test_a_token_or_a_split_makes_the_verdict_depend_on_the_request(site: PublishedSite) -> None:
    site.write(shop_route(rule("web", "db")))
    assert site.verdict() == "depends: edge-backend-protocol"
    site.write(
        {"Kind": "jwt-provider", "Name": "login"}, shop_route(rule("web", Filters=NEEDS_JWT))
    )
    assert (status(site), site.verdict()) == ([], "depends: edge-jwt-required")
    site.write(shop_route(rule("web", prefix="/admin", Filters=NEEDS_JWT), rule("web")))
    assert site.verdict("https://shop.test/ADMIN") == "fails: edge-other-spelling"


def test_a_reader_of_the_catalog_gets_no_secret(site: PublishedSite) -> None:
    hidden = {"Headers": [{"Match": "regex", "Name": "key", "Value": "(hunter2"}]}
    site.write(
        {**IN_FILES, "Certificate": "/hunter2", "PrivateKey": "/hunter2"},
        gateway(*LISTENERS, listener("files", 444, TLS={"Certificates": [IN_FILES]})),
        shop_route(
            rule("web", Filters={"Headers": [{"Set": {"key": "hunter2"}}]}),
            rule("web", prefix="/hunter2"),
        ),
        shop_route(rule("web", Matches=[hidden]), name="invalid"),
    )
    query = EdgeQuery(datacenter="dc1", token="secret", request=UrlRequest(host="shop.test"))
    summary = describe(site, query)
    assert summary.traces[0].backends
    for secret in (b"hunter2", b"PRIVATE KEY"):
        assert secret in msgpack.encode(site.dc1.store.config_entries.all().value)
        assert secret not in msgpack.encode(summary)
    assert any("files: not checked" in row.state for row in edge_rows(MACHINE, site.report()))


def test_a_token_that_may_not_read_one_service_gets_no_summary(site: PublishedSite) -> None:
    site.dc1.authorizer = authorizer_for(READER + 'service "web" { policy = "deny" }')
    with pytest.raises(PermissionDeniedError):
        site.report()
    assert site.verdict() == "unknown: missing-rights"


def test_without_an_edge_there_is_one_request_and_no_row() -> None:
    site = PublishedSite()
    assert list(edge_rows(MACHINE, site.report())) == []
    assert site.calls == [("dc1", "Edge.Describe")]


def test_older_servers_are_a_gap_only_if_they_have_a_gateway() -> None:
    site = PublishedSite()
    site.dc1.fixed[methods.EDGE_DESCRIBE] = UnknownMethodError("method Edge.Describe")
    assert status(site) == []
    site.dc1.register("edge", kind="api-gateway")
    assert (status(site), site.verdict()) == (["unsupported"], "unknown: unsupported")


def test_a_silent_datacenter_counts_unless_it_had_no_gateway(site: PublishedSite) -> None:
    site.dc2.failure = NoPathToDatacenterError()
    assert (status(site), site.verdict()) == (["unreachable"], "unknown: unreachable")
    site.last_known = LastKnown(services=["db"])
    assert (status(site), site.verdict()) == ([], "works")


def test_a_branch_cannot_claim_a_gateway(site: PublishedSite) -> None:
    site.dc2.register("edge", "critical", kind="api-gateway")
    assert "edge-down" in status(site)
    method = methods.FEDERATION_STATE_LIST_MESH_GATEWAYS
    site.dc1.fixed[method] = replace(site.dc1.handle(method, DCSpecificRequest()), branches=["dc2"])
    assert (status(site), site.verdict()) == ([], "works")


def test_the_summary_of_a_branch_is_discarded() -> None:
    forged = encode(EdgeSummary(gateways=(GatewaySummary("edge", "dc1", 1, 1, ()),)))
    assert checked_response(methods.EDGE_DESCRIBE, EdgeQuery(), forged, "shop") == encode(
        EdgeSummary()
    )
