"""The findings of all sites at the hub: the scrape, `status`, and the list of machines.

See docs/design/diagnosis.md.
"""

import asyncio
import json
import re
from copy import replace
from typing import Any
from unittest import mock

import pytest
from msgspec import UNSET

from proconsul.compat.releases import BASELINE
from proconsul.domain.base import decode, encode
from proconsul.domain.diagnosis.site_report import SiteReport, SiteReportRequest
from proconsul.domain.errors import UnknownMethodError
from proconsul.federation.status.health.roll_call import JOINING_S
from proconsul.rpc import methods
from tests.sim.federation.layouts import client_in_secondary, only_primary, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.many_sites import add_hub, add_sites, mean_usage
from tests.support.simulation.replicas import server_of
from tests.support.simulation.services import AddedService
from tests.support.simulation.thief import Thief
from tests.support.simulation.wan_meter import WanMeter
from tests.support.simulation.years import YEAR_S, skip, switch

FINDINGS = "/v1/internal/federation/findings"


def two_shops(federation: Federation) -> None:
    """Both shops are branches behind NAT. The hub's office calls the till of dc2."""
    only_primary(federation)
    federation.add_outbound_only("dc2", "-branch", t1="server,gateway", c2="client")
    federation.add_outbound_only("dc3", "-branch", u1="server,gateway")
    s1 = federation["s1"]
    till = AddedService(federation["c2"], "till")
    AddedService(federation["u1"], "till")
    office = AddedService(s1, "office", ["till.dc2"])
    s1.run("intention create office till")
    federation.until(lambda: office.calls(till) and not scraped(s1))


def scraped(machine: Machine, token: str | None = None) -> set[str]:
    """Returns the values of each finding's labels, and `down SITE` for each site that does not report."""
    response = machine.http("GET", "/v1/internal/federation/metrics", token=token)
    assert response, response
    lines = response.body.decode().splitlines()
    assert any(line.startswith("proconsul_site_up") for line in lines)
    found = set()
    for line in lines:
        values = " ".join(filter(None, re.findall(r'(?<!follows_from)="([^"]*)"', line)))
        if line.startswith("proconsul_finding"):
            found.add(values)
        elif line.endswith("} 0"):
            found.add(f"down {values}")
    return found


def shows(machine: Machine, *series: str, timeout_s: float = 60) -> None:
    def has_series() -> bool:
        assert scraped(machine) == set(series)
        return True

    machine.federation.until(has_series, timeout_s)


def token_with(machine: Machine, name: str, rules: str, *, is_local: bool = False) -> str:
    machine.put("/v1/acl/policy", {"Name": name, "Rules": rules})
    token = {"Policies": [{"Name": name}], "Local": is_local}
    return str(machine.put("/v1/acl/token", token)["SecretID"])


@starts_from(client_in_secondary)
def test_a_finding_needs_operator_read_and_names_only_a_readable_service(
    federation: Federation,
) -> None:
    s1, t1, c2 = federation.machines.values()
    check = {"Name": "failing", "ServiceID": "payroll", "Status": "critical"}
    instance = {"Node": "n", "Address": "10.2.9.9", "Service": {"Service": "payroll"}}
    t1.put("/v1/catalog/register", instance | {"Check": check})
    reads = 'service "payroll" { policy = "read" }'
    operator = 'operator = "read"\n'
    assert s1.http("GET", FINDINGS, token=token_with(s1, "services", reads)).status == 403
    assert scraped(s1, token_with(s1, "both", operator + reads)) == {
        "dc2 service-unhealthy warning payroll n"
    }
    hidden = token_with(s1, "operator", operator)
    for token in (hidden, token_with(s1, "local", operator + reads, is_local=True)):
        assert scraped(s1, token) == {"dc2 service-unhealthy warning"}
        for path in (FINDINGS, "/v1/internal/federation-status"):
            assert "payroll" not in json.dumps(s1.get(path, token))
    assert "payroll" in json.dumps(c2.get(f"{FINDINGS}?site=dc2"))
    for machine, may_ask in ((s1, True), (c2, False)):
        thief = Thief(machine)
        response = thief.call(t1, methods.STATUS_FINDINGS, SiteReportRequest(), thief.identities[0])
        assert (response is not None) == may_ask


