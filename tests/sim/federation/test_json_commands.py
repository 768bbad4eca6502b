"""With `-format json`, each of our own commands prints one JSON document, and nothing else on that stream."""

import json
import re
import shutil
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from tests.sim.federation.layouts import (
    client_in_secondary,
    only_primary,
    starts_from,
    three_servers,
)
from tests.sim.federation.test_replaced_machines import add, await_row, invite, set_up
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService
from tests.unit.cli.test_one_spelling import OWN

TESTS = Path(__file__).resolve().parents[2]
ELSEWHERE = {
    "dev": "smoke/test_federation_on_loopback.py",
    "federation test-alerts": "sim/federation/test_alerts.py",
    "migrate check": "unit/migration/test_migrate_findings.py",
    "reset": "sim/federation/test_machine_reset.py",
    "services firewall": "unit/host/firewall/test_callers.py",
    "services move": "sim/federation/test_external_services.py",
    "services publish": "unit/publishing/test_publish_commands.py",
    "services unpublish": "unit/publishing/test_publish_commands.py",
}
"""The commands that need more than these simulations, and the files that read their JSON."""


def document(machine: Machine, command: str, *, as_root: bool = False) -> Any:
    """Runs a command, and returns its standard output, which must be one document."""
    run = machine.as_root if as_root else machine.try_run
    result = run(f"{command} -format json")
    assert result.stdout, result.output
    return json.loads(result.stdout)


def test_every_command_of_our_own_is_run_for_its_document() -> None:
    lines = re.findall(r'document\(\s*\w+, f?"([^"]+)"', Path(__file__).read_text(encoding="utf-8"))
    tested = {name for name in OWN for line in lines if f"{line} ".startswith(f"{name} ")}
    assert {*OWN} - tested == {*ELSEWHERE}
    for path in ELSEWHERE.values():
        assert "-format=json" in (TESTS / path).read_text(encoding="utf-8")


@pytest.mark.ci
@starts_from(client_in_secondary)
def test_the_commands_for_sites_and_machines(federation: Federation) -> None:
    s1, t1, _ = federation.machines.values()
    invitation = document(s1, "federation invite -role client dc1")
    assert invitation["Line"].startswith("proconsul")
    assert invitation["ID"] in [row["ID"] for row in document(s1, "federation invitations")]
    assert document(s1, f"federation revoke {invitation['ID']}") == {"ID": invitation["ID"]}
    granted = document(s1, "machines grant dc1/s1 web api")
    assert granted == {"Node": "dc1/s1", "Services": ["api", "web"]}
    assert document(s1, "machines withdraw dc1/s1 web")["Services"] == ["api"]
    s1.run("machines grant -devices 192.0.2.0/24 dc1/s1")
    assert document(s1, "machines devices dc1")["Networks"] == {"s1": ["192.0.2.0/24"]}
    assert "c2" in [row["Node"] for row in document(s1, "machines list")["Machines"]]
    assert "c2" in str(document(s1, "machines revoke dc2/c2"))
    assert document(s1, "federation promote -dry-run dc2")["Target"] == "dc2"
    assert document(s1, "federation conflicts") == []
    assert document(t1, "federation follow-primary") == {"Changed": False}
    assert document(s1, "federation relays dc1")["Relays"] == ["dc1"]
    assert document(s1, "federation site -spoke dc2")[0]["Route"] == "spoke"
    assert document(s1, "federation status")["Datacenter"] == "dc1"
    assert document(s1, "federation status -matrix")["Links"]
    assert document(s1, "federation status dc2")["Sites"][0]["Name"] == "dc2"
    assert document(s1, "federation history dc2")["Sites"][0]["Name"] == "dc2"
    assert document(s1, "federation what-if dc2")["Verdict"]
    assert "dc2" in str(document(s1, "federation confine -dry-run dc2"))
    assert "dc2" in str(document(s1, "federation remove -dry-run dc2"))
    assert document(s1, "mesh why dc:dc1 dc:dc2")["Verdict"] == "works"
    assert document(s1, "mesh scrape-config")["scrape_configs"][0]["job_name"] == "proconsul-mesh"
    assert document(s1, "acl viewer ada")["SecretID"]
    assert "people-dial" in document(s1, "people roles")
    assert document(s1, "people restrict people")["Restricted"] == ["people"]
    assert document(s1, "people add ada")["SecretID"]
    assert document(s1, "people list")["People"][0]["Roles"] == ["people-read"]
    assert document(s1, "people connections")["Connections"] == []
    assert document(s1, "people remove ada")["Person"]["Active"] == 1
    assert "s1" in str(document(s1, "certificates"))
    assert document(s1, "tls ca status")["Phase"] == "stable"
    assert len(document(s1, "tls ca rotate -detach")["Roots"]) == 2


