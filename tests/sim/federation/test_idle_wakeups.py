"""An idle agent rarely wakes up, and its resting loops still react in time. Wake-ups cost most of its CPU."""

import pytest

from proconsul.server.health import stall
from proconsul.server.operator import autopilot
from proconsul.telemetry.metrics import INTERVAL_S
from tests.sim.federation.layouts import one_server, only_primary, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import AddedService
from tests.support.simulation.wakeups import count_wakeups

WAKEUPS_MAX = 330
"""In a minute. Polls share at most 240, at which a real agent also looks for stopped ports."""
TIMERS_MAX = 1450
HEALTH = "/v1/operator/autopilot/health"


def idle_shop(federation: Federation) -> None:
    only_primary(federation)
    (shop,) = federation.add_outbound_only("dc2", "-branch", t1="server,gateway")
    AddedService(shop, "till", ["stock.dc1"])
    AddedService(federation["s1"], "stock")
    federation.sleep(30)


@pytest.mark.ci
@starts_from(idle_shop)
def test_the_agent_of_an_idle_branch_rarely_wakes_up(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    timers, alone = count_wakeups(federation["t1"], 60)
    print(f"[measured] {alone.total()} wake-ups, {timers.total()} timers")
    assert alone.total() <= WAKEUPS_MAX, f"use an event or `next_poll`: {alone.most_common(8)}"
    assert timers.total() <= TIMERS_MAX, f"wait for an event: {timers.most_common(8)}"
    assert not timers["acl.remote_rows.RemoteRows.expire_at_change"]  # A branch is always refused.

    monkeypatch.setattr(stall, "CHECK_S", 0.23)  # It is too short to be shared.
    alone = count_wakeups(federation["t1"], 60).alone
    assert alone.total() > WAKEUPS_MAX
    assert alone.most_common(1)[0][0] == "server.health.stall.StallMonitor.run"


@pytest.mark.ci
@starts_from(one_server)
def test_a_resting_reaper_deletes_a_new_token_when_it_expires(federation: Federation) -> None:
    s1 = federation["s1"]
    federation.sleep(60)  # A new leader deletes nothing for the token's lifetime.
    assert count_wakeups(s1, 30).timers["server.acl.reaper.reap_forever"] <= 2
    token = s1.put("/v1/acl/token", {"ExpirationTTL": "60s"})
    rows = s1.agent.core.server.store.acl
    federation.sleep(59)
    assert rows.token_by_secret(token["SecretID"]).value
    federation.sleep(2.1)
    assert not rows.token_by_secret(token["SecretID"]).value


@pytest.mark.ci
@starts_from(one_server)
def test_a_single_server_reports_its_present_health_and_has_gauges_in_each_interval(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    before = s1.get(HEALTH)["Servers"][0]["LastIndex"]
    s1.put("/v1/kv/a", b"1")
    assert s1.get(HEALTH)["Servers"][0]["LastIndex"] > before
    federation.sleep(INTERVAL_S)
    for _ in range(12):
        federation.sleep(INTERVAL_S)
        gauges = {row["Name"] for row in s1.get("/v1/agent/metrics")["Gauges"]}
        assert "consul.autopilot.healthy" in gauges


@pytest.mark.ci
@starts_from(one_server)
def test_a_resting_autopilot_gives_a_second_server_its_vote(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(autopilot, "ROUND_S", 3600.0)  # Only the new server can end the rest.
    federation.sleep(10)
    federation.add("dc1", "s2", "server")
    federation.until(lambda: federation.has_all_voters("dc1"), 2 * autopilot.HEALTH_S)
