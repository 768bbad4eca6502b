"""`ConfigEntry.*`, `Intention.*`, `DiscoveryChain.*` and gateways' services: permissions and errors.

What they answer is compared with Consul's in tests/interop/test_mesh_config_against_consul.py.
"""

from copy import replace
from typing import Any

import pytest
from msgspec import convert

from proconsul.domain import options as o
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import (
    ConnectDisabledError,
    DomainError,
    IntentionNotFoundError,
    IntentionOperationError,
    PermissionDeniedError,
)
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.kinds import ServiceRouterConfigEntry
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.discovery_chain.graph import ChainError
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.mesh.config_entries import admission
from proconsul.mesh.config_entries.endpoints import config_entries
from proconsul.mesh.intentions.endpoints import intentions
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.server.reads import RequestError
from proconsul.settings.acl import AclSettings
from tests.support.edge_entries import gateway, http_route, rule
from tests.support.endpoint_support import ServerInMemory, authorizer_for, only_ok, registration

SERVICE = {"Kind": "service-defaults", "Name": "ok-web", "Protocol": "http"}
EXIT = {"Kind": "terminating-gateway", "Name": "ok-exit",
        "Services": [{"Name": "ok-web"}, {"Name": "db"}]}  # fmt: skip


class MeshServerInMemory(ServerInMemory):
    """With the endpoints of the service mesh; without ACLs for those who ask without a token."""

    def __init__(self, *, enabled: bool = True, default_allow: bool = True) -> None:
        acl = AclSettings(enabled=True, default_policy="allow" if default_allow else "deny")
        super().__init__("dc1", "dc9", connect_enabled=enabled, acl=acl)
        self.serve(config_entries(self), intentions(self))

    def write(self, raw: Any, op: str = "upsert") -> Any:
        entry = from_map(raw) if isinstance(raw, dict) else raw
        return self.handle(methods.CONFIG_ENTRY_APPLY, ConfigEntryRequest(op, "dc1", entry))

    def create(self, source: str, to: str, action: str = "allow") -> str:
        intention = ixn.Intention(source_name=source, destination_name=to, action=action)
        request = ixn.IntentionRequest(op="create", intention=intention)
        return str(self.handle(methods.INTENTION_APPLY, request))


# -- config entries


def test_a_name_in_other_letters_is_the_same_entry_and_needs_the_permissions_to_it() -> None:
    server = MeshServerInMemory()
    server.write(SERVICE | {"Name": "Ok-web"})
    request = ConfigEntryRequest("upsert", "dc1", from_map(SERVICE))
    for method in (methods.CONFIG_ENTRY_APPLY, methods.CONFIG_ENTRY_DELETE):
        with pytest.raises(PermissionDeniedError):
            server.handle(method, request, only_ok())
    server.write(SERVICE)
    assert [entry.name for entry in server.store.config_entries.all().value] == ["ok-web"]


def test_entries_need_permissions() -> None:
    server = MeshServerInMemory()
    for raw in (EXIT, SERVICE | {"Name": "db"}):
        request = ConfigEntryRequest("upsert", "dc1", from_map(raw))
        for method in (methods.CONFIG_ENTRY_APPLY, methods.CONFIG_ENTRY_DELETE):
            with pytest.raises(PermissionDeniedError):
                server.handle(method, request, only_ok())
    request = ConfigEntryRequest("whatever", "dc1", from_map(SERVICE))
    assert server.handle(methods.CONFIG_ENTRY_APPLY, request, only_ok()) is True
    server.write(SERVICE | {"Name": "db"})
    server.write({"Kind": "proxy-defaults"})
    found = server.handle(methods.CONFIG_ENTRY_LIST_ALL, o.DCSpecificRequest(), only_ok())
    assert [entry.name for entry in found.entries] == ["global", "ok-web"], (
        "defaults are everyone's"
    )
    found = server.handle(
        methods.CONFIG_ENTRY_LIST, m.ConfigEntryQuery(kind="service-defaults"), only_ok()
    )
    assert [entry.name for entry in found.entries] == ["ok-web"]
    query = m.ConfigEntryQuery(kind="service-defaults", name="db")
    with pytest.raises(PermissionDeniedError):
        server.handle(methods.CONFIG_ENTRY_GET, query, only_ok())
    with pytest.raises(PermissionDeniedError):
        server.handle(
            methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG,
            m.ServiceConfigRequest(name="db"),
            only_ok(),
        )


