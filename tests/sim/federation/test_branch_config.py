"""Operators learn which config entries do not apply in a branch, and the centre's entries always win."""

import json
from typing import Any

import pytest

from proconsul.compat import releases
from proconsul.compat.capabilities import Capability
from proconsul.compat.servers import ServerSet
from proconsul.domain.mesh.intentions.types import ClaimForwarding
from proconsul.federation.branch_copies import forwarded_writes
from proconsul.mesh.config_entries.jwt_providers import claim_forwarding
from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.edge_routes import gateway, provider
from tests.support.simulation.administration import administrator
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import AddedService

HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
ROUTER = {
    "Kind": "service-router",
    "Name": "stock",
    "Routes": [{"Destination": {"RequestHeaders": {"Set": {"key": "secret"}}}}],
}
BY_HEADER = [{"Action": "allow", "HTTP": {"Header": [{"Name": "key", "Exact": "secret"}]}}]


def _intentions(service: str) -> dict[str, Any]:
    source = {"Name": "till", "Datacenter": "dc2", "Permissions": BY_HEADER}
    return {"Kind": "service-intentions", "Name": service, "Sources": [source]}


def _write(federation: Federation, entry: dict[str, Any]) -> str:
    path = federation.directory / "entry.json"
    path.write_text(json.dumps(entry))
    result = federation["s1"].try_run(f"config write {path}")
    assert result, result.output
    return result.output


@starts_from(hub_and_branch)
def test_writing_inviting_and_confining_name_what_is_withheld(federation: Federation) -> None:
    assert "Warning" not in _write(federation, HTTP)
    for names in "", "*", "dc2":
        assert "Warning" not in _write(federation, ROUTER | {"Meta": {"branches": names}})
    assert "dc??9, but there is no such branch" in _write(
        federation, ROUTER | {"Meta": {"branches": "dc\r\n9"}}
    )
    assert "Branches skip the header changes" in _write(federation, ROUTER)
    assert "are denied" in _write(federation, _intentions("stock"))
    assert "do not get this entry" in _write(federation, {"Kind": "ingress-gateway", "Name": "in"})
    for command in "federation invite -branch dc3", "federation confine -dry-run dc2":
        output = federation["s1"].try_run(command).output
        assert ": ingress-gateway/in, service-intentions/stock, service-router/stock." in output


@starts_from(hub_and_branch)
def test_a_branch_learns_who_may_send_claims_but_gets_no_provider(federation: Federation) -> None:
    def claims() -> object:
        store = federation.server("dc2").agent.core.server.context.store
        return claim_forwarding(store, is_branch=True).value

    _write(federation, provider("p", Remote={"URI": "https://127.0.0.1/hunter2"}))
    federation.until(claims)
    _write(federation, gateway({}) | {"Name": "front"})
    federation.until(lambda: claims() == ClaimForwarding(("payload-p",), ("front",)))
    [placeholder] = federation.server("dc2").get("/v1/config/jwt-provider")
    assert "hunter2" not in str(placeholder)


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_mesh_why_names_what_is_withheld(federation: Federation) -> None:
    t1 = federation["t1"]
    for entry in HTTP, ROUTER, _intentions("stock"), _intentions("orders"):
        _write(federation, entry)
    AddedService(federation["s1"], "orders")
    AddedService(t1, "stock")
    AddedService(t1, "till", ["stock.dc2", "orders.dc1"])
    federation.sleep(10)

    def why(service: str) -> str:
        return t1.try_run(f"mesh why -format json till {service}", token=administrator(t1)).output

    local = why("stock")
    assert "intention-withheld" in local
    assert "a part of service-router/stock does not apply" in local
    assert "centre-decides" in why("orders")


@starts_from(hub_and_branch)
def test_a_branch_gives_up_only_the_protocol_that_contradicts_the_centre(
    federation: Federation,
) -> None:
    t1 = federation["t1"]
    for name in "till", "stock":
        AddedService(t1, name, options="-protocol http")
    for name, kept in ("stock", ["stock", "till"]), ("spare", []):
        failover = {"*": {"Service": "till"}}
        _write(federation, {"Kind": "service-resolver", "Name": name, "Failover": failover})
        federation.until(lambda name=name: t1.get(f"/v1/config/service-resolver/{name}"))
        federation.sleep(2)
        assert [row["Name"] for row in t1.get("/v1/config/service-defaults")] == kept


@starts_from(hub_and_branch)
def test_an_entry_replaces_the_intentions_of_a_branch_that_was_away(federation: Federation) -> None:
    def sources() -> set[str]:
        rows = federation.server("dc2").get("/v1/connect/intentions")
        return {row["SourceName"] for row in rows if row["DestinationName"] == "db"}

    for source in ("old", "dc:dc2/till"):
        federation["s1"].run(f"intention create {source} api")
    entry = federation["s1"].get("/v1/config/service-intentions/api")
    assert {source["Name"] for source in entry["Sources"]} == {"old", "till"}
    federation["s1"].run("intention create old db")
    federation.until(lambda: sources() == {"old"})
    federation.cut_link("dc1", "dc2")
    _write(federation, entry | {"Name": "db", "Sources": [{"Name": "new", "Action": "allow"}]})
    federation.heal()
    federation.until(lambda: sources() == {"new"})


