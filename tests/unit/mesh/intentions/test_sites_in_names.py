"""Sites in the names of intentions, as Consul's Go client writes and reads them through the HTTP API."""

import json
from itertools import product
from typing import Any

import pytest

from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.mesh.called_sites import name_of
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.kinds import ServiceIntentionsConfigEntry, SourceIntention
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.intentions.entries import intentions_of
from proconsul.federation.sync.lists.intention_stages import stages
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.state.intentions import Stored
from tests.support.blocking import run_blocking
from tests.support.endpoint_support import authorizer_for
from tests.support.go_gaps import dropped_fields
from tests.support.http_fake_agent import FakeAgent
from tests.support.http_requests import make, send_request
from tests.unit.mesh.intentions.test_called_sites import IN_SHOP, SITES, WEB, group, listed, primary
from tests.unit.mesh.intentions.test_intention_entries import entry

ENTRY = "/v1/config/service-intentions/db"
BY_ID = "/v1/connect/intentions"
BOTH = "dc:shop1/db from dc:dc1/web"
CALLERS = {
    "web": {},
    "dc:dc2/web": {"Datacenter": "dc2"},
    "branches:web": {"Datacenter": "@branches"},
}
CALLED = {
    "": {},
    "group:eu/db from ": {"DestinationGroup": "eu"},
    "dc:shop1/db from ": {"DestinationDatacenter": "shop1"},
}
FIELDS_BY_NAME = {
    called + caller: CALLED[called] | CALLERS[caller] for called, caller in product(CALLED, CALLERS)
}


class Primary(FakeAgent):
    """An agent whose requests reach a primary in memory."""

    def __init__(self, *entries: dict[str, Any]) -> None:
        super().__init__()
        self.server = primary(group("shop1", "shop2"), *entries)
        self.api, _ = make(self)

    async def rpc(self, method: Method, request: Any) -> Any:
        if method == methods.CATALOG_LIST_DATACENTERS:
            return list(SITES)
        return await self.server.call(method, request)

    def send(self, method: str, path: str, body: Any = None, **headers: str) -> Response:
        return run_blocking(send_request(self.api, method, path, json.dumps(body), **headers))

    def by_go(self, method: str, path: str, body: Any = None) -> Response:
        return self.send(method, path, as_go_knows(body), user_agent="Go-http-client/1.1")

    def read(self, path: str) -> Any:
        return json.loads(self.send("GET", path).body)


def as_go_knows(value: Any) -> Any:
    """Returns an entry or an intention without the fields that Consul's Go client lacks."""
    if isinstance(value, list):
        return list(map(as_go_knows, value))
    if not isinstance(value, dict):
        return value
    names = (name.split(".") for name in dropped_fields())
    dropped = {field for owner, field in names if owner in ("Intention", "SourceIntention")}
    return {key: as_go_knows(item) for key, item in value.items() if key not in dropped}


def source(name: str, action: str = "allow") -> dict[str, Any]:
    return {"Name": name, "Action": action, "Precedence": 9, "Type": "consul"}


def test_names_store_the_same_intentions_as_fields_and_read_back_as_written() -> None:
    sources = list(map(source, FIELDS_BY_NAME))
    agent = Primary()
    assert agent.by_go("PUT", "/v1/config", entry(*sources, Meta={"team": "a"})).status == 200
    with_fields = Primary(entry(*(WEB | fields for fields in FIELDS_BY_NAME.values())))
    assert listed(agent.server) == listed(with_fields.server)
    assert len(listed(agent.server)) == 9

    read = agent.read(ENTRY)
    assert (read["Sources"], read["Meta"]) == (sources, {"team": "a"})
    assert agent.read("/v1/config/service-intentions") == [read]
    assert agent.read('/v1/config/service-intentions?filter=Meta.team=="a"') == [read]
    assert all(row["Meta"] == {"team": "a"} for row in agent.read(BY_ID))

    assert agent.by_go("PUT", f"/v1/config?cas={read['ModifyIndex']}", read).body == b"true"
    assert listed(agent.server) == listed(with_fields.server)


def test_an_entry_with_fields_reads_back_with_them_and_cannot_be_rewritten_without_them() -> None:
    agent = Primary(entry(IN_SHOP))
    read = agent.read(ENTRY)
    assert read["Sources"] == [IN_SHOP | {"Precedence": 9, "Type": "destination"}]
    assert b"may have dropped it" in agent.send("PUT", "/v1/config", as_go_knows(read)).body
    assert list(listed(agent.server)) == ["web => dc:shop1/db"]