@pytest.mark.nightly
@starts_from(two_shops)
def test_a_dead_till_is_seen_at_the_hub_until_it_is_repaired(federation: Federation) -> None:
    s1 = federation["s1"]
    federation["c2"].stop("till")
    shows(s1, "dc2 service-down critical till c2", timeout_s=20)
    remedy = "restart the sidecar of till on c2 in dc2"
    for result in (s1.try_run("federation status dc2"), s1.as_root("status dc2")):
        assert result.status == 1
        assert "calls from office in dc1 fail" in result.output
        assert remedy in result.output
    listed = s1.status()
    assert (listed.status, listed.output.count(remedy)) == (1, 1)
    whole = s1.as_root("status")
    assert whole.status == 1
    assert re.search(r"! +Service till in dc2", whole.output)
    assert "no fault" in s1.run("federation status dc3")
    assert "lists the names" in s1.try_run("federation status dc4").output
    assert "Service till in dc2" in federation["t1"].as_root("status").output
    federation["c2"].start("till")
    shows(s1, timeout_s=20)

    assert federation["c2"].as_root("services remove till")
    shows(s1, "dc1 service-missing critical till")


def enrol_without_starting(federation: Federation) -> tuple[Machine, float]:
    """Returns the machine `door`, whose agent has not run yet, and a time before its enrolment."""
    door = federation.machine("dc1", "door", "client")
    invitation = federation.invite("dc1", "-uses 1 -role client")
    began = federation.now
    with mock.patch.object(door, "power_on"):
        assert door.set_up(f"-join {invitation}")
    return door, began


def causes_at(server: Machine) -> set[str]:
    """Returns the causes in the followed report of dc1, from which the history and the alerts come."""
    metrics = server.http("GET", "/v1/internal/federation/metrics").body.decode()
    return set(re.findall(r'cause="(machine-[a-z]+)"', metrics))


@pytest.mark.ci
@starts_from(only_primary)
def test_a_machine_that_is_still_joining_is_no_fault(federation: Federation) -> None:
    s1 = federation["s1"]
    door, _ = enrol_without_starting(federation)
    assert "door has just enrolled" in s1.run("federation status -all dc1")
    assert "machine-silent" not in causes_at(s1)
    door.power_on()
    federation.until(door.is_ready)
    federation.until(lambda: not causes_at(s1), timeout_s=5)
    federation.sleep(2 * JOINING_S)
    assert "machine-silent" not in s1.run("federation history")


@pytest.mark.ci
@starts_from(only_primary)
def test_a_machine_that_never_joins_is_reported_when_its_time_is_up(federation: Federation) -> None:
    s1 = federation["s1"]
    _, began = enrol_without_starting(federation)
    federation.sleep(JOINING_S - 5)
    assert "door has just enrolled" in s1.run("federation status -all dc1")  # It is reused.
    federation.until(lambda: "machine-silent" in causes_at(s1))
    assert federation.now - began < JOINING_S + 8


@pytest.mark.ci
@starts_from(only_primary)
def test_a_new_machine_that_has_joined_and_died_gets_no_time(federation: Federation) -> None:
    federation.add("dc1", "door", "client").power_off()
    assert "machine-silent" in federation["s1"].status().output


@pytest.mark.ci
@starts_from(two_shops)
def test_the_hub_has_the_remedy_for_a_dead_machine_of_a_branch(federation: Federation) -> None:
    s1 = federation["s1"]
    federation["c2"].power_off()
    shows(s1, "dc2 machine-silent critical c2", "dc2 service-down critical till c2")
    assert "run `proconsul federation status dc2`" in s1.status().output
    (site,) = json.loads(s1.try_run("federation status -format json dc2").output)["Sites"]
    assert [row["Cause"] for row in site["Findings"]] == ["machine-silent", "service-down"]
    assert site["Findings"][0]["Remedy"].startswith("start it")


