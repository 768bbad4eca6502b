"""No caller can forge the claims of a JWT, or another header that proxies vouch for."""

import asyncio
from copy import replace
from pathlib import Path
from typing import Any

import pytest
from envoy.config.listener.v3.listener_components_pb2 import FilterChain

from proconsul import CONSUL_VERSION
from proconsul.domain.catalog import types as c
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.gateway_policy import GatewayPolicyConfigEntry
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.edge.clients import client_chains, set_edge_defaults
from proconsul.mesh.envoy.edge.routes import virtual_hosts
from proconsul.mesh.envoy.http import http_filter
from proconsul.mesh.envoy.profile import new_manager
from proconsul.mesh.envoy.resources import LISTENER, ROUTE, ResourceSet
from proconsul.mesh.proxycfg import fetch
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from tests.interop.peer_callers_support import DOMAIN, Authority, Exporter
from tests.interop.test_envoy_branch_callers import TILLS, uri_of, use_terminating_gateway
from tests.support import intention_model
from tests.support.edge_routes import bind, gateway, provider, route, rule
from tests.support.envoy_requests import (
    matches,
    meets_rules,
    removed_headers,
    request,
    select_route,
)
from tests.support.extension_entries import Extension, authz, defaults, lua
from tests.support.mesh_in_memory import READS_ALL, MeshInMemory, settle, sidecar
from tests.support.proxy_support import running_agent
from tests.support.simulation.envoy_rules import decode, settings


def call_of(service: str) -> dict[str, str]:
    return request() | {
        "x-forwarded-client-cert": f"By=x;Hash=0;URI={uri_of('dc1', service)}",
        "x-proconsul-caller": uri_of("dc1", "edge"),
    }


def hosts_of(resources: ResourceSet) -> dict[str, Any]:
    routes = resources.of_type(ROUTE)
    return {name: decode(ROUTE, row.body).virtual_hosts[0] for name, row in routes.items()}


@pytest.mark.virtual_time
async def test_a_sidecar_accepts_claims_only_from_an_api_gateway() -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        mesh.write("service-defaults", "db", Protocol="http")
        mesh.set_token("db")
        mesh.register(sidecar("db", "disk"))
        newest = mesh.serve(scope, "db")

        async def removed(service: str) -> set[str]:
            await settle()
            return removed_headers(hosts_of(newest["db"])["local_app"], call_of(service))

        assert "x_forwarded-client.cert" in await removed("web")
        mesh.write("jwt-provider", "p", **provider("p"))
        assert "payload-p" in await removed("edge")
        mesh.write("api-gateway", "edge", **gateway({}))
        assert await removed("edge") & {"payload-p", "payload_p"} == {"payload_p"}
        assert await removed("edge2") >= {"payload-p", "payload_p", "payload.p"}


