"""Who did what: the history of changes in whole federations (docs/design/diagnosis.md)."""

import json
from typing import Any

import pytest

from proconsul.domain.acl.people import description_of
from proconsul.domain.acl.types import TOKEN_ANONYMOUS_ID
from proconsul.domain.diagnosis.call_outcomes import CallOutcome
from tests.sim.federation.layouts import (
    client_in_secondary,
    only_primary,
    starts_from,
    three_servers,
)
from tests.sim.federation.test_site_findings import token_with
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

HISTORY = "/v1/internal/federation/history"
SECRET = "correct-horse-battery-staple"
ADMINISTERS = (
    'acl = "write"\noperator = "write"\nservice_prefix "" { policy = "write" intentions = "write" }'
)


def person(machine: Machine, name: str, rules: str = ADMINISTERS) -> str:
    machine.put("/v1/acl/policy", {"Name": name, "Rules": rules})
    token = {"Policies": [{"Name": name}], "Description": description_of(name)}
    return str(machine.put("/v1/acl/token", token)["SecretID"])


def changes(machine: Machine, token: str | None = None, **wanted: str) -> list[Any]:
    rows = machine.get(HISTORY, token)["Changes"]
    return [row for row in rows if wanted.items() <= row.items()]


def write(machine: Machine, path: str, body: Any, token: str | None = None) -> Any:
    response = machine.http("PUT", path, body, token=token)
    assert response.status == 200, response
    return json.loads(response.body)


def intentions(name: str, action: str) -> dict[str, Any]:
    return {
        "Kind": "service-intentions",
        "Name": name,
        "Sources": [{"Name": "web", "Action": action}],
    }


@starts_from(client_in_secondary)
def test_a_change_has_its_author_and_its_difference_wherever_it_was_sent(
    federation: Federation,
) -> None:
    s1, t1, c2 = federation.machines.values()
    ada = person(s1, "ada")
    federation.sleep(5)
    write(s1, "/v1/config", intentions("db", "allow"))
    write(c2, "/v1/connect/intentions/exact?source=web&destination=db", {"Action": "deny"}, ada)
    write(c2, "/v1/config", intentions("db", "deny"), ada)
    created, changed = changes(s1, Name="db")
    assert (created["Author"][:10], created["Summary"]) == (
        "the token ",
        "created the service-intentions db",
    )
    assert (changed["Author"], changed["Difference"]) == (
        "ada",
        ["- sources: name=web action=allow", "+ sources: name=web action=deny"],
    )
    assert "ada changed the service-intentions db" in s1.run("federation history")
    assert not changes(t1, Name="db"), "replication is no change"
    assert c2.get(f"{HISTORY}?kind=service-intentions")["Changes"][-1] == changed

    s1.run("machines revoke -force dc2/c2", token=ada)
    (revocation,) = changes(s1, Action="Machines.Revoke") + changes(t1, Action="Machines.Revoke")
    assert revocation["Author"] == "ada"
    assert any("op=revoke" in line and "node=c2" in line for line in revocation["Difference"])
    assert changes(s1, Action="Invitation.Create")
    assert any("node=c2" in row["Summary"] for row in changes(s1, Action="Invitation.Redeem"))


@starts_from(only_primary)
def test_no_secret_and_no_hidden_field_enters_an_entry(federation: Federation) -> None:
    s1 = federation["s1"]
    ada = person(s1, "ada")
    other = write(s1, "/v1/acl/token", {})
    for value in (SECRET, SECRET[::-1]):
        entry = {
            "Kind": "proxy-defaults",
            "Name": "global",
            "Config": {value: value},
            "Meta": {"a": value},
        }
        write(s1, "/v1/config", entry, ada)
    policy = write(s1, "/v1/acl/policy", {"Name": "p"}, ada)
    rules = f'key "{SECRET}" {{ policy = "read" }}'
    write(s1, f"/v1/acl/policy/{policy['ID']}", {"Name": "p", "Rules": rules}, ada)
    write(s1, "/v1/acl/token", {"Description": f"like {other['SecretID']} and {ada}"}, ada)
    write(s1, "/v1/config", {"Kind": "service-defaults", "Name": other["SecretID"]}, ada)
    s1.http("DELETE", f"/v1/acl/token/{other['SecretID']}", token=ada)
    shown = json.dumps(changes(s1))
    for secret in (SECRET, SECRET[::-1], ada, other["SecretID"]):
        assert secret not in shown
    assert changes(s1, Name="p")[-1]["Difference"] == ["~ rules changed, and is not shown"]
    assert "~ config changed, and is not shown" in changes(s1, Name="global")[-1]["Difference"]
    assert "like <hidden> and <hidden>" in shown


