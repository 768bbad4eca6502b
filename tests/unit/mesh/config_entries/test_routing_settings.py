"""The later settings of routing and JWTs: their JSON, their errors, and what other readers make of them."""

import json
from typing import Any

import pytest

from proconsul.domain.base import decode, encode
from proconsul.domain.catalog.nearest import Neighbor
from proconsul.domain.codec.json_view import json_view
from proconsul.domain.golang.json import to_json
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.config_entries.forms import from_map, make
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.discovery_chain.nearest import dns_failover
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import as_rows
from proconsul.domain.requirements import requirements
from proconsul.interfaces.http.intentions import view
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError
from tests.support.access import envoy_access
from tests.support.endpoint_support import authorizer_for
from tests.support.why_support import TwoDatacenters, to_api

JWT = {"Providers": [{"Name": "login"}]}
KEYS = {"Remote": {"URI": "https://example.com/keys"}}
WEB = [{"Name": "web", "Action": "allow"}]
MATCH = m.IntentionQueryRequest(
    match=m.IntentionQueryMatch("destination", [m.IntentionMatchEntry("default", "api")])
)


def entry(kind: str, **fields: Any) -> dict[str, Any]:
    return {"Kind": kind, "Name": "api", **fields}


def route(**destination: Any) -> dict[str, Any]:
    return entry("service-router", Routes=[{"Destination": destination}])


def failover(**fields: Any) -> dict[str, Any]:
    return entry("service-resolver", Failover={"*": fields})


def balancer(policy: str, **fields: Any) -> dict[str, Any]:
    return entry("service-resolver", LoadBalancer={"Policy": policy, **fields})


def ingress(tls: Any, **service: Any) -> dict[str, Any]:
    listener = {"Port": 1, "Protocol": "tcp", "Services": [{"Name": "a", "Hosts": None, **service}]}
    return entry("ingress-gateway", TLS=tls, Listeners=[listener])


@pytest.mark.parametrize(
    ("written", "later"),
    [
        (entry("service-splitter", Splits=[{"Weight": 100, "RequestHeaders": {}}]), ""),
        (route(IdleTimeout="1m0s"), "Routes.Destination.IdleTimeout"),
        (failover(Targets=[{"Datacenter": "dc2"}]), "Failover.Targets"),
        (balancer("random"), "LoadBalancer"),
        (ingress({"Enabled": True, "TLSMinVersion": "TLSv1_3"}), "TLS.TLSMinVersion"),
        (entry("jwt-provider", JSONWebKeySet=KEYS, ClockSkewSeconds=30), ""),
    ],
)
def test_an_entry_comes_back_as_it_was_written(written: dict[str, Any], later: str) -> None:
    stored = from_map(written).normalize()
    stored.validate()
    assert json_view(decode(encode(stored), type(stored))) == written | {
        "CreateIndex": 0,
        "ModifyIndex": 0,
    }
    assert "".join(path for path, _ in requirements(stored)) == later


@pytest.mark.parametrize(
    ("written", "error"),
    [
        (route(RetryOn=["always"]), "invalid retry condition"),
        (route(RequestHeaders={"Set": {"Host": "a"}}), "that Envoy can change"),
        (
            route(RequestHeaders={"Add": {"a": "%ENVIRONMENT(CONSUL_HTTP_TOKEN)%"}}),
            "unsupported variable",
        ),
        (route(ResponseHeaders={"Set": {"a": "5%"}}), "write %%"),
        (route(ResponseHeaders={"Set": {"a": "b\r\nc: d"}}), "printable"),
        (failover(Targets=[{"Peer": "a", "Datacenter": "b"}]), "Peer cannot be set with"),
        (failover(Targets=[{"ServiceSubset": "v9"}]), "not a valid subset"),
        (
            failover(Targets=[{"Service": "b"}], Datacenters=["dc2"]),
            "cannot be set with Datacenters",
        ),
        (failover(Service="b", Policy={"Mode": "order-by-locality"}), "Enterprise"),
        (balancer("fastest"), "is not supported"),
        (balancer("random", HashPolicies=[{"SourceIP": True}]), "non-hash-based"),
        (balancer("ring_hash", RingHashConfig={"MinimumRingSize": 1 << 24}), "MaximumRingSize"),
        (balancer("ring_hash", RingHashConfig={"MinimumRingSize": 1 << 23}), "at most 262144"),
        (balancer("least_request", LeastRequestConfig={"ChoiceCount": 1 << 31}), "at most 1024"),
        (ingress({"TLSMinVersion": "1.3"}), "no matching TLS version"),
        (ingress({"SDS": {"ClusterName": "a"}}), "CertResource is required"),
        (ingress({}, RequestHeaders={"Remove": ["a"]}), "only valid for http"),
        (entry("jwt-provider"), "JSONWebKeySet is required"),
        (entry("jwt-provider", JSONWebKeySet={"Local": {"JWKS": "e30="}}), "of a key set"),
        (entry("jwt-provider", JSONWebKeySet={"Remote": {"URI": "/keys"}}), "URI is invalid"),
        (
            entry(
                "service-intentions",
                Sources=[{"Name": "a", "Permissions": [{"Action": "deny", "JWT": JWT}]}],
            ),
            "needs the Action 'allow'",
        ),
    ],
)
def test_a_mistake_is_named(written: dict[str, Any], error: str) -> None:
    with pytest.raises(ProconsulError, match=error):
        from_map(written).normalize().validate()


