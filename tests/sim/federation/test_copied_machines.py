"""Of two running copies of a machine, the later one is fenced (docs/design/gossip.md)."""

import signal

import pytest

from proconsul.agent.copy_guard import LEFT_S
from tests.sim.federation.layouts import (
    one_server,
    server_and_client,
    starts_from,
    three_servers_and_client,
    two_datacenters,
)
from tests.support.simulation.by_hand import add_cluster, configure
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine


def is_fenced(machine: Machine) -> bool:
    """A server exits. A client's agent waits, but opens no port."""
    is_idle = "agent" not in machine.running if machine.is_server else not machine.ports
    return (machine.data / "fenced").exists() and is_idle


def separate(federation: Federation, left: list[Machine], right: list[Machine]) -> None:
    federation.cut(left, right)
    federation.cut(right, left)


def follower(federation: Federation) -> Machine:
    leader = federation.leader("dc1")
    return next(server for server in federation.servers("dc1") if server is not leader)


def choose(federation: Federation, role: str) -> Machine:
    federation.sleep(2)
    leader = federation.leader("dc1")
    return {"leader": leader, "follower": follower(federation), "client": federation["c1"]}[role]


def addresses(machine: Machine) -> tuple[object, object]:
    """Returns the catalog's nodes with their indexes, and Raft's configuration."""
    return machine.get("/v1/catalog/nodes"), machine.get("/v1/operator/raft/configuration")


@starts_from(one_server)
def test_the_fence_outlasts_restarts_until_it_is_lifted(federation: Federation) -> None:
    s1 = federation["s1"]
    copy = s1.clone()
    copy.clock_offset_s = -30 * 24 * 3600
    copy.power_on()
    federation.sleep(3)
    assert is_fenced(copy)
    s1.power_off()
    copy.clock_offset_s = 0
    copy.power_on()
    federation.sleep(3)
    status = copy.as_root("status")
    assert is_fenced(copy)
    assert not status
    assert f"copy of s1, which was already running at {s1.address}" in status.output
    assert str(copy.data / "fenced") in status.output

    (copy.data / "fenced").unlink()
    copy.power_on()
    federation.until(copy.is_ready, 15)
    s1.power_on()
    federation.until(lambda: is_fenced(s1), 10)
    assert copy.is_ready()


@pytest.mark.ci
@pytest.mark.parametrize("has_link", [True, False])
@pytest.mark.parametrize("role", ["leader", "follower", "client"])
@starts_from(three_servers_and_client)
def test_a_copy_is_fenced_before_it_changes_anything(
    federation: Federation, role: str, has_link: bool
) -> None:
    original = choose(federation, role)
    before = addresses(original)
    copy = original.clone()
    if not has_link:
        separate(federation, [copy], [original])
    copy.power_on()
    for _ in range(20):
        federation.sleep(0.25)
        assert copy.http("GET", "/v1/status/leader").status == 0
    assert is_fenced(copy)
    assert addresses(original) == before
    status = federation["s1"].status()
    assert status.output.count("WARNING (machine-copy)") == 1
    assert copy.address in status.output
    assert "erase the copy" in status.output


@pytest.mark.ci
@pytest.mark.parametrize("has_link", [True, False])
@pytest.mark.parametrize("role", ["follower", "client"])
@starts_from(three_servers_and_client)
def test_a_copy_from_a_partition_yields_even_to_an_original_that_has_restarted_since(
    federation: Federation, role: str, has_link: bool
) -> None:
    original = choose(federation, role)
    copy = original.clone()
    separate(federation, [copy], federation.of("dc1"))
    copy.power_on()
    federation.sleep(10)
    original.restart()
    federation.sleep(10)
    assert not is_fenced(copy)
    federation.heal()
    if not has_link:
        separate(federation, [copy], [original])
    federation.until(lambda: is_fenced(copy), 35)
    federation.sleep(5)
    assert original.get(f"/v1/catalog/node/{original.name}")["Node"]["Address"] == original.address


@pytest.mark.ci
@pytest.mark.parametrize("role", ["follower", "client"])
@starts_from(three_servers_and_client)
def test_one_of_three_that_start_together_remains(federation: Federation, role: str) -> None:
    original = choose(federation, role)
    original.power_off()
    copies = [original, original.clone(), original.clone()]
    for machine in copies:
        machine.power_on()
    federation.sleep(20)
    (survivor,) = (machine for machine in copies if not is_fenced(machine))
    federation.until(survivor.is_ready)


