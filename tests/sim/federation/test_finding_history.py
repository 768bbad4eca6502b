"""The history of findings in whole federations: outages, gaps, leaders and permissions.

See docs/design/diagnosis.md.
"""

import asyncio
import json
from typing import Any

import pytest

from proconsul.diagnostics.sites.history.keeper import LOOK_S, HistoryKeeper
from proconsul.diagnostics.sites.history.reading import FRESH_S
from proconsul.domain.diagnosis.history import HistoryCopyRequest
from proconsul.enrolment import client
from proconsul.rpc import methods
from proconsul.util.clock import parse_rfc3339, rfc3339
from tests.sim.federation.layouts import (
    client_in_secondary,
    only_primary,
    outbound_sites,
    starts_from,
    three_servers,
    two_datacenters,
)
from tests.sim.federation.test_site_findings import token_with, two_shops
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService
from tests.support.simulation.thief import Thief

HISTORY = "/v1/internal/federation/history"


def history(machine: Machine, site: str, query: str = "", token: str | None = None) -> Any:
    return machine.get(f"{HISTORY}?site={site}&{query}", token)["Sites"][0]


def entries(machine: Machine, site: str, cause: str) -> list[Any]:
    return [row for row in history(machine, site)["Entries"] if row["Cause"] == cause]


def seconds(row: Any) -> float:
    return parse_rfc3339(row["Until"]) - parse_rfc3339(row["Began"])


@starts_from(client_in_secondary)
def test_the_history_names_only_the_services_that_the_token_may_read_now(
    federation: Federation,
) -> None:
    s1, t1, c2 = federation.machines.values()
    check = {"Name": "failing", "ServiceID": "payroll", "Status": "critical"}
    instance = {"Node": "n", "Address": "10.2.9.9", "Service": {"Service": "payroll"}}
    t1.put("/v1/catalog/register", instance | {"Check": check})
    federation.until(lambda: entries(s1, "dc2", "service-unhealthy"))
    reads = 'service "payroll" { policy = "read" }'
    operator = 'operator = "read"\n'
    assert s1.http("GET", HISTORY, token=token_with(s1, "services", reads)).status == 403
    local = token_with(s1, "local", operator + reads, is_local=True)
    token = token_with(s1, "both", operator + reads)
    assert "payroll has no" in s1.run("federation history -service payroll dc2", token=token)
    policy = s1.get("/v1/acl/policy/name/both")
    s1.put(f"/v1/acl/policy/{policy['ID']}", {"Name": "both", "Rules": operator})
    for secret in (token, local):
        shown = json.dumps(s1.get(HISTORY, secret))
        assert ("service-unhealthy" in shown, "payroll" in shown) == (True, False)
        assert "service-unhealthy" not in str(history(s1, "dc2", "service=payroll", secret))
    thief = Thief(c2)
    assert thief.call(t1, methods.STATUS_HISTORY, HistoryCopyRequest(), thief.identities[0]) is None


