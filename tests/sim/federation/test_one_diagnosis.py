"""One fault gives the same finding in `status`, `federation status`, `mesh why`, the path test and `setup`.

The tests type the recommended commands without a token, as root would on that machine.
"""

import json
import re
from typing import Any

import pytest

from tests.sim.federation.layouts import client_in_secondary, only_primary, starts_from
from tests.support.simulation.administration import verdict_of_setup
from tests.support.simulation.commands import Result
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService
from tests.support.status_json import route_in

pytestmark = pytest.mark.ci

NOWHERE = "203.0.113.9"


def web_calls_api_in_the_primary(federation: Federation) -> None:
    client_in_secondary(federation)
    federation["s1"].run("intention create web api")
    api = AddedService(federation["s1"], "api")
    for name in ("c2", "t1"):
        web = AddedService(federation[name], "web", ["api"])
    federation.until(lambda: web.calls(api, "api") and federation["c2"].as_root("status"))


def rows_of(machine: Machine) -> dict[str, dict[str, str]]:
    return {
        row["Subject"]: row for row in json.loads(machine.as_root("status -format json").output)
    }


def advice_of(machine: Machine) -> list[str]:
    output = machine.as_root("status").output
    return [" ".join(item.split()) for item in re.split(r"\n\d+\. ", output)[1:]]


def type_command(machine: Machine, advice: str, command: str = "") -> Result:
    return machine.try_run(re.findall(f"`proconsul ({command}[^`]*)`", advice)[0], token="")


def problems_of(machine: Machine, destination: str = "api") -> list[Any]:
    """Returns the problem of `mesh why` and of the path test, with only the token of the caller."""
    token = (machine.config / "tokens/service-web").read_text().strip()
    commands = (
        f"mesh why -format json web {destination}",
        f"mesh why -format json service:web service:{destination}",
    )
    return [json.loads(machine.try_run(line, token=token).output)["Problem"] for line in commands]


def causes_of(machine: Machine, destination: str = "api") -> set[str | None]:
    return {problem and problem["Cause"] for problem in problems_of(machine, destination)}


@starts_from(web_calls_api_in_the_primary)
def test_maintenance_is_named_at_both_ends_and_its_remedy_needs_no_token(
    federation: Federation,
) -> None:
    t1 = federation["t1"]
    c2 = federation["c2"]
    AddedService(c2, "db")
    for machine in (t1, c2):
        AddedService(machine, "web", ["db"])
    t1.run("intention create web db")
    c2.put("/v1/agent/service/register", {"Name": "cron"})
    federation.until(lambda: t1.as_root("status"))
    for options, cause in (
        ("", "node-maintenance"),
        ("-service db", "drained"),
        ("-service db-sidecar-proxy", "drained"),
        ("-service cron", None),
    ):
        c2.run(f"maint -enable {options}")
        federation.sleep(2)
        assert "critical" not in str(rows_of(c2))
        (advice,) = advice_of(c2)
        assert causes_of(t1, "db") == {cause}
        if cause:
            row: Any = rows_of(t1)["web -> db"]
            explained = problems_of(t1, "db")[0]
            assert row["Remedy"] == explained["Remedy"]
            assert row["Problem"]["Steps"] == explained["Steps"]
        if cause == "drained":  # `undrain` needs the admin interface of a real Envoy.
            assert f"`proconsul services undrain db -dir {c2.directory}`" in advice
            assert c2.as_root(f"maint -disable {options}")
        else:
            assert type_command(c2, advice)
    assert c2.as_root("status")


@starts_from(web_calls_api_in_the_primary)
def test_nothing_advises_repairing_a_drained_gateway(federation: Federation) -> None:
    t1 = federation["t1"]
    c2 = federation["c2"]
    t1.run("maint -enable -service mesh-gateway")
    federation.sleep(5)
    for advice in (
        *advice_of(t1),
        *advice_of(c2),
        *(problem["Remedy"] for problem in problems_of(c2)),
        t1.status().output,
        t1.get("/v1/internal/federation/matrix")["Causes"][0]["Problem"]["Remedy"],
    ):
        assert "services undrain mesh-gateway" in advice
        assert "restart" not in advice