def test_only_the_version_that_is_named_is_deleted() -> None:
    server = MeshServerInMemory()
    server.write(SERVICE)
    stored = server.store.config_entries.get("service-defaults", "ok-web").value
    assert stored is not None
    for index, is_deleted in ((stored.modify_index - 1, False), (stored.modify_index, True)):
        entry = replace(from_map(SERVICE), modify_index=index)
        request = ConfigEntryRequest("delete-cas", "dc1", entry)
        assert server.handle(methods.CONFIG_ENTRY_DELETE, request).deleted is is_deleted
        found = server.store.config_entries.get("service-defaults", "ok-web").value
        assert (found is None) is is_deleted


def test_check_and_set() -> None:
    server = MeshServerInMemory()
    assert server.write(SERVICE, "upsert-cas") is True
    assert server.write(SERVICE, "upsert-cas") is False
    with pytest.raises(RequestError, match="invalid config entry kind: x"):
        server.handle(methods.CONFIG_ENTRY_GET, m.ConfigEntryQuery(kind="x", name="y"))


def test_resolved_configuration() -> None:
    server = MeshServerInMemory()
    server.write({"Kind": "proxy-defaults", "Config": {"protocol": "tcp", "a": 1.0},
                  "MeshGateway": {"Mode": "local"}, "Expose": {"Checks": True}})  # fmt: skip
    server.write(SERVICE | {"MeshGateway": {"Mode": "remote"}})
    server.write(SERVICE | {"Name": "up", "Protocol": "grpc"})

    def resolve(**fields: Any) -> Any:
        request = m.ServiceConfigRequest(name="ok-web", **fields)
        return server.handle(methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, request)

    found = resolve(upstream_ids=[m.ServiceId("up"), m.ServiceId("none")])
    assert found.proxy_config == {"protocol": "http", "a": 1.0}
    assert (found.mesh_gateway.mode, found.expose.checks) == ("remote", True)
    assert [(upstream.upstream.id, upstream.config) for upstream in found.upstream_id_configs] == [
        ("up", {"protocol": "grpc"}),
        ("none", {"protocol": "tcp"}),
    ]
    old = resolve(upstreams=["up"])
    assert (old.upstream_configs, old.upstream_id_configs) == ({"up": {"protocol": "grpc"}}, None)


# -- intentions


def test_intentions_need_permissions_on_their_destination() -> None:
    server = MeshServerInMemory()
    mine = server.create("a", "ok-db")
    other = server.create("ok-a", "db")

    def change(op: str, intention_id: str, to: str) -> None:
        first = ixn.Intention(id=intention_id, source_name="a", destination_name=to, action="deny")
        request = ixn.IntentionRequest(op=op, intention=first)
        server.handle(methods.INTENTION_APPLY, request, only_ok())

    for op, intention_id, to in (
        ("create", "", "db"), ("update", mine, "db"), ("update", other, "ok-db2"), ("delete", other, ""),
    ):  # fmt: skip
        with pytest.raises(PermissionDeniedError):
            change(op, intention_id, to)
    change("update", mine, "ok-db")
    server.create("x", "y")
    found = server.handle(methods.INTENTION_LIST, o.DCSpecificRequest(), only_ok())
    assert {intention.id for intention in found.intentions} == {mine, other}, (
        "the source's reader sees it, too"
    )
    change("delete", mine, "")


def test_an_intention_keeps_its_destination() -> None:
    """Consul #8834."""
    server = MeshServerInMemory()
    moved = ixn.Intention(
        id=server.create("a", "db"), source_name="a", destination_name="other", action="deny"
    )
    with pytest.raises(RequestError, match="Cannot modify Destination"):
        server.handle(methods.INTENTION_APPLY, ixn.IntentionRequest(op="update", intention=moved))


def test_invalid_intentions_are_refused() -> None:
    server = MeshServerInMemory()
    missing = "00000000-0000-4000-8000-000000000000"
    for op, intention_id, text in (
        ("create", missing, "ID must be empty when creating a new intention"),
        ("update", missing, f"Cannot modify non-existent intention: '{missing}'"),
        ("delete", missing, f"Cannot delete non-existent intention: '{missing}'"),
        ("delete", "x", "Intention lookup failed: failed intention lookup: index error: UUID must be 36"),
        ("mend", "", "Invalid Intention operation: mend"),
    ):  # fmt: skip
        intention = ixn.Intention(
            id=intention_id, source_name="a", destination_name="b", action="deny"
        )
        request = ixn.IntentionRequest(op=op, intention=intention)
        with pytest.raises((RequestError, IntentionOperationError), match=text):
            server.handle(methods.INTENTION_APPLY, request)
    with pytest.raises(IntentionNotFoundError, match=r"^Intention not found$"):
        server.handle(methods.INTENTION_GET, m.IntentionQueryRequest(intention_id=missing))


