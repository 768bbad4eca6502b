"""A proxy may get the parts of a change apart. A condition whose protocol or provider is missing denies."""

import asyncio
from copy import replace
from typing import Any

import pytest
from envoy.config.rbac.v3.rbac_pb2 import RBAC
from envoy.extensions.filters.http.rbac.v3.rbac_pb2 import RBACPerRoute

from proconsul.domain.catalog import types as c
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.intentions.types import IndexedIntentionMatches
from proconsul.mesh.envoy.http import RBAC_FILTER
from proconsul.mesh.envoy.jwt import JWT_FILTER
from proconsul.mesh.envoy.resources import FILTER, LISTENER, ROUTE, ResourceSet
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from tests.support.edge_routes import Json, gateway, provider, route, rule, token_of
from tests.support.envoy_requests import meets_rules, request, select_route
from tests.support.intention_model import ranked
from tests.support.mesh_in_memory import READS_ALL, MeshInMemory, settle
from tests.support.proxy_support import ENVIRONMENT, Agent
from tests.support.simulation.envoy_rules import allows, decode, settings

pytestmark = pytest.mark.virtual_time

JWT = {"JWT": token_of("p")}
ADMIN = {"HTTP": {"PathPrefix": "/admin"}}
PATHS = ("/admin", "/ADMIN")
CONDITIONS: dict[str, tuple[Json, Json]] = {
    "denied path": ({}, {"Permissions": [{"Action": "deny", **ADMIN}]}),
    "allowed path": ({}, {"Permissions": [{"Action": "allow", **ADMIN}]}),
    "token for a path": ({}, {"Permissions": [{"Action": "allow", **ADMIN, **JWT}]}),
    "token for all paths": (JWT, {"Action": "allow"}),
}
"""The fields of the entry, and those of its source `web`."""
WIDER = {"no wildcard": None, "wildcard source": "db", "wildcard destination": "*"}
"""The destination of an intention that allows all sources."""


def passes(resources: ResourceSet, caller: str, path: str) -> bool:
    """Returns True if a request without a token passes any filter chain of the sidecar."""
    uri = f"spiffe://t.consul/ns/default/dc/dc1/svc/{caller}"
    if routes := resources.of_type(ROUTE):
        (host,) = (decode(ROUTE, row.body).virtual_hosts[0] for row in routes.values())
        rules = RBACPerRoute.FromString(host.typed_per_filter_config[RBAC_FILTER].value).rbac.rules
        policies = (RBAC(policies={name: policy}) for name, policy in rules.policies.items())
        is_met = any(allows(row, uri) and meets_rules(row, request(path)) for row in policies)
        return is_met == (rules.action == rules.ALLOW)
    (listener,) = (decode(LISTENER, row.body) for row in resources.of_type(LISTENER).values())
    return any(allows(settings(chain.filters[0]).rules, uri) for chain in listener.filter_chains)


async def sidecar_of(
    condition: str, wider: str, protocol: str, *, default_allows: bool, has_provider: bool
) -> ResourceSet:
    fields, source = CONDITIONS[condition]
    sources: dict[str, list[Json]] = {"db": [{"Name": "web", **source}]}
    if destination := WIDER[wider]:
        sources.setdefault(destination, []).append({"Name": "*", "Action": "allow"})
    entries = [
        {
            "Kind": "service-intentions",
            "Name": name,
            "Sources": rows,
            **(fields if name == "db" else {}),
        }
        for name, rows in sources.items()
    ]
    providers: list[Any] = [from_map(provider("p"))] if has_provider else []
    intentions = ranked([from_map(entry).normalize() for entry in entries])
    proxy = c.ConnectProxyConfig("db", local_service_port=80, config={"protocol": protocol})
    async with TaskScope("proxies") as scope:
        agent = Agent(scope, replace(ENVIRONMENT, default_allows=default_allows))
        matches = IndexedIntentionMatches(matches=[intentions], jwt_providers=providers)
        agent.servers.set(methods.INTENTION_MATCH, matches)
        seen = agent.serve(c.NodeService(c.CONNECT_PROXY, "p", "db-proxy", port=21000, proxy=proxy))
        await asyncio.sleep(10)
    return seen[-1]


@pytest.mark.parametrize("default_allows", [True, False])
@pytest.mark.parametrize("wider", WIDER)
@pytest.mark.parametrize("condition", CONDITIONS)
async def test_a_sidecar_denies_while_the_protocol_or_the_provider_is_missing(
    condition: str, wider: str, default_allows: bool
) -> None:
    states = [("tcp", True), ("tcp", False)]
    if "token" in condition:
        states.append(("http", False))
    for protocol, has_provider in states:
        resources = await sidecar_of(
            condition, wider, protocol, default_allows=default_allows, has_provider=has_provider
        )
        assert not any(passes(resources, "web", path) for path in PATHS), (protocol, has_provider)
        # The JWT of an entry applies to its wildcard source, too.
        needs_token = (condition, wider) == ("token for all paths", "wildcard source")
        is_allowed = (default_allows or bool(WIDER[wider])) and not needs_token
        assert passes(resources, "other", "/admin") == is_allowed


async def test_a_sidecar_allows_the_path_once_it_has_the_protocol() -> None:
    resources = await sidecar_of(
        "allowed path", "no wildcard", "http", default_allows=False, has_provider=False
    )
    assert [path for path in PATHS if passes(resources, "web", path)] == ["/admin"]


@pytest.mark.parametrize("owner", ["rule", "listener"])
async def test_a_gateway_denies_while_the_protocol_or_the_provider_is_missing(owner: str) -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        mesh.write("service-defaults", "open", Protocol="http")
        mesh.write(
            "api-gateway", "edge", **gateway({"Default": JWT} if owner == "listener" else {})
        )
        protected = rule("/admin", "db", **(JWT if owner == "rule" else {}))
        mesh.write("http-route", "r", **route("r", protected, rule("/", "db"), rule("/x", "open")))
        mesh.set_policy("edge", f'{READS_ALL} mesh = "read"')
        mesh.set_token("edge", "edge")
        mesh.register(c.NodeService(c.API_GATEWAY, "edge", "edge"))
        newest = mesh.serve(scope, "edge")

        async def outcomes() -> list[object]:
            """Returns the gateway's own status, or whether Envoy can verify the token of the route."""
            await settle()
            host = decode(ROUTE, newest["edge"].of_type(ROUTE)["80"].body).virtual_hosts[0]
            tokens = settings(decode(FILTER, newest["edge"].of_type(FILTER)[JWT_FILTER].body))
            found = [select_route(host, request(path)) for path in PATHS]
            for forwarding in (row for row in found if row.route.cluster):
                assert {JWT_FILTER, RBAC_FILTER} <= set(forwarding.typed_per_filter_config)
            return [row.direct_response.status or bool(tokens.requirement_map) for row in found]

        assert await outcomes() == [500, 404 if owner == "rule" else 500]
        mesh.write("service-defaults", "db", Protocol="http")
        assert await outcomes() == [False, 404 if owner == "rule" else False]
        mesh.write("jwt-provider", "p", **provider("p"))
        assert await outcomes() == [True, 404 if owner == "rule" else True]