@pytest.mark.ci
@pytest.mark.parametrize("role", ["follower", "client"])
@starts_from(three_servers_and_client)
def test_the_old_machine_is_fenced_after_a_migration(federation: Federation, role: str) -> None:
    old = choose(federation, role)
    old.power_off()
    new = old.clone()
    new.power_on()
    federation.sleep(20)
    old.power_on()
    federation.sleep(1)
    assert is_fenced(old)
    assert new.is_ready()


@pytest.mark.ci
@starts_from(three_servers_and_client)
def test_machines_that_move_or_swap_addresses_are_not_fenced(federation: Federation) -> None:
    federation["c1"].move()
    federation["s2"].swap_addresses(federation["s3"])
    federation.sleep(15)
    assert not any(map(is_fenced, federation.of("dc1")))
    assert "machine-copy" not in federation.until(federation["s1"].status).output


@pytest.mark.ci
@starts_from(two_datacenters)
def test_another_datacenter_reports_the_copy_of_a_gateway(federation: Federation) -> None:
    copy = federation["t1"].clone()
    copy.power_on()
    federation.sleep(20)  # the metrics show the last complete interval
    status = federation["s1"].status()
    assert is_fenced(copy)
    assert status
    assert "WARNING (machine-copy)" in status.output
    gauges = federation["t1"].get("/v1/agent/metrics")["Gauges"]
    assert {row["Value"] for row in gauges if row["Name"].endswith("members.fenced")} == {1}


@pytest.mark.ci
@starts_from(server_and_client)
def test_a_client_that_sees_two_copies_of_its_server_is_enough(federation: Federation) -> None:
    federation.sleep(2)
    copy = federation["s1"].clone()
    separate(federation, [copy], [federation["s1"]])
    copy.power_on()
    federation.until(lambda: is_fenced(copy), 10)
    assert federation["c1"].put("/v1/kv/key")


@pytest.mark.ci
@starts_from(three_servers_and_client)
def test_one_link_ends_a_second_quorum_that_began_in_a_partition(federation: Federation) -> None:
    original = choose(federation, "follower")
    leader = federation.leader("dc1")
    (other,) = set(federation.servers("dc1")) - {original, leader}
    copy = original.clone()
    separate(federation, [copy, other], [original, leader, federation["c1"]])
    copy.power_on()
    federation.sleep(40)
    assert other.put("/v1/kv/lost"), "this limit is in the runbook"
    federation.network.cuts -= {(other, original), (original, other)}
    federation.until(lambda: is_fenced(copy), 30)
    federation.heal()
    federation.until(leader.status)
    assert not is_fenced(original)


def small_by_hand(federation: Federation) -> None:
    add_cluster(federation, "s")


@pytest.mark.parametrize(
    "change",
    [
        "copy",
        pytest.param("copy of 0.2.0", marks=pytest.mark.ci),
        pytest.param("original", marks=pytest.mark.ci),
    ],
)
@starts_from(small_by_hand)
def test_a_fence_ends_when_the_identities_differ(federation: Federation, change: str) -> None:
    original = federation["sc"]
    copy = original.clone()
    copy.name = "other"
    configure(copy, node_name=copy.name)
    federation.until(lambda: is_fenced(copy), 5)
    if change == "copy of 0.2.0":
        (copy.data / "fenced").write_text("it is a copy of sc")
    original.power_off()
    copy.restart()
    federation.sleep(5)
    assert is_fenced(copy)

    ((original if change == "original" else copy).data / "node-id").unlink()
    original.power_on()
    federation.sleep(3)
    if change != "original":
        copy.restart()
    federation.until(lambda: copy.is_ready() and original.is_ready())
    assert not (copy.data / "fenced").exists()


@pytest.mark.ci
@starts_from(server_and_client)
def test_an_enrolled_copy_is_fenced_until_it_has_its_own_key(federation: Federation) -> None:
    copy = federation["c1"].clone()
    copy.power_on()
    federation.until(lambda: is_fenced(copy), 5)
    federation["c1"].power_off()
    (copy.data / "node-id").unlink()
    copy.restart()
    federation.sleep(5)
    assert is_fenced(copy)
    other = federation.add("dc1", "other", "client")
    (copy.data / "fenced").rename(other.data / "fenced")
    other.restart()
    federation.until(other.is_ready, 10)


def fenced_copy_of(original: Machine) -> Machine:
    original.federation.sleep(2)
    copy = original.clone()
    copy.power_on()
    original.federation.until(lambda: is_fenced(copy), 5)
    original.federation.sleep(5)
    return copy


def shut_down(machine: Machine) -> None:
    machine.running["agent"].signals[signal.SIGTERM]()
    machine.federation.until(lambda: "agent" not in machine.running, 30)
    machine.power_off()


def reboot(machine: Machine) -> None:
    machine.power_off()
    machine.power_on()


