"""Config entries cannot make the resources of a proxy grow without bounds."""

import json
from collections.abc import Mapping
from typing import Any

import pytest
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.config.route.v3.route_pb2 import RouteConfiguration

from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionHTTPPermission,
    IntentionPermission,
)
from proconsul.domain.mesh.config_entries.kinds import LinkedService
from proconsul.mesh.envoy import tls
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.listeners import Bind, gateway_listeners
from proconsul.mesh.envoy.rbac import allowed_identities
from proconsul.mesh.envoy.resources import (
    LISTENER,
    RESOURCE_BYTES_MAX,
    ROUTE,
    ResourceSet,
)
from proconsul.mesh.envoy.sidecar import SidecarSnapshot, sidecar_resources
from proconsul.mesh.envoy.terminating_gateway import (
    ExternalService,
    TerminatingGatewaySnapshot,
    terminating_gateway_resources,
)

TRUST = tls.ProxyTrust("x.consul", "roots")
LEAF = tls.Leaf("web", "chain", "key")
BIND = Bind("public", "127.0.0.1", 1)
REPEATED_DENIALS = (
    *[IntentionPermission("deny", IntentionHTTPPermission(path_prefix="/" * 256))] * 150,
    *[IntentionPermission("allow", IntentionHTTPPermission(path_prefix="/"))] * 50,
)


def _allowing(count: int) -> ServiceAccess:
    return ServiceAccess({f"source-{number}": True for number in range(count)}, others=False)


def _sidecar(
    protocol: str, access: ServiceAccess, config: Mapping[str, Any] | None = None
) -> ResourceSet:
    snapshot = SidecarSnapshot(
        TRUST, LEAF, BIND, ClusterEndpoint("::1", 2), protocol, access, config
    )
    return sidecar_resources(snapshot, Assembly())


def _listener(resources: ResourceSet) -> Any:
    (resource,) = resources.of_type(LISTENER).values()
    return Listener.FromString(resource.body)


def test_a_denied_name_with_a_slash_does_not_deny_its_prefix() -> None:
    (matcher,) = allowed_identities(ServiceAccess({"a/b": False}, others=True))
    assert "|a(?:[^/?#/][^/?#]*)?|" in matcher.safe_regex.regex


@pytest.mark.ci
def test_a_service_may_allow_ten_thousand_sources() -> None:
    resources = _sidecar("tcp", _allowing(10_000))
    (shared,) = _listener(resources).filter_chains
    assert shared.SerializeToString().count(b"/svc/") > 10_000
    assert len(_listener(_sidecar("tcp", _allowing(2500))).filter_chains) == 2501


def test_rules_that_are_too_large_deny_everybody() -> None:
    resources = _sidecar("http", ServiceAccess({"api": REPEATED_DENIALS}, others=True))
    assert "use fewer intentions" in resources.problems[0]
    assert resources.by_type == _sidecar("http", ServiceAccess({}, others=False)).by_type
    assert RouteConfiguration.FromString(resources.of_type(ROUTE)["local_app"].body).virtual_hosts


def test_denied_names_whose_patterns_are_too_large_deny_everybody() -> None:
    denied = {f"{number:03}{'x' * 247}": False for number in range(200)}
    resources = _sidecar("tcp", ServiceAccess(denied, others=True))
    assert resources.by_type == _sidecar("tcp", ServiceAccess({}, others=False)).by_type


def test_a_custom_listener_with_too_many_chains_is_left_out() -> None:
    listener = json.dumps({"name": "custom", "filter_chains": [{}] * 1000})
    resources = _sidecar("tcp", _allowing(100), {"envoy_public_listener_json": listener})
    assert not resources.of_type(LISTENER)
    assert "filter chains" in resources.problems[0]


@pytest.mark.ci
def test_many_subsets_behind_a_gateway_have_one_chain_each() -> None:
    subsets = dict.fromkeys((f"v{number}" for number in range(300)), ())
    service = ExternalService(LinkedService(), LEAF, "tcp", _allowing(20), subsets)
    snapshot = TerminatingGatewaySnapshot("dc1", TRUST, (BIND,), (service,))
    resources = terminating_gateway_resources(snapshot, Assembly())
    assert [text.partition(" is left out")[0] for text in resources.problems] == [
        "the filter chain of each caller of web"
    ]
    assert len(_listener(resources).filter_chains) == 300


def test_a_gateway_leaves_out_its_largest_service_and_keeps_the_others() -> None:
    chunks = {"api": [b"a"], "huge": [bytes(RESOURCE_BYTES_MAX)], "web": [b"w"]}
    assembly = Assembly()
    assert assembly.fit(chunks) == [b"a", b"w"]
    assert assembly.finish().problems[0].startswith("huge is left out")


def test_a_gateway_cannot_repeat_large_chains_for_many_addresses() -> None:
    binds = [Bind(f"b{port}", "10.0.0.1", port) for port in range(1, 100)]
    with pytest.raises(ValueError, match="bind fewer addresses"):
        list(gateway_listeners(binds, "terminating_gateway", [bytes(1 << 20)]))
