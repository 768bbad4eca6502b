"""Large config entries and large configurations of Envoy are handled in steps, or are refused."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import pytest
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.config.rbac.v3.rbac_pb2 import RBAC
from envoy.config.route.v3.route_pb2 import RouteConfiguration

from proconsul.domain import catalog
from proconsul.domain.bounds import excess_in_entry, excess_in_service
from proconsul.domain.catalog import CheckServiceNode, HealthCheck, Node, NodeService
from proconsul.domain.config_entries import kinds as c
from proconsul.domain.config_entries.normal import normalize
from proconsul.domain.config_entries.validation import (
    InvalidEntryError,
    meta_problems,
    validate,
    validation_steps,
)
from proconsul.domain.discovery_chain.graph import COST_MAX, ChainTooLargeError, Graph
from proconsul.domain.discovery_chain.types import ChainEntries
from proconsul.domain.gateways import GatewayService
from proconsul.domain.intention_permissions import IntentionHTTPPermission, IntentionPermission
from proconsul.envoy import tls
from proconsul.envoy.assembly import Assembly
from proconsul.envoy.encoding import RESOURCE_BYTES_MAX, encoded, spliced
from proconsul.envoy.endpoints import Endpoint
from proconsul.envoy.listeners import Bind, gateway_listeners
from proconsul.envoy.rbac import Access, allowed_identities, rules
from proconsul.envoy.registrations import endpoints_of
from proconsul.envoy.resources import LISTENER, ROUTE, Resource, ResourceSet, large_resource
from proconsul.envoy.sidecar import SidecarSnapshot, sidecar_resources
from proconsul.envoy.terminating_gateway import (
    ExternalService,
    TerminatingGatewaySnapshot,
    terminating_gateway_resources,
)
from proconsul.util.steps import run_to_completion

TRUST, LEAF = tls.Trust("x.consul", "roots"), tls.Leaf("web", "chain", "key")
BIND = Bind("public", "127.0.0.1", 1)
LONG = "!" * 1025
REPEATED_DENIALS = (
    *[IntentionPermission("deny", IntentionHTTPPermission(path_prefix="/" * 256))] * 50,
    *[IntentionPermission("allow", IntentionHTTPPermission(path_prefix="/"))] * 50,
)


def _ingress(name: str, hosts: list[str]) -> c.ConfigEntry:
    services = [c.IngressService(name=name, hosts=hosts)]
    listener = c.IngressListener(port=1, protocol="http", services=services)
    return c.IngressGatewayConfigEntry(name="gateway", listeners=[listener])


def _allowing(count: int) -> Access:
    return Access({f"source-{number}": True for number in range(count)}, others=False)


def _sidecar(protocol: str, access: Access, config: Mapping[str, Any] | None = None) -> ResourceSet:
    snapshot = SidecarSnapshot(TRUST, LEAF, BIND, Endpoint("::1", 2), protocol, access, config)
    return run_to_completion(sidecar_resources(snapshot, Assembly()))


def _listener(resources: ResourceSet) -> Any:
    (resource,) = resources.of_type(LISTENER).values()
    return Listener.FromString(resource.body)


def test_only_the_first_problems_of_metadata_are_reported() -> None:
    assert len([*meta_problems({f"{number}{'Ж' * 490}": "" for number in range(1000)})]) < 16


def test_each_host_of_an_ingress_gateway_is_validated_in_a_step() -> None:
    entry = _ingress("web", [f"host{number}.example" for number in range(100)])
    assert len([*validation_steps(entry)]) >= 100


def test_a_host_that_is_too_long_is_not_split_into_labels() -> None:
    with pytest.raises(InvalidEntryError, match="must be a valid DNS hostname"):
        validate(_ingress("web", ["a." * 1000 + "\ud800"]))  # the last label cannot be encoded


@pytest.mark.parametrize(
    "entry",
    [
        _ingress(LONG, []),
        c.TerminatingGatewayConfigEntry(services=[c.LinkedService(name=LONG)]),
        c.ServiceSplitterConfigEntry(splits=[c.ServiceSplit(service=LONG), c.ServiceSplit()]),
        c.ServiceResolverConfigEntry(redirect=c.ServiceResolverRedirect(service=LONG)),
        c.ServiceResolverConfigEntry(failover={"*": c.ServiceResolverFailover(datacenters=[LONG])}),
    ],
)
def test_long_names_in_config_entries_are_refused(entry: c.ConfigEntry) -> None:
    assert "at most 1024" in (excess_in_entry(entry) or "")


@pytest.mark.parametrize(
    "proxy",
    [
        catalog.ConnectProxyConfig(upstreams=[catalog.Upstream(destination_name=LONG)]),
        catalog.ConnectProxyConfig(
            expose=catalog.ExposeConfig(paths=[catalog.ExposePath(path=LONG)])
        ),
    ],
)
def test_long_names_in_proxies_are_refused(proxy: catalog.ConnectProxyConfig) -> None:
    assert "at most 1024" in (excess_in_service(catalog.NodeService(proxy=proxy)) or "")


def test_permissions_that_repeat_long_denials_are_refused() -> None:
    source = c.SourceIntention(name="api", permissions=[*REPEATED_DENIALS])
    with pytest.raises(InvalidEntryError, match="repeats the denials"):
        validate(normalize(c.ServiceIntentionsConfigEntry(name="web", sources=[source])))


def test_the_splits_behind_each_route_count_towards_the_size_of_a_chain() -> None:
    splits = [c.ServiceSplit(weight=0.5, service=f"s{number}") for number in range(200)]
    stored: dict[tuple[str, str], c.ConfigEntry] = {
        (c.PROXY_DEFAULTS, "global"): c.ProxyConfigEntry(config={"protocol": "http"}),
        (c.SERVICE_ROUTER, "web"): c.ServiceRouterConfigEntry(routes=[c.ServiceRoute()] * 200),
        (c.SERVICE_SPLITTER, "web"): c.ServiceSplitterConfigEntry(splits=splits),
    }
    entries = ChainEntries.of(lambda kind, name: stored.get((kind, name)))
    graph = Graph("web", "dc1", entries, cost_max=COST_MAX)
    start = graph.assemble()
    with pytest.raises(ChainTooLargeError):
        graph.spend_on_routes(start)


def test_splicing_gives_the_bytes_and_the_version_of_protobuf() -> None:
    chains = [{"name": "x" * size} for size in (0, 127, 128, 20_000, 600_000)]
    whole = Listener(name="a", filter_chains=chains, stat_prefix="b", traffic_direction="INBOUND")
    rest = Listener(name="a", stat_prefix="b", traffic_direction="INBOUND")
    pieces = [*map(encoded, whole.filter_chains)]
    assert run_to_completion(spliced(rest, filter_chains=pieces)) == encoded(whole)
    assert run_to_completion(large_resource("a", rest, filter_chains=pieces)) == Resource.of(
        "a", whole
    )


def test_policies_are_in_the_order_of_protobuf() -> None:
    names = ("a", "ab", "a-", "b", "é", "Z")
    grant = REPEATED_DENIALS[-1:]
    allowed = run_to_completion(rules(Access(dict.fromkeys(names, grant), others=True)))
    assert allowed == encoded(RBAC.FromString(allowed))


def test_a_denied_name_with_a_slash_does_not_deny_its_prefix() -> None:
    (matcher,) = run_to_completion(allowed_identities(Access({"a/b": False}, others=True)))
    assert "|a(?:[^/?#/][^/?#]*)?|" in matcher["safe_regex"]["regex"]


def test_each_identity_of_a_failover_is_encoded_in_a_step() -> None:
    assert len([*tls.calling("web", "sni", ["spiffe://x"] * 100, ())]) >= 100


def test_a_service_may_allow_ten_thousand_sources() -> None:
    resources = _sidecar("tcp", _allowing(10_000))
    assert not resources.problems
    assert len(_listener(resources).filter_chains) == 257


def test_rules_that_are_too_large_deny_everybody() -> None:
    resources = _sidecar("http", Access({"api": REPEATED_DENIALS}, others=True))
    assert "use fewer intentions" in resources.problems[0]
    assert resources.by_type == _sidecar("http", Access({}, others=False)).by_type
    assert RouteConfiguration.FromString(resources.of_type(ROUTE)["local_app"].body).virtual_hosts


def test_denied_names_whose_patterns_are_too_large_deny_everybody() -> None:
    denied = {f"{number:03}{'x' * 247}": False for number in range(200)}
    resources = _sidecar("tcp", Access(denied, others=True))
    assert resources.by_type == _sidecar("tcp", Access({}, others=False)).by_type


def test_a_custom_listener_with_too_many_chains_is_left_out() -> None:
    listener = json.dumps({"name": "custom", "filter_chains": [{}] * 1000})
    resources = _sidecar("tcp", _allowing(100), {"envoy_public_listener_json": listener})
    assert not resources.of_type(LISTENER)
    assert "filter chains" in resources.problems[0]


def test_many_subsets_behind_a_gateway_have_one_chain_each() -> None:
    subsets = dict.fromkeys((f"v{number}" for number in range(300)), ())
    service = ExternalService(GatewayService(), LEAF, "tcp", _allowing(20), subsets)
    snapshot = TerminatingGatewaySnapshot("dc1", TRUST, (BIND,), (service,))
    resources = run_to_completion(terminating_gateway_resources(snapshot, Assembly()))
    assert [text.partition(" is left out")[0] for text in resources.problems] == [
        "the filter chain of each caller of web"
    ]
    assert len(_listener(resources).filter_chains) == 300


def test_a_gateway_leaves_out_its_largest_service_and_keeps_the_others() -> None:
    pieces = {"api": [b"a"], "huge": [bytes(RESOURCE_BYTES_MAX)], "web": [b"w"]}
    assembly = Assembly()
    assert run_to_completion(assembly.fitting(pieces)) == [b"a", b"w"]
    assert assembly.finish().problems[0].startswith("huge is left out")


def test_a_gateway_cannot_repeat_large_chains_for_many_addresses() -> None:
    binds = [Bind(f"b{port}", "10.0.0.1", port) for port in range(1, 100)]
    with pytest.raises(ValueError, match="bind fewer addresses"):
        next(gateway_listeners(binds, "terminating_gateway", [bytes(1 << 20)]))


def test_an_instance_with_many_checks_is_a_step_of_its_own() -> None:
    row = CheckServiceNode(Node(address="10.0.0.1"), NodeService(), [HealthCheck()] * 1000)
    assert sum(1 for _ in endpoints_of([row] * 10, wan=False)) == 10