def test_the_go_client_cannot_widen_an_allowance_whose_fields_it_has_dropped() -> None:
    limited = entry(IN_SHOP | {"Datacenter": "dc1"})
    agent = Primary(limited)
    response = agent.by_go("PUT", "/v1/config", limited)
    assert response.status == 400
    assert f'"{BOTH}"'.encode() in response.body
    assert list(listed(agent.server)) == ["dc:dc1/web => dc:shop1/db"]

    for name in (BOTH, "web"):  # Once the client can see the sites, it may remove them.
        assert agent.by_go("PUT", "/v1/config", entry(source(name))).status == 200
    assert list(listed(agent.server)) == ["web => db"]
    assert Primary(limited).send("PUT", "/v1/config", entry(WEB)).status == 200
    assert Primary(limited).by_go("PUT", "/v1/config", entry(source("web", "deny"))).status == 200


@pytest.mark.parametrize(
    "given",
    [
        {"Name": "dc:shop1/other from web"},
        {"Name": "dc:shop1 from web"},
        {"Name": "shop1/db from web"},
        {"Name": "db from dc:dc1/web"},
        {"Name": "web => dc:shop1/db"},
        {"Name": "dc:dc1/web => dc:shop1/db"},
        {"Name": "dc:shop1/db from group:eu/web"},
        {"Name": "dc:shop1/db from peer:acme/web"},
        {"Name": "dc:dc1/web", "DestinationDatacenter": "shop1"},
    ],
    ids=lambda given: given["Name"],
)
def test_a_denial_with_a_malformed_name_is_refused(given: dict[str, str]) -> None:
    with pytest.raises(DomainError, match="would match nothing"):
        primary(entry(given | {"Action": "deny"}))


@pytest.mark.parametrize("name", [name for name, fields in FIELDS_BY_NAME.items() if fields])
def test_a_name_that_an_agent_has_not_translated_is_refused(name: str) -> None:
    literal = ServiceIntentionsConfigEntry(name="db", sources=[SourceIntention(name, "deny")])
    with pytest.raises(DomainError, match="would match nothing"):
        primary().handle(methods.CONFIG_ENTRY_APPLY, ConfigEntryRequest("", "dc1", literal))


def test_a_name_with_sites_needs_the_permission_for_the_called_service() -> None:
    rules = 'service "%s" { policy = "read", intentions = "write" }'
    server = primary()
    with pytest.raises(PermissionDeniedError):
        server.write(entry(source(BOTH)), authorizer=authorizer_for(rules % "web"))
    server.write(entry(source(BOTH)), authorizer=authorizer_for(rules % "db"))
    assert list(listed(server)) == ["dc:dc1/web => dc:shop1/db"]


def test_an_intention_with_sites_lives_by_an_id_beside_the_others() -> None:
    agent = Primary(entry(WEB | {"DestinationDatacenter": "shop2"}))
    row = {"SourceName": "dc:dc1/web", "DestinationName": "dc:shop1/db", "Action": "allow"}
    path = f"{BY_ID}/{json.loads(agent.by_go('POST', BY_ID, row).body)['ID']}"
    assert list(listed(agent.server)) == ["dc:dc1/web => dc:shop1/db", "web => dc:shop2/db"]
    assert agent.by_go("POST", BY_ID, row | {"Action": "deny"}).status == 409

    changed = agent.read(path) | {"Action": "deny", "Meta": {"team": "a"}}
    assert agent.by_go("PUT", path, changed).status == 200
    assert agent.read(path).items() >= (row | {"Action": "deny", "Meta": {"team": "a"}}).items()
    assert agent.by_go("PUT", path, row | {"SourceName": "web"}).status == 400

    assert agent.by_go("DELETE", path).status == 200
    assert agent.by_go("GET", path).status == 404
    assert list(listed(agent.server)) == ["web => dc:shop2/db"]


def test_the_go_client_writes_by_names_and_cannot_write_back_a_row_without_its_sites() -> None:
    agent = Primary()
    path = f"{BY_ID}/exact?source=branches:web&destination=group:eu/db"
    row = {"SourceName": "branches:web", "DestinationName": "group:eu/db", "Action": "allow"}
    assert agent.by_go("PUT", path, row).status == 200
    read = agent.read(path)
    assert agent.by_go("PUT", f"{BY_ID}/exact?source=web&destination=db", read).status == 400
    assert list(listed(agent.server)) == ["branches:web => group:eu/db"]


@pytest.mark.parametrize("step", [1, -1])
def test_a_secondary_keeps_a_denial_beside_its_namesake_in_either_order(step: int) -> None:
    sources = [source("web", "deny"), source("dc:shop1/* from web")][::step]
    wildcard = from_map(entry(*sources, Name="*")).normalize()
    old = Stored([], [wildcard, from_map(entry(WEB)).normalize()])
    changed = from_map(entry(*sources, source("till"), Name="*")).normalize()
    passed = list(stages(old, Stored([], [changed])))
    assert passed
    for state in passed:
        rows = (row for each in state.entries for row in intentions_of(each))
        assert "web => *" in map(name_of, rows)
