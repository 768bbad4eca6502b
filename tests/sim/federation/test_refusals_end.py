"""Innocent events that resemble a wrong disk or a copy need no operator."""

import json
import shutil

import pytest

from tests.sim.federation.layouts import (
    clients_in_both,
    one_server,
    starts_from,
    three_servers,
    two_datacenters,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine


@pytest.mark.ci
@pytest.mark.parametrize("datacenter", ["dc1", pytest.param("dc2", marks=pytest.mark.nightly)])
@starts_from(two_datacenters)
def test_a_server_that_has_left_is_a_warning_and_may_return(
    federation: Federation, datacenter: str
) -> None:
    old = federation.server(datacenter)
    new = federation.add(datacenter, "new", "server,gateway")
    federation.until(lambda: federation.has_all_voters(datacenter))
    federation.until(new.status)
    old.run("leave")
    federation.until(lambda: "agent" not in old.running)
    old.power_off()
    others = [machine for machine in federation.machines.values() if machine is not old]
    for _ in range(2):  # Gossip forgets the departure at the restart.
        for server in others:
            assert "WARNING (machine-left)" in federation.until(server.status).output
        for server in others:
            server.restart()

    old.power_on()
    federation.until(lambda: federation.has_all_voters(datacenter))
    assert "machine-left" not in federation.until(new.status).output


@pytest.mark.ci
@starts_from(three_servers)
def test_a_server_that_returns_and_crashes_stays_critical(federation: Federation) -> None:
    s1, _, s3 = federation.servers("dc1")
    s3.run("leave")
    federation.until(lambda: "agent" not in s3.running)
    assert "machine-left" in s1.status().output
    s3.power_on()
    federation.until(lambda: federation.has_all_voters("dc1"))
    s3.power_off()
    federation.sleep(30)
    s1.run("force-leave s3")
    federation.until(lambda: len(s1.get("/v1/status/peers")) == 2)
    federation.sleep(5)
    assert not s1.status()


def restart_on_full_disk(server: Machine, *clients: Machine) -> None:
    federation = server.federation
    server.put("/v1/kv/kept", b"1")
    for machine in server, *clients:
        machine.power_off()
        machine.is_disk_full = True
        machine.power_on()
    for pause_s in 5, 20:
        federation.sleep(pause_s)
        for machine in server, *clients:
            assert machine.dig("consul.service.consul") == [server.address]
            assert machine.get("/v1/kv/kept?raw") == 1
            assert machine.get("/v1/kv/kept?raw&consistent") == 1
            assert b"its disk is full" in machine.http("PUT", "/v1/kv/refused").body
    for machine in server, *clients:
        machine.is_disk_full = False
    federation.until(lambda: server.put("/v1/kv/later"), 5)
    assert server.get("/v1/kv/?keys") == ["kept", "later"]
    federation.until(server.status)


@starts_from(one_server)
def test_a_sole_server_that_restarts_on_a_full_disk_serves_reads(federation: Federation) -> None:
    restart_on_full_disk(federation["s1"])


@pytest.mark.ci
@pytest.mark.parametrize("datacenter", ["dc1", "dc2"])
@starts_from(clients_in_both)
def test_a_site_that_restarts_on_full_disks_serves_reads(
    federation: Federation, datacenter: str
) -> None:
    restart_on_full_disk(*federation.of(datacenter))


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_gateway_starts_on_a_full_disk(federation: Federation) -> None:
    server = federation.server("dc2")
    server.put("/v1/kv/kept", b"1")
    server.power_off()
    server.is_disk_full = True
    server.power_on()
    assert federation.until(lambda: federation.server("dc1").get("/v1/kv/kept?raw&dc=dc2"), 60)


@pytest.mark.ci
@starts_from(one_server)
def test_a_server_starts_without_space_for_its_pid_file(federation: Federation) -> None:
    s1 = federation["s1"]
    (s1.directory / "pid").symlink_to("/dev/full")
    (s1.config / "pid.hcl").write_text(f'pid_file = "{s1.directory / "pid"}"')
    s1.restart()
    federation.until(s1.is_ready, 30)
    assert "pid_file: starting without" in federation.journal.summary()


@pytest.mark.ci
@pytest.mark.parametrize("reboots", [False, True])
@starts_from(clients_in_both)
def test_a_token_works_everywhere_again_once_the_clock_is_corrected(
    federation: Federation, reboots: bool
) -> None:
    primary = federation.server("dc1")
    token = primary.put("/v1/acl/token", {"ExpirationTTL": "10m"})["SecretID"]

    def statuses() -> set[int]:
        machines = federation.machines.values()
        return {
            machine.http("GET", "/v1/agent/services", token=token).status for machine in machines
        }

    federation.until(lambda: statuses() == {200})
    primary.clock_offset_s = 1800
    if reboots:
        primary.restart()
    federation.until(lambda: statuses() == {403}, 60)
    federation.sleep(5)
    primary.clock_offset_s = 0
    federation.until(lambda: statuses() == {200}, 60)


@pytest.mark.ci
@starts_from(three_servers)
def test_a_moved_directory_votes_while_another_server_is_down(federation: Federation) -> None:
    s1, s2, s3 = federation.servers("dc1")
    s3.power_off()
    federation.until(lambda: s1.put("/v1/kv/kept", b"1"))
    s2.stop("agent")
    old = s2.data.rename(s2.directory / "old")
    shutil.copytree(old, s2.data)
    s2.run(f"operator raft move -from {old} -to {s2.data}")
    s1.restart()
    s2.start("agent")
    assert federation.until(lambda: s2.get("/v1/kv/kept?raw&consistent"), 30) == 1


def write_peers(server: Machine, listed: list[Machine]) -> None:
    peers = [
        {"id": (peer.data / "node-id").read_text(), "address": f"{peer.address}:8300"}
        for peer in listed
    ]
    (server.data / "raft/peers.json").write_text(json.dumps(peers))


@pytest.mark.parametrize(
    "situation",
    [
        pytest.param("healthy", marks=pytest.mark.ci),
        pytest.param("third is off", marks=pytest.mark.ci),
        "cut off",
    ],
)
@starts_from(three_servers)
def test_a_follower_with_a_peers_file_of_all_three_rejoins(
    federation: Federation, situation: str
) -> None:
    leader = federation.leader("dc1")
    follower, third = (server for server in federation.servers("dc1") if server is not leader)
    leader.put("/v1/kv/kept", b"1")
    follower.power_off()
    write_peers(follower, [leader, follower, third])
    if situation == "third is off":
        third.power_off()
    elif situation == "cut off":
        federation.cut([follower], [leader, third])
    follower.power_on()
    federation.sleep(10)
    federation.heal()
    assert federation.until(lambda: follower.get("/v1/kv/kept?raw&consistent"), 60) == 1
    assert "generation = 0" in follower.run("info")
    assert any(follower.data.glob("raft.set-aside-*")) == (situation == "cut off")
    assert (follower.data / "raft/peers.json.refused").exists() == (situation != "cut off")


@pytest.mark.ci
@starts_from(three_servers)
def test_an_empty_server_with_a_peers_file_joins_the_recovery(federation: Federation) -> None:
    s1, s2, s3 = federation.servers("dc1")
    s1.put("/v1/kv/kept", b"1")
    federation.sleep(1)
    s1.power_off()
    s3.power_off()
    s2.lose_state()
    s2.power_on()
    federation.sleep(3)
    for server in s1, s2:
        server.power_off()
        write_peers(server, [s1, s2])
        server.power_on()
    assert federation.until(lambda: s2.get("/v1/kv/kept?raw&consistent"), 60) == 1


@pytest.mark.ci
@starts_from(one_server)
def test_a_retired_directory_starts_only_as_a_new_generation(federation: Federation) -> None:
    s1 = federation["s1"]
    s1.put("/v1/kv/kept", b"1")
    s1.stop("agent")
    lost = shutil.copytree(s1.data, s1.directory / "lost")
    s1.run(f"operator raft move -from {s1.data} -to {lost}")
    s1.start("agent")
    federation.sleep(10)
    assert s1.http("GET", "/v1/status/leader").status == 0
    s1.stop("agent")
    s1.run(f"operator raft recover -force -data-dir {s1.data}")
    s1.start("agent")
    assert federation.until(lambda: s1.get("/v1/kv/kept?raw")) == 1
    assert "generation = 0" not in s1.run("info")
