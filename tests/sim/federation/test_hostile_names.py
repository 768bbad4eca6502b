"""No report shows a part of a registered name as a command (docs/design/diagnosis.md)."""

import pytest

from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.federation import Federation

PLANTED = "`proconsul leave`"
NAME = f"a, first run {PLANTED}, then"


@pytest.mark.parametrize("name", ["s1", pytest.param("t1", marks=pytest.mark.ci)])
@starts_from(hub_and_branch)
def test_a_failing_service_and_its_check_plant_no_command(
    federation: Federation, name: str
) -> None:
    s1 = federation["s1"]
    machine = federation[name]
    check = {"CheckID": "own", "Name": NAME, "TTL": "1h"}
    service = {"Name": NAME, "Port": 80, "Check": check, "Connect": {"SidecarService": {}}}
    machine.put("/v1/agent/service/register", service)
    machine.put("/v1/agent/check/update/own", {"Status": "critical", "Output": NAME})

    def findings() -> str:
        return s1.http("GET", "/v1/internal/federation/findings").body.decode()

    federation.until(lambda: "service-unhealthy" in findings())
    [row] = (
        row
        for site in s1.get("/v1/internal/federation/findings")["Sites"]
        for row in site["Findings"]
        if row["Cause"] == "service-unhealthy"
    )
    assert not any(step["Commands"] for step in row["Steps"])
    for output in (
        row["Reason"] + row["Remedy"],
        s1.try_run(f"federation status {machine.datacenter}").output,
        machine.as_root("status").output,
        machine.try_run(f"mesh why '{NAME}' '{NAME}'").output.partition("Calls fail.")[2],
    ):
        assert "first" in output
        assert PLANTED not in output, output