@starts_from(web_calls_api_in_the_primary)
def test_with_the_wan_down_every_command_begins_with_the_link(federation: Federation) -> None:
    t1 = federation["t1"]
    federation.cut_link("dc1", "dc2")
    for pause_s in (0, 30):
        federation.sleep(pause_s)
        link = route_in(t1.get("/v1/internal/federation-status"), "dc1")
        for machine in (federation["c2"], t1):
            (advice,) = advice_of(machine)
            assert advice.startswith("Link to dc1, web -> api: ")
            assert "allow TCP from the gateways of dc2" in advice
            assert "add api" not in advice
        assert causes_of(federation["c2"]) == {link["Cause"]}
    assert link["Cause"] in type_command(t1, advice, "federation status").output
    verdict = verdict_of_setup(t1, t1.public_address)
    assert "Not verified" in verdict
    assert "ready" not in verdict


@starts_from(web_calls_api_in_the_primary)
def test_the_recommended_mesh_why_works_on_a_client_and_finds_the_remote_fault(
    federation: Federation,
) -> None:
    c2 = federation["c2"]
    federation["s1"].stop("api")
    federation.sleep(15)
    (advice,) = advice_of(c2)
    assert "missing-rights" in c2.try_run("mesh why web api", token="").output
    explained = type_command(c2, advice, "mesh why").output
    assert "destination in dc1 (unhealthy)" in explained
    assert "missing-rights" not in explained


@starts_from(web_calls_api_in_the_primary)
def test_a_detour_is_a_warning_on_servers_and_clients(federation: Federation) -> None:
    federation.add_datacenter("dc3", u1="server,gateway")
    federation.set_relays("dc3")
    federation.sleep(12)
    federation.cut_link("dc1", "dc2")
    t1 = federation["t1"]
    c2 = federation["c2"]
    federation.sleep(12)
    for result in (
        federation.until(t1.status),
        t1.as_root("status"),
        c2.as_root("status"),
        c2.try_run("mesh why web api.dc1"),
        c2.try_run("mesh why service:web service:api.dc1"),
    ):
        assert result, result.output
        assert "detour through dc3, because the link from dc2 to dc1 is broken" in result.output


@starts_from(only_primary)
@pytest.mark.parametrize(
    ("others", "roles"),
    [("", "server,gateway"), ("server", "gateway"), ("server,gateway", "gateway")],
)
def test_a_gateway_is_ready_only_once_another_datacenter_reaches_it(
    federation: Federation, others: str, roles: str
) -> None:
    first = verdict_of_setup(federation["s1"], federation["s1"].public_address)
    assert "Not verified: there is no other datacenter yet" in first
    assert "ready" not in first
    if others:
        federation.add("dc2", "t1", others)
    gateway = federation.machine("dc2", "gw", roles)
    federation.join(gateway, options=f"-wan-address {NOWHERE}")
    verdict = verdict_of_setup(gateway, NOWHERE)
    assert "is not ready" in verdict, verdict
    assert "If the WAN address is wrong: on gw, run `proconsul setup -wan-address" in verdict
    assert NOWHERE in str(rows_of(federation["s1"]))

    assert gateway.converge(f"-wan-address {gateway.public_address}")
    assert "gw is ready: dc1 reaches" in verdict_of_setup(gateway, gateway.public_address)


@starts_from(web_calls_api_in_the_primary)
@pytest.mark.nightly
@pytest.mark.parametrize("name", ["s1", "t1"])
def test_the_earlier_address_of_a_gateway_does_not_make_it_ready(
    federation: Federation, name: str
) -> None:
    assert federation[name].converge(f"-wan-address {NOWHERE}")
    assert "is not ready" in verdict_of_setup(federation[name], NOWHERE)