@pytest.mark.parametrize("default_allow", [True, False])
def test_checks(default_allow: bool) -> None:
    server = MeshServerInMemory(default_allow=default_allow)
    server.create("a", "ok-db", "deny" if default_allow else "allow")

    def check(source: str, to: str, kind: str = "consul") -> Any:
        query = m.IntentionQueryCheck("default", source, "default", to, kind)
        return server.handle(
            methods.INTENTION_CHECK, m.IntentionQueryRequest(check=query), only_ok()
        ).allowed

    assert check("a", "ok-db") is not default_allow
    assert check("b", "ok-db") is default_allow
    with pytest.raises(PermissionDeniedError):
        check("a", "db")
    with pytest.raises(RequestError, match='unsupported SourceType: "x"'):
        check("a", "ok-db", "x")


def test_matches_need_permission_to_read_each_name() -> None:
    server = MeshServerInMemory()
    entries = [m.IntentionMatchEntry("default", "ok-a"), m.IntentionMatchEntry("default", "b")]
    query = m.IntentionQueryMatch("source", entries)
    with pytest.raises(PermissionDeniedError):
        server.handle(methods.INTENTION_MATCH, m.IntentionQueryRequest(match=query), only_ok())
    found = server.handle(methods.INTENTION_MATCH, m.IntentionQueryRequest(match=query))
    assert found.matches == [None, None]


def test_a_secondary_sends_changes_to_the_primary() -> None:
    endpoint = MeshServerInMemory().table[methods.INTENTION_APPLY]
    assert endpoint.prepare is not None
    assert endpoint.prepare(ixn.IntentionRequest(datacenter="dc1")).datacenter == "dc9"


# -- discovery chains and gateways


def test_a_chain_needs_connect_a_name_and_a_trust_domain() -> None:
    refuse = MeshServerInMemory(enabled=False).table[methods.DISCOVERY_CHAIN_GET].prepare
    assert refuse is not None
    with pytest.raises(
        ConnectDisabledError, match="Connect must be enabled in order to use this endpoint"
    ):
        refuse(m.DiscoveryChainRequest())
    server = MeshServerInMemory()
    for request, text in (
        (m.DiscoveryChainRequest(), "Must provide service name"),
        (m.DiscoveryChainRequest(name="ok-a"), "no cluster ca config setup"),
    ):
        with pytest.raises(RequestError, match=text):
            server.handle(methods.DISCOVERY_CHAIN_GET, request)
    with pytest.raises(PermissionDeniedError):
        server.handle(methods.DISCOVERY_CHAIN_GET, m.DiscoveryChainRequest(name="a"), only_ok())


def test_a_chain_is_evaluated_for_a_datacenter() -> None:
    server = MeshServerInMemory()
    config = ca.CAConfiguration(cluster_id="c", provider="consul")
    request = ca.CARequest(op="set-config", config=config)
    server.fsm.apply(9, encode_command(MessageType.CONNECT_CA, request))
    query = m.DiscoveryChainRequest(name="ok-a", evaluate_in_datacenter="dc3")
    chain = server.handle(methods.DISCOVERY_CHAIN_GET, query, only_ok()).chain
    assert list(chain.targets) == ["ok-a.default.dc3"]
    assert chain.targets["ok-a.default.dc3"].sni == "ok-a.default.dc3.internal.c.consul"


def test_services_behind_gateways_are_filtered() -> None:
    server = MeshServerInMemory()
    server.write(EXIT)
    service = c.NodeService(id="ok-web", service="ok-web")
    server.handle(methods.CATALOG_REGISTER, registration(service=service))
    request = o.ServiceSpecificRequest(service_name="ok-exit")
    found = server.handle(methods.CATALOG_GATEWAY_SERVICES, request, only_ok())
    assert [service.service.name for service in found.services] == ["ok-web"]
    dump = server.handle(methods.INTERNAL_GATEWAY_SERVICE_DUMP, request).dump
    assert [(row.gateway_service.service.name, row.node is None) for row in dump] == [
        ("db", True),
        ("ok-web", False),
    ]
    assert len(server.handle(methods.INTERNAL_GATEWAY_SERVICE_DUMP, request, only_ok()).dump) == 1
    for method in (methods.CATALOG_GATEWAY_SERVICES, methods.INTERNAL_GATEWAY_SERVICE_DUMP):
        with pytest.raises(PermissionDeniedError):
            server.handle(method, o.ServiceSpecificRequest(service_name="exit"), only_ok())