@starts_from(hub_and_branch)
def test_the_sources_of_branches_and_peers_leave_other_intentions_their_ids(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    body = {"SourceName": "web", "DestinationName": "db", "Action": "allow"}
    created = s1.http("POST", "/v1/connect/intentions", body).json()
    path = f"/v1/connect/intentions/{created['ID']}"
    for source in ("dc:dc2/web", "peer:shop/web"):
        for verb in ("create", "create -replace -deny", "delete"):
            s1.run(f"intention {verb} {source} db")
            assert s1.get(path)["Action"] == "allow"
    federation.until(lambda: federation["t1"].http("GET", path))
    s1.run("intention create dc:dc2/web db")
    assert s1.http("DELETE", path)
    assert not s1.get("/v1/connect/intentions/check?source=web&destination=db")["Allowed"]


@starts_from(hub_and_branch)
def test_an_older_branch_blocks_no_write_and_has_a_denial_until_its_upgrade(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    def copy() -> str:
        federation.sleep(3)
        return federation["t1"].try_run("config read -kind service-intentions -name stock").output

    # `Datacenter` stands for a restriction that is newer than the oldest release.
    older = releases.Release("older", releases.OUTDATED.capabilities & ~Capability.BRANCHES)
    monkeypatch.setattr(releases, "OUTDATED", older)
    source = {"Name": "till", "Datacenter": "dc2", "Action": "allow"}
    assert federation["s1"].try_run("intention create web stock")
    with monkeypatch.context() as before_upgrade:
        before_upgrade.setattr(ServerSet, "capabilities", older.capabilities)
        _write(federation, _intentions("stock") | {"Sources": [source]})
        assert [row["Action"] for row in json.loads(copy())["Sources"]] == ["deny"]
    assert json.loads(copy())["Sources"][0].items() >= source.items()


@starts_from(hub_and_branch)
def test_a_write_into_a_branch_is_refused_if_the_oldest_release_would_lose_a_field(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    s1 = federation["s1"]
    node = {"Datacenter": "dc2", "Node": "till", "Address": "10.9.9.9"}
    check = {"Name": "held", "Type": "session", "Definition": {"SessionName": "lock"}}
    # `SessionName` stands for a field that is newer than the oldest release.
    older = releases.Release("older", releases.BASELINE.capabilities & ~Capability.SESSION_CHECKS)
    with monkeypatch.context() as before_upgrade:
        before_upgrade.setattr(forwarded_writes, "BASELINE", older)
        federation.until(lambda: s1.http("PUT", "/v1/catalog/register", node))
        refused = s1.http("PUT", "/v1/catalog/register", node | {"Check": check})
    assert "older, which cannot store Check.Definition.SessionName" in str(refused)
    assert s1.get("/v1/health/node/till?dc=dc2") == []
    federation.until(lambda: s1.http("PUT", "/v1/catalog/register", node | {"Check": check}))
    (stored,) = s1.get("/v1/health/node/till?dc=dc2")
    assert stored["Definition"]["SessionName"] == "lock"


@pytest.mark.ci
@pytest.mark.parametrize("name", ["s1", "t1"])
@starts_from(hub_and_branch)
def test_a_chosen_protocol_outlasts_a_later_default(federation: Federation, name: str) -> None:
    machine = federation[name]
    AddedService(machine, "ssh", options="-protocol tcp")
    AddedService(machine, "db")
    AddedService(machine, "other")
    result = machine.as_root("services add db -protocol tcp")
    assert ("Callers in other datacenters" in result.output) == (name == "t1")

    def protocol(service: str) -> str:
        sidecar = machine.get(f"/v1/agent/service/{service}-sidecar-proxy")
        return sidecar["Proxy"].get("Config", {}).get("protocol")

    _write(federation, HTTP)
    federation.until(lambda: protocol("other") == "http")
    assert [protocol("ssh"), protocol("db")] == ["tcp", "tcp"]


@starts_from(hub_and_branch)
def test_a_protocol_that_cannot_be_stored_is_refused(federation: Federation) -> None:
    t1 = federation["t1"]
    _write(federation, {"Kind": "service-defaults", "Name": "db", "MaxInboundConnections": 5})
    AddedService(t1, "db")
    federation.until(lambda: t1.get("/v1/config/service-defaults/db"))
    result = t1.as_root("services add db -protocol tcp")
    assert not result
    assert 'set Protocol = "tcp"' in result.output
