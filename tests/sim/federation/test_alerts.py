"""Alerts from the primary's leader, by the real Apprise, to a receiver on loopback."""

import json
import re
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from unittest import mock

import pytest
import requests

from proconsul.diagnostics.alerts import receivers, transport
from proconsul.diagnostics.alerts.job import DeliveryJob
from proconsul.diagnostics.sites import own_site
from proconsul.domain.diagnosis.site_report import MEMBER_LIMITS
from proconsul.net.http.client import ClientResponse
from proconsul.server.acl import expired_people
from proconsul.util.gourl import Url
from tests.sim.federation.layouts import only_primary, starts_from
from tests.sim.federation.test_site_findings import scraped, token_with
from tests.support.alert_receiver import AlertReceiver, alert_receiver
from tests.support.simulation.entrances import add_with_key
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.many_sites import add_hub, add_sites
from tests.support.simulation.years import HOUR_S, skip, switch

SECRET = "s3cretS3cret"


@contextmanager
def receiving() -> Iterator[AlertReceiver]:
    """A simulated process may use no real socket, but a real thread may."""

    def outside[T](call: Callable[[], T]) -> T:
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(call).result()

    async def run_job(job: DeliveryJob) -> None:
        outside(partial(transport.deliver, job)).raise_failure()

    async def fetch(_method: str, url: Url, *_: object, **__: object) -> ClientResponse:
        response = outside(partial(requests.get, url.absolute, timeout=10))
        return ClientResponse(response.status_code, "", "", response.content)

    with (
        mock.patch.multiple(receivers, run_job=run_job, fetch=fetch),
        alert_receiver() as receiver,
    ):
        yield receiver


def configure(server: Machine, receiver: AlertReceiver, *more: str) -> None:
    urls = [f"json://{receiver.address}/{path}" for path in ("chat", *more)]
    settings = {"urls": urls, "heartbeat_url": f"http://{receiver.address}/beat"}
    (server.config / "alerts.json").write_text(json.dumps({"alerts": settings}))
    server.run("reload")


def news(federation: Federation, receiver: AlertReceiver, seconds: float) -> list[str]:
    known = len(receiver.titles())
    federation.sleep(seconds)
    return receiver.titles()[known:]