# -- what Consul does not check

_HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
_FAR = {"Kind": "service-resolver", "Name": "far",
        "Failover": {"*": {"Datacenters": [f"dc{number}" for number in range(2000)]}}}  # fmt: skip
ALL_BUT_DB = authorizer_for(
    'service_prefix "" { policy = "write" } service "db" { policy = "deny" }'
)


def _router(to: str) -> Any:
    """Only a client agent of Consul 1.8 passes such namespaces on."""
    routes = [{"Destination": {"Service": to, "Namespace": f"n{number}"}} for number in range(100)]
    return convert(
        {"Kind": "service-router", "Name": "web", "Routes": routes}, ServiceRouterConfigEntry
    )


@pytest.mark.ci
@pytest.mark.parametrize(
    "entries",
    [
        [_FAR, _router("far")],
        [_router("FAR"), {"Kind": "service-resolver", "Name": "a"}, _FAR],
        [_router("a"), {"Kind": "service-resolver", "Name": "a", "Redirect": {"Service": "far"}}, _FAR],
    ],
    ids=["router last", "resolver last", "by way of a redirect"],
)  # fmt: skip
def test_a_chain_that_multiplies_does_not_reach_the_log(entries: list[dict[str, Any]]) -> None:
    server = MeshServerInMemory()
    for entry in (_HTTP, *entries[:-1]):
        server.write(entry)
    before = server.index
    with pytest.raises(ChainError, match='discovery chain "web" is too large'):
        server.write(entries[-1])
    assert server.index == before


def test_a_deletion_must_not_make_a_chain_too_large() -> None:
    server = MeshServerInMemory()
    splitter = {"Kind": "service-splitter", "Name": "far", "Splits": [{"Weight": 100}]}
    for entry in (_HTTP, _FAR, splitter, _router("far")):
        server.write(entry)
    with pytest.raises(ChainError, match="is too large"):
        server.handle(
            methods.CONFIG_ENTRY_DELETE, ConfigEntryRequest("delete", "dc1", from_map(splitter))
        )


@pytest.mark.parametrize(
    ("method", "request_"),
    [
        (methods.CONFIG_ENTRY_GET, m.ConfigEntryQuery(kind="service-defaults", name="DB")),
        (methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, m.ServiceConfigRequest(name="DB")),
        (methods.DISCOVERY_CHAIN_GET, m.DiscoveryChainRequest(name="DB")),
        (methods.CONFIG_ENTRY_APPLY, {"Kind": "service-resolver", "Name": "DB"}),
        (methods.CONFIG_ENTRY_APPLY,
         {"Kind": "service-resolver", "Name": "a", "Redirect": {"Service": "DB"}}),
    ],
)  # fmt: skip
def test_another_spelling_does_not_get_around_a_denial(method: Method, request_: Any) -> None:
    server = MeshServerInMemory()
    server.write(SERVICE | {"Name": "db"})
    if isinstance(request_, dict):
        request_ = ConfigEntryRequest("upsert", "dc1", from_map(request_))
    with pytest.raises(PermissionDeniedError):
        server.handle(method, request_, ALL_BUT_DB)


def test_the_first_entry_of_a_service_needs_the_permissions_to_its_instances() -> None:
    server = MeshServerInMemory()
    server.handle(methods.CATALOG_REGISTER, registration(service=c.NodeService(service="db")))
    request = ConfigEntryRequest("upsert", "dc1", from_map(SERVICE | {"Name": "DB"}))
    with pytest.raises(PermissionDeniedError):
        server.handle(methods.CONFIG_ENTRY_APPLY, request, ALL_BUT_DB)


def test_a_gateway_in_another_spelling_does_not_show_its_services() -> None:
    server = MeshServerInMemory()
    server.write(EXIT | {"Name": "db"})
    request = o.ServiceSpecificRequest(service_name="DB")
    assert server.handle(methods.CATALOG_GATEWAY_SERVICES, request, ALL_BUT_DB).services == []