@pytest.mark.ci
@starts_from(two_shops)
def test_a_shop_without_power_for_four_minutes_and_a_till_down_for_five(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    federation.sleep(40)
    federation["c2"].stop("till")
    federation["u1"].power_off()
    federation.sleep(240)
    federation["u1"].power_on()
    federation.sleep(60)
    federation["c2"].start("till")
    federation.sleep(60)
    s1.restart()
    federation.sleep(40)
    output = s1.run("federation history -since 1h")
    (till,) = entries(s1, "dc2", "service-down")
    assert (till["Name"], till["End"]) == ("till", "ended")
    assert 285 <= seconds(till) <= 315
    assert 190 <= sum(map(seconds, entries(s1, "dc3", "site-silent"))) <= 290
    assert 240 <= max(map(seconds, history(s1, "dc3")["Unknown"])) <= 310
    for text in ("till has no healthy instance", "no power", "unknown: nobody observed"):
        assert text in output
    assert "dc3" not in federation["t1"].as_root("federation history").output


@pytest.mark.ci
@starts_from(two_shops)
def test_a_branch_that_was_cut_off_adds_its_own_account(federation: Federation) -> None:
    s1 = federation["s1"]
    federation.sleep(40)
    federation.cut_link("dc1", "dc2")
    federation.sleep(45)
    federation["c2"].stop("till")
    federation.sleep(60)
    federation["c2"].start("till")
    federation.sleep(30)
    assert not history(s1, "dc2", "service=till&since=10s")["Entries"][0]["Kind"]
    federation.heal()
    (till,) = federation.until(lambda: entries(s1, "dc2", "service-down"), 120)
    assert (till["IsAccount"], till["End"]) == (True, "ended")
    assert 45 <= seconds(till) <= 75
    assert till["Reason"].startswith("the branch dc2 reports")
    assert entries(s1, "dc2", "no-contact")
    assert sum(map(seconds, history(s1, "dc2", "since=110s")["Unknown"])) <= 10


@pytest.mark.ci
@starts_from(two_datacenters)
def test_an_account_reaches_the_end_of_the_gap_whenever_the_link_returns(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    s1 = federation["s1"]
    look = HistoryKeeper._look

    async def slow_look(keeper: HistoryKeeper) -> Any:
        """Makes the looks drift against each other, and against the requests for accounts."""
        await asyncio.sleep(0.7 if keeper._context.config.identity.is_primary else 0.2)
        return await look(keeper)

    monkeypatch.setattr(HistoryKeeper, "_look", slow_look)
    federation.sleep(40)
    noticed = []
    for outage_s in range(45, 55):
        noticed.append(
            now_s(s1) + 35
        )  # The site cannot tell when the link failed, so that stays unknown.
        federation.cut_link("dc1", "dc2")
        federation.sleep(outage_s)
        federation.heal()
        federation.sleep(60)
    assert [unknown_s(s1, "dc2", at_s, 50) for at_s in noticed] == [0] * len(noticed)


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_crash_of_the_hub_keeps_the_outage_that_it_has_shown_as_a_sentence(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    federation.sleep(30)
    s1.stop("gateway")
    federation.sleep(100)
    while seconds(shown := entries(s1, "dc1", "gateway-refused")[0]) % LOOK_S < 2:
        federation.sleep(1)  # The reader must come between two looks.
    assert len(entries(s1, "dc1", "gateway-refused")) == 1
    assert shown["Reason"].startswith("nothing listens at the gateway ")
    s1.power_off()
    federation.sleep(FRESH_S)  # A more recent record would count as ongoing, whatever it has lost.
    s1.power_on()
    federation.until(s1.is_ready)
    kept = entries(s1, "dc1", "gateway-refused")[0]
    assert kept["End"] == "unknown"
    assert seconds(kept) >= seconds(shown) >= 60


@pytest.mark.ci
@starts_from(three_servers)
def test_the_history_outlives_the_leader_that_recorded_it(federation: Federation) -> None:
    federation.sleep(30)
    servers = federation.of("dc1")
    name = entries(servers[0], "dc1", "leader")[-1]["Node"]
    survivor, other = (server for server in servers if server is not federation[name])
    check = {"Name": "failing", "ServiceID": "till", "Status": "critical"}
    instance = {"Node": "n", "Address": "10.2.9.9", "Service": {"Service": "till"}}
    survivor.put("/v1/catalog/register", instance | {"Check": check})
    federation.sleep(20)
    survivor.put("/v1/catalog/deregister", {"Node": "n"})
    federation.sleep(45)
    federation[name].power_off()
    federation.sleep(60)
    for server in (survivor, other):
        assert [row["End"] for row in entries(server, "dc1", "service-unhealthy")] == ["ended"]
        *_, old, new = entries(server, "dc1", "leader")
        assert (old["Node"], old["End"], new["End"]) == (name, "unknown", "ongoing")
        assert f"{new['Node']} is the leader" in server.run("federation history")
        assert history(server, "dc1", "since=100s")["Unknown"]
    other.power_off()
    federation.sleep(45)
    assert entries(survivor, "dc1", "no-leader")[-1]["End"] == "ongoing"


@starts_from(only_primary)
def test_a_machine_that_asks_twice_is_enrolled_once(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`setup` also asks at the next address if the first response is slow."""
    call = client._call

    async def call_twice(*arguments: Any) -> Any:
        return (await asyncio.gather(call(*arguments), call(*arguments)))[0]

    monkeypatch.setattr(client, "_call", call_twice)
    federation.add("dc1", "c1", "client")
    assert federation["s1"].run("federation history").count("node=c1 roles=[client]") == 1
    everything = federation["s1"].run("federation history -all")
    assert (everything.count("enrolled a machine"), "asked again" in everything) == (1, True)


@starts_from(only_primary)
def test_a_period_that_ends_before_it_begins_is_not_called_observed(federation: Federation) -> None:
    result = federation["s1"].try_run("federation history -until 48h")
    assert not result
    assert "since must be earlier than until" in result.output


@starts_from(only_primary)
def test_the_finding_of_a_peer_names_no_service_that_the_token_may_not_read(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    assert s1.http("POST", "/v1/peering/token", {"PeerName": "acme"}).status == 200
    source = {"Name": "web", "Peer": "acme", "Action": "allow"}
    s1.put("/v1/config", {"Kind": "service-intentions", "Name": "payroll", "Sources": [source]})
    federation.until(lambda: "payroll" in str(entries(s1, "dc1", "not-exported")))
    token = token_with(s1, "operator", 'operator = "read"')
    for path in (HISTORY, "/v1/internal/federation/findings"):
        assert "payroll" in json.dumps(s1.get(path))
        shown = json.dumps(s1.get(path, token))
        assert ("not-exported" in shown, "acme" in shown, "payroll" in shown) == (True, True, False)


def faults(machine: Machine, site: str) -> list[tuple[str, str, str]]:
    rows = history(machine, site)["Entries"]
    return [(row["Cause"], row["End"], row["Reason"]) for row in rows if row["Severity"] != "note"]


@pytest.mark.ci
@starts_from(two_datacenters)
def test_after_a_planned_promotion_the_new_primary_records_and_nobody_records_a_fault(
    federation: Federation,
) -> None:
    s1 = federation.server("dc1")
    t1 = federation.server("dc2")
    federation.sleep(40)
    federation.promote("dc2")
    federation.sleep(70)
    for server in (s1, t1):
        assert len(entries(server, "dc2", "promotion")) == 1
        assert faults(server, "dc1") + faults(server, "dc2") == []
    assert not history(t1, "dc1", "since=85s")["Unknown"]
    assert history(s1, "dc2", "since=30s")["Unknown"]


@pytest.mark.ci
@starts_from(two_shops)
def test_a_hub_on_new_disks_gets_the_accounts_and_does_not_know_its_own_past(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    federation.sleep(30)
    snapshot = federation.snapshot("dc1")
    s1.lose_disk()
    federation["c2"].stop("till")
    federation.sleep(60)
    federation["c2"].start("till")
    federation.rebuild(s1, snapshot)
    federation.sleep(90)
    (till,) = entries(s1, "dc2", "service-down")
    assert (till["IsAccount"], till["End"]) == (True, "ended")
    assert sum(map(seconds, history(s1, "dc1", "since=170s")["Unknown"])) >= 60
    assert not entries(s1, "dc2", "site-silent") + entries(s1, "dc3", "site-silent")


@starts_from(only_primary)
def test_a_finding_about_an_unknown_peer_needs_peering_read(federation: Federation) -> None:
    s1 = federation["s1"]
    service = {"Name": "web", "Consumers": [{"Peer": "acme"}]}
    s1.put("/v1/config", {"Kind": "exported-services", "Name": "default", "Services": [service]})
    federation.until(lambda: "acme" in str(entries(s1, "dc1", "unknown-peer")))
    token = token_with(s1, "blind", 'operator = "read"\npeering = "deny"')
    for path in (HISTORY, "/v1/internal/federation/findings"):
        shown = json.dumps(s1.get(path, token))
        assert ("unknown-peer" in shown, "acme" in shown) == (True, False)


def large_hub_with_shop(federation: Federation) -> None:
    """Each of the hub's servers has a gateway, so the shop stays connected when one of them is lost."""
    machines = dict.fromkeys(("s1", "s2", "s3"), "server,gateway")
    federation.add_datacenter("dc1", **machines)
    _, c2 = federation.add_outbound_only("dc2", "-branch", t1="server,gateway", c2="client")
    AddedService(c2, "till")
    federation.add_branch("dc3", u1="server,gateway")


def now_s(machine: Machine) -> int:
    return int(parse_rfc3339(machine.get(HISTORY)["Until"]))


def unknown_s(machine: Machine, site: str, since_s: int, length_s: int) -> float:
    """Returns for how many seconds of this period nobody has observed the site."""
    query = f"since={rfc3339(since_s)}&until={rfc3339(since_s + length_s)}"
    return sum(map(seconds, history(machine, site, query)["Unknown"]))


@pytest.mark.ci
@starts_from(large_hub_with_shop)
def test_a_new_leader_of_the_hub_loses_no_outage_and_invents_no_observation(
    federation: Federation,
) -> None:
    federation.sleep(60)
    leader = federation[entries(federation["s1"], "dc1", "leader")[-1]["Node"]]
    lost_s = now_s(leader)
    for machine in (leader, federation["u1"]):
        machine.power_off()
    federation["c2"].stop("till")
    federation.sleep(60)
    federation["c2"].start("till")
    federation["u1"].power_on()
    federation.sleep(90)
    for server in (machine for machine in federation.of("dc1") if machine is not leader):
        (till,) = entries(server, "dc2", "service-unhealthy")
        assert (till["End"], 45 <= seconds(till) <= 75) == ("ended", True)
        assert unknown_s(server, "dc2", lost_s - 40, 160) == 0, "its account fills the gap"
        assert unknown_s(server, "dc3", lost_s + 1, 59) == 59, "it was off"
        assert unknown_s(server, "dc3", lost_s + 120, 20) == 0
        assert unknown_s(server, "dc1", lost_s + 1, 1) == 1, "the hub had no leader"


@pytest.mark.ci
@starts_from(outbound_sites)
def test_after_a_forced_promotion_the_time_of_the_lost_primary_is_unknown(
    federation: Federation,
) -> None:
    (v1,) = federation.add_datacenter("dc4", v1="server,gateway")
    federation.set_relays("dc1", "dc4")
    federation.sleep(40)
    lost_s = now_s(v1)
    for name in ("s1", "u1"):
        federation[name].power_off()
    federation.sleep(60)
    federation.promote("dc4", force=True)
    federation["u1"].power_on()
    federation.sleep(120)
    assert "forced" in entries(v1, "dc4", "promotion")[0]["Reason"]
    assert unknown_s(v1, "dc1", lost_s - 30, 200) == 200, "its record was lost with it"
    assert unknown_s(v1, "dc3", lost_s + 1, 59) == 59, "it was off"
    assert unknown_s(v1, "dc3", lost_s + 150, 20) == 0
    assert unknown_s(v1, "dc2", lost_s - 30, 200) == 0, "its account fills the gap"