def test_dns_follows_the_targets_of_the_same_service() -> None:
    targets = [
        {"Service": "other", "Datacenter": "dc2"},
        {"Datacenter": "dc4"},
        {"Datacenter": "dc3"},
    ]
    stored = {
        raw["Kind"]: from_map(raw)
        for raw in (failover(Targets=targets), entry("service-failover", Mode="nearest"))
    }
    ranking = [
        Neighbor(datacenter=name, round_trip_ms=1, reachable=True) for name in ("dc2", "dc3", "dc4")
    ]
    assert dns_failover(
        "api", ChainEntries.of(lambda kind, _: stored.get(kind)), ranking, "dc1"
    ) == [
        ranking[2],
        ranking[1],
    ]


@pytest.fixture
def mesh() -> TwoDatacenters:
    mesh = TwoDatacenters()
    mesh.dc1.configure("jwt-provider", "login", JSONWebKeySet=KEYS)
    mesh.dc1.configure("service-intentions", "api", JWT=JWT, Sources=WEB)
    mesh.dc1.intend("older", "api", "allow")
    return mesh


def test_readers_that_know_no_jwt_deny_all_sources_of_the_destination(mesh: TwoDatacenters) -> None:
    rows = mesh.dc1.handle(methods.INTENTION_MATCH, MATCH).matches[0]
    replicated = as_rows(*mesh.dc1.store.intentions.stored().value)
    assert [row.action for row in (*rows, *replicated)] == ["deny"] * 4
    shown = json.loads(to_json(list(map(view, rows))))
    assert [(row["Action"], row["JWT"]) for row in shown] == [("allow", JWT)] * 2


@pytest.mark.parametrize(("policy", "allows"), [("write", True), ("read", False)])
def test_without_the_keys_a_source_is_denied(
    mesh: TwoDatacenters, policy: str, allows: bool
) -> None:
    found = mesh.dc1.handle(
        methods.INTENTION_MATCH, MATCH, authorizer_for(f'service "api" {{ policy = "{policy}" }}')
    )
    access = envoy_access(found.matches[0], default_allows=True, providers=found.jwt_providers)
    assert bool(access.sources["web"]) is allows
    assert access.without_permissions().sources["web"] is False


def test_a_provider_exists_as_long_as_it_is_named(mesh: TwoDatacenters) -> None:
    with pytest.raises(ProconsulError, match="referenced by an intention"):
        mesh.dc1.handle(
            methods.CONFIG_ENTRY_DELETE,
            ConfigEntryRequest("", "dc1", make("jwt-provider", "LOGIN")),
        )
    other = from_map(entry("service-intentions", JWT={"Providers": [{"Name": "a"}]}, Sources=WEB))
    with pytest.raises(ProconsulError, match="Provider does not exist"):
        mesh.dc1.handle(methods.CONFIG_ENTRY_APPLY, ConfigEntryRequest("", "dc1", other))


def test_deleting_one_caller_does_not_lift_the_jwt_from_another(mesh: TwoDatacenters) -> None:
    rows = mesh.dc1.handle(methods.INTENTION_MATCH, MATCH).matches[0]
    (web,) = (ixn.Intention(id=row.id) for row in rows if row.source_name == "web")
    mesh.dc1.handle(methods.INTENTION_APPLY, ixn.IntentionRequest(op=ixn.DELETE, intention=web))
    (older,) = mesh.dc1.handle(methods.INTENTION_MATCH, MATCH).matches[0]
    assert (older.source_name, bool(older.jwt), older.allows_everything) == ("older", True, False)


def test_mesh_why_knows_that_a_token_is_needed(mesh: TwoDatacenters) -> None:
    mesh.dc1.sidecar("web", to_api())
    mesh.dc1.sidecar("api")
    assert mesh.outcome() == "fails at intention: permissions-need-http"
    mesh.dc1.configure("service-defaults", "api", Protocol="http")
    assert mesh.outcome() == "depends at intention: permissions"
