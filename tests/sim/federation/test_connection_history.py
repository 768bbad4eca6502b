"""The record of connections in whole federations, written by the entrance's own recorder."""

import asyncio
import csv
import io
import json
import shutil
from typing import Any

import pytest

from proconsul.domain.diagnosis import connection_report
from tests.sim.federation.layouts import starts_from
from tests.sim.federation.test_site_findings import token_with
from tests.support.connection_record import start
from tests.support.simulation.entrances import Entrance, Recording, one_entrance
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

RECORD = "/v1/entrance/connections"


def three_servers_and_entrance(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server", s2="server", s3="server", e1="ssh")


def entrances_in_two_datacenters(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server,gateway", e1="ssh")
    federation.add_datacenter("dc2", t1="server,gateway", e2="ssh")
    federation.add_branch("dc3", u1="server,gateway")


def rows(machine: Machine, query: str = "", token: str | None = None) -> list[tuple[str, ...]]:
    found = machine.get(f"{RECORD}?{query}", token)["Connections"]
    return [(row["Person"], row["Target"], row["End"]) for row in reversed(found)]


def gaps(machine: Machine) -> list[tuple[str, str, str]]:
    found = machine.get(RECORD)["Gaps"]
    return [(gap["Datacenter"], gap["Entrance"], gap["Reason"]) for gap in found]


@starts_from(one_entrance)
def test_only_an_entrance_writes_and_only_its_own_rows_and_an_auditor_reads(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    e1 = federation["e1"]
    assert gaps(s1) == [("dc1", "e1", "the entrance has never reported")]
    entrance = Entrance(e1)
    now_ns = int(s1.wall()) * 10**9
    fields = {"Identity": "contractor", "KeyFingerprint": "k", "Address": "a", "Port": 1}
    row = {"Number": 0, "Host": "\x1b[2Jplc", "Began": now_ns, "Ended": now_ns, **fields}
    page = {"Person": "carl", "Opened": now_ns, "Rows": [row], "Entrance": "other"}
    delivery: dict[str, Any] = {"Spool": 1, "Run": 1, "Pages": [page], "IsComplete": True}
    for token in None, "anonymous":
        assert e1.http("PUT", RECORD, delivery, token).status == 403
    assert not rows(s1)
    e1.put(RECORD, delivery, entrance.token)
    assert [row["Entrance"] for row in s1.get(RECORD)["Connections"]] == ["e1"]
    assert not gaps(s1)
    printed = s1.run("people connections")
    assert "?[2Jplc:1" in printed
    assert "`connect dial`" in printed

    assert e1.http("GET", RECORD, token=entrance.token).status == 403
    rules = 'acl = "read"\noperator = "read"\n'
    assert not rows(s1, token=token_with(s1, "blind", rules))
    assert rows(
        s1, token=token_with(s1, "auditor", rules + 'service "contractor" { policy = "read" }')
    )
    for query in "limit=0", "limit=x", "since=never", "person=a+b", "format=xls":
        assert s1.http("GET", f"{RECORD}?{query}").status == 400
    assert e1.http("PUT", RECORD, {"Pages": 1}, entrance.token).status == 400


@pytest.mark.ci
@starts_from(one_entrance)
def test_rows_outlast_absent_servers_a_power_cut_and_a_restore_and_come_once(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    e1 = federation["e1"]
    snapshot = s1.http("GET", "/v1/snapshot").body
    recording = Recording(e1)
    recording.connect("ada", "hmi.f1")
    recording.do(start)
    assert rows(s1)[1] == ("carl", "plc.factory1:502", "open")

    s1.power_off()
    recording.connect("ada", "plc")
    e1.power_off()
    s1.power_on()
    federation.sleep(80)
    assert [end for *_, end in rows(s1)] == ["ended", "unknown"]
    assert gaps(s1) == [("dc1", "e1", "the entrance is stopped, or has not delivered its rows yet")]

    e1.power_on()
    Recording(e1, recording.token)
    federation.until(lambda: not gaps(s1))
    assert s1.http("PUT", "/v1/snapshot", snapshot).status == 200
    federation.sleep(3)
    assert rows(s1) == [
        ("ada", "hmi.f1:502", "ended"),
        ("carl", "plc.factory1:502", "unknown"),
        ("ada", "plc.dc1:502", "ended"),
    ]

    e1.power_off()
    shutil.rmtree(recording.spool)
    e1.power_on()
    Recording(e1, recording.token)
    assert "lost its spool" in federation.until(lambda: gaps(s1))[0][2]

    e1.power_off()
    s1.run("machines revoke e1")
    federation.sleep(200)
    assert "the entrance was removed" in gaps(s1)[-1][2]
    assert not s1.get(f"{RECORD}?since=2m")["Gaps"]


@pytest.mark.ci
@starts_from(three_servers_and_entrance)
def test_a_confirmed_row_is_on_two_disks_and_reaches_the_third(federation: Federation) -> None:
    leader = federation.leader("dc1")
    second, third = (server for server in federation.servers("dc1") if server is not leader)
    recording = Recording(federation["e1"])
    second.is_disk_full = third.is_disk_full = True
    recording.connect("carl", "plc.f1")
    federation.sleep(10)
    assert not list(second.data.rglob("*-carl.json"))

    second.is_disk_full = False
    second.restart()
    federation.until(lambda: list(second.data.rglob("*-carl.json")))
    federation.sleep(6)
    recording.machine.power_off()
    leader.lose_disk()
    third.is_disk_full = False
    third.restart()
    federation.sleep(30)
    assert rows(third) == rows(second) == [("carl", "plc.f1:502", "ended")]
    assert not any("could not copy" in reason for *_, reason in gaps(third))
    second.power_off()
    assert rows(third) == [("carl", "plc.f1:502", "ended")]
    assert any("could not copy" in reason for *_, reason in gaps(third))


@pytest.mark.ci
@starts_from(entrances_in_two_datacenters)
def test_one_command_exports_all_datacenters_and_a_silent_one_is_a_gap(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    first = Recording(federation["e1"])
    second = Recording(federation["e2"])
    first.connect("carl", "a.f1", "b.f1", "c.f1")
    second.connect("ada", "=d")
    first.connect("carl", "e.f1")
    second.do(lambda recorder: asyncio.sleep(0, recorder.count_failed_login()))
    second.connect("carl", "f.f1")
    targets = [f"{host}:502" for host in ("f.f1", "e.f1", "=d", "c.f1", "b.f1", "a.f1")]
    assert not gaps(s1)
    assert not rows(federation["u1"])

    monkeypatch.setattr(connection_report, "ROWS_MAX", 2)
    report = json.loads(t1.run("people connections -format json"))
    assert [row["Target"] for row in report["Connections"]] == targets
    entrances = [
        (row["Datacenter"], row["Name"], row["FailedLogins"]) for row in report["Entrances"]
    ]
    assert entrances == [("dc1", "e1", 0), ("dc2", "e2", 1)]
    table = csv.DictReader(io.StringIO(s1.run("people connections -csv -person Ada")))
    assert [(row["Target"], row["Entrance"]) for row in table if row["Target"]] == [
        ("'=d:502", "e2")
    ]
    cut = s1.http("GET", f"{RECORD}?format=csv&limit=1").body.decode().splitlines()
    assert [line.partition(",")[0] for line in cut] == ["Kind", "gap", "connection"]

    t1.power_off()
    printed = s1.run("people connections -target e")
    assert "e.f1:502" in printed
    assert "dc2: the datacenter has not sent its record" in printed


@starts_from(one_entrance)
def test_an_auditor_writes_devices_and_periods_as_in_other_commands(federation: Federation) -> None:
    s1 = federation["s1"]
    Recording(federation["e1"]).connect("carl", "plc.f1", "plc.f2")
    federation.until(lambda: len(rows(s1)) == 2)
    wanted = rows(s1)[:1]
    assert wanted == [("carl", "plc.f1:502", "ended")]
    for target in "dc:F1/plc", "plc.f1/502", "plc.f1.mesh.consul:502", "plc.service.f1.consul":
        assert rows(s1, f"target={target}") == wanted
    assert not rows(s1, "target=plc.f1/503")
    assert len(rows(s1, "since=30d")) == 2
    assert not rows(s1, "since=2d&until=47h")
    assert s1.http("GET", f"{RECORD}?since=2d&until=49h").status == 400
    s1.run("federation history -since 30d -until 1d")
