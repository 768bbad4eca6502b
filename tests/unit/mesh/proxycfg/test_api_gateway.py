"""What an API gateway gets while its entries arrive and change. Servers are scripted, and time is virtual."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from envoy.config.route.v3.route_pb2 import RouteConfiguration

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.rules import READ, WRITE, PolicyRules, Resource, Rule
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import UnknownKindError
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryResponse, IndexedConfigEntries
from proconsul.mesh.envoy.callees import without_callees
from proconsul.mesh.envoy.edge import gateway as edge_gateway
from proconsul.mesh.envoy.edge import routes
from proconsul.mesh.envoy.errors import ProxyDeniedError
from proconsul.mesh.envoy.resources import LISTENER, ROUTE, SECRET, ResourceSet
from proconsul.mesh.proxycfg import fetch
from proconsul.rpc import methods
from tests.support.certs import TestAuthority
from tests.support.edge_entries import NEEDS_JWT, Json, gateway, http_route, listener, rule
from tests.support.imports_support import Importer, addresses, entry
from tests.support.proxy_support import running_agent, sidecar_row
from tests.unit.mesh.proxycfg.test_calling_peers import EAST_DB, serving

pytestmark = pytest.mark.virtual_time
HTTP = entry("proxy-defaults", "global", Config={"protocol": "http"})


def store(cluster: Importer, stored: Any) -> None:
    stored = from_map(stored).normalize() if isinstance(stored, dict) else stored
    response = ConfigEntryResponse(entry=stored)
    cluster.servers.set(f"{methods.CONFIG_ENTRY_GET} {stored.name}", response)


def store_routes(cluster: Importer, *rows: Json) -> None:
    entries = [from_map(row).normalize() for row in rows]
    cluster.servers.set(methods.CONFIG_ENTRY_LIST, IndexedConfigEntries(entries=entries))


def certificate(folder: Path, name: str) -> Any:
    files = TestAuthority(folder).issue(name, [f"{name}.test"])
    chain = Path(files.certificate).read_text()
    key = Path(files.key).read_text()
    return entry("inline-certificate", name, Certificate=chain, PrivateKey=key)


@asynccontextmanager
async def edge(*listeners: Json) -> AsyncIterator[Importer]:
    async with serving(c.NodeService(c.API_GATEWAY, "edge", "edge")) as cluster:
        cluster.route("db", HTTP)
        store(cluster, gateway(*listeners))
        store_routes(cluster, http_route("shop", rule("db")))
        yield cluster


def changed_types(before: ResourceSet, after: ResourceSet) -> set[str]:
    """Compares what Envoy gets, which lacks our note of the called services."""

    def bodies(resources: ResourceSet, url: str) -> dict[str, bytes]:
        return {name: without_callees(row.body) for name, row in resources.of_type(url).items()}

    return {url for url in after.by_type if bodies(before, url) != bodies(after, url)}


async def test_a_route_keeps_its_backend_until_the_new_one_in_a_peer_is_known() -> None:
    async with edge() as cluster:
        before = await cluster.resources()
        cluster.servers.responses[f"{methods.DISCOVERY_CHAIN_GET} far"] = None  # It hangs.
        store_routes(cluster, http_route("shop", rule("far")))
        assert await cluster.resources() == before
        redirect = entry("service-resolver", "far", Redirect={"Service": "db", "Peer": "east"})
        cluster.route("far", HTTP, redirect)
        after = await cluster.resources()
    assert addresses(after, EAST_DB) == ["198.51.100.1:8443"]
    assert EAST_DB.encode() in after.of_type(ROUTE)["80"].body
    assert LISTENER not in changed_types(before, after)


async def test_a_backend_in_a_branch_is_called_through_our_gateways_with_its_roots(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    of_federation = fetch.trust

    async def trust(query: Any) -> Any:
        return replace(await of_federation(query), branches={"shop1": "a root"})

    monkeypatch.setattr(fetch, "trust", trust)
    async with edge() as cluster:
        cluster.route("db", HTTP, entry("service-resolver", "db", Redirect={"Datacenter": "shop1"}))
        await asyncio.sleep(10)
        found = await cluster.resources()
    assert addresses(found, "db.default.shop1.internal.t.consul") == ["10.0.0.9:8443"]
    assert "branch:shop1" in found.of_type(SECRET)


@pytest.mark.parametrize("tls", [{"Certificates": [{"Name": "gone"}]}, {"MinVersion": "TLSv1_3"}])
async def test_a_listener_without_a_certificate_never_serves_plaintext(tls: Json) -> None:
    async with edge(listener("plain", 80), listener("secure", 443, TLS=tls)) as cluster:
        assert set((await cluster.resources()).of_type(LISTENER)) == {"http:0.0.0.0:80"}


@pytest.mark.parametrize("proxies", [["10.1.0.0/16"], []])
async def test_offloaded_requests_get_the_routes_of_the_first_tls_port(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, proxies: list[str]
) -> None:
    def route(host: str, on: str, **fields: Any) -> Json:
        parents = [{"Name": "edge", "SectionName": on}]
        return http_route(f"{host}-{on}", rule("db", **fields), Hostnames=[host], Parents=parents)

    policy = entry("gateway-policy", "edge", TrustedProxies=proxies)
    build = edge_gateway._add_routes
    monkeypatch.setattr(edge_gateway, "_add_routes", lambda *given: build(*given[:3], policy, {}))
    listeners = listener("plain", 80), listener("hidden", 81, "a"), listener("secure", 443, "a")
    async with edge(*listeners) as cluster:
        store(cluster, certificate(tmp_path, "a"))
        store_routes(
            cluster,
            route("shop.test", "secure", Filters=NEEDS_JWT),
            route("staff.test", "hidden"),
            route("both.test", "secure"),
            route("both.test", "plain"),
        )
        found = (await cluster.resources()).of_type(ROUTE)
    plain, secure = (
        {
            row.name: row
            for host in RouteConfiguration.FromString(found[port].body).virtual_hosts
            for row in host.routes
            if row.HasField("route")
        }
        for port in ("80", "443")
    )
    if proxies:
        copy = plain.pop("shop.test-secure")
        condition = copy.match.headers.pop()
        assert (condition.name, condition.string_match.exact) == ("x-forwarded-proto", "https")
        assert copy == secure["shop.test-secure"]
    assert set(plain) == {"both.test-plain"}


async def test_a_renewal_changes_only_a_secret_and_a_withheld_key_nothing(tmp_path: Path) -> None:
    async with edge(listener("secure", 443, "a")) as cluster:
        store(cluster, certificate(tmp_path, "a"))
        before = await cluster.resources()
        store(cluster, certificate(tmp_path, "a").without_key())
        assert await cluster.resources() == before
        store(cluster, certificate(tmp_path, "a"))
        await asyncio.sleep(10)
        assert changed_types(before, await cluster.resources()) == {SECRET}


async def test_an_envoy_cannot_borrow_the_access_to_keys_from_the_registration() -> None:
    services = {Resource.SERVICE: (Rule("", WRITE),)}
    async with running_agent() as agent:
        rules = PolicyRules(prefix=services, mesh=READ)
        agent.authorizer = lambda: Authorizer(rules, default_allow=False)
        seen = agent.serve(c.NodeService(c.API_GATEWAY, "edge", "edge"), "the gateway's")
        await asyncio.sleep(10)
        assert seen
        rules = PolicyRules(prefix=services)
        with pytest.raises(ProxyDeniedError, match="mesh"):
            await anext(agent.source.watch("edge", "a deployer's"))


async def test_a_server_that_lacks_a_kind_neither_delays_nor_removes_anything() -> None:
    unknown = UnknownKindError("http-route")
    async with edge() as cluster:
        cluster.servers.set(methods.CONFIG_ENTRY_LIST, unknown)
        empty = await cluster.resources()
        store_routes(cluster, http_route("shop", rule("db")))
        await asyncio.sleep(100)
        routed = await cluster.resources()
        cluster.servers.set(methods.CONFIG_ENTRY_LIST, unknown)
        await asyncio.sleep(100)
        assert await cluster.resources() == routed != empty


async def test_only_a_changed_route_is_translated_again(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    translate = Mock(wraps=routes.backend_routes)
    monkeypatch.setattr(routes, "backend_routes", translate)
    rows = [http_route(f"r{n}", rule("db"), Hostnames=[f"r{n}.test"]) for n in range(10)]
    async with edge(listener("secure", 443, "a")) as cluster:
        store(cluster, certificate(tmp_path, "a"))
        store_routes(cluster, *rows[1:])
        await cluster.resources()
        translate.reset_mock()
        store_routes(cluster, *rows)
        await cluster.resources()
        store(cluster, gateway(listener("secure", 443, "a", "b")))
        cluster.register(sidecar_row("db", "10.0.0.77"))
        await cluster.resources()
    assert translate.call_count == 1


@pytest.mark.parametrize(
    "fields",
    [
        {"TrustedProxies": ["10.0.0.1/8"]},
        {"TrustedProxies": ["fe80::1%eth0"]},
        {"RedirectToHTTPS": "yes"},
        {"RedirectPort": 65536},
        {"IdleTimeout": 30},
        {"MaxConcurrentStreams": -1},
    ],
)
async def test_a_wrong_policy_is_refused_with_the_name_of_its_field(fields: Json) -> None:
    policy = from_map({"Kind": "gateway-policy", "Name": "edge", **fields})
    assert next(policy.problems()).startswith(*fields)


async def test_a_gateway_may_read_its_policy_but_not_write_it() -> None:
    rules = PolicyRules(prefix={Resource.SERVICE: (Rule("edge", WRITE),)})
    authorizer = Authorizer(rules, default_allow=False)
    assert entry("gateway-policy", "edge").can_read(authorizer)
    assert not entry("gateway-policy", "edge").can_write(authorizer)
    assert not entry("gateway-policy", "other").can_read(authorizer)


async def test_an_unverified_tcp_backend_is_closed_while_a_service_needs_a_token() -> None:
    parents = [{"Name": "edge"}]
    raw = {"Kind": "tcp-route", "Name": "raw", "Parents": parents, "Services": [{"Name": "db"}]}
    protected = rule("db") | {"Filters": {"JWT": {"Providers": [{"Name": "p"}]}}}
    ports = (
        {"Name": name, "Protocol": name, "Port": port} for name, port in (("http", 80), ("tcp", 81))
    )
    async with edge(*ports) as cluster:
        cluster.route("db", entry("service-defaults", "db", ExternalSNI="anything"))
        for own, listeners in ((rule("db"), 2), (protected, 1)):
            store_routes(cluster, raw, http_route("shop", own))
            assert len((await cluster.resources()).of_type(LISTENER)) == listeners