@pytest.mark.virtual_time
@pytest.mark.parametrize("prefix", ["/", "/public"])
async def test_no_header_changes_the_path_if_an_intention_depends_on_it(prefix: str) -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        mesh.write("service-defaults", "db", Protocol="http")
        permissions = [{"Action": "allow", "HTTP": {"PathPrefix": prefix}}]
        mesh.write(
            "service-intentions", "db", Sources=[{"Name": "web", "Permissions": permissions}]
        )
        mesh.set_token("db")
        mesh.register(sidecar("db", "disk"))
        newest = mesh.serve(scope, "db")
        await settle()
    removed = removed_headers(hosts_of(newest["db"])["local_app"], call_of("web"))
    assert ("script_name" in removed) == (prefix == "/public")


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("version", "action", "refused"),
    [
        (CONSUL_VERSION, "deny", []),
        ("1.16.4", "allow", ["/x/../a/b"]),
        ("1.16.4", "deny", ["/x/../a/b", "//a/b", "/a%2Fb", "/%61/b"]),
    ],
)
async def test_a_sidecar_of_consul_gets_no_spelling_that_its_intentions_misread(
    version: str, action: str, refused: list[str]
) -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        mesh.write("service-defaults", "db", Protocol="http")
        http = {"PathPrefix": "/a/b", "Header": [{"Name": "x-debug", "Present": True}]}
        source = {"Name": "*", "Permissions": [{"Action": action, "HTTP": http}]}
        mesh.write("service-intentions", "db", Sources=[source])
        mesh.write("api-gateway", "edge", **gateway({}))
        mesh.write("http-route", "r", **route("r", rule("/", "db")))
        mesh.set_policy("edge", f'{READS_ALL} mesh = "read"')
        mesh.set_token("edge", "edge")
        mesh.register(c.NodeService(c.API_GATEWAY, "edge", "edge"))
        instance = c.RegisterRequest(
            node="n",
            address="10.9.0.2",
            node_meta={"consul-version": version},
            service=sidecar("db"),
        )
        mesh.apply(MessageType.REGISTER, instance)
        newest = mesh.serve(scope, "edge")
        await settle()
    host = hosts_of(newest["edge"])["80"]
    paths = ("/x/../a/b", "//a/b", "/a%2Fb", "/%61/b", "/caf%C3%A9;v=1?to=//")
    assert [
        path for path in paths if not select_route(host, request(path)).route.cluster
    ] == refused
    assert ("x_debug" in removed_headers(host, request())) == bool(refused)


@pytest.mark.virtual_time
@pytest.mark.parametrize("is_terminating", [False, True])
async def test_no_service_of_a_branch_or_a_peer_passes_for_the_gateway(
    is_terminating: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = Authority(DOMAIN)
    of_federation = fetch.trust

    async def trust(query: Any) -> Any:
        return replace(await of_federation(query), branches={"shop1": shop.root})

    monkeypatch.setattr(fetch, "trust", trust)
    async with running_agent() as agent:
        cluster = Exporter(agent, tmp_path, {"tcp": 1, "http": 2, "grpc": 3})
        cluster.peer_with(cluster.evil.bundle("evil"))
        response = ixn.IndexedIntentionMatches(
            matches=[intention_model.ranked(intention_model.entries_of(TILLS))],
            branches=("shop1",),
            claims=ixn.ClaimForwarding(("claims",), ("edge",)),
        )
        agent.servers.set(methods.INTENTION_MATCH, response)
        if is_terminating:
            use_terminating_gateway(cluster)
            seen = agent.serve(cluster.proxy(c.TERMINATING_GATEWAY, "terminating"))
        else:
            seen = agent.serve(cluster.sidecar("api", "http"))
        await asyncio.sleep(10)
    accepts = {
        name.partition("~")[2].split("@")[-1]: "claims"
        not in removed_headers(host, call_of("edge"))
        for name, host in hosts_of(seen[-1]).items()
    }
    assert is_terminating or not accepts.pop("evil")  # Peers reach it only by our gateways.
    assert accepts == {"": True, "gateways": True, "branch:shop1": False}


@pytest.mark.virtual_time
async def test_an_authorizer_gets_no_request_that_the_application_reads_differently() -> None:
    extension = authz("Http")
    verified = {"AllowedUpstreamHeaders": [{"Exact": "x-user"}]}
    extension["Arguments"]["Config"]["HttpService"]["AuthorizationResponse"] = verified
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        mesh.write("service-defaults", "db", **defaults("db", extension, Protocol="http"))
        mesh.write("jwt-provider", "p", **provider("p"))
        mesh.set_token("db")
        mesh.register(sidecar("db", "disk"))
        newest = mesh.serve(scope, "db")
        await settle()
    [public] = (row for name, row in newest["db"].of_type(LISTENER).items() if "public" in name)
    manager = settings(decode(LISTENER, public.body).filter_chains[0].filters[-1])
    *_, check, removal, authorizer, _ = manager.http_filters
    assert authorizer.name.endswith("ext_authz")
    refusals = settings(check).rules
    assert meets_rules(refusals, request("/public/%2e./admin"))
    assert meets_rules(refusals, request() | {"x_user": "root"})
    assert not meets_rules(refusals, request("/a%2Fb") | {"api_key": "1"})
    [inbound] = hosts_of(newest["db"])["local_app"].routes
    assert b"payload-p" in inbound.typed_per_filter_config[removal.name].value


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("extension", "action", "refuses"),
    [
        (authz(), "", True),
        (authz(), "KEEP_UNCHANGED", False),
        (lua('if call:headers():get(":path") == "/a/b" then call:respond({}) end'), "", True),
        (lua('call:logInfo(call:headers():get(":path"))'), "", False),
        (lua(required=True), "", False),
    ],
)
async def test_a_filter_that_may_decide_by_path_gets_only_normalised_paths(
    extension: Extension, action: str, refuses: bool
) -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        mesh.write("service-defaults", "db", **defaults("db", extension, Protocol="http"))
        if action:
            chosen = {"RequestNormalization": {"PathWithEscapedSlashesAction": action}}
            mesh.write("mesh", "mesh", HTTP={"Incoming": chosen})
        mesh.set_token("db")
        mesh.register(sidecar("db", "disk"))
        newest = mesh.serve(scope, "db")
        await settle()
    [public] = (row for name, row in newest["db"].of_type(LISTENER).items() if "public" in name)
    manager = settings(decode(LISTENER, public.body).filter_chains[0].filters[-1])
    checks = [settings(row).rules for row in manager.http_filters if "plain_paths" in row.name]
    ambiguous = ["/x/../a/b", "//a/b", "/a%2Fb", "/%61/b"]
    refused = [
        path
        for path in (*ambiguous, "/caf%C3%A9?to=//")
        if any(meets_rules(rules, request(path)) for rules in checks)
    ]
    assert refused == (ambiguous if refuses else [])


