"""The table of services behind gateways: what writes to it, what reads it."""

from typing import Any

from proconsul.domain.base import encode
from proconsul.domain.catalog.types import (
    ConnectProxyConfig,
    DeregisterRequest,
    NodeService,
    RegisterRequest,
    ServiceConnect,
)
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.virtual_ips import ENABLED, ENABLED_FOR_GATEWAYS
from proconsul.domain.system_metadata import SystemMetadataEntry, SystemMetadataRequest
from proconsul.state.fsm import Fsm
from proconsul.util.steps import run_to_completion

EDGE = {"Kind": "ingress-gateway", "Name": "edge", "Listeners": [
    {"Port": 80, "Protocol": "http", "Services": [{"Name": "*"}]},
    {"Port": 90, "Protocol": "tcp", "Services": [{"Name": "db"}]}]}  # fmt: skip
EXIT = {"Kind": "terminating-gateway", "Name": "exit", "Services": [
    {"Name": "*", "SNI": "all"}, {"Name": "old", "SNI": "own"}]}  # fmt: skip
HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
NATIVE = ServiceConnect(native=True)


class World:
    """A state machine and the index of its last command."""

    def __init__(self) -> None:
        self.fsm = Fsm()
        self.index = 10

    def apply(self, type_: MessageType, request: Any) -> Any:
        self.index += 1
        return self.fsm.apply(self.index, encode_command(type_, request))

    def entry(self, raw: dict[str, Any], op: str = "upsert") -> Any:
        request = ConfigEntryRequest(op, "dc1", from_map(raw).normalize())
        return self.apply(MessageType.CONFIG_ENTRY, request)

    def register(self, name: str, kind: str = "", **fields: Any) -> None:
        service = NodeService(id=name, service=name, kind=kind, **fields)
        request = RegisterRequest(node="n", address="1.1.1.1", service=service)
        assert self.apply(MessageType.REGISTER, request) is None

    def deregister(self, name: str) -> None:
        self.apply(MessageType.DEREGISTER, DeregisterRequest(node="n", service_id=name))

    def behind(self, gateway: str) -> dict[str, tuple[int, bool, int, int]]:
        rows = self.fsm.store.gateways.services_of(gateway).value
        return {
            f"{r.service.name}:{r.port}": (r.port, r.from_wildcard, r.create_index, r.modify_index)
            for r in rows
        }

    def names(self, gateway: str) -> list[str]:
        return sorted(self.behind(gateway))


def test_wildcards_lead_to_what_is_there_and_to_what_comes() -> None:
    w = World()
    w.register("web")
    w.register("consul")
    w.register("side", "connect-proxy")
    assert w.entry(EXIT) is True
    written = w.index
    assert w.behind("exit") == {
        "old:0": (0, False, written, written),
        "web:0": (0, True, written, written),
    }
    response = w.fsm.store.gateways.services_of("exit")
    w.register("new")
    assert w.behind("exit")["new:0"] == (0, True, w.index, w.index)
    fired: list[int] = []
    response.watch.add(lambda: fired.append(1))
    assert fired == [1], "whoever waited is woken"
    w.deregister("new")
    assert w.names("exit") == ["old:0", "web:0"]
    w.register("old")
    assert w.behind("exit")["old:0"][1], "a wildcard takes over what was named, as in Consul"


def test_responses_say_for_which_services_a_terminating_gateway_rewrites_the_host() -> None:
    """A gateway on an agent of Consul 2.0.4 reads only this field, and not the entry."""
    w = World()
    for name in ("web", "old"):
        w.register(name)
    keeps = {"DisableAutoHostRewrite": True}
    for wildcard, named, rewritten in (
        ({}, {}, ["old", "web"]),
        ({}, keeps, ["web"]),
        (keeps, {}, ["old"]),
    ):
        w.entry(EXIT | {"Services": [{"Name": "*"} | wildcard, {"Name": "old"} | named]})
        index, rows, _ = w.fsm.store.gateways.services_of("exit")
        assert [row.service.name for row in rows if row.auto_host_rewrite] == rewritten
        assert index == w.index
    assert b"\xafAutoHostRewrite" not in b"".join(w.fsm.snapshot())


def test_wildcards_of_listeners_hide_other_protocols() -> None:
    w = World()
    w.register("web", connect=NATIVE)
    w.register("db", connect=NATIVE)
    w.entry(HTTP)
    w.entry({"Kind": "service-defaults", "Name": "db", "Protocol": "tcp"})
    assert w.entry(EDGE) is True
    assert w.names("edge") == ["db:90", "web:80"]
    w.entry({"Kind": "service-defaults", "Name": "db", "Protocol": "http"})
    assert w.names("edge") == ["db:80", "db:90", "web:80"], "a tcp listener may lead there still"


