"""The roots of the agents' CA never go back, and whatever missed a rotation returns by its key.

See docs/design/certificates.md.
"""

import re

import pytest

from proconsul.domain.federation.remedies import OLD_DISKS
from proconsul.util import defaults
from tests.sim.federation.layouts import (
    one_server,
    only_primary,
    server_and_client,
    starts_from,
    two_datacenters,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.thief import Thief


def _bundle(machine: Machine) -> str:
    return (machine.data / defaults.AGENT_CA_FILE).read_text()


def _settles(federation: Federation) -> str:
    """Waits until all machines work under one root, and returns that."""
    machines = list(federation.machines.values())
    federation.until(
        lambda: (
            federation.server().try_run("tls ca status") and len(set(map(_bundle, machines))) == 1
        )
    )
    for machine in machines:
        federation.until(
            lambda machine=machine: machine.http("PUT", f"/v1/kv/a?dc={federation.primary}")
        )
    return _bundle(machines[0])


@starts_from(one_server)
def test_a_snapshot_from_before_a_rotation_changes_no_root(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    snapshot = federation.snapshot("dc1")
    s1.run("tls ca rotate")
    root = _bundle(s1)
    s1.run(f"snapshot restore {snapshot}")
    federation.add("dc1", "c1", "client")
    assert _settles(federation) == root


@pytest.mark.nightly
@pytest.mark.parametrize("servers", [1, pytest.param(3, marks=pytest.mark.nightly)])
@starts_from(only_primary)
def test_a_datacenter_returns_after_it_has_missed_two_rotations(
    federation: Federation, servers: int
) -> None:
    (s1,) = federation.of("dc1")
    dc2 = federation.add_datacenter(
        "dc2", **{f"t{n}": "server" for n in range(servers)}, gw="gateway"
    )
    thief = Thief(dc2[0])
    thief.identities.clear()
    thief.invent("dc2", "ghost")
    for machine in dc2:
        machine.power_off()
    for _ in range(2):
        s1.run("tls ca rotate -skip dc2")
    root = _bundle(s1)
    assert not list(thief.attack(s1))
    for machine in dc2:
        machine.power_on()
    assert _settles(federation) == root


@pytest.mark.nightly
@pytest.mark.parametrize(
    "ahead",
    [
        "s1",
        pytest.param("t1", marks=pytest.mark.nightly),
        pytest.param("", marks=pytest.mark.nightly),
    ],
)
@starts_from(two_datacenters)
def test_two_primaries_that_have_both_rotated_agree_on_one_root(
    federation: Federation, ahead: str
) -> None:
    dc1 = federation.of("dc1")
    dc2 = federation.of("dc2")
    federation.cut(dc1, dc2)
    federation.cut(dc2, dc1)
    federation.promote("dc2", force=True)
    for name, other in (("s1", "dc2"), ("t1", "dc1")):
        for _ in range(2 if name == ahead else 1):
            federation[name].run(f"tls ca rotate -skip {other}")
    roots = set(map(_bundle, dc1 + dc2))
    federation.heal()
    assert _settles(federation) in roots


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_primary_that_has_lost_its_signer_gets_one_from_a_secondary(
    federation: Federation,
) -> None:
    (s1,) = federation.of("dc1")
    snapshot = federation.snapshot("dc1")
    s1.run("tls ca rotate")
    root = _bundle(s1)
    s1.lose_state()
    federation.recover("dc1", snapshot)
    assert _settles(federation) == root
    federation.add("dc1", "c1", "client")


@pytest.mark.ci
@starts_from(server_and_client)
def test_the_operator_replaces_a_root_whose_keys_are_all_lost(federation: Federation) -> None:
    s1, _ = federation.of("dc1")
    snapshot = federation.snapshot("dc1")
    s1.run("tls ca rotate")
    root = _bundle(s1)
    s1.lose_state()
    federation.recover("dc1", snapshot)
    federation.until(lambda: "proconsul tls ca rotate" in s1.status().output)
    assert _bundle(s1) == root
    s1.run("tls ca rotate")
    assert _settles(federation) != root


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_a_former_primary_accepts_the_servers_that_its_successor_has_enrolled(
    federation: Federation,
) -> None:
    (s1,) = federation.of("dc1")
    (t1,) = federation.of("dc2")
    s1.power_off()
    federation.promote("dc2", force=True)
    t1.run("tls ca rotate -skip dc1")
    snapshot = federation.snapshot("dc2")
    t1.lose_disk()
    federation.recover("dc2", snapshot)
    s1.power_on()
    _settles(federation)


@pytest.mark.nightly
@starts_from(only_primary)
def test_three_founders_meet_although_the_first_knows_no_other(federation: Federation) -> None:
    line = federation.invite("dc2", "-servers 3")
    machines = [
        federation.machine("dc2", "gw", "gateway"),
        *(federation.machine("dc2", f"t{n}", "server") for n in range(3)),
    ]
    for machine in machines:
        assert machine.set_up(f"-join {line}")
    _settles(federation)


@pytest.mark.nightly
@starts_from(server_and_client)
def test_the_operator_restarts_a_rotation_whose_new_key_is_lost(federation: Federation) -> None:
    s1, c1 = federation.of("dc1")
    snapshot = federation.snapshot("dc1")
    root = _bundle(s1)
    c1.power_off()
    s1.run("tls ca rotate -detach")
    federation.until(lambda: _bundle(s1) != root)
    s1.lose_state()
    federation.recover("dc1", snapshot)
    federation.until(lambda: "proconsul tls ca rotate" in s1.status().output)
    s1.run("tls ca rotate")
    assert _settles(federation) != root


@pytest.mark.nightly
@pytest.mark.parametrize("name", ["t1", "s1"], ids=["secondary", "primary"])
@starts_from(two_datacenters)
def test_a_disk_from_before_both_rotations_returns_by_itself(
    federation: Federation, name: str
) -> None:
    stranded = federation[name]
    stranded.run("kv put kept yes")
    image = stranded.save_disk()
    thieves = {federation[node]: Thief(stranded) for node in ("s1", "t1")}
    federation.server().run("tls ca rotate")
    federation.server().run("keyring -rotate")
    root = _bundle(stranded)
    stranded.return_disk(image, by_block=False)
    stranded.power_on()
    assert _settles(federation) == root
    federation.until(stranded.status)
    assert stranded.run("kv get kept") == "yes\n"
    for server, thief in thieves.items():
        successes = " ".join(thief.attack(server))
        assert "makes an RPC" not in successes
        assert "is readmitted" in successes  # Only a revocation ends a key.


@pytest.mark.nightly
@starts_from(only_primary)
def test_a_skipped_datacenter_accepts_a_server_that_a_retired_signer_has_listed_since(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    image = s1.save_disk()
    (t1,) = federation.add_datacenter("dc2", t1="server,gateway")
    s1.run("tls ca rotate")
    federation.promote("dc2")
    s1.return_disk(image, by_block=False)
    t1.run("tls ca rotate -skip dc1")
    s1.power_on()
    _settles(federation)


@pytest.mark.nightly
@starts_from(only_primary)
def test_the_status_names_the_commands_that_readmit_a_disk_that_knows_no_other_datacenter(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    s1.run("kv put kept yes")
    image = s1.save_disk()
    (t1,) = federation.add_datacenter("dc2", t1="server,gateway")
    s1.run("tls ca rotate")
    s1.return_disk(image, by_block=False)
    s1.power_on()
    federation.sleep(20)
    output = " ".join(t1.status().output.split())
    remedy = re.findall(f"{OLD_DISKS}(.*?-skip dc.`)", output)[0]
    for command in re.findall("`proconsul (.*?)`", remedy):
        t1.run(command)
    federation.primary = "dc2"
    _settles(federation)
    federation.until(s1.status)
    assert s1.run("kv get kept") == "yes\n"
