"""What commands say and refuse about intentions that name the called site."""

import json
import re
import uuid
from pathlib import Path
from urllib.parse import urlencode

import pytest

from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.disconnects import disconnects_of
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.requests import entry_query
from proconsul.rpc import methods
from tests.sim.federation.layouts import hub_and_branch, member_and_branch, starts_from
from tests.sim.federation.test_advice_on_setup import findings
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.services import AddedService


def group(*members: str) -> dict[str, object]:
    return {"Kind": "datacenter-group", "Name": "eu", "Datacenters": list(members)}


def entry(service: str, caller: str, **fields: str) -> dict[str, object]:
    sources = [{"Name": caller, "Action": "allow", **fields}]
    return {"Kind": "service-intentions", "Name": service, "Sources": sources}


def write(path: Path, document: object) -> Path:
    path.write_text(json.dumps(document))
    return path


def refusal(machine: Machine, command: str) -> str:
    result = machine.try_run(command)
    assert not result, result.output
    return result.output


def remedy_in(output: str) -> str:
    (command,) = set(re.findall(r"`proconsul (intention create [^`]+)`", " ".join(output.split())))
    return command


def register(machine: Machine, service: str) -> None:
    body = {"Node": "device", "Address": "192.0.2.1", "Service": {"Service": service}}
    machine.put(f"/v1/catalog/register?dc={machine.datacenter}", body)


@starts_from(hub_and_branch)
def test_a_name_that_ends_in_a_site_is_refused_with_its_spelling(
    federation: Federation, tmp_path: Path
) -> None:
    s1 = federation["s1"]
    s1.put("/v1/config", group("dc2"))
    for command, spelling in {
        "intention create -deny contractor plc.dc2": "Write dc:dc2/plc.",
        "intention create -deny contractor plc@dc2": "Write dc:dc2/plc.",
        "intention create contractor.dc1 plc": "Write dc:dc1/contractor.",
        "intention create dc:dc1/contractor ssh.eu": "Write group:eu/ssh.",
        "intention create till.eu orders": "dc:MEMBER/till for each member of eu",
        "intention check dc:dc1/contractor plc.DC2": "Write dc:dc2/plc.",
        "intention create -deny web.acme.peer api": "peer:acme/web",
        "intention create -deny web api.acme.peer": "Only the intentions of acme decide",
        "intention disconnect web.acme.peer api": "peer:acme/web",
        "intention check web peer:acme/api": "Only the intentions of acme decide",
        "intention disconnect contractor plc.dc2": "Write dc:dc2/plc.",
        "intention delete contractor plc.dc2": "Write dc:dc2/plc.",
    }.items():
        assert spelling in refusal(s1, command)
    file = write(tmp_path / "plc.json", entry("plc.dc2", "contractor"))
    for command in (f"write {file}", f"diff {tmp_path}", f"apply {tmp_path}"):
        assert '"dc:dc2/plc from CALLER"' in refusal(s1, f"config {command}")
    write(file, entry("plc", "job "))
    assert 'write "job"' in refusal(s1, f"config diff {tmp_path}")
    assert s1.get("/v1/connect/intentions") == []

    s1.run("intention create v1.web db.example.com")
    s1.run("intention create peer:acme/web.dc2 db")
    register(federation["t1"], "plc.dc2")
    s1.run("intention create contractor plc.dc2")
    register(s1, "web.acme.peer")
    s1.run("intention create web.acme.peer api")
    assert s1.run("intention check web.acme.peer api").strip() == "Allowed"