@pytest.mark.ci
@pytest.mark.parametrize("pause_s", [0, pytest.param(100, marks=pytest.mark.nightly)])
@starts_from(two_shops)
def test_a_shop_that_is_switched_off_gets_the_likely_cause_and_one_step(
    federation: Federation, pause_s: int
) -> None:
    s1 = federation["s1"]
    federation.sleep(15)
    for machine in federation.of("dc2"):
        machine.power_off()
    federation.sleep(pause_s)
    output = s1.status().output
    assert "Most likely it has no power" in output
    assert re.findall("what to do: (.*)", output) == [
        "ask somebody at dc2 to check the power and the network of t1. The site then reconnects by itself"
    ]
    assert "SNI" not in output
    assert "If " not in output
    assert "affected services of dc2, not available elsewhere: till" in output
    shows(s1, "down dc2", "dc2 site-silent critical", timeout_s=30)
    assert "check the power" in s1.try_run("federation status dc2").output
    assert "check the power" in " ".join(s1.as_root("status").output.split())
    assert "check the power" in s1.try_run("mesh why office till.dc2").output
    (cause,) = s1.get("/v1/internal/federation/matrix")["Causes"]
    assert cause["Title"] == "dc2 is silent"
    for machine in federation.of("dc2"):
        machine.power_on()
    # The simulation does not start applications at boot.
    shows(s1, "dc2 service-down critical till c2", timeout_s=120)


@pytest.mark.ci
@starts_from(two_shops)
def test_a_shop_that_still_calls_is_not_taken_to_be_switched_off(federation: Federation) -> None:
    federation["u1"].stop("gateway")
    federation.sleep(40)
    output = federation["s1"].status().output
    assert "(no-tunnel)" in output
    assert "power" not in output + federation["s1"].try_run("federation status dc3").output


@pytest.mark.ci
@pytest.mark.parametrize("fault", ["hangs", "is cut off", "is too old"])
@starts_from(two_shops)
def test_a_site_without_a_report_never_looks_healthy(federation: Federation, fault: str) -> None:
    async def refuse(method: str, body: bytes) -> bytes:  # noqa: ASYNC124 - the hook is awaited
        if method == methods.STATUS_FINDINGS.name:
            raise UnknownMethodError(f"method {method}")
        return body

    s1 = federation["s1"]
    u1 = federation["u1"]
    # A site that has never answered a ping counts as not having worked, and is reported as `no-tunnel`.
    recorder = server_of(s1).federation_parts.recorder
    federation.until(lambda: "dc3" in recorder.last_seen)
    shows(s1)
    if fault == "hangs":
        u1.pause()
    elif fault == "is cut off":
        federation.cut_link("dc1", "dc3")
    else:
        u1.tamper = refuse
        s1.restart()
    cause = "release-outdated critical" if fault == "is too old" else "site-silent critical"
    shows(s1, "down dc3", f"dc3 {cause}", timeout_s=45)
    if fault == "is too old":
        for result in (s1.as_root("status"), s1.status(), s1.try_run("federation status dc3")):
            assert "agents of dc3 to proconsul 0.5.0 first" in " ".join(result.output.split())
        u1.tamper = None
        shows(s1, timeout_s=75)


@pytest.mark.ci
@starts_from(two_shops)
def test_a_branch_whose_report_lacks_a_field_of_the_baseline_is_too_old(
    federation: Federation,
) -> None:
    async def as_before(method: str, body: bytes) -> bytes:  # noqa: ASYNC124 - the hook is awaited
        if method == methods.STATUS_FINDINGS.name:
            return encode(replace(decode(body, SiteReport), weakened=UNSET))
        return body

    s1 = federation["s1"]
    federation["u1"].tamper = as_before
    s1.restart()
    shows(s1, "dc3 release-outdated critical", timeout_s=45)
    assert "agents of dc3 to proconsul 0.5.0 first" in " ".join(s1.status().output.split())


@pytest.mark.ci
@starts_from(client_in_secondary)
def test_an_outdated_agent_is_named_until_it_is_upgraded(federation: Federation) -> None:
    s1, _, c2 = federation.machines.values()
    lan = c2.agent.core.lan
    c2.wait(lan.update_tags({"caps": "1fffffffff"}), unit="agent")
    shows(s1, "dc2 release-outdated critical")
    output = " ".join(s1.status().output.split())
    assert "runs on c2 in dc2" in output
    assert "agents of dc2 to proconsul 0.5.0 first" in output
    c2.wait(lan.update_tags({"caps": BASELINE.capabilities.to_tag()}), unit="agent")
    shows(s1)