@starts_from(only_primary)
def test_a_reader_sees_only_the_changes_of_objects_that_it_may_read(federation: Federation) -> None:
    s1 = federation["s1"]
    reads_till = 'service "till" { policy = "read" }\n'
    reader = token_with(s1, "reader", reads_till + 'operator = "read"')
    pipeline = token_with(s1, "pipeline", reads_till)
    for name in ("till", "payroll"):
        write(s1, "/v1/config", intentions(name, "allow"))
    (seen,) = changes(s1, reader)
    assert (seen["Name"], seen["Author"]) == ("till", f"the token {seen['Accessor']}")
    assert s1.http("GET", HISTORY, token=pipeline).status == 403
    report = s1.get(f"{HISTORY}?kind=service-intentions", pipeline)
    assert (report["Changes"], report["Sites"]) == ([seen], [])
    assert s1.get(f"{HISTORY}?kind=token", pipeline)["Changes"] == []


@starts_from(only_primary)
def test_a_stranger_reads_no_changes_even_of_objects_that_are_public(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    write(s1, "/v1/config", intentions("db", "allow"), person(s1, "ada"))
    s1.put("/v1/acl/policy", {"Name": "dns", "Rules": 'service_prefix "" { policy = "read" }'})
    s1.put(f"/v1/acl/token/{TOKEN_ANONYMOUS_ID}", {"Policies": [{"Name": "dns"}]})
    for secret in "", "anonymous":
        assert s1.http("GET", f"{HISTORY}?kind=service-intentions", token=secret).status == 403


@starts_from(only_primary)
def test_certificates_calls_and_refusals_are_recorded_only_for_people(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    rules = 'service "admin" { policy = "write" }'
    workload = token_with(s1, "workload", rules)
    ada = person(s1, "ada", rules)
    before = len(changes(s1))
    for token in (workload, ada):
        s1.get("/v1/agent/connect/ca/leaf/admin?target=ssh.shop7", token)
        for _ in range(5):
            assert (
                s1.http("PUT", "/v1/config", intentions("db", "allow"), token=token).status == 403
            )
    s1.put("/v1/kv/key", "value")
    s1.put("/v1/catalog/register", {"Node": "n", "Address": "10.2.9.9"})
    # In virtual time, they may happen at the same moment.
    call, certificate, refusal = sorted(changes(s1)[before:], key=lambda row: row["Summary"])
    assert {row["Author"] for row in (certificate, call, refusal)} == {"ada"}
    assert certificate["Summary"].startswith("got a certificate for admin: serial_number=")
    assert call["Summary"] == 'dialled "ssh.shop7" as admin [the client\'s own word]'
    assert refusal["Summary"].startswith(
        "was refused ConfigEntry.Apply: op=upsert kind=service-intentions"
    )


@starts_from(only_primary)
def test_a_call_has_its_outcome_and_is_found_by_its_person(federation: Federation) -> None:
    s1 = federation["s1"]
    ada, bob = (s1.run(f"people add -role dial {name}").split()[0] for name in ("ada", "bob"))
    leaf = "/v1/agent/connect/ca/leaf"
    for outcome in CallOutcome:
        s1.get(f"{leaf}/people?target=plc.f1&outcome={outcome}", ada)
    assert s1.http("GET", f"{leaf}/admin?target=plc.f1&outcome=connected", token=ada).status == 403
    assert s1.http("GET", f"{leaf}/people?target=plc.f1&outcome=won", token=ada).status == 400
    s1.get(f"{leaf}/people?target=till.f1&outcome=connected", bob)
    report = s1.get(f"{HISTORY}?person=Ada")
    assert ({row["Person"] for row in report["Changes"]}, report["Sites"]) == ({"ada"}, [])
    calls = [row for row in report["Changes"] if row["Action"] == "Federation.ReportDial"]
    assert [(row["Outcome"], row["Summary"].partition(" [")[0]) for row in calls] == [
        ("success", 'connected to "plc.f1" as people'),
        ("denied", 'was refused a call to "plc.f1" as people'),
        ("failure", 'could not reach "plc.f1" as people'),
        ("success", 'forwarded a port to "plc.f1" as people'),
        ("denied", 'was refused a call to "plc.f1" as admin'),
    ]
    printed = s1.run("federation history -person bob")
    assert 'bob connected to "till.f1"' in printed
    assert "ada" not in printed.split()
    assert "`proconsul people connections -person bob`" in printed
    printed = s1.run("federation history -person bo")
    assert "shows no change, sign-in or call by bo." in printed
    assert "`proconsul people connections -person bo`" in printed
    for query in "person=the+servers", "person=ada&site=dc2":
        assert s1.http("GET", f"{HISTORY}?{query}").status == 400


@pytest.mark.ci
@starts_from(client_in_secondary)
def test_routine_lines_are_hidden_but_no_first_certificate_and_no_expiry(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    ada = s1.run("people add -role dial -expires 1m ada").split()[0]
    for _ in range(3):
        s1.get("/v1/agent/connect/ca/leaf/people?renew", ada)
        federation.sleep(15)
    federation.sleep(30)
    short = s1.run("federation history")
    whole = s1.run("federation history -all")
    assert [text.count("op=add-signer") for text in (short, whole)] == [0, 1]
    assert short.count("got a certificate") == 1 < whole.count("got a certificate")
    assert "op=remove-person person=ada" in short
    routine = [row for row in changes(s1) if row["IsRoutine"]]
    assert f"Routine changes are hidden ({len(routine)})" in short
    assert "Routine" not in whole


@starts_from(client_in_secondary)
def test_a_local_token_is_a_stranger_to_the_history_of_the_primary(federation: Federation) -> None:
    t1 = federation["t1"]
    local = t1.put("/v1/acl/token", {"Local": True})["SecretID"]
    assert t1.http("GET", f"{HISTORY}?kind=service-intentions", token=local).status == 403


@pytest.mark.ci
@starts_from(three_servers)
def test_changes_outlive_their_leader_and_a_power_cut(federation: Federation) -> None:
    federation.sleep(20)
    servers = federation.of("dc1")
    peers = servers[0].get("/v1/operator/raft/configuration")["Servers"]
    leader = federation[next(row["Node"] for row in peers if row["Leader"])]
    write(leader, "/v1/config", intentions("db", "allow"))
    federation.sleep(3)
    leader.power_off()
    federation.sleep(6)
    survivors = [server for server in servers if server is not leader]
    for server in survivors:
        server.power_off()
    for server in survivors:
        server.power_on()
    federation.sleep(30)
    assert [len(changes(server, Name="db")) for server in survivors] == [1, 1]


@pytest.mark.ci
@starts_from(client_in_secondary)
def test_a_conflict_in_config_apply_names_the_author_of_the_other_change(
    federation: Federation,
) -> None:
    s1, _, c2 = federation.machines.values()
    pipeline = token_with(s1, "pipeline", 'service "db" { policy = "write" intentions = "write" }')
    ada = person(s1, "ada")
    folder = federation.directory / "policy"
    folder.mkdir()
    (folder / "db.json").write_text(json.dumps(intentions("db", "allow")))
    s1.run(f"config apply {folder}", token=pipeline)
    write(s1, "/v1/config", intentions("db", "deny"), ada)
    for machine in (s1, c2):
        result = machine.try_run(f"config apply {folder}", token=pipeline)
        assert "(last recorded change: by ada at 20" in result.output


@pytest.mark.ci
@starts_from(client_in_secondary)
def test_a_promotion_and_a_removal_have_their_author(federation: Federation) -> None:
    s1, t1, _ = federation.machines.values()
    ada = person(s1, "ada")
    federation.sleep(5)
    t1.run("federation promote dc2", token=ada)
    assert [row["Author"] for row in changes(s1, Action="Federation.Promote")] == ["ada"]
    assert "+ op=promote datacenter=dc2" in str(changes(s1))
    s1.power_off()
    federation.sleep(60)
    t1.run("federation remove -force dc1", token=ada)
    (removal,) = changes(t1, Action="Federation.Remove")
    assert (removal["Author"], removal["Difference"][0]) == ("ada", "+ op=remove datacenter=dc1")


@pytest.mark.ci
@starts_from(only_primary)
def test_a_restore_does_not_rewind_the_changes(federation: Federation) -> None:
    s1 = federation["s1"]
    snapshot = s1.http("GET", "/v1/snapshot").body
    write(s1, "/v1/config", intentions("db", "allow"))
    assert s1.http("PUT", "/v1/snapshot", snapshot).status == 200
    federation.sleep(3)
    s1.restart()
    federation.sleep(20)
    assert s1.http("GET", "/v1/config/service-intentions/db").status == 404
    assert len(changes(s1, Name="db")) == 1
