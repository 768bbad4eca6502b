"""What operators see and do when the server with the latest writes is missing."""

import json
import re
from unittest.mock import patch

import pytest

from proconsul.domain.operator.quorum_recovery import REQUEST_FILE
from proconsul.net.tls import client_handshake
from proconsul.rpc.client import direct_dialer
from tests.sim.federation.layouts import (
    one_server,
    only_primary,
    starts_from,
    three_servers,
    two_datacenters,
)
from tests.support.simulation.commands import Result
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

RECOVER = "operator raft recover"


def text(result: Result) -> str:
    return " ".join(result.output.split())


def reboot_without(intact: Machine, emptied: Machine, behind: Machine) -> None:
    """Leaves the key `late` only on `intact`, which stays off."""
    intact.put("/v1/kv/early")
    intact.federation.sleep(1)
    behind.power_off()
    intact.put("/v1/kv/late")
    intact.power_off()
    emptied.lose_state()
    emptied.power_on()
    behind.power_on()
    intact.federation.sleep(20)


def gauge(server: Machine, name: str) -> float:
    token = (server.config / "tokens/recovery").read_text().strip()
    rows = server.get("/v1/agent/metrics", token)["Gauges"]
    return sum(row["Value"] for row in rows if row["Name"].endswith(name))


@pytest.mark.ci
@starts_from(three_servers)
def test_status_names_the_awaited_server_and_the_command_gives_it_up(
    federation: Federation,
) -> None:
    s1, s2, s3 = federation.servers("dc1")
    reboot_without(s1, s2, s3)
    for server in s2, s3:
        console = server.http("GET", "/v1/internal/federation/servers").body.decode()
        for output in text(server.as_root("status")), text(server.status()), console:
            assert "dc1 waits for s1" in output, output
            assert re.search(rf"on s3, run `proconsul {RECOVER}( -dir \S+)?`", output), output
    assert gauge(s2, "raft.waiting") == 1
    assert "no state" in text(s2.as_root(f"{RECOVER} -force"))
    assert "Such writes may be on s1" in text(s3.as_root(f"{RECOVER} -dry-run"))
    federation.sleep(5)
    assert not s3.get("/v1/status/leader")

    assert s3.as_root(RECOVER)
    federation.until(s2.is_ready)
    assert "if s1 has not run since dc1 was recovered, first move" in text(s3.status())
    s1.power_on()
    assert "NOTE (data-set-aside): the server s1" in text(federation.until(s3.status))
    federation.until(lambda: s1.get("/v1/kv/?keys&stale") == ["early"])
    federation.until(lambda: gauge(s1, "raft.set_aside") == 1)
    assert s3.agent.core.server.standing.lineage.describe() in s1.run("federation status -all")
    advice = s3.get("/v1/internal/federation/servers")["Advice"]
    assert "data-set-aside" in [row["Cause"] for row in advice]


@pytest.mark.nightly
@starts_from(only_primary)
def test_another_datacenter_names_the_awaited_server(federation: Federation) -> None:
    s1 = federation["s1"]
    t1, _, t2, t3 = federation.add_datacenter(
        "dc2", t1="server", gw="gateway", t2="server", t3="server"
    )
    reboot_without(t1, t2, t3)
    console = s1.http("GET", "/v1/internal/federation/servers?dc=dc2").body.decode()
    for output in text(s1.status()), text(t2.status()), text(t3.as_root("status")), console:
        assert "dc2 waits for t1" in output, output
        assert re.search(rf"on t3, run `proconsul {RECOVER}( -dir \S+)?`", output), output
    federation["gw"].power_off()
    federation["gw"].power_on()
    federation.sleep(20)
    # A gateway gets no configuration without a leader, so nothing leads to dc2 now.
    assert "on a server of dc2, run `proconsul federation status`" in text(s1.status())
    t1.power_on()
    federation.until(s1.status)
    assert t2.get("/v1/kv/?keys") == ["early", "late"]