@pytest.mark.ci
@starts_from(client_in_secondary)
def test_a_hanging_inspection_does_not_leave_the_last_report_in_force(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    s1 = federation["s1"]
    shows(s1)
    monkeypatch.setattr("proconsul.diagnostics.sites.own_site.disk_of", lambda _: asyncio.Future())
    shows(s1, "dc1 not-checked unknown", "dc2 not-checked unknown", timeout_s=45)


@pytest.mark.ci
@starts_from(client_in_secondary)
def test_a_failover_is_a_warning_and_a_lost_quorum_is_reported(federation: Federation) -> None:
    s1, t1, c2 = federation.machines.values()
    for machine in (s1, c2):
        AddedService(machine, "api", options="-shared")
    AddedService(t1, "web", ["api"])
    s1.run("intention create web api")
    shows(s1)
    c2.stop("api")
    shows(s1, "dc2 service-failed-over warning api c2")
    assert "Everything works, with warnings" in s1.as_root("status").output
    s1.stop("api")
    shows(s1, "dc1 service-down critical api s1", "dc2 service-down critical api c2")

    federation.add("dc2", "t2", "server")
    federation.add("dc2", "t3", "server")
    federation.until(lambda: federation.has_all_voters("dc2"))
    for name in ("t2", "t3"):
        federation[name].power_off()
    federation.until(lambda: "dc2 no-leader critical" in scraped(s1))


@pytest.mark.nightly
@starts_from(two_shops)
def test_the_list_of_machines_says_which_need_a_restart(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    s1 = federation["s1"]
    c2 = federation["c2"]

    def needs() -> dict[str, Any]:
        listed = s1.get("/v1/operator/machines?contacts")["Machines"]
        return {row["Node"]: row["Contact"]["Restart"] for row in listed}

    nothing: dict[str, Any] = {name: [] for name in federation.machines}
    (federation["t1"].config / "reloadable.hcl").write_text('log_level = "warn"')
    federation.sleep(65)
    assert needs() == nothing
    (c2.config / "later.hcl").write_text("disable_coordinates = true")
    federation.until(lambda: needs() == nothing | {"c2": ["settings"]}, 90)
    assert re.search(r" c2 .* settings +connected", s1.run("machines list"))
    c2.restart()
    federation.until(lambda: needs() == nothing)
    federation["u1"].agent.envoy_versions = lambda: {(1, 39, 2), (1, 40, 0)}
    monkeypatch.setattr("proconsul.app.restart_needs._installed_envoy", lambda: (1, 40, 0))
    monkeypatch.setattr("proconsul.app.restart_needs.installed_release", lambda _: "new")
    federation.until(lambda: needs()["u1"] == ["release", "envoy"], 90)


@pytest.mark.nightly
def test_a_scraped_hub_costs_an_idle_site_almost_nothing(federation: Federation) -> None:
    names = ["dc2", "dc3"]

    def idle_bytes_per_s(*, is_scraped: bool) -> float:
        meter.take()
        for _ in range(20):
            assert not (is_scraped and scraped(federation.server()))
            federation.sleep(15)
        _, sizes = mean_usage(meter.take(), names, 300)
        return sum(size for protocol, size in sizes.items() if "gossip" not in protocol)

    with WanMeter(federation.network).installed() as meter:
        add_hub(federation)
        add_sites(federation, names, branches=["dc3"])
        federation.sleep(200)
        alone = idle_bytes_per_s(is_scraped=False)
        shows(federation.server())
        federation.sleep(5)
        assert idle_bytes_per_s(is_scraped=True) < alone * 1.03


@pytest.mark.ci
@starts_from(two_shops)
def test_the_hub_promises_the_return_of_a_silent_shop_only_for_four_years(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    federation.sleep(15)
    switch(federation, "dc2", on=False)
    for years, is_doubtful in ((3.9, False), (0.2, True)):
        skip(federation, years * YEAR_S, 60)
        output = s1.status().output
        assert "dc2 has been silent since" in output
        assert ("its root may have expired" in output) == is_doubtful
