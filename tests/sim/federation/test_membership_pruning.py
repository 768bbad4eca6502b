"""The record follows the living machines, and a pruned key never returns."""

from copy import replace

import pytest

from proconsul.domain.federation.branch_views import view_for
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Revoked
from proconsul.domain.federation.tombstones import TombstoneBatch, TombstoneGroup, fingerprint
from proconsul.pki.agent_listings import signer_of
from tests.sim.federation.layouts import (
    clients_in_both,
    hub_and_branch,
    one_server,
    server_and_client,
    starts_from,
    three_servers_and_client,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.pruning import prune, record_of
from tests.support.simulation.replicas import server_of
from tests.support.simulation.thief import Thief


def _revoke(federation: Federation, server: Machine, name: str) -> Thief:
    """The machine keeps running, and presents its signed row."""
    victim = federation.machines.pop(name)
    thief = Thief(victim)
    assert thief.valid_tokens(server)
    assert "Revoked" in server.try_run(f"machines revoke -wait 1s {name}").output
    return thief


def _nodes(server: Machine) -> set[str]:
    return {row["Node"] for row in server.get("/v1/operator/machines?stale")["Machines"]}


def _assert_shut_out(thief: Thief, server: Machine) -> None:
    assert not list(thief.attack(server))
    assert not thief.valid_tokens(server)
    assert thief.victim.name not in _nodes(server)


@starts_from(server_and_client)
def test_no_restore_brings_a_pruned_machine_back(federation: Federation) -> None:
    s1, c1 = federation.of("dc1")
    snapshot = federation.snapshot("dc1")
    thief = _revoke(federation, s1, "c1")
    assert prune(s1) == 1

    s1.run(f"snapshot restore {snapshot}")
    _assert_shut_out(thief, s1)
    s1.restart()
    c1.restart()
    federation.until(s1.is_ready)
    federation.sleep(10)
    _assert_shut_out(thief, s1)
    assert "node c1" not in s1.run("acl token list")
    assert [row["Name"] for row in s1.get("/v1/agent/members")] == ["s1"]

    c1.power_off()
    c1.lose_disk()
    federation.machines["c1"] = c1
    federation.join(c1)
    assert not list(thief.attack(s1))


@pytest.mark.parametrize(
    "event",
    [
        pytest.param("promotion", marks=pytest.mark.ci),
        pytest.param("rotation", marks=pytest.mark.nightly),
    ],
)
@starts_from(clients_in_both)
def test_a_site_that_never_saw_the_revocation_returns(federation: Federation, event: str) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    federation.cut_link("dc1", "dc2")
    thief = _revoke(federation, s1, "c1")
    assert prune(s1) == 1
    if event == "promotion":
        federation.until(lambda: federation.promote("dc2", force=True))
        federation.add("dc2", "c3", "client")
    else:
        s1.run("tls ca rotate -skip dc2")
    assert thief.valid_tokens(t1)

    federation.heal()
    federation.until(lambda: _nodes(s1) == _nodes(t1) == set(federation.machines))
    federation.until(t1.status, 300)
    for server in s1, t1:
        _assert_shut_out(thief, server)


@pytest.mark.nightly
@starts_from(clients_in_both)
def test_a_disk_from_before_a_pruning_and_a_rotation_is_readmitted(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    disk = t1.save_disk()
    thief = _revoke(federation, s1, "c1")
    assert prune(s1) == 1
    s1.run("tls ca rotate")
    t1.return_disk(disk, by_block=True)
    t1.power_on()
    federation.until(federation.is_connected, 300)
    _assert_shut_out(thief, t1)


@pytest.mark.nightly
@starts_from(clients_in_both)
def test_the_primary_prunes_a_removed_datacenter(federation: Federation) -> None:
    s1 = federation["s1"]
    thief = Thief(federation["t1"])
    s1.run("federation remove dc2")
    assert prune(s1) == 2
    record = record_of(s1)
    rows = *record.tokens.values(), *record.generations.values()
    assert {row.datacenter for row in rows} == {"dc1"}
    federation.invite("dc2")
    _assert_shut_out(thief, s1)


@pytest.mark.nightly
@starts_from(three_servers_and_client)
def test_a_client_that_was_off_learns_of_a_pruned_server(federation: Federation) -> None:
    *servers, c1 = federation.of("dc1")
    leader = federation.leader("dc1")
    victim = next(server for server in servers if server is not leader)
    c1.power_off()
    thief = _revoke(federation, leader, victim.name)
    federation.until(lambda: prune(leader))
    _assert_shut_out(thief, leader)

    saved = c1.data / "membership.json"
    assert f"dc1/{victim.name}/" in saved.read_text()
    c1.power_on()
    federation.until(lambda: f"dc1/{victim.name}/" not in saved.read_text())
    federation.until(leader.status)


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_a_branch_prunes_and_brings_tombstones_back_to_a_lost_hub(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    federation.add("dc1", "c1", "client")
    federation.add("dc1", "s2", "server")
    federation.add("dc2", "c2", "client")
    s1.run("machines revoke s2")
    federation.machines.pop("s2").power_off()
    federation.sleep(5)
    snapshot = federation.snapshot("dc1")
    thief = _revoke(federation, s1, "c1")
    _revoke(federation, t1, "c2")

    def agree() -> bool:
        """The lost hub also signed with the key that s2 has held, which a thief could do as well."""
        ours, theirs = (view_for(record_of(server), "dc2") for server in (s1, t1))
        refused = {
            key: row
            for key, row in theirs.endorsements.items()
            if ours.revocation(Revoked.SIGNER, signer_of(row))
        }
        return replace(ours, endorsements={**ours.endorsements, **refused}) == theirs

    for leader in s1, t1:
        assert prune(leader) == 2
        federation.sleep(5)
        federation.until(agree)
    assert _nodes(s1) == _nodes(t1) == {"s1", "t1"}

    s1.lose_disk()
    federation.recover("dc1", snapshot)
    federation.until(lambda: _nodes(s1) == {"s1", "t1"} and agree())
    _assert_shut_out(thief, s1)


@pytest.mark.ci
@starts_from(one_server)
def test_an_autoscaled_machine_that_vanishes_is_retired(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    assert "only clients" in s1.try_run("federation invite -retire-after 1h dc1").output
    invitation = federation.invite("dc1", "-role client -uses 2 -retire-after 10m")
    c1 = federation.machine("dc1", "c1", "client")
    federation.join(c1, invitation)
    thief = Thief(c1)
    c1.power_off()
    federation.sleep(590)
    assert thief.valid_tokens(s1)
    federation.until(lambda: "retired" in s1.run("machines list"))
    assert prune(s1) == 1
    _assert_shut_out(thief, s1)
    federation.join(federation.machine("dc1", "c2", "client"), invitation)


@pytest.mark.ci
@starts_from(three_servers_and_client)
def test_a_server_that_prunes_itself_loses_the_signer(federation: Federation) -> None:
    *servers, _ = federation.of("dc1")
    leader = federation.leader("dc1")
    victim, honest = (server for server in servers if server is not leader)
    (row,) = record_of(leader).members("dc1", victim.name)
    (held,) = record_of(leader).valid_signers()
    batch = TombstoneBatch("dc1", 0, (TombstoneGroup(fingerprint(Revoked.KEY, row.key_id)),))

    async def receive() -> None:
        server_of(honest).context.membership.learn_from("dc1", Membership.of(batch))

    honest.wait(receive(), unit="agent")
    federation.until(lambda: record_of(honest).valid_signers() not in ([], [held]))
    assert held not in record_of(leader).valid_signers()
