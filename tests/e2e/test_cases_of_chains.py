"""Consul's cases with resolvers, splitters and routers in one datacenter, whose ACLs deny by default."""

from collections.abc import Iterator

import pytest

from proconsul.dev.mesh import Instance, Json, Mesh, call, upstream
from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import AclSpec, Worlds
from tests.e2e.mesh_cases import (
    HTTP,
    VERSIONS,
    Case,
    assert_served_by,
    has_endpoints,
    one_datacenter,
)

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]


@pytest.fixture(scope="module")
def mesh(worlds: Worlds) -> Iterator[Mesh]:
    with one_datacenter(worlds, AclSpec()) as mesh:
        yield mesh


@pytest.fixture
def case(mesh: Mesh) -> Iterator[Case]:
    with Case(mesh) as case:
        yield case


def _caller(case: Case, *callees: Instance) -> Instance:
    """Starts s1 with the upstream s2, and waits for all instances."""
    s1 = case.service(case.s1, upstream(case.s2))
    case.are_up(s1, *callees)
    return s1


def _reaches_default_subset(case: Case, **resolver: object) -> Instance:
    case.configure("proxy-defaults", "global", **HTTP)
    case.configure("service-resolver", case.s2, DefaultSubset="v2", Subsets=VERSIONS, **resolver)
    s1 = _caller(case, *case.versions(case.s2))
    has_endpoints(s1.admin, f"v2.{case.s2}.default.primary", 1)
    assert_served_by(s1.upstreams[case.s2], "v2")
    return s1


def test_case_cfg_resolver_defaultsubset(case: Case) -> None:
    _reaches_default_subset(case)


def test_case_cfg_resolver_features(case: Case) -> None:
    s1 = _reaches_default_subset(case, ConnectTimeout="30s")
    assert s1.admin.cluster(f"v2.{case.s2}")["connect_timeout"] == "30s"


def test_case_cfg_resolver_subset_onlypassing(case: Case) -> None:
    case.configure("proxy-defaults", "global", **HTTP)
    subsets = {"test": {"OnlyPassing": True}}
    case.configure("service-resolver", case.s2, DefaultSubset="test", Subsets=subsets)
    warning = case.service(case.s2, instance="v1", Check={"TTL": "30m", "Status": "passing"})
    s1 = _caller(case, case.service(case.s2), warning)
    has_endpoints(s1.admin, f"test.{case.s2}", 2)

    case.world.api(case.host()).put("/v1/agent/check/warn/service:v1")
    has_endpoints(s1.admin, f"test.{case.s2}", 1, unhealthy=1)
    until(lambda: {s1.call(case.s2) for _ in range(10)}, accept=equals({case.s2}))

    case.mesh.primary.delete(f"/v1/config/service-resolver/{case.s2}")
    has_endpoints(s1.admin, case.s2, 2)
    assert case.passing(case.s2) == [case.s2]


def test_case_cfg_resolver_subset_redirect(case: Case) -> None:
    case.configure("proxy-defaults", "global", **HTTP)
    case.configure("service-resolver", case.s3, Subsets=VERSIONS)
    case.configure(
        "service-resolver", case.s2, Redirect={"Service": case.s3, "ServiceSubset": "v2"}
    )
    s1 = _caller(case, case.service(case.s2), *case.versions(case.s3))
    has_endpoints(s1.admin, f"v2.{case.s3}", 1)
    assert_served_by(s1.upstreams[case.s2], "v2")


def test_case_cfg_resolver_svc_failover(case: Case) -> None:
    case.configure("proxy-defaults", "global", **HTTP)
    case.configure("service-resolver", case.s3, Subsets=VERSIONS)
    failover = {"*": {"Service": case.s3, "ServiceSubset": "v1"}}
    case.configure("service-resolver", case.s2, Failover=failover)
    s2 = case.service(case.s2)
    s1 = _caller(case, s2, *case.versions(case.s3))
    has_endpoints(s1.admin, f"{case.s2}.default.primary", 2)
    s1.reaches(case.s2, s2.id)

    s2.envoy.kill()
    has_endpoints(s1.admin, f"{case.s2}.default.primary", 1, unhealthy=1)
    assert_served_by(s1.upstreams[case.s2], "v1")


def _is_redirected(case: Case, protocol: str) -> None:
    case.configure("proxy-defaults", "global", Config={"protocol": protocol})
    case.configure("service-resolver", case.s2, Redirect={"Service": case.s3})
    s1 = _caller(case, case.service(case.s2), case.service(case.s3))
    has_endpoints(s1.admin, f"{case.s3}.default.primary", 1)
    assert_served_by(s1.upstreams[case.s2], case.s3)


def test_case_cfg_resolver_svc_redirect_http(case: Case) -> None:
    _is_redirected(case, "http")


def test_case_cfg_resolver_svc_redirect_tcp(case: Case) -> None:
    _is_redirected(case, "tcp")


