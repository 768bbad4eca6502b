"""An idle machine writes next to nothing (docs/design/consensus.md). `bench.disk_wear` measures the bytes."""

import asyncio
import json
import logging.handlers
import signal
from collections import Counter
from pathlib import Path

import pytest

from proconsul.server.scheduled_snapshots import schedule
from tests.sim.federation.layouts import hub_and_branch, one_server, starts_from, three_servers
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.services import AddedService

LOOK_S = 15
HOUR_S = 3600
MARK = "data/history/mark.json"


def versions(machine: Machine) -> dict[Path, tuple[int, int, int]]:
    statuses = {path: path.stat() for path in machine.directory.rglob("*") if path.is_file()}
    return {path: (row.st_ino, row.st_size, row.st_ctime_ns) for path, row in statuses.items()}


def idle_writes(federation: Federation, seconds: int) -> dict[str, Counter[str]]:
    """Returns how often each file of each machine has changed. All writes within `LOOK_S` count as one."""
    machines = federation.machines
    writes = {name: Counter[str]() for name in machines}
    before = {name: versions(machine) for name, machine in machines.items()}
    for _ in range(seconds // LOOK_S):
        federation.sleep(LOOK_S)
        for name, machine in machines.items():
            after = versions(machine)
            changed = {path for path, _ in after.items() ^ before[name].items()}
            writes[name].update(str(path.relative_to(machine.directory)) for path in changed)
            before[name] = after
    return writes


def schedule_snapshots(server: Machine) -> None:
    (server.config / "snapshots.hcl").write_text("snapshot_agent {}")
    server.run("reload")


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_an_idle_shop_and_its_hub_write_only_the_mark_of_their_history(
    federation: Federation,
) -> None:
    AddedService(federation["t1"], "till", ["stock.dc1"])
    AddedService(federation["s1"], "stock")
    federation.sleep(120)
    assert idle_writes(federation, 240) == {"s1": {MARK: 1}, "t1": {MARK: 1}}


@pytest.mark.nightly
@pytest.mark.timeout(1800)
def test_after_an_idle_hour_no_machine_writes_more_than_twelve_times_an_hour(
    federation: Federation,
) -> None:
    """A write costs about 40 kB on ext4, so that is 12 MB a day. Each entry of Raft's log needs three."""
    hub = federation.add_datacenter("dc1", s1="server,gateway", s2="server", s3="server")
    (shop,) = federation.add_outbound_only("dc2", "-branch", t1="server,gateway")
    AddedService(shop, "till", ["stock.dc1"])
    AddedService(hub[0], "stock")
    for server in (*hub, shop):
        schedule_snapshots(server)
    federation.sleep(HOUR_S)
    logged = federation.journal.summary()
    writes = idle_writes(federation, 2 * HOUR_S)
    print(f"[measured] {writes}")
    assert all(files.total() <= 2 * 12 for files in writes.values()), writes
    assert federation.journal.summary() == logged


@pytest.mark.nightly
@pytest.mark.timeout(1800)
def test_in_a_long_outage_neither_end_writes_or_logs_more_than_twelve_times_an_hour(
    federation: Federation,
) -> None:
    (hub,) = federation.add_datacenter("dc1", s1="server,gateway")
    (shop,) = federation.add_outbound_only("dc2", "-branch", t1="server,gateway")
    AddedService(shop, "till", ["stock.dc1"])
    AddedService(hub, "stock")
    federation.sleep(120)
    federation.cut_link("dc1", "dc2")
    federation.sleep(HOUR_S)
    lines = logging.handlers.BufferingHandler(10_000)
    lines.setLevel(logging.INFO)
    lines.addFilter(lambda record: not record.name.startswith("proconsul.simulation"))
    logging.getLogger("proconsul").addHandler(lines)
    try:
        writes = idle_writes(federation, HOUR_S)
    finally:
        logging.getLogger("proconsul").removeHandler(lines)
    logged = [record.getMessage() for record in lines.buffer]
    print(f"[measured] {writes} {logged}")
    assert all(files.total() + len(logged) <= 12 for files in writes.values())


@starts_from(one_server)
def test_a_graceful_stop_writes_the_mark(federation: Federation) -> None:
    s1 = federation["s1"]
    federation.sleep(30)
    assert not (s1.directory / MARK).exists()
    s1.running["agent"].signals[signal.SIGTERM]()
    federation.until(lambda: "agent" not in s1.running, 30)
    assert (s1.directory / MARK).exists()


@pytest.mark.nightly
@starts_from(three_servers)
def test_servers_compare_an_unchanged_state_rarely_and_a_changed_one_soon(
    federation: Federation,
) -> None:
    comparison = server_of(federation["s1"]).comparison
    first = federation.until(lambda: comparison.verified_index, 330)
    federation.sleep(330)
    assert comparison.verified_index == first
    federation["s1"].put("/v1/kv/price", b"1")
    federation.until(lambda: comparison.verified_index > first, 20)


def pass_hours(server: Machine, hours: int) -> int:
    """Advances the wall clock hour by hour, and returns the number of snapshots."""
    for _ in range(hours):
        server.clock_offset_s += HOUR_S
        server.federation.sleep(6)
    return len(list((server.data / "snapshots").glob("*.snap")))


@pytest.mark.ci
@starts_from(one_server)
def test_an_unchanged_state_gets_one_snapshot_a_day_and_a_change_gets_the_next_one(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    federation.sleep(10)
    schedule_snapshots(s1)
    federation.sleep(1)
    assert pass_hours(s1, 23) == 1
    assert "Up to date" in s1.run("snapshot status")  # It would fail if the snapshot were overdue.
    assert pass_hours(s1, 1) == 2
    s1.put("/v1/kv/price", b"1")
    assert pass_hours(s1, 1) == 3
    assert pass_hours(s1, 2) == 3
    s1.http("DELETE", "/v1/kv/price")
    assert pass_hours(s1, 1) == 4
    s1.restart()
    federation.until(s1.is_ready)
    assert pass_hours(s1, 1) == 5
    Path(json.loads(s1.run("snapshot status -format json"))["Last"]["Location"]).unlink()
    assert pass_hours(s1, 1) == 5


@pytest.mark.ci
@starts_from(one_server)
def test_a_new_node_and_a_large_move_reach_those_who_watch_the_coordinates(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    client = federation.add("dc1", "c1", "client")
    federation.until(lambda: len(s1.get("/v1/coordinate/nodes")) == 2, 40)
    index = s1.http("GET", "/v1/coordinate/node/c1").headers["X-Consul-Index"]
    client.pause()  # Otherwise, its next report could replace this one.
    far = {"Vec": [0.1] + [0.0] * 7, "Height": 1e-5}
    s1.put("/v1/coordinate/update", {"Node": "c1", "Coord": far})
    assert s1.get(f"/v1/coordinate/node/c1?index={index}&wait=6s")[0]["Coord"]["Vec"] == far["Vec"]
    client.resume()
    federation.until(lambda: abs(s1.get("/v1/coordinate/node/c1")[0]["Coord"]["Vec"][0]) < 0.01, 60)


@pytest.mark.ci
@starts_from(one_server)
def test_the_polls_of_a_lone_server_do_not_pile_up(federation: Federation) -> None:
    """A full queue would log a warning every 30 s."""
    s1 = federation["s1"]
    federation.sleep(70)
    assert s1.agent.core.lan.stats()["query_queue"] == "0"
    assert int(s1.agent.core.lan.stats()["query_time"]) > 1


@pytest.mark.nightly
@starts_from(one_server)
def test_a_server_that_was_off_overnight_has_time_for_its_overdue_snapshot(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    s1 = federation["s1"]
    schedule_snapshots(s1)
    federation.sleep(10)
    s1.power_off()
    s1.clock_offset_s += 12 * HOUR_S
    monkeypatch.setattr(schedule, "run_job", lambda _: asyncio.sleep(HOUR_S))
    s1.power_on()
    federation.until(s1.is_ready)
    federation.sleep(20)
    assert "snapshots-overdue" not in s1.try_run("federation status").output
    federation.sleep(schedule.CATCH_UP_S)
    assert "snapshots-overdue" in s1.try_run("federation status").output