@starts_from(one_server)
def test_a_leader_is_recovered_only_by_a_current_forced_request(federation: Federation) -> None:
    s1 = federation["s1"]
    assert "has a leader" in text(s1.as_root(RECOVER))
    (s1.data / REQUEST_FILE).write_text(json.dumps({"expires_s": s1.wall() - 1, "is_forced": True}))
    federation.sleep(6)
    assert "generation = 0" in s1.run("info")
    s1.run(f"{RECOVER} -force -data-dir {s1.data}", token="")
    federation.until(lambda: "generation = 0" not in s1.run("info"), 20)


@pytest.mark.nightly
@starts_from(three_servers)
def test_two_concurrent_recoveries_do_not_both_succeed(federation: Federation) -> None:
    s1, s2, s3 = federation.servers("dc1")
    federation.cut([s1, s2], [s3])
    s3.power_off()
    results: list[Result] = []
    federation.network.kernel.run_concurrently(
        lambda: results.append(s1.as_root(f"{RECOVER} -force")),
        lambda: results.append(s2.as_root(f"{RECOVER} -force")),
    )
    assert any("the same command is running on" in text(row) for row in results if not row)


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_an_empty_secondary_says_that_it_needs_the_primary_to_check_a_token(
    federation: Federation,
) -> None:
    t1 = federation["t1"]
    snapshot = federation.snapshot("dc2")
    federation["s1"].power_off()
    t1.lose_state()
    (t1.data / "bootstrap-once").touch()
    t1.power_on()
    federation.until(lambda: t1.get("/v1/status/leader"))
    for command in f"snapshot restore {snapshot}", "keyring -list", "reload":
        assert "Permission denied: the token could not be checked" in text(t1.try_run(command))


@pytest.mark.nightly
@starts_from(three_servers)
def test_a_follower_with_a_full_disk_gives_up_on_a_dead_leader(federation: Federation) -> None:
    leader = federation.leader("dc1")
    follower = next(server for server in federation.servers("dc1") if server is not leader)
    follower.is_disk_full = True
    leader.put("/v1/kv/key")
    for _ in range(30):
        federation.sleep(0.5)
        assert follower.get("/v1/status/leader") == f"{leader.address}:8300"
    leader.power_off()
    federation.sleep(15)
    assert follower.get("/v1/status/leader") == ""
    assert follower.http("GET", "/v1/kv/key").status == 500
    follower.is_disk_full = False
    federation.until(lambda: follower.put("/v1/kv/key"))


@pytest.mark.ci
@starts_from(three_servers)
def test_probing_a_live_leader_costs_it_no_handshake(federation: Federation) -> None:
    leader = federation.leader("dc1")
    follower = next(server for server in federation.servers("dc1") if server is not leader)
    transport = follower.agent.core.server.raft._engine.transport
    address = f"{leader.address}:8300"
    federation.sleep(10)
    with patch.object(direct_dialer, "client_handshake", wraps=client_handshake) as handshake:
        assert not follower.wait(transport.refuses(address))
    handshake.assert_not_called()
    leader.stop("agent")
    assert follower.wait(transport.refuses(address))


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_server_that_has_never_joined_is_not_advised_to_recover(federation: Federation) -> None:
    stray = federation.machine("dc2", "t2", "server")
    federation.cut([stray], [federation["t1"]])
    federation.cut([federation["t1"]], [stray])
    assert stray.set_up(f"-join {federation.invite('dc2', '-uses 1 -role server')}")
    federation.sleep(30)
    recovery = (stray.config / "tokens/recovery").read_text().strip()
    for result in stray.as_root("status"), stray.try_run("federation status", token=recovery):
        output = text(result)
        assert "t2 has not joined the other servers of dc2 yet" in output
        assert "`proconsul machines revoke -keep-connections dc2/t2`" in output
        assert RECOVER not in output
        assert "lost-quorum" not in output
    federation["s1"].run("machines revoke -keep-connections dc2/t2")
