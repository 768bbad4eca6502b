"""What the commands tell an operator about groups of datacenters (docs/design/branches.md)."""

import json
from functools import partial
from typing import Any

import pytest

from tests.sim.federation.layouts import member_and_branch, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.groups import group_entry
from tests.support.simulation.machine import Machine

pytestmark = starts_from(member_and_branch)


def warning_of(machine: Machine, **fields: Any) -> str:
    response = machine.http("PUT", "/v1/config", group_entry(**fields))
    assert response.status == 200, response.body
    return response.headers.get("X-Proconsul-Warning", "")


def test_a_write_warns_of_unknown_members(federation: Federation) -> None:
    c1 = federation["c1"]
    assert "No datacenter dc9 is known" in warning_of(c1, Datacenters=["dc1", "dc9"])
    assert not warning_of(c1, Datacenters=["*", "DC2", "dc3"], BranchServices=["web"])


@pytest.mark.ci
def test_confining_a_named_member_stops_neither_a_directory_nor_replication(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    directory = federation.directory / "entries"
    directory.mkdir()
    (directory / "eu.json").write_text(json.dumps(group_entry(Datacenters=["dc1", "dc2"])))
    s1.run(f"config apply {directory}")
    federation.confine("dc2")
    assert "the group eu gets nothing from dc2" in s1.status().output
    s1.run(f"config apply {directory}")
    (directory / "a.json").write_text(json.dumps({"Kind": "service-defaults", "Name": "a"}))
    s1.run(f"config apply {directory}")
    (v1,) = federation.add_datacenter("dc4", v1="server,gateway")
    for machine in (v1, federation["t1"]):
        copy = federation.until(partial(machine.get, "/v1/config/datacenter-group/eu"))
        assert copy["Datacenters"] == ["dc1", "dc2"]


def test_lists_name_the_members_that_they_lack(federation: Federation) -> None:
    s1 = federation["s1"]
    s1.put("/v1/config", group_entry(Datacenters=["dc1", "dc9"]))
    for command in ("nodes", "nodes -service consul", "services", "services -node s1"):
        result = s1.try_run(f"catalog {command} -datacenter eu")
        assert result, result.output
        assert "no current response from dc9" in result.output
        assert "dc9" not in result.stdout
    s1.put("/v1/config", group_entry())
    assert "Warning" not in s1.run("catalog nodes -datacenter eu")


def test_services_add_refuses_a_group_but_not_a_future_datacenter(federation: Federation) -> None:
    s1 = federation["s1"]
    s1.put("/v1/config", group_entry())
    refused = s1.as_root("services add report -upstream db.eu:5000", s1.token)
    assert not refused
    assert "eu is a group of datacenters" in refused.output
    assert "report" not in s1.get("/v1/agent/services")
    accepted = s1.as_root("services add report -upstream db.dc9:5000 -dry-run")
    assert accepted, accepted.output
    assert "dc9 is not known here yet" in accepted.output


def test_a_removal_lists_the_entries_that_name_the_datacenter(federation: Federation) -> None:
    s1 = federation["s1"]
    s1.put("/v1/config", group_entry(Datacenters=["dc1", "dc2"]))
    s1.put("/v1/config", group_entry(Name="everywhere"))
    entries = [
        {"Kind": "service-failover", "Name": "a", "Mode": "nearest", "Datacenters": ["dc2"]},
        {"Kind": "service-failover", "Name": "b", "Mode": "nearest", "Separate": ["dc2"]},
        {"Kind": "service-resolver", "Name": "c", "Failover": {"*": {"Datacenters": ["dc2"]}}},
        {"Kind": "service-resolver", "Name": "d", "Redirect": {"Datacenter": "dc2"}},
        {"Kind": "shared-keys", "Name": "k", "Prefix": "k/", "Datacenters": ["dc2"]},
    ]
    for entry in entries:
        s1.put("/v1/config", entry)
    output = s1.run("federation remove -dry-run dc2")
    assert [line.split()[:3] for line in output.splitlines() if "(all)" in line] == [
        ["datacenter-group", "eu", "Datacenters"],
        ["service-failover", "a", "Datacenters"],
        ["service-failover", "b", "Separate"],
        ["service-resolver", "c", "Failover"],
        ["service-resolver", "d", "Redirect"],
        ["shared-keys", "k", "Datacenters"],
    ]


def test_the_status_reports_a_member_that_is_neither_known_nor_invited(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    s1.put("/v1/config", group_entry(Datacenters=["*", "dc3", "dc4"], BranchServices=["web"]))
    assert "the group eu names dc4, but no such datacenter" in s1.status().output
    federation.invite("dc4", "-branch")
    assert "group-member" not in s1.status().output


def test_commands_that_need_a_datacenter_say_that_the_name_is_a_group(
    federation: Federation,
) -> None:
    c1 = federation["c1"]
    c1.put("/v1/config", group_entry())
    assert b"eu is a group of datacenters" in c1.http("PUT", "/v1/session/create?dc=eu").body
    for command in ("federation status eu", "status eu"):
        result = c1.try_run(command)
        assert not result
        assert "eu is a group of datacenters" in result.output
    result = c1.try_run("lock -datacenter eu jobs true")
    assert "eu is a group of datacenters" in result.output
    assert "Waiting for" not in result.output