@starts_from(server_and_client)
def test_a_silent_original_ends_no_fence_until_an_operator_says_that_it_has_left(
    federation: Federation,
) -> None:
    copy = fenced_copy_of(federation["c1"])
    federation["c1"].power_off()
    federation.sleep(LEFT_S + 30)
    reboot(copy)
    federation.sleep(5)
    assert is_fenced(copy)
    assert "force-leave c1" in " ".join(copy.as_root("status").output.split())

    federation["s1"].run("force-leave c1")
    federation.until(copy.is_ready, LEFT_S + 30)
    federation["c1"].power_on()
    federation.until(lambda: is_fenced(federation["c1"]), 10)
    assert copy.is_ready()


@pytest.mark.ci
@pytest.mark.parametrize("then", ["nothing", "copy restarts", "all restart"])
@starts_from(server_and_client)
def test_the_copy_of_a_client_starts_once_the_original_has_left(
    federation: Federation, then: str
) -> None:
    copy = fenced_copy_of(federation["c1"])
    shut_down(federation["c1"])
    if then == "all restart":  # The server's gossip forgets who has left.
        reboot(federation["s1"])
        federation.sleep(15)
    if then != "nothing":
        reboot(copy)
    federation.until(copy.is_ready, LEFT_S + 30 if then == "nothing" else 15)
    assert copy.get("/v1/catalog/node/c1")["Node"]["Address"] == copy.address
    assert "machine-copy" not in federation.until(federation["s1"].status).output


@pytest.mark.ci
@starts_from(server_and_client)
def test_a_waiting_copy_does_not_take_over_while_the_original_reboots(
    federation: Federation,
) -> None:
    original = federation["c1"]
    copy = fenced_copy_of(original)
    for _ in range(2):
        shut_down(original)
        federation.sleep(LEFT_S - 30)
        original.power_on()
        federation.sleep(30)
    assert is_fenced(copy)
    original.power_off()  # Its earlier departures no longer count.
    reboot(federation["s1"])
    federation.sleep(LEFT_S + 30)
    assert is_fenced(copy)


@pytest.mark.ci
@starts_from(server_and_client)
def test_a_waiting_copy_notices_that_its_fence_was_deleted(federation: Federation) -> None:
    copy = fenced_copy_of(federation["c1"])
    federation["c1"].power_off()
    federation.sleep(30)
    (copy.data / "fenced").unlink()
    federation.until(copy.is_ready, 60)


@pytest.mark.ci
@starts_from(three_servers_and_client)
def test_the_copy_of_a_server_stays_fenced_after_the_original_has_left(
    federation: Federation,
) -> None:
    original = choose(federation, "follower")
    copy = fenced_copy_of(original)
    original.run("leave")
    federation.sleep(15)
    reboot(copy)
    federation.sleep(5)
    assert is_fenced(copy)


def configured_by_hand(federation: Federation) -> None:
    add_cluster(federation, "s", 3)


@pytest.mark.ci
@pytest.mark.parametrize("has_link", [True, False])
@pytest.mark.parametrize("name", ["s2", "sc"])
@starts_from(configured_by_hand)
def test_a_copy_with_a_new_name_is_fenced(
    federation: Federation, name: str, has_link: bool
) -> None:
    original = federation[name]
    before = addresses(original)
    copy = original.clone()
    if not has_link:
        separate(federation, [copy], [original])
    configure(copy, node_name="renamed")
    federation.sleep(5)
    assert is_fenced(copy)
    assert addresses(original) == before
    assert "WARNING (machine-copy)" in federation["s1"].status().output


@pytest.mark.ci
@pytest.mark.parametrize("name", ["s2", "renamed"])
@starts_from(configured_by_hand)
def test_a_new_server_with_a_used_id_is_fenced(federation: Federation, name: str) -> None:
    s2 = federation["s2"]
    before = addresses(s2)
    copy = federation.machine("dc1", name, "server")
    node_id = (s2.data / "node-id").read_text()
    configure(copy, node_id=node_id, retry_join=[federation["s1"].address])
    federation.until(lambda: is_fenced(copy), 5)
    federation.sleep(30)
    assert s2.get("/v1/operator/raft/configuration") == before[1]
    assert s2.get("/v1/catalog/node/s2")["Node"]["Address"] == s2.address


@pytest.mark.ci
@starts_from(configured_by_hand)
def test_an_image_with_a_new_name_and_id_is_another_machine(federation: Federation) -> None:
    other = federation["sc"].clone()
    other.name = "other"
    (other.data / "node-id").unlink()
    configure(other, node_name=other.name)
    federation.sleep(10)
    assert other.is_ready()