@starts_from(hub_and_branch)
def test_stored_rules_that_match_nothing_are_reported_until_they_are_deleted(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    s1.put("/v1/config", entry("plc.dc2", "contractor"))
    row = ixn.Intention(str(uuid.uuid4()), source_name="job ", destination_name="db", action="deny")
    request = ixn.IntentionRequest(op=ixn.CREATE, intention=ixn.with_hash(ixn.completed(row)))
    s1.wait(server_of(s1).context.apply(MessageType.INTENTION, request), unit="agent")
    assert '"plc.dc2"' in findings(s1, "intention-dotted-name")[0]
    assert '"job "' in findings(s1, "intention-hidden-characters")[0]
    assert "intention-dotted-name" in s1.try_run("federation status").output
    assert '"job "' in s1.run("intention list")
    s1.run("intention create -replace -deny contractor plc.dc2")
    federation.until(lambda: len(federation["t1"].get("/v1/connect/intentions")) == 2)

    s1.run("intention delete contractor plc.dc2")
    s1.run(f"intention delete {row.id}")
    assert findings(s1, "intention-dotted-name") == []
    assert findings(s1, "intention-hidden-characters") == []


@starts_from(hub_and_branch)
def test_commands_list_the_sites_of_a_rule_and_a_branch_cannot_tell_for_others(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    s1.put("/v1/config", group("*"))
    assert "The group eu covers dc1." in s1.run("intention create dc:dc1/tech group:eu/ssh")
    s1.run("intention create -wait 30s dc:dc1/tech dc:dc2/plc")
    assert "Allowed" in t1.run("intention check dc:dc1/tech plc")
    assert "cannot tell" in refusal(t1, "intention check dc:dc1/tech dc:dc1/ssh")
    assert "Allowed" in s1.run("intention check tech dc:dc2/plc")
    for denied in ("dc:dc2/ssh", "plc"):
        assert "Denied" in refusal(s1, f"intention check tech {denied}")
    assert re.search(r"group:eu/ssh +9 +dc1\n", s1.run("intention list"))
    assert re.search(r"Sites: +dc1\n", s1.run("intention get dc:dc1/tech group:EU/ssh"))
    assert "dc:dc1/tech => group:eu/ssh (allow) in dc1" in s1.run("intention match ssh")
    assert "use -replace" in refusal(s1, "intention create -deny dc:dc1/tech dc:dc2/plc")

    warning = s1.run("intention create -deny tech plc")
    assert "dc:dc1/tech => dc:dc2/plc outranks tech => plc" in warning
    assert "remains" not in s1.run("intention delete tech plc")
    s1.run("intention delete -wait 30s dc:dc1/tech dc:dc2/plc")
    assert "Denied" in refusal(t1, "intention check dc:dc1/tech plc")
    assert "Allowed" in s1.run("intention check tech ssh")


@starts_from(hub_and_branch)
def test_a_denial_warns_of_exactly_the_rivals_that_beat_it(federation: Federation) -> None:
    s1 = federation["s1"]
    for name in "eu", "us":
        s1.put("/v1/config", group("dc1") | {"Name": name})
    s1.run("intention create tech group:eu/ssh")
    assert "outranks" not in s1.run("intention create -deny tech group:us/ssh")
    assert "Denied" in refusal(s1, "intention check tech ssh")
    s1.run("intention create dc:dc2/* dc:dc1/plc")
    assert "dc:dc2/* => dc:dc1/plc outranks dc:dc2/*" in s1.run(
        "intention create -deny dc:dc2/* plc"
    )
    assert "Allowed" in s1.run("intention check dc:dc2/till plc")


@starts_from(hub_and_branch)
def test_a_denial_that_would_not_hold_is_refused_and_a_stored_one_is_reported(
    federation: Federation, tmp_path: Path
) -> None:
    s1 = federation["s1"]
    s1.run("intention create dc:dc1/vendor plc dc:dc1/vendor hmi")
    denial = entry("*", "vendor", Action="deny", DestinationDatacenter="dc2")
    file = write(tmp_path / "all.json", denial)
    commands = (
        "intention create -deny vendor dc:dc2/*",
        f"config write {file}",
        f"config apply {tmp_path}",
    )
    (remedy,) = {
        remedy_in(refusal(s1, command)) for command in (*commands, f"config diff {tmp_path}")
    }
    assert remedy in s1.http("PUT", "/v1/config", denial).body.decode()
    dry_run = s1.run(remedy.replace("create", "create -dry-run"))
    assert "This denies dc:dc1/vendor => hmi in dc2." in dry_run
    assert len(s1.get("/v1/connect/intentions")) == 2
    s1.run(remedy)
    for service in "plc", "hmi":
        assert "Denied" in refusal(s1, f"intention check vendor dc:dc2/{service}")
        assert "Allowed" in s1.run(f"intention check vendor {service}")
    assert findings(s1, "denial-outranked") == []

    assert "overrides the denial vendor => dc:dc2/*" in s1.run("intention create vendor gate")
    assert "needs the denial vendor => dc:dc2/gate" in findings(s1, "denial-outranked")[0]
    federation.until(lambda: "gate" in federation["t1"].run("intention list"))
    s1.run("intention create -deny vendor dc:dc2/gate")
    assert findings(s1, "denial-outranked") == []


@starts_from(hub_and_branch)
def test_the_spelling_of_commands_is_refused_where_it_would_stay_a_name(
    federation: Federation, tmp_path: Path
) -> None:
    s1 = federation["s1"]
    documents = [entry(name, "tech") for name in ("dc:dc2/plc", "group:eu/plc")]
    for document in (*documents, entry("plc", "peer:acme/tech")):
        file = write(tmp_path / "plc.json", document)
        for command in f"write {file}", f"apply {tmp_path}":
            assert "would match nothing" in refusal(s1, f"config {command}")
    denial = {"SourceName": "group:eu/a", "DestinationName": "plc"}
    file = write(tmp_path / "plc.json", denial | {"Action": "deny"})
    assert "would match nothing" in refusal(s1, f"intention create -file {file}")
    assert s1.get("/v1/connect/intentions") == []


@starts_from(hub_and_branch)
def test_a_directory_keeps_the_sites_and_says_what_a_new_member_opens(
    federation: Federation, tmp_path: Path
) -> None:
    s1 = federation["s1"]
    policy = tmp_path / "policy"
    policy.mkdir()
    write(policy / "eu.json", group("*"))
    write(policy / "ssh.json", entry("ssh", "tech", DestinationGroup="eu"))
    for command in ("diff", "apply"):
        assert "The group eu covers dc1." in s1.try_run(f"config {command} {policy}").output
    assert "No differences" in s1.run(f"config diff {policy}")
    write(policy / "eu.json", group("*", "dc2"))
    for command in ("diff", "apply"):
        assert "allows tech => ssh in dc2" in s1.try_run(f"config {command} {policy}").output
    s1.run(f"config export -all {tmp_path / 'copy'}")
    (exported,) = (tmp_path / "copy").rglob("*/ssh.*")
    assert "DestinationGroup" in exported.read_text()
    assert "Type" not in exported.read_text()
    smaller = write(tmp_path / "eu.json", group("*"))
    assert "no longer allows tech => ssh in dc2" in s1.run(f"config write {smaller}")


@starts_from(member_and_branch)
def test_the_proposed_rule_repairs_any_denial_and_opens_no_other_call(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    s1.put("/v1/config", group("*", "dc3"))
    sites = ("dc1", "dc2", "dc3")
    calls = [
        {"source": f"dc:{origin}/web", "destination": f"dc:{target}/api"}
        for origin in sites
        for target in sites
    ]

    def allowed() -> list[dict[str, str]]:
        check = "/v1/connect/intentions/check?"
        return [call for call in calls if s1.get(check + urlencode(call))["Allowed"]]

    for sides in ("web api", "dc:dc1/* api", "branches:web group:eu/api", "dc:dc2/web dc:dc2/api"):
        s1.run(f"intention create -deny {sides}")
    for count, call in enumerate(calls, 1):
        rule = s1.get(f"/v1/internal/intentions/narrowest?{urlencode(call)}")
        s1.run(f"intention create -replace {rule['Source']} {rule['Destination']}")
        assert allowed() == calls[:count]


@pytest.mark.ci
@starts_from(member_and_branch)
def test_the_remedies_of_status_and_mesh_why_repair_the_call_in_one_site(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    member = AddedService(federation["t1"], "plc")
    branch = AddedService(federation["u1"], "plc")
    office = AddedService(s1, "office", ["plc.dc2", "plc.dc3"])
    s1.put("/v1/config", group("dc2", "dc3"))
    s1.run("intention create -wait 30s -deny dc:dc1/office group:eu/plc")

    def why() -> str:
        return s1.try_run("mesh why office plc.dc3").output

    federation.until(lambda: "dc:dc1/office => group:eu/plc denies the call" in why())
    s1.run(remedy_in(why()))
    federation.until(lambda: office.calls(branch))
    assert "dc:dc1/office => dc:dc3/plc allows the call" in why()
    assert not office.calls(member)
    s1.run(remedy_in(s1.as_root("status").output))
    federation.until(lambda: office.calls(member))


@starts_from(member_and_branch)
def test_only_the_proxies_of_the_named_sites_get_a_request_to_disconnect(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    s1.put("/v1/config", group("dc1", "dc3"))

    def callers(name: str) -> list[str]:
        machine = federation[name]
        query = entry_query("mesh", "mesh", datacenter=machine.datacenter)
        found = machine.wait(machine.agent.rpc(methods.CONFIG_ENTRY_GET, query), unit="agent").entry
        requests = disconnects_of(found and found.meta, "plc")
        (listed,) = machine.get("/v1/config/mesh")
        assert disconnects_of(listed["Meta"], "plc") == requests, "built-in proxies get the same"
        return [request.source for request in requests]

    for sides in (
        "all plc",
        "two dc:dc2/plc",
        "three dc:dc3/*",
        "eu group:eu/plc",
        "two dc:dc1/plc",
    ):
        s1.run(f"intention disconnect -wait 30s {sides}")
    assert callers("s1") == ["all", "eu", "two"]
    assert callers("t1") == ["all", "two"]
    assert callers("u1") == ["all", "three", "eu"]
    (stored,) = s1.get("/v1/config/mesh")
    assert [row["Source"] for row in stored["SiteDisconnects"]] == ["two", "three", "eu", "two"]
    assert not {"Meta", "SiteDisconnects"} & s1.get("/v1/config/mesh/mesh").keys()
    s1.put("/v1/config", {"Kind": "mesh", "SiteDisconnects": []})
    assert callers("s1") == ["all"]
    assert "no group us" in refusal(s1, "intention disconnect web group:us/plc")
    assert "no datacenter dc9" in refusal(s1, "intention disconnect web dc:dc9/plc")