@pytest.mark.ci
@starts_from(only_primary)
def test_the_commands_for_services(federation: Federation) -> None:
    s1 = federation["s1"]
    AddedService(s1, "api", options="-protocol http")
    s1.run("machines grant dc1/s1 web")
    options = "web -port 3000 -upstream api:9000"
    files = document(s1, f"services add -dry-run {options}", as_root=True)["Files"]
    assert "service-web.json" in [Path(path).name for path in files]
    added = document(s1, f"services add {options}", as_root=True)
    assert [row["Address"] for row in added["Upstreams"]] == ["127.0.0.1:9000"]
    assert added["SidecarCommand"][1:3] == ["connect", "envoy"]
    assert "web" in [row["ID"] for row in document(s1, "services list", as_root=True)]
    assert "api" in str(document(s1, "services names", as_root=True))
    assert "Service api" in [row["Subject"] for row in document(s1, "status", as_root=True)]
    assert "Calls" in document(s1, "mesh top")
    requested = document(s1, "intention disconnect web api")
    assert (requested["Source"], requested["Arrival"]["Pending"]) == ("web", [])
    assert document(s1, "services remove web", as_root=True) == {"Service": "web"}
    s1.run("config write " + _exports(federation))
    assert document(s1, "services unexport -name api -consumer-peers acme")["Peers"] == ["acme"]

    federation.until(lambda: s1.get("/v1/health/connect/api?passing"))
    # Simulated proxies have no admin interface.
    with mock.patch("proconsul.host.drain.maintenance._running_envoy", return_value=None):
        drained = document(s1, "services drain -force api", as_root=True)
        assert drained == {"Service": "api", "Drained": True}
        assert document(s1, "services undrain api", as_root=True)["Drained"] is False

    folder = federation.directory / "policy"
    assert document(s1, f"config export -all {folder}")["Written"]
    (folder / "db.hcl").write_text('Kind = "service-defaults"\nName = "db"')
    changes = document(s1, f"config diff {folder}")["Changes"]
    assert [(row["Action"], row["Name"]) for row in changes] == [("create", "db")]
    assert document(s1, f"config apply {folder}")["Changes"] == changes


def _exports(federation: Federation) -> str:
    services = [{"Name": "api", "Consumers": [{"Peer": "acme"}]}]
    path = federation.directory / "exports.json"
    path.write_text(
        json.dumps({"Kind": "exported-services", "Name": "default", "Services": services})
    )
    return str(path)


@pytest.mark.nightly
@starts_from(client_in_secondary)
def test_the_commands_that_set_a_machine_up(federation: Federation) -> None:
    s1, _, c2 = federation.machines.values()
    add(c2, "till -port 8080")
    await_row(s1, c2, "till")
    c2.lose_disk()
    line, _ = invite(c2)
    c2.is_on = True
    plan = document(c2, f"setup -dry-run -join {line} -address {c2.address}", as_root=True)
    assert plan["DryRun"]
    assert any("agent.hcl" in step for step in plan["Steps"])
    assert line not in str(plan)
    set_up(c2, line)
    assert document(c2, "setup", as_root=True)["Commands"][0][1] == "agent"
    for option in ("-dry-run", ""):
        (service,) = document(c2, f"services restore {option}", as_root=True)["Services"]
        assert service["ID"] == "till"
    output = federation.directory / "others"
    assert document(s1, f"setup -dry-run -server a=10.0.0.1 -output {output}")["Steps"]
    assert document(s1, f"setup -server a=10.0.0.1 -output {output}")["Nodes"] == ["a"]


@pytest.mark.nightly
@starts_from(three_servers)
def test_the_commands_for_backups_and_recoveries(federation: Federation) -> None:
    s1, s2, s3 = federation.servers("dc1")
    assert Path(document(s1, "acl recover", as_root=True)["File"]).is_file()
    folder = federation.directory / "snapshots"
    folder.mkdir()
    schedule = {"snapshot_agent": {"local_storage": {"path": str(folder)}}}
    leader = federation.leader("dc1")
    (leader.config / "snapshots.json").write_text(json.dumps(schedule))
    leader.run("reload")
    federation.until(lambda: "Taken" in leader.try_run("snapshot status").output)
    (saved,) = document(s1, f"snapshot list {folder}")
    assert document(s1, "snapshot status")["Last"]["Location"] == saved["Location"]

    s3.power_off()
    s2.stop("agent")
    entry = document(s2, f"operator raft skip-entry -data-dir {s2.data} -index 5")
    assert (entry["Index"], entry["Copy"]) == (5, None)
    copy = shutil.copytree(s2.data, s2.directory / "copy")
    request = document(s2, f"operator raft move -to {copy}")["Request"]
    receipt = document(s2, f"operator raft move -from {s2.data} -request {request}")["Receipt"]
    assert document(s2, f"operator raft move -to {copy} -receipt {receipt}")["Directory"] == str(
        copy
    )

    s2.power_off()
    federation.sleep(30)
    for option in ("-dry-run", ""):
        compared = document(s1, f"operator raft recover {option}", as_root=True)["Servers"]
        assert [row["Name"] for row in compared] == ["s1", "s2", "s3"]