def set_device(server: Machine, status: str) -> None:
    """Registers what `services add plc -external 10.0.0.5:502` does, on a machine without an agent."""
    node = {"Node": "line", "Address": "10.0.0.1"}
    check = {"Name": "plc", "ServiceID": "plc", "Status": status}
    proxy = {
        "DestinationServiceName": "plc",
        "DestinationServiceID": "plc",
        "LocalServicePort": 502,
        "Config": {"external_host": "10.0.0.5"},
    }
    sidecar = {"Service": "plc-sidecar-proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
    server.put("/v1/catalog/register", node | {"Service": {"Service": "plc"}, "Check": check})
    server.put("/v1/catalog/register", node | {"Service": sidecar})


def shops_and_ship(federation: Federation) -> None:
    only_primary(federation)
    federation.add_outbound_only("dc2", "-branch", t1="server,gateway")
    federation.add_outbound_only("dc3", "-branch -often-offline", u1="server,gateway")
    federation.add_datacenter("dc4", v1="server,gateway")


@starts_from(only_primary)
def test_the_test_needs_operator_write_and_shows_no_url(federation: Federation) -> None:
    s1 = federation["s1"]
    assert "set alerts.urls" in s1.try_run("federation test-alerts").output
    with receiving() as receiver:
        receiver.statuses[f"/{SECRET}"] = 404
        configure(s1, receiver, SECRET)
        reader = token_with(s1, "reader", 'operator = "read"')
        assert "Permission denied" in s1.try_run("federation test-alerts", token=reader).output
        assert receiver.titles() == []
        result = s1.try_run("federation test-alerts")
        assert result.status == 1
        assert result.output.splitlines()[1:] == [
            "  receiver 1 (json): delivered",
            "  receiver 2 (json): FAILED, it responded with the status 404",
            "  the heartbeat: delivered",
        ]
        assert receiver.titles() == ["Test of alerts"]
        assert SECRET not in json.dumps(s1.get("/v1/agent/self"))
        receiver.statuses.clear()
        report = json.loads(s1.try_run("federation test-alerts -format=json").stdout)
        assert [row["Delivered"] for row in report["Receivers"]] == [True] * 3


@pytest.mark.ci
@starts_from(shops_and_ship)
def test_a_device_a_shop_and_the_hubs_gateway_each_give_one_message_and_one_recovery(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    with receiving() as receiver:
        configure(s1, receiver)
        set_device(federation["t1"], "critical")
        assert news(federation, receiver, 50) == []
        assert news(federation, receiver, 50) == ["Problem: in dc2, plc is down"]
        set_device(federation["t1"], "passing")
        assert news(federation, receiver, 90) == ["Ended: in dc2, plc is down"]
        assert receiver.count("/beat") == 4

        switch(federation, "dc2", on=False)
        switch(federation, "dc3", on=False)
        assert news(federation, receiver, 200) == ["Problem: dc2 does not report"]
        switch(federation, "dc2", on=True)
        assert news(federation, receiver, 160) == ["Ended: dc2 does not report"]

        s1.stop("gateway")
        (problem,) = news(federation, receiver, 200)
        assert problem.startswith("Problem: in dc1, ")
        s1.start("gateway")
        (ended,) = news(federation, receiver, 200)
        assert ended.startswith("Ended: in dc1, ")


@pytest.mark.ci
@starts_from(only_primary)
def test_a_restore_loses_no_recovery_and_repeats_no_notice(federation: Federation) -> None:
    s1 = federation["s1"]
    with receiving() as receiver:
        s1.run("people add -expires 3d ada")
        add_with_key(s1, "-expires 5d carl")
        s1.run("people add -expires 30d grace")
        s1.run("people add -expires 3d gone")
        s1.run("people remove gone")
        federation.sleep(expired_people.PAUSE_S + 1)  # The leader notes the expiries of tokens.
        configure(s1, receiver)
        snapshot = federation.snapshot("dc1")
        set_device(s1, "critical")
        assert news(federation, receiver, 110) == [
            "2 expiries are near",
            "Problem: in dc1, plc is down",
        ]
        notice = next(body["message"] for at, body in receiver.accepted if at == "/chat")
        assert re.findall("UTC: (.*)", notice) == ["the token of ada", "the SSH access of carl"]
        s1.run(f"snapshot restore {snapshot}")
        assert news(federation, receiver, 110) == ["Ended: in dc1, plc is down"]


@pytest.mark.nightly
@starts_from(shops_and_ship)
def test_a_stopped_unit_in_a_branch_and_a_cut_report_reach_the_status_and_the_receiver(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    monkeypatch.setattr(own_site, "MEMBER_LIMITS", MEMBER_LIMITS._replace(down=2))
    with receiving() as receiver:
        configure(s1, receiver)
        t1.wait(t1.agent.core.lan.update_tags({"faults": "ssh"}))
        assert news(federation, receiver, 120) == [
            "Problem: in dc2, a systemd unit on t1 is stopped"
        ]
        for name in ("a", "b", "c", "payments"):
            check = {"Name": name, "ServiceID": name, "Status": "critical"}
            node = {"Node": "line", "Address": "10.0.0.1", "Check": check}
            s1.put("/v1/catalog/register", node | {"Service": {"Service": name}})
        s1.run("intention create web payments")
        assert news(federation, receiver, 120) == ["2 new problems"]
        for command in ("federation status", "federation status -all"):
            output = " ".join(s1.try_run(command).output.split())
            for words in (
                "payments has no healthy",
                "is cut to its most urgent",
                "proconsul-ssh is not",
            ):
                assert words in output


@pytest.mark.nightly
@starts_from(shops_and_ship)
def test_a_failing_receiver_is_a_finding_and_later_gets_only_the_difference(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    with receiving() as receiver:
        receiver.statuses[f"/{SECRET}"] = 500
        configure(s1, receiver, SECRET)
        set_device(federation["t1"], "critical")
        assert news(federation, receiver, 100) == ["Problem: in dc2, plc is down"]
        set_device(federation["t1"], "passing")
        assert news(federation, receiver, 420) == [
            "Ended: in dc2, plc is down",
            "Problem: in dc1, alerts do not reach a receiver",
        ]
        output = s1.status().output
        assert "cannot deliver to receiver 2 (json): it responded with the status 500" in output
        assert SECRET not in output + json.dumps([body for _, body in receiver.accepted])
        receiver.statuses.clear()
        assert news(federation, receiver, 420) == ["Ended: in dc1, alerts do not reach a receiver"]
        assert not [title for title in receiver.titles(f"/{SECRET}") if "plc" in title]
        assert scraped(s1) == set()

        receiver.statuses = {"/chat": 500, f"/{SECRET}": 500}
        set_device(federation["t1"], "critical")
        federation.sleep(420)
        beats = receiver.count("/beat")
        federation.sleep(130)
        assert receiver.count("/beat") == beats


@pytest.mark.nightly
@starts_from(shops_and_ship)
def test_after_a_promotion_only_the_new_primary_alerts(federation: Federation) -> None:
    with receiving() as receiver:
        configure(federation["s1"], receiver, "old")
        plan = partial(federation["s1"].run, "federation promote -dry-run dc4")
        assert "alerts will stop, because dc4 has no receivers on v1" in plan()
        configure(federation["v1"], receiver, "new")
        assert "alerts" not in plan()
        federation.set_relays("dc1", "dc4")
        set_device(federation["t1"], "critical")
        assert news(federation, receiver, 100) == ["Problem: in dc2, plc is down"]
        assert "only once it is the primary" in federation["v1"].run("federation test-alerts")
        federation.promote("dc4")
        assert news(federation, receiver, 150) == ["Problem: in dc2, plc is down"]
        set_device(federation["t1"], "passing")
        assert news(federation, receiver, 100) == ["Ended: in dc2, plc is down"]
        assert (receiver.count("/old"), receiver.count("/new")) == (1, 3)
        set_device(federation["t1"], "critical")
        federation.until(lambda: receiver.titles()[-1].startswith("Problem"), 600)
        set_device(federation["t1"], "passing")
        federation.promote("dc1")
        assert news(federation, receiver, 150) == ["Ended: in dc2, plc is down"]


@pytest.mark.nightly
@starts_from(shops_and_ship)
def test_after_a_forced_promotion_the_former_primarys_return_ends_its_problems(
    federation: Federation,
) -> None:
    with receiving() as receiver:
        for name in ("s1", "v1"):
            configure(federation[name], receiver)
        federation.set_relays("dc1", "dc4")
        set_device(federation["t1"], "critical")
        assert news(federation, receiver, 100) == ["Problem: in dc2, plc is down"]
        switch(federation, "dc1", on=False)
        set_device(federation["t1"], "passing")
        federation.until(lambda: federation.promote("dc4", force=True))
        assert news(federation, receiver, 200) == ["Problem: dc1 does not report"]
        switch(federation, "dc1", on=True)
        federation.sleep(300)
        lines = [
            line for _, body in receiver.accepted if body for line in body["message"].split("\n")
        ]
        assert sorted(line for line in lines if line.startswith(("Problem", "Ended"))) == [
            "Ended: dc1 does not report",
            "Ended: in dc2, plc is down",
            "Problem: dc1 does not report",
            "Problem: in dc2, plc is down",
        ]


@pytest.mark.nightly
def test_a_new_leader_repeats_the_open_problems_and_a_server_without_receivers_is_a_finding(
    federation: Federation,
) -> None:
    add_hub(federation, servers=3)
    *configured, last = federation.servers("dc1")
    with receiving() as receiver:
        for server in configured:
            configure(server, receiver)
        federation.until(lambda: f"dc1 alerts-unconfigured warning {last.name}" in scraped(last))
        assert f"the server {last.name} has no receivers" in last.status().output
        configure(last, receiver)
        federation.until(lambda: "alerts" not in str(scraped(last)))
        set_device(last, "critical")
        assert news(federation, receiver, 100) == ["Problem: in dc1, plc is down"]
        last.run("operator raft transfer-leader")
        assert news(federation, receiver, 150) == ["Problem: in dc1, plc is down"]
        set_device(last, "passing")
        federation.leader("dc1").power_off()
        assert "Ended: in dc1, plc is down" in str(
            news(federation, receiver, 200) and receiver.accepted
        )
        for server in federation.servers("dc1"):
            server.power_on()
        federation.until(lambda: federation.has_all_voters("dc1"))
        federation.sleep(150)

        leader = federation.leader("dc1")
        for server in federation.servers("dc1"):
            if server is not leader:
                server.power_off()
        federation.sleep(20)
        heard = len(receiver.accepted)
        federation.sleep(150)
        assert len(receiver.accepted) == heard


@pytest.mark.nightly
@pytest.mark.timeout(3600)
def test_a_hundred_sites_send_nothing_in_a_day_and_their_lost_gateway_one_message(
    federation: Federation,
) -> None:
    """Most of the day is skipped, because simulating all of it would take hours."""
    names = [f"dc{number}" for number in range(2, 102)]
    add_hub(federation)
    add_sites(federation, names, branches=names[10:])
    hub = federation.server()
    with receiving() as receiver:
        configure(hub, receiver)
        assert news(federation, receiver, 80) == []
        for _ in range(4):
            skip(federation, 6 * HOUR_S, 90)
        assert receiver.titles() == []
        assert receiver.count("/beat") >= 6
        hub.stop("gateway")
        assert len(news(federation, receiver, 150)) == 1
        hub.start("gateway")
        (ended,) = news(federation, receiver, 150)
        assert ended.startswith("Ended: in dc1, ")


@pytest.mark.nightly
@starts_from(shops_and_ship)
def test_four_healthy_days_with_a_site_that_is_away_at_night_send_nothing(
    federation: Federation,
) -> None:
    """Most of the time is skipped. Each visit is longer than a problem needs, and leaves are renewed."""
    with receiving() as receiver:
        configure(federation["s1"], receiver)
        for visit in range(8):
            switch(federation, "dc3", on=bool(visit % 2))
            federation.sleep(100)
            skip(federation, 12 * HOUR_S, 100)
        assert receiver.titles() == []
        assert receiver.count("/beat") >= 24
