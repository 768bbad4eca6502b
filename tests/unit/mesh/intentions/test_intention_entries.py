"""`service-intentions`: what is refused, who may write them, and how they meet the rows of Consul 1.8."""

import re
from typing import Any

import pytest

from proconsul.domain.codec.json_view import json_view
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.requests import ConfigEntryQuery
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.config_entries.endpoints import config_entries
from proconsul.mesh.intentions.endpoints import intentions
from proconsul.rpc import methods
from proconsul.rpc.methods import METHODS
from tests.support.blocking import run_blocking
from tests.support.endpoint_support import ServerInMemory, authorizer_for

KIND = "service-intentions"
DENIED = {"Name": "web", "Action": "deny"}
HTTP = {"Kind": "service-defaults", "Name": "db", "Protocol": "http"}
ALL_HTTP = {"Kind": "proxy-defaults", "Config": {"protocol": "http"}}


class Server(ServerInMemory):
    def __init__(self) -> None:
        super().__init__()
        self.serve(config_entries(self), intentions(self))

    def write(self, raw: dict[str, Any], method: str = "Apply", authorizer: Any = None) -> None:
        self.handle(
            METHODS[f"ConfigEntry.{method}"],
            ConfigEntryRequest("", "dc1", from_map(raw)),
            authorizer,
        )

    def write_beside_rows(self, raw: dict[str, Any]) -> None:
        """Logs an entry as 0.2.0 did."""
        request = ConfigEntryRequest("upsert", "dc1", from_map(raw).normalize())
        run_blocking(self.apply(MessageType.SERVICE_INTENTIONS, request))

    def allow(self) -> Any:
        row = ixn.Intention(source_name="web", destination_name="db", action="allow")
        return self.handle(
            methods.INTENTION_APPLY, ixn.IntentionRequest(op="create", intention=row)
        )

    def delete(self, intention_id: str, authorizer: Any = None) -> None:
        request = ixn.IntentionRequest(op="delete", intention=ixn.Intention(id=intention_id))
        self.handle(methods.INTENTION_APPLY, request, authorizer)

    def listed(self) -> Any:
        return self.handle(methods.INTENTION_LIST, DCSpecificRequest()).intentions


def entry(*sources: dict[str, Any], **fields: Any) -> dict[str, Any]:
    return {"Kind": KIND, "Name": "db", "Sources": list(sources), **fields}


def permitted(count: int = 1, **http: Any) -> dict[str, Any]:
    return {"Name": "web", "Permissions": [{"Action": "allow", "HTTP": http}] * count}


@pytest.mark.parametrize(
    ("raw", "text"),
    [
        (entry(), "At least one source"),
        (entry(DENIED, Name=""), "Name is required"),
        (entry(DENIED, Name="d*"), "partial values"),
        (entry(DENIED, DENIED | {"Name": "WEB"}), "more than once"),
        (entry(DENIED, JWT={"Providers": [{"Name": ""}]}), "JWT provider name is required"),
        (entry(DENIED | {"Peer": "*"}), "cannot use wildcard '*' in peer"),
        (entry(*[DENIED | {"Peer": "a"}] * 2), 'defines peer("a") "web" more than once'),
        (entry(DENIED | {"Type": "a"}), "Type must be"),
        (entry({"Name": "web"}), "Action must be set"),
        (entry(DENIED | permitted(PathExact="/")), "Action must be omitted"),
        (entry(permitted(PathExact="/"), Name="*"), "wildcarded destinations"),
        (entry(permitted()), "should not be empty"),
        (entry(permitted(PathExact="a")), "doesn't start with"),
        (entry(permitted(PathExact="/", PathRegex="a")), "at most one of"),
        (entry(permitted(PathRegex="(?=a)")), "RE2"),
        (entry(permitted(PathRegex=r"\pL{900}")), "too large"),
        (entry(permitted(Methods=["GET|.*"])), "invalid method"),
        (entry(permitted(Methods=["get", "GET"])), "more than once"),
        (entry(permitted(Header=[{"Name": "a b", "Present": True}])), "name of an HTTP header"),
        (entry(permitted(Header=[{"Name": "a", "Exact": "\n"}])), "printable"),
        (entry(permitted(Header=[{"Name": "a"}])), "only contain one of"),
        (entry(permitted(Header=[{"Name": "a", "Regex": "a", "IgnoreCase": True}])), "IgnoreCase"),
        (entry(permitted(PathExact="/")), 'has protocol "tcp"'),
    ],
)
def test_a_bad_entry_is_refused_with_the_reason(raw: dict[str, Any], text: str) -> None:
    with pytest.raises(DomainError, match=re.escape(text)):
        Server().write(raw)