def test_an_empty_name_does_not_reveal_the_intentions_for_all_services() -> None:
    server = MeshServerInMemory()
    server.create("*", "*")
    match = m.IntentionQueryMatch("source", [m.IntentionMatchEntry("default", "")])
    check = m.IntentionQueryCheck(source_type="consul")
    for method in (methods.INTENTION_MATCH, methods.INTENTION_CHECK):
        with pytest.raises(PermissionDeniedError):
            server.handle(
                method, m.IntentionQueryRequest(match=match, check=check), authorizer_for("")
            )


@pytest.mark.ci
def test_many_names_do_not_multiply_the_intentions_with_wildcards() -> None:
    server = MeshServerInMemory()
    for number in range(300):
        server.create("*", f"s{number}")
    match = m.IntentionQueryMatch("source", [m.IntentionMatchEntry("default", "a")] * 1000)
    with pytest.raises(RequestError, match="ask for fewer at once"):
        server.handle(methods.INTENTION_MATCH, m.IntentionQueryRequest(match=match))


def test_the_many_services_of_a_gateway_are_watched_together() -> None:
    server = MeshServerInMemory()
    woken: list[bool] = []
    server.write(EXIT | {"Services": [{"Name": f"s{number}"} for number in range(500)]})
    first = server.store.gateways.services_of("ok-exit").watch
    watch = server.store.catalog.merged(first, [first] * 500)
    assert len(watch._keys) < 10
    watch.add(lambda: woken.append(True))
    server.handle(methods.CATALOG_REGISTER, registration(service=c.NodeService(service="s7")))
    assert woken


def test_one_entry_cannot_make_the_state_machine_compile_many_large_chains(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(admission, "TOTAL_COST_MAX", 15_000)
    server = MeshServerInMemory()

    def redirect(name: str, target: str) -> None:
        entry = from_map(
            {"Kind": "service-resolver", "Name": name, "Redirect": {"Service": target}}
        )
        server.handle(methods.CONFIG_ENTRY_APPLY, ConfigEntryRequest("upsert", "dc1", entry))

    for number in range(20):
        redirect(f"hop{number}", f"hop{number + 1}")
        redirect(f"caller{number}", "hub")
    with pytest.raises(DomainError, match='21 discovery chains that depend on "hub" are too large'):
        redirect("hub", "hop0")
    redirect("hub", "hop20")
    to_itself = {"*": {"Datacenters": ["dc1"] * 20}}
    with pytest.raises(DomainError, match="too large together"):
        server.write({"Kind": "service-resolver", "Name": "hub", "Failover": to_itself})


def test_wildcard_listeners_times_services_are_limited() -> None:
    server = MeshServerInMemory()
    gateway = {"Kind": "ingress-gateway", "Name": "in"}
    listeners = [
        {"Port": n + 1, "Protocol": "http", "Services": [{"Name": "*"}]} for n in range(101)
    ]
    assert server.write(gateway | {"Listeners": listeners[:100]})
    with pytest.raises(RequestError, match="101 wildcards are too many"):
        server.write(gateway | {"Listeners": listeners})


def test_the_metadata_that_all_intentions_of_an_entry_repeat_is_limited() -> None:
    meta = {str(n): "x" * 512 for n in range(64)}
    sources = [{"Name": str(n), "Action": "allow"} for n in range(1000)]
    entry = {"Kind": "service-intentions", "Name": "web", "Meta": meta, "Sources": sources}
    with pytest.raises(RequestError, match="Meta in all Sources"):
        MeshServerInMemory().write(entry)


def test_an_older_agent_gets_no_gateway_and_no_routes_whose_restriction_it_would_ignore() -> None:
    server = MeshServerInMemory()
    opting_in = rule("web", prefix="/admin", Filters={"ExtAuthz": {"Enabled": True}})

    def seen(query: Any) -> tuple[bool, int]:
        found = server.handle(methods.CONFIG_ENTRY_GET, query(kind="api-gateway", name="edge"))
        routes = server.handle(methods.CONFIG_ENTRY_LIST, query(kind="http-route"))
        return found.entry is not None, len(routes.entries)

    server.write(gateway())
    server.write(http_route("open"))
    assert seen(m.ConfigEntryQuery) == (True, 1)
    server.write(http_route("admin", opting_in))
    assert seen(m.ConfigEntryQuery) == (True, 0)
    server.write(gateway() | {"ExtAuthz": {"Enabled": False}})
    assert seen(m.ConfigEntryQuery) == (False, 0)
    assert seen(m.entry_query) == (True, 2)