def test_a_gateway_removes_the_twins_of_claims_and_of_the_headers_that_a_rule_changes() -> None:
    changes = [{"Set": {"X-Tenant": "a"}, "Remove": ["x_debug"]}]
    entries = route("r", rule("/", Headers=changes)), provider("p")
    [host] = virtual_hosts(Assembly(), "80", *bind(*entries))
    assert removed_headers(host, request()) >= {"payload-p", "payload_p", "x_tenant", "x-debug"}


@pytest.mark.parametrize("envoy_version", [(1, 30), (1, 40)])
def test_not_even_a_trusted_proxy_passes_twins_or_a_malformed_host(
    envoy_version: tuple[int, int],
) -> None:
    template = FilterChain(filters=[http_filter("in", "http", "80")])
    policy = GatewayPolicyConfigEntry(trusted_proxies=["10.0.0.0/8"])
    for chain in client_chains(template, policy, envoy_version):
        manager = settings(chain.filters[0])
        removed = {
            name
            for name in (
                "x_forwarded-for",
                "x-forwarded.for",
                "x_real_ip",
                "script_name",
                "api_key",
            )
            for row in settings(manager.early_header_mutation_extensions[0]).mutations
            if (
                row.remove == name if row.remove else matches(row.remove_on_match.key_matcher, name)
            )
        }
        assert removed == {"x_forwarded-for", "x-forwarded.for", "x_real_ip", "script_name"}
        refusals = settings(manager.http_filters[-2]).rules
        assert meets_rules(refusals, request(host="shop.example.com:@evil.test"))
        assert not meets_rules(refusals, request(host="Shop.example.com:443"))


def test_a_host_that_keeps_a_final_dot_does_not_get_the_routes_of_a_wildcard() -> None:
    manager = new_manager("http")
    set_edge_defaults(manager)
    refusals = settings(manager.http_filters[0]).rules
    assert meets_rules(refusals, request(host="staff.test.:443"))
    assert not meets_rules(refusals, request(host="staff.test:443"))
