"""A server whose state differs is reported, stops serving, and keeps its data (docs/design/consensus.md)."""

import json
import shutil
from copy import replace
from pathlib import Path
from unittest import mock

import pytest

from proconsul.rpc import methods
from proconsul.rpc.methods.operator import StateDigestRequest
from tests.sim.federation.layouts import one_server, starts_from, three_servers
from tests.support.digest_support import corrupt, edit_snapshot
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import (
    alerts,
    assert_equal_replicas,
    request_comparison,
    server_of,
)


def with_key(federation: Federation) -> list[Machine]:
    """Writes the key `k`. Returns the servers, the leader first."""
    leader = federation.leader("dc1")
    leader.put("/v1/kv/k", b"correct")
    federation.sleep(1)
    return sorted(federation.servers("dc1"), key=lambda server: server is not leader)


def value_on(server: Machine) -> bytes:
    return server.http("GET", "/v1/kv/k?stale&raw").body


def set_aside(server: Machine) -> list[Path]:
    return list(server.data.glob("raft.set-aside-*"))


def compare(federation: Federation) -> None:
    request_comparison(federation.leader("dc1"))
    federation.sleep(30)


def take_and_edit_snapshot(server: Machine, *, fixes_checksum: bool) -> Path:
    path = server.wait(server_of(server).raft.snapshot(), unit="agent").path
    edit_snapshot(path, fixes_checksum=fixes_checksum)
    return path


@starts_from(three_servers)
@pytest.mark.parametrize(
    "place", [0, pytest.param(1, marks=pytest.mark.ci)], ids=["leader", "follower"]
)
def test_the_server_that_differs_keeps_its_data_and_takes_the_state_of_the_majority(
    federation: Federation, place: int
) -> None:
    servers = with_key(federation)
    faulty = servers.pop(place)
    corrupt(server_of(faulty).store, "k")
    assert value_on(faulty) == b"corrupt"
    compare(federation)

    (kept,) = set_aside(faulty)
    assert any(b"corrupt" in path.read_bytes() for path in kept.glob("snapshots/*/state.bin"))
    assert not any(map(set_aside, servers))
    assert all(faulty.name in alerts(server)[0] for server in servers)
    federation.until(lambda: value_on(faulty) == b"correct")
    assert "in: kvs" in alerts(faulty)[0]


@pytest.mark.nightly
@starts_from(three_servers)
def test_an_idle_cluster_reports_an_edited_snapshot_until_an_operator_acknowledges_it(
    federation: Federation,
) -> None:
    leader, faulty, _ = with_key(federation)
    take_and_edit_snapshot(faulty, fixes_checksum=True)
    faulty.restart()
    for _ in range(3):  # elections must not postpone the comparison
        federation.sleep(80)
        leader.run("operator raft transfer-leader")
    federation.until(lambda: set_aside(faulty), 90)
    federation.until(lambda: value_on(faulty) == b"correct")
    compare(federation)

    assert not (status := leader.status())
    assert "state-differs" in json.dumps(leader.get("/v1/internal/federation-status")), (
        status.output
    )
    gauges = faulty.get("/v1/agent/metrics")["Gauges"]
    assert [row["Value"] for row in gauges if row["Name"].endswith("integrity.alerts")] == [1]
    faulty.stop("agent")
    assert "replicas-differ.md" in faulty.as_root("status").output

    shutil.rmtree(faulty.data / "incidents")
    faulty.start("agent")
    federation.until(leader.status)
    assert_equal_replicas(federation)


@pytest.mark.ci
@starts_from(three_servers)
def test_a_server_that_differs_again_neither_restarts_nor_serves_nor_votes(
    federation: Federation,
) -> None:
    leader, faulty, other = with_key(federation)
    for _ in range(2):
        federation.until(lambda: value_on(faulty) == b"correct")
        corrupt(server_of(faulty).store, "k")
        compare(federation)
    assert len(set_aside(faulty)) == 1
    assert server_of(faulty).store.tables.kvs.get("k").value == b"corrupt"
    assert value_on(faulty) == b"correct"

    leader.power_off()
    federation.sleep(30)
    assert not other.get("/v1/status/leader")
    assert value_on(faulty) != b"corrupt"

    leader.power_on()
    shutil.rmtree(faulty.data / "incidents")
    federation.sleep(30)
    compare(federation)
    assert len(set_aside(faulty)) == 2

    federation.until(lambda: value_on(faulty) == b"correct")
    corrupt(server_of(faulty).store, "k")
    compare(federation)
    faulty.restart()  # It must not end the quarantine with the same data.
    federation.until(lambda: len(set_aside(faulty)) == 3, 10)


@pytest.mark.ci
@starts_from(three_servers)
@pytest.mark.parametrize("third", ["down", "differs too"])
def test_without_a_majority_the_alert_stops_nobody(federation: Federation, third: str) -> None:
    leader, faulty, other = with_key(federation)
    corrupt(server_of(faulty).store, "k")
    if third == "down":
        other.power_off()
    else:
        corrupt(server_of(other).store, "k", b"another")
    compare(federation)
    assert all(map(alerts, (leader, faulty)))
    assert not any(map(set_aside, (leader, faulty, other)))

    leader.put("/v1/kv/k", b"rewritten")
    compare(federation)
    assert not any(map(alerts, (leader, faulty)))


@pytest.mark.ci
@starts_from(three_servers)
def test_the_digests_of_another_release_are_not_compared(federation: Federation) -> None:
    leader, *newer = with_key(federation)
    for machine in newer:
        comparison = server_of(machine).comparison
        report = replace(comparison._report(""), scheme="later", tables={"kvs": "other"})
        mock.patch.object(comparison, "_report", return_value=report).start()
    compare(federation)
    assert all(server_of(machine).comparison._report.called for machine in newer)
    assert not alerts(leader)


@pytest.mark.ci
@starts_from(three_servers)
def test_a_restore_and_a_restart_raise_no_alert_and_digests_need_the_key(
    federation: Federation,
) -> None:
    leader, follower, _ = with_key(federation)
    follower.wait(server_of(follower).raft.snapshot(), unit="agent")
    follower.restart()
    federation.until(leader.status)
    assert_equal_replicas(federation)
    leader.run(f"snapshot restore {federation.snapshot('dc1')}")
    assert_equal_replicas(federation)

    call = server_of(leader).call(methods.STATUS_STATE_DIGEST, StateDigestRequest(""))
    assert leader.wait(call, unit="agent").tables is None


@starts_from(one_server)
@pytest.mark.parametrize("fixes_checksum", [False, pytest.param(True, marks=pytest.mark.ci)])
def test_a_snapshot_that_changes_on_disk_is_reported_kept_and_replaced(
    federation: Federation, fixes_checksum: bool
) -> None:
    (server,) = with_key(federation)
    path = take_and_edit_snapshot(server, fixes_checksum=fixes_checksum)
    federation.sleep(305)
    assert b"corrupt" in (server.data / "incidents" / path.name / "state.bin").read_bytes()
    assert not path.exists()
    server.restart()
    federation.until(lambda: value_on(server) == b"correct")
    assert path.name in alerts(server)[0]