def test_an_entry_from_a_later_consul_is_normalised_and_survives_a_snapshot() -> None:
    server = Server()
    restored = Server()
    old = {"Namespace": "default", "LegacyID": "a", "LegacyCreateTime": "2020-01-01T00:00:00Z"}
    server.write(entry(DENIED | {"Name": "*"}, DENIED | old, Partition="default"))
    restored.fsm.restore(server.fsm.snapshot())
    response = restored.handle(methods.CONFIG_ENTRY_GET, ConfigEntryQuery(kind=KIND, name="db"))
    assert json_view(response.entry)["Sources"] == [
        {"Name": "web", "Action": "deny", "Precedence": 9, "Type": "consul"},
        {"Name": "*", "Action": "deny", "Precedence": 8, "Type": "consul"},
    ]
    assert (response.index, restored.listed()) == (server.index, server.listed())


@pytest.mark.parametrize("defaults", [HTTP, ALL_HTTP])
def test_a_service_with_permissions_keeps_its_protocol(defaults: dict[str, Any]) -> None:
    server = Server()
    server.write(defaults)
    server.write(entry(permitted(PathExact="/")))
    for raw, method in ((defaults, "Delete"), (HTTP | {"Protocol": "tcp"}, "Apply")):
        with pytest.raises(DomainError, match="incompatible with L7"):
            server.write(raw, method)


def test_entries_need_the_permissions_to_intentions() -> None:
    server = Server()
    owner = authorizer_for('service "db" { policy = "write" }')
    server.write(
        entry(DENIED),
        "Apply",
        authorizer_for('service "db" { policy = "read", intentions = "write" }'),
    )
    for method in ("Apply", "Delete"):
        with pytest.raises(PermissionDeniedError):
            server.write(entry(DENIED), method, owner)
    with pytest.raises(PermissionDeniedError):
        server.delete(server.listed()[0].id, owner)
    blind = authorizer_for('service "db" { policy = "read", intentions = "deny" }')
    for method, request in (
        (methods.CONFIG_ENTRY_LIST, ConfigEntryQuery(kind=KIND)),
        (methods.INTENTION_LIST, DCSpecificRequest(stored_intentions=True)),
    ):
        assert server.handle(method, request, owner).entries
        assert not server.handle(method, request, blind).entries


def test_a_source_hides_the_row_between_the_same_services() -> None:
    server = Server()
    server.allow()
    server.write_beside_rows(entry(DENIED))
    assert [row.action for row in server.listed()] == ["deny"]
    with pytest.raises(DomainError, match="duplicate intention found: DENY"):
        server.allow()
    server.write(entry(), "Delete")
    assert not server.listed()


def test_deleting_a_source_deletes_the_hidden_row_and_the_empty_entry() -> None:
    server = Server()
    server.allow()
    server.write_beside_rows(entry(DENIED))
    server.delete(server.listed()[0].id)
    assert not server.listed()
    assert not server.store.config_entries._tables().config_entries


def test_deleting_a_hidden_row_keeps_the_source() -> None:
    server = Server()
    row_id = server.allow()
    server.write_beside_rows(entry(DENIED))
    server.delete(row_id)
    assert [row.action for row in server.listed()] == ["deny"]
    assert server.store.intentions.get(row_id).value is None