def test_an_ingress_wildcard_matches_a_service_only_while_it_is_in_the_mesh() -> None:
    """Consul #13958."""
    w = World()
    w.entry(HTTP)
    w.entry(EDGE | {"Listeners": [{"Port": 80, "Protocol": "http", "Services": [{"Name": "*"}]}]})
    w.register("web")
    stored = dict(w.fsm.store.tables.gateway_services)
    gateways = w.fsm.store.gateways
    w.register("lone", "connect-proxy", proxy=ConnectProxyConfig(destination_service_name="db"))
    assert w.names("edge") == []
    w.register("side", "connect-proxy", proxy=ConnectProxyConfig(destination_service_name="web"))
    assert (w.names("edge"), gateways.services_of("edge").index) == (["web:80"], w.index)
    w.deregister("side")
    assert (w.names("edge"), gateways.services_of("edge").index) == ([], w.index)
    assert w.fsm.store.tables.gateway_services == stored


def test_an_entry_without_services_rewrites_a_gateway_with_empty_addresses() -> None:
    """Consul 1.16 does so, and all replicas must have the same index."""
    world = World()
    for flag in (ENABLED, ENABLED_FOR_GATEWAYS):
        request = SystemMetadataRequest(op="upsert", entry=SystemMetadataEntry(flag, "true"))
        world.apply(MessageType.SYSTEM_METADATA, request)
    world.register("exit", "terminating-gateway", tagged_addresses={})
    world.entry({"Kind": "terminating-gateway", "Name": "exit"})
    assert world.fsm.store.tables.services["n"]["exit"].modify_index == world.index


def test_a_terminating_gateway_serves_a_native_service_only_by_name() -> None:
    """Consul #13958."""
    w = World()
    w.entry(EXIT)
    w.register("exit", "terminating-gateway")
    w.register("web", connect=NATIVE)
    w.register("old", connect=NATIVE)
    assert w.names("exit") == ["old:0"]
    found = run_to_completion(w.fsm.store.catalog.check_service_nodes("web", connect=True))
    assert [row.service.id for row in found.value] == ["web"]
    w.register("web")
    assert w.names("exit") == ["old:0", "web:0"]
    assert w.fsm.store.gateways.services_of("exit").index == w.index


def test_an_equal_entry_changes_nothing_and_another_one_everything() -> None:
    w = World()
    w.register("web")
    w.entry(EXIT)
    before = w.behind("exit")
    w.entry(EXIT | {"Meta": {"a": "b"}})
    assert w.behind("exit") == before
    w.entry(EXIT | {"Services": [{"Name": "other"}]})
    assert w.behind("exit") == {"other:0": (0, False, w.index, w.index)}
    index = w.fsm.store.gateways.services_of("exit").index
    w.entry(EXIT, "delete")
    assert w.names("exit") == []
    assert w.fsm.store.gateways.services_of("exit").index > index


def test_gateways_are_found_for_their_services() -> None:
    w = World()
    w.entry(HTTP)
    w.entry(EDGE | {"Listeners": [{"Port": 8, "Protocol": "http", "Services": [{"Name": "web"}]}]})
    w.entry(EXIT)
    w.register("edge", "ingress-gateway")
    w.register("exit", "terminating-gateway")
    store = w.fsm.store
    assert [r.service.id for r in run_to_completion(store.gateways.gateways_of("web")).value] == [
        "edge"
    ]
    assert run_to_completion(store.gateways.gateways_of("old")).value == []
    found = run_to_completion(store.catalog.check_service_nodes("old", connect=True))
    assert [r.service.id for r in found.value] == ["exit"]
    assert [
        r.service_id
        for r in run_to_completion(store.catalog.service_nodes("old", connect=True)).value
    ] == ["exit"]
    assert run_to_completion(store.catalog.check_service_nodes("old")).value == []


def test_the_gateway_table_is_derived_anew_from_a_snapshot() -> None:
    w = World()
    w.register("web")
    w.entry(EXIT)
    before = w.behind("exit")
    again = World()
    again.fsm.restore(list(w.fsm.snapshot()))
    assert again.behind("exit") == before
    again.register("late")
    assert "late:0" in again.names("exit")


def test_entries_as_the_log_has_them_are_refused_as_a_whole() -> None:
    """A service's chain that would break leaves the gateway's services as they were."""
    w = World()
    w.entry(HTTP)
    w.entry(EDGE | {"Listeners": [{"Port": 8, "Protocol": "http", "Services": [{"Name": "web"}]}]})
    before = w.behind("edge")
    wrong = [{"Port": 8, "Protocol": "tcp", "Services": [{"Name": "web"}]}]
    assert "does not match" in str(w.entry(EDGE | {"Listeners": wrong}))
    assert w.behind("edge") == before
    assert encode(ConfigEntryRequest("upsert", "dc1", from_map(EDGE).normalize()))


def test_an_entry_without_a_name_is_refused_as_by_memdb() -> None:
    """Real servers of the same quorum do not have it either."""
    w = World()
    refused = w.entry({**EDGE, "Name": ""})
    assert str(refused) == "failed inserting config entry: object missing primary index"
    assert not w.fsm.store.config_entries.all("ingress-gateway").value
    assert not w.behind("")
