"""Findings about a configuration that works today: unknown datacenters in intentions, and one gateway."""

from pathlib import Path

import pytest

from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

ENTRY = """Kind = "service-intentions"
Name = "orders"
Sources = [
  { Name = "till", Datacenter = "%s", Action = "allow" },
  { Name = "till", Datacenter = "dc2", Action = "allow" },
  { Name = "scanner", Datacenter = "@branches", Action = "allow" },
]
"""


def findings(machine: Machine, cause: str) -> list[str]:
    (site,) = machine.get(f"/v1/internal/federation/findings?site={machine.datacenter}")["Sites"]
    return [row["Reason"] for row in site["Findings"] if row["Cause"] == cause]


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_each_command_that_writes_an_intention_warns_of_an_unknown_datacenter(
    federation: Federation, tmp_path: Path
) -> None:
    s1 = federation["s1"]
    entry = tmp_path / "orders.hcl"
    entry.write_text(ENTRY % "dc1")
    assert "Warning" not in s1.run(f"config apply {tmp_path}")
    entry.write_text(ENTRY % "dc11")
    assert "No datacenter dc11 is known" in s1.run(f"config apply {tmp_path}")
    assert "No datacenter dc11 is known" in s1.run(f"config write {entry}")
    assert "No datacenter dc12 is known" in s1.run("intention create -deny dc:dc12/till stock")


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_the_primary_reports_an_unknown_datacenter_until_it_is_invited(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    for name in ("dc1", "dc2", "dc11"):
        s1.run(f"intention create dc:{name}/till orders")
    assert findings(s1, "intention-datacenter") == [
        "intentions name services in dc11, but no such datacenter is a member or invited"
    ]
    status = s1.status()
    assert status
    assert "dc11" in status.output
    assert "dc11" not in federation["t1"].status().output
    federation.invite("dc11", "-role server,gateway")
    assert findings(s1, "intention-datacenter") == []


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_a_hub_with_three_servers_gets_a_note_until_it_has_a_second_gateway(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    assert findings(s1, "single-gateway") == []
    federation.add_datacenter("dc1", s2="server", s3="server")
    (reason,) = findings(s1, "single-gateway")
    assert "s1" in reason
    assert "NOTE (single-gateway)" in federation.until(s1.status).output
    federation.add_datacenter("dc1", g1="gateway")
    assert findings(s1, "single-gateway") == []
