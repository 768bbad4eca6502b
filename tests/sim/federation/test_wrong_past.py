"""No acknowledged write is lost to a disk that was emptied, restored, or left behind.

See docs/design/consensus.md.
"""

import json
from collections.abc import Iterable

import pytest

from tests.sim.federation.layouts import one_server, starts_from, three_servers
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of


def write(server: Machine, prefix: str) -> list[str]:
    keys = [f"{prefix}{number}" for number in range(5)]
    server.federation.until(lambda: server.put(f"/v1/kv/{keys[0]}"))
    for key in keys[1:]:
        server.put(f"/v1/kv/{key}")
    return keys


def has_set_aside(server: Machine) -> bool:
    return any(server.data.glob("raft.set-aside-*/data.mdb"))


def assert_all_have(federation: Federation, keys: list[str]) -> None:
    """Waits for health, but checks the keys only once."""
    servers = federation.servers("dc1")
    federation.until(lambda: federation.has_all_voters("dc1") and all(s.status() for s in servers))
    assert [server.get("/v1/kv/?keys&stale") for server in servers] == [keys] * len(servers)


def power(servers: Iterable[Machine], *, on: bool) -> None:
    for server in servers:
        (server.power_on if on else server.power_off)()


def recover(*servers: Machine) -> None:
    for server in servers:
        peers = [f"{peer.address}:8300" for peer in servers]
        (server.data / "raft/peers.json").write_text(json.dumps(peers))


def lose_power_after_writes(federation: Federation, accident: str) -> list[str]:
    """Only s1 keeps the returned keys: s3 was off, and the disk of s2 has the `accident`."""
    s1, s2, s3 = federation.servers("dc1")
    s3.power_off()
    image = s2.save_disk()
    keys = write(s1, "k")
    power((s1, s2), on=False)
    if accident == "emptied":
        s2.lose_state()
    else:
        s2.return_disk(image, by_block=accident == "reverted")
    return keys


@starts_from(three_servers)
@pytest.mark.parametrize("accident", [pytest.param("emptied", marks=pytest.mark.ci), "copied"])
def test_a_disk_that_has_lost_writes_awaits_the_intact_one(
    federation: Federation, accident: str
) -> None:
    s1, s2, s3 = federation.servers("dc1")
    keys = lose_power_after_writes(federation, accident)
    power((s2, s3), on=True)
    federation.sleep(60)
    assert not s3.get("/v1/status/leader")
    s1.power_on()
    assert_all_have(federation, keys)


@starts_from(three_servers)
@pytest.mark.ci
def test_a_reverted_disk_defers_to_a_longer_log_that_responds(federation: Federation) -> None:
    s1, s2, s3 = federation.servers("dc1")
    keys = lose_power_after_writes(federation, "reverted")
    federation.cut([s1], [s2, s3])  # It cannot be the first to ask for votes.
    power((s1, s2, s3), on=True)
    federation.sleep(15)
    federation.heal()
    assert_all_have(federation, keys)


@starts_from(three_servers)
def test_committed_entries_that_a_quorum_has_forgotten_are_kept(federation: Federation) -> None:
    s1, s2, s3 = federation.servers("dc1")
    lose_power_after_writes(federation, "reverted")
    power((s2, s3), on=True)
    keys = write(s3, "later")
    s1.power_on()
    assert_all_have(federation, keys)
    assert [has_set_aside(server) for server in (s1, s2, s3)] == [True, False, False]


@starts_from(three_servers)
@pytest.mark.parametrize("recovery", ["snapshot", pytest.param("peers", marks=pytest.mark.ci)])
def test_a_quorum_of_an_earlier_generation_yields(federation: Federation, recovery: str) -> None:
    s1, *old = federation.servers("dc1")
    snapshot = federation.snapshot("dc1")
    s1.power_off()
    write(old[0], "old")
    power(old, on=False)
    if recovery == "snapshot":
        s1.lose_state()
        federation.rebuild(s1, snapshot)
    else:
        recover(s1)
        s1.power_on()
    keys = write(s1, "new")
    federation.cut(old, [s1])
    federation.cut([s1], old)
    power(old, on=True)
    write(old[0], "meanwhile")
    federation.heal()
    assert_all_have(federation, keys)
    assert [has_set_aside(server) for server in (s1, *old)] == [False, True, True]


@starts_from(three_servers)
@pytest.mark.ci
def test_servers_that_recover_together_agree_after_a_repeated_attempt(
    federation: Federation,
) -> None:
    s1, s2, s3 = federation.servers("dc1")
    keys = write(s1, "k")
    power((s1, s2, s3), on=False)
    for _ in range(2):
        s1.power_off()
        recover(s1, s2)
        s1.power_on()
        federation.sleep(3)
    power((s2, s3), on=True)
    assert_all_have(federation, keys)
    assert [has_set_aside(server) for server in (s1, s2, s3)] == [False, False, True]


@starts_from(one_server)
@pytest.mark.ci
@pytest.mark.parametrize("by_block", [False, True])
def test_a_disk_of_the_once_only_server_does_not_take_over(
    federation: Federation, by_block: bool
) -> None:
    s1 = federation["s1"]
    image = s1.save_disk()
    federation.add_datacenter("dc1", s2="server", s3="server")
    keys = write(s1, "k")
    s1.return_disk(image, by_block=by_block)
    s1.power_on()
    assert_all_have(federation, keys)


@starts_from(one_server)
def test_a_server_that_has_set_its_data_aside_bootstraps_at_no_later_start(
    federation: Federation,
) -> None:
    server = federation.server()
    (server.config / "local.hcl").write_text("bootstrap = true")
    server.wait(server_of(server).standing.mark("of a test"), unit="agent")
    for _ in range(2):
        server.restart()
        federation.sleep(15)
        assert not server.get("/v1/status/leader")
    assert has_set_aside(server)

    (server.data / "raft/join-only").unlink()
    server.restart()
    federation.until(lambda: server.get("/v1/status/leader"))