def _caller_of_versions(case: Case, kind: str, **entry: object) -> Instance:
    case.configure("proxy-defaults", "global", **HTTP)
    case.configure("service-resolver", case.s2, DefaultSubset="v1", Subsets=VERSIONS)
    case.configure(kind, case.s2, **entry)
    s1 = _caller(case, *case.versions(case.s2))
    has_endpoints(s1.admin, f"v1.{case.s2}.default.primary", 1)
    has_endpoints(s1.admin, f"v2.{case.s2}.default.primary", 1)
    return s1


def test_case_cfg_splitter_features(case: Case) -> None:
    splits = [{"Weight": 50, "ServiceSubset": version} for version in VERSIONS]
    s1 = _caller_of_versions(case, "service-splitter", Splits=splits)
    assert until(lambda: {s1.call(case.s2) for _ in range(50)}) == {"v1", "v2"}


HEADERS: list[tuple[Json, str, str]] = [
    ({"Present": True}, "anything", ""),
    ({"Present": True, "Invert": True}, "", "anything"),
    ({"Exact": "exact"}, "exact", "exact-alt"),
    ({"Prefix": "prefi"}, "prefix", "alt-prefix"),
    ({"Suffix": "uffix"}, "suffix", "suffix-alt"),
    ({"Regex": "reg[ex]{2}"}, "regex", "regexx"),
    ({"Exact": "not-this", "Invert": True}, "something-else", "not-this"),
]
"""Each row has a matcher, a value that it accepts, and one that it rejects. "" means no header."""
PARAMETERS: list[tuple[Json, str, str]] = [
    ({"Present": True}, "env=1", "other=1"),
    ({"Exact": "dump"}, "env=dump", "env=dumps"),
    ({"Regex": "du[mp]{2}"}, "env=dupm", "env=dumpp"),
]


def _routes_to_v2() -> Iterator[Json]:
    def route(match: Json, **destination: object) -> Json:
        return {"Match": {"HTTP": match}, "Destination": {"ServiceSubset": "v2", **destination}}

    yield route({"PathExact": "/exact"}, PrefixRewrite="/rewritten")
    yield route({"PathPrefix": "/prefix/"}, PrefixRewrite="/")
    yield route(
        {"PathRegex": "/deb[ug]{2}"}, RetryOnConnectFailure=True, RetryOnStatusCodes=[500, 512]
    )
    yield route({"PathExact": "/method", "Methods": ["GET", "PUT"]})
    for number, (matcher, _, _) in enumerate(HEADERS):
        yield route({"PathExact": f"/header{number}", "Header": [{"Name": "x-test", **matcher}]})
    for number, (matcher, _, _) in enumerate(PARAMETERS):
        yield route({"PathExact": f"/query{number}", "QueryParam": [{"Name": "env", **matcher}]})


def test_case_cfg_router_features(case: Case) -> None:
    s1 = _caller_of_versions(case, "service-router", Routes=list(_routes_to_v2()))
    client = s1.upstreams[case.s2]
    assert assert_served_by(client, "v2", "/exact")["path"] == "/rewritten"
    assert assert_served_by(client, "v2", "/prefix/rest")["path"] == "/rest"
    assert_served_by(client, "v2", "/debug")
    assert call(client, "/method")["name"] == "v2"
    for path in ("/exact/more", "/prefix-alt/", "/debug2", "/method"):
        assert assert_served_by(client, "v1", path)["path"] == path
    for number, (_, accepted, rejected) in enumerate(HEADERS):
        for version, value in (("v2", accepted), ("v1", rejected)):
            assert_served_by(
                client, version, f"/header{number}", **({"x-test": value} if value else {})
            )
    for number, (_, accepted, rejected) in enumerate(PARAMETERS):
        assert_served_by(client, "v2", f"/query{number}?{accepted}")
        assert_served_by(client, "v1", f"/query{number}?{rejected}")


def test_a_call_needs_an_intention_if_acls_deny_by_default(case: Case) -> None:
    s2 = case.service(case.s2)
    s1 = case.mesh.service(case.host(), case.s1, upstream(case.s2), Address="")
    case.are_up(s1, s2)
    has_endpoints(s1.admin, case.s2, 1)
    with pytest.raises(OSError, match=r"Disconnected|reset|pipe|refused"):
        s1.call(case.s2)
    intention = case.mesh.intention(case.s1, case.s2, "allow")
    s1.reaches(case.s2, s2.id)
    case.mesh.primary.delete(intention)
    s1.is_refused(case.s2)


def test_intentions_reach_a_sidecar_whose_registration_token_was_deleted(case: Case) -> None:
    s1 = case.service(case.s1, upstream(case.s2))
    s2 = case.service(case.s2)
    s1.reaches(case.s2, s2.id)
    primary = case.mesh.primary
    (token,) = (
        token
        for token in primary.get("/v1/acl/tokens")
        if {"ServiceName": case.s2} in token.get("ServiceIdentities", ())
    )
    s2.envoy.kill()
    case.envoy("other-token", f"-sidecar-for={s2.id}", case.mesh.token(case.s2))
    s1.reaches(case.s2, s2.id)
    primary.delete(f"/v1/acl/token/{token['AccessorID']}")
    intention = case.mesh.intention(case.s1, case.s2, "deny")
    s1.is_refused(case.s2)
    primary.delete(intention)
    s1.reaches(case.s2, s2.id)
