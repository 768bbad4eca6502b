"""docs/how-to/runbooks/lost-datacenter.md: one procedure, whatever was lost and whatever survives."""

import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.sim.federation.layouts import (
    clients_in_both,
    one_server,
    only_primary,
    server_and_client,
    starts_from,
    three_servers_and_client,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Service

nightly = pytest.mark.nightly

type Loss = Callable[[Machine], None]


def lose_data(machine: Machine) -> None:
    machine.power_off()
    shutil.rmtree(machine.data)


def lose_all_but_certificates(machine: Machine) -> None:
    machine.power_off()
    (machine.data / "tls").rename(machine.directory / "tls")
    lose_data(machine)
    machine.data.mkdir(mode=0o700)
    (machine.directory / "tls").rename(machine.data / "tls")


def replace_machine(machine: Machine) -> None:
    """The new machine has the same name, but other addresses."""
    machine.lose_disk()
    machine.federation.machine(machine.datacenter, machine.name, ",".join(machine.roles))


def promote(federation: Federation, datacenter: str, *, force: bool = False) -> None:
    federation.until(lambda: federation.promote(datacenter, force=force))


def save(federation: Federation, datacenter: str) -> Path:
    federation.server(datacenter).put("/v1/kv/kept", b"1")
    federation.sleep(3)
    return federation.snapshot(datacenter)


def rotate_gossip_key(server: Machine) -> str:
    (old,) = gossip_keys(server)
    new = server.run("keygen").strip()
    for option in (f"-install {new}", f"-use {new}", f"-remove {old}"):
        server.run(f"keyring {option}")
    return new


def gossip_keys(server: Machine) -> set[str]:
    return {key for ring in server.get("/v1/operator/keyring") for key in ring["Keys"]}


def retire_signer(federation: Federation, name: str, change: str) -> None:
    if change == "revocation":
        federation.add(name, "stolen", "server")
        federation.until(lambda: federation.server(name).run(f"machines revoke {name}/stolen"))
        federation.machines.pop("stolen").power_off()
    else:
        federation.server().run("tls ca rotate")
    federation.sleep(10)


def start_empty_and_restore(federation: Federation, datacenter: str, snapshot: Path) -> None:
    """Does what earlier releases have documented. The other machines meet the empty cluster."""
    server = federation.servers(datacenter)[0]
    (server.data / "bootstrap-once").touch()
    for machine in federation.of(datacenter):
        machine.power_on()
    federation.sleep(30)
    token = federation.token
    if "acl bootstrap" in server.status().output:
        (token,) = re.findall(r"SecretID: +(\S+)", server.run("acl bootstrap", token=""))
    server.run(f"snapshot restore -access=restore {snapshot}", token=token)


def assert_whole(federation: Federation, restored: str) -> None:
    """Every machine works with its own tokens, and a global write reaches all datacenters."""
    machines = federation.machines.values()
    until = federation.until
    for machine in machines:
        until(machine.is_ready)
    for machine in machines:
        for server in filter(lambda other: other.is_server, machines):
            name = f"{server.name}.node.{server.datacenter}.consul"
            until(lambda m=machine, s=server, name=name: m.dig(name) == [s.address])
    assert federation.server(restored).get("/v1/kv/kept?raw") == 1
    until(lambda: federation.server(restored).run("intention create -replace a b"))
    for name in sorted({machine.datacenter for machine in machines}):
        until(lambda name=name: federation.has_all_voters(name))
        until(lambda name=name: federation.server(name).run("intention check a b"))
        until(federation.server(name).status)


def assert_calls_follow_intentions(federation: Federation, web: Service, api: Service) -> None:
    federation.until(lambda: federation.server().run("intention create -replace web api"))
    federation.until(lambda: web.calls(api))
    federation.server().run("intention create -replace -deny web api")
    federation.until(lambda: not web.calls(api), 20)


ROLES = {"primary": "dc1", "secondary": "dc2", "promoted": "dc2", "former": "dc1"}
LOSSES = (Machine.lose_state, lose_all_but_certificates, lose_data, replace_machine)


def _tier_of(loss: Loss, role: str) -> pytest.MarkDecorator:
    """The tiers have each loss of the primary, and the whole machine's loss in each role."""
    if role == "primary":
        return pytest.mark.ci if loss is replace_machine else nightly
    return nightly if loss is replace_machine else pytest.mark.explore


@pytest.mark.parametrize(
    ("loss", "role"),
    [pytest.param(loss, role, marks=_tier_of(loss, role)) for loss in LOSSES for role in ROLES],
)
@starts_from(clients_in_both)
def test_one_procedure_recovers_any_datacenter(
    federation: Federation, role: str, loss: Loss
) -> None:
    name = ROLES[role]
    caller, called = ("c2", "c1") if name == "dc1" else ("c1", "c2")
    web = Service(federation[caller], "web", [f"api.{name}"])
    api = Service(federation[called], "api")
    snapshot = save(federation, name)
    if role in ("promoted", "former"):
        promote(federation, "dc2")
        federation.sleep(60)
    primary = federation.primary
    key = rotate_gossip_key(federation.server())

    loss(federation.server(name))
    federation.sleep(60)
    federation.recover(name, snapshot)
    assert_whole(federation, name)
    assert_calls_follow_intentions(federation, web, api)
    assert federation.primary == primary
    assert gossip_keys(federation.server()) == {key}
    federation.server().run("tls ca rotate")


@pytest.mark.nightly
@pytest.mark.parametrize("procedure", [Federation.recover, start_empty_and_restore])
@starts_from(three_servers_and_client)
def test_nobody_is_locked_out_after_a_power_failure_that_cost_all_state(
    federation: Federation, procedure: Callable[[Federation, str, Path], None]
) -> None:
    *servers, c1 = federation.of("dc1")
    web = Service(servers[1], "web", ["api.dc1"])
    api = Service(c1, "api")
    snapshot = save(federation, "dc1")
    roots = (c1.data / "tls/ca.pem").read_text()
    c1.power_off()
    for server in servers:
        server.lose_state()

    procedure(federation, "dc1", snapshot)
    assert_whole(federation, "dc1")
    assert_calls_follow_intentions(federation, web, api)
    assert (servers[0].data / "tls/ca.pem").read_text() == roots


@pytest.mark.ci
@pytest.mark.parametrize(
    "role", [role if role == "promoted" else pytest.param(role, marks=nightly) for role in ROLES]
)
@pytest.mark.parametrize(
    "loss", [Machine.lose_state, pytest.param(lose_all_but_certificates, marks=nightly)]
)
@starts_from(clients_in_both)
def test_an_empty_cluster_can_be_restored_in_any_role(
    federation: Federation, role: str, loss: Loss
) -> None:
    if role in ("promoted", "former"):
        promote(federation, "dc2")
    snapshot = save(federation, name := ROLES[role])
    loss(federation.server(name))
    start_empty_and_restore(federation, name, snapshot)
    assert_whole(federation, name)


def test_an_empty_primary_founds_nothing_and_gives_other_machines_no_token(
    federation: Federation,
) -> None:
    s1, c1, c2 = federation.add_datacenter("dc1", s1="server", c1="client", c2="client")
    web = Service(c1, "web", ["api.dc1"])
    api = Service(c2, "api")
    s1.run("intention create web api")
    federation.until(lambda: web.calls(api))
    s1.lose_state()
    (s1.data / "bootstrap-once").touch()
    s1.power_on()
    federation.sleep(90)

    assert "dc1 has lost its state" in c1.try_run("acl bootstrap", token="").output
    assert b"snapshot restore" in s1.http("GET", "/v1/connect/ca/roots").body
    assert "snapshot restore" in (status := s1.status()).output
    assert not status
    assert web.calls(api)


@nightly
@starts_from(only_primary)
def test_founders_that_lost_their_state_do_not_begin_an_empty_cluster(
    federation: Federation,
) -> None:
    line = federation.invite("dc2", "-servers 2")
    servers = [
        federation.machine("dc2", "t1", "server,gateway"),
        federation.machine("dc2", "t2", "server"),
    ]
    assert all(server.set_up(f"-join {line}") for server in servers)
    federation.until(servers[0].status)
    snapshot = save(federation, "dc2")
    for step in (Machine.lose_state, Machine.power_on):
        for server in servers:
            step(server)
    federation.sleep(30)
    assert not servers[0].get("/v1/status/leader")

    federation.rebuild(servers[0], snapshot)
    assert_whole(federation, "dc2")


@pytest.mark.ci
@pytest.mark.parametrize(
    "loss",
    [
        None,
        pytest.param(Machine.lose_disk, marks=nightly),
        pytest.param(replace_machine, marks=nightly),
    ],
)
@starts_from(only_primary)
def test_a_snapshot_from_before_a_datacenter_joined_costs_it_no_token(
    federation: Federation, loss: Loss | None
) -> None:
    (s1,) = federation.of("dc1")
    snapshot = save(federation, "dc1")
    t1, _ = federation.add_datacenter("dc2", t1="server,gateway", c2="client")
    if loss is None:
        s1.run(f"snapshot restore -access=restore {snapshot}")
    else:
        loss(s1)
        via = f"-via dc2={t1.public_address}" if loss is replace_machine else ""
        federation.rebuild(federation["s1"], snapshot, via)
    federation.sleep(40)  # cached tokens would hide their loss
    assert_whole(federation, "dc1")


@pytest.mark.nightly
@starts_from(only_primary)
def test_a_primary_founds_no_second_cluster_in_a_datacenter_that_its_snapshot_lacks(
    federation: Federation,
) -> None:
    (s1,) = federation.of("dc1")
    snapshot = save(federation, "dc1")
    (t1,) = federation.add_datacenter("dc2", t1="server,gateway")
    s1.lose_disk()
    federation.cut([t1], [s1])
    federation.recover("dc1", snapshot)
    federation.sleep(120)
    s1.restart()
    federation.sleep(15)
    assert "second cluster" in s1.try_run("federation invite -role server dc2").output
    federation.add_datacenter("dc3", u1="server,gateway")

    federation.heal()
    federation.until(lambda: s1.http("GET", "/v1/catalog/nodes?dc=dc2"))
    federation.add("dc2", "t2", "server")
    assert_whole(federation, "dc1")


@pytest.mark.ci
@starts_from(one_server)
def test_setup_names_the_remedy_if_the_primary_knows_no_address_to_join(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A recovered primary has a datacenter's membership record before it has met its servers in gossip."""
    (s1,) = federation.of("dc1")
    monkeypatch.setattr("proconsul.enrolment.provisioning._join_addresses", lambda *_: ())
    c1 = federation.machine("dc1", "c1", "client")
    invitation = federation.invite("dc1", "-role client")
    assert "setup -via ADDRESS" in c1.set_up(f"-join {invitation}").output

    assert c1.converge(f"-via {s1.address}")
    federation.until(c1.is_ready)


@pytest.mark.nightly
@pytest.mark.parametrize("gateway_runs", [pytest.param(True, marks=nightly), False])
def test_a_datacenter_that_was_removed_since_the_snapshot_gets_nothing(
    federation: Federation, gateway_runs: bool
) -> None:
    s1, gw1 = federation.add_datacenter("dc1", s1="server", gw1="gateway")
    (t1,) = federation.add_datacenter("dc2", t1="server,gateway")
    (u1,) = federation.add_datacenter("dc3", u1="server,gateway")
    web = Service(u1, "web", ["api.dc1"])
    api = Service(gw1, "api")
    s1.run("intention create web api")
    federation.until(lambda: web.calls(api))
    snapshot = save(federation, "dc1")
    federation.cut([u1], [gw1, t1])
    federation.cut([gw1, t1], [u1])
    federation.until(lambda: s1.run("federation remove dc3"))
    federation.sleep(5)
    s1.lose_disk()
    federation.heal()
    if not gateway_runs:
        gw1.power_off()
        t1.power_off()

    federation.recover("dc1", snapshot)
    started = federation.now
    while federation.now < started + 60:
        assert not web.calls(api)
        assert not u1.http("GET", "/v1/kv/kept?dc=dc1")
        federation.sleep(0.5)
        if federation.now > started + 15:
            t1.power_on()
    del federation.machines["u1"]
    assert_whole(federation, "dc1")


@nightly
@starts_from(clients_in_both)
def test_a_deposed_primary_accepts_no_write_before_it_has_heard_of_that(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    snapshot = save(federation, "dc1")
    key = rotate_gossip_key(s1)
    s1.lose_disk()
    promote(federation, "dc2", force=True)
    federation.sleep(5)
    t1.power_off()

    assert "Did not reach dc2" in federation.rebuild(s1, snapshot)
    federation.until(lambda: s1.get("/v1/status/leader"))
    assert "waits up to 45 s for dc2" in s1.try_run("intention create x y").output
    t1.power_on()
    assert_whole(federation, "dc1")
    assert gossip_keys(s1) == {key}


@pytest.mark.parametrize("loss", [Machine.lose_state, replace_machine])
@pytest.mark.parametrize("name", ["dc1", "dc2"])
@pytest.mark.parametrize("change", ["rotation", "revocation"])
@nightly
@starts_from(clients_in_both)
def test_a_snapshot_with_a_retired_signer_is_restored_by_the_printed_remedy(
    federation: Federation, change: str, name: str, loss: Loss
) -> None:
    snapshot = save(federation, name)
    retire_signer(federation, name, change)
    loss(federation.server(name))
    federation.sleep(60)

    federation.recover(name, snapshot)
    assert_whole(federation, name)
    federation.add(name, "new", "client")


@pytest.mark.nightly
@pytest.mark.parametrize("name", ["dc1", pytest.param("dc2", marks=nightly)])
@starts_from(clients_in_both)
def test_a_server_whose_certificate_has_expired_returns_with_a_snapshot_from_before_a_rotation(
    federation: Federation, name: str
) -> None:
    snapshot = save(federation, name)
    retire_signer(federation, name, "rotation")
    federation.server(name).lose_state()
    for machine in federation.machines.values():
        machine.clock_offset_s = 40 * 86400
    federation.sleep(60)

    federation.recover(name, snapshot)
    assert_whole(federation, name)


@nightly
@starts_from(clients_in_both)
def test_status_asks_to_repeat_a_recovery_whose_certificate_cannot_be_renewed(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    snapshot = save(federation, "dc1")
    retire_signer(federation, "dc1", "rotation")
    s1.lose_state()
    federation.cut([s1], [t1])
    federation.cut([t1], [s1])
    federation.recover("dc1", snapshot)
    for machine in federation.machines.values():
        machine.clock_offset_s = 40 * 86400
    federation.sleep(30)
    federation.heal()
    federation.sleep(90)
    assert "lost-datacenter.md" in (status := s1.status().output), status

    s1.lose_state()
    federation.recover("dc1", snapshot)
    assert_whole(federation, "dc1")


@nightly
@pytest.mark.parametrize("change", ["rotation", "revocation"])
@starts_from(clients_in_both)
def test_status_asks_to_repeat_a_recovery_that_the_survivors_refuse_later(
    federation: Federation, change: str
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    snapshot = save(federation, "dc1")
    for _ in range(2):
        retire_signer(federation, "dc1", change)
    s1.lose_disk()
    t1.power_off()
    federation.recover("dc1", snapshot)
    t1.power_on()
    federation.sleep(90)
    assert "lost-datacenter.md" in (status := s1.status().output), status

    s1.lose_state()
    federation.recover("dc1", snapshot)
    assert_whole(federation, "dc1")


@nightly
@pytest.mark.parametrize("loss", [Machine.lose_state, Machine.lose_disk])
@pytest.mark.parametrize("change", ["rotation", "revocation"])
@starts_from(server_and_client)
def test_a_single_datacenter_recovers_from_a_snapshot_with_a_retired_signer(
    federation: Federation, change: str, loss: Loss
) -> None:
    s1, c1 = federation.of("dc1")
    snapshot = save(federation, "dc1")
    retire_signer(federation, "dc1", change)
    loss(s1)
    federation.recover("dc1", snapshot)
    federation.sleep(90)
    if "tls ca rotate" in (status := s1.status().output):
        s1.run("tls ca rotate")
    if "enrol it again" in status:
        c1.stop("agent")
        federation.sleep(30)
        federation.join(c1)
    assert_whole(federation, "dc1")
    federation.add("dc1", "new", "client")


@nightly
def test_clients_find_a_server_with_a_new_name_and_address(federation: Federation) -> None:
    s1, _, c2 = federation.add_datacenter("dc1", s1="server", c1="client", c2="client")
    snapshot = save(federation, "dc1")
    federation.add("dc1", "later", "client")
    federation.machines.pop("s1").lose_disk()
    c2.power_off()
    federation.rebuild(federation.machine("dc1", "s9", "server"), snapshot)
    federation.until(federation["later"].is_ready)
    c2.power_on()
    federation.server().run(f"machines revoke dc1/{s1.name}")
    assert_whole(federation, "dc1")


@pytest.mark.parametrize("loss", [Machine.lose_disk, replace_machine])
@nightly
@starts_from(server_and_client)
def test_clients_with_a_newer_gossip_key_take_that_of_their_server(
    federation: Federation, loss: Loss
) -> None:
    s1, c1 = federation.of("dc1")
    snapshot = save(federation, "dc1")
    later = federation.add("dc1", "later", "client")
    rotate_gossip_key(s1)
    loss(s1)
    federation.recover("dc1", snapshot)
    for client in (c1, later) if loss is replace_machine else ():
        (client.config / "local.hcl").write_text(f'retry_join = ["{federation["s1"].address}"]')
        client.restart()
    assert_whole(federation, "dc1")


def test_a_revoked_machine_gets_no_new_gossip_key(federation: Federation) -> None:
    s1, c1, c2 = federation.add_datacenter("dc1", s1="server", c1="client", c2="client")
    for client in (c1, c2):
        client.power_off()
    s1.run("machines revoke dc1/c1")
    federation.sleep(60)
    key = rotate_gossip_key(s1)
    for client in (c1, c2):
        client.power_on()
    federation.until(c2.is_ready)
    federation.sleep(30)
    assert key in (c2.data / "serf/local.keyring").read_text()
    assert key not in (c1.data / "serf/local.keyring").read_text()


@nightly
def test_a_whole_federation_is_rebuilt_from_snapshots_alone(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server", s2="server", s3="server", gw1="gateway")
    federation.add_datacenter("dc2", t1="server", t2="server", t3="server", gw2="gateway")
    snapshots = {name: save(federation, name) for name in ("dc1", "dc2")}
    for machine in list(federation.machines.values()):
        replace_machine(machine)
    for name, snapshot in snapshots.items():
        federation.recover(name, snapshot)
        federation.sleep(30)
    assert_whole(federation, "dc2")
    federation.server().run("tls ca rotate")


@nightly
@starts_from(clients_in_both)
def test_the_snapshot_of_a_secondary_suffices_if_nothing_else_is_left(
    federation: Federation,
) -> None:
    t1 = federation["t1"]
    snapshot = save(federation, "dc2")
    for machine in (t1, federation.machines.pop("s1"), federation.machines.pop("c1")):
        machine.lose_disk()
    assert "add -force" in t1.set_up(f"-from-snapshot {snapshot}").output
    federation.rebuild(t1, snapshot, "-force")
    promote(federation, "dc2", force=True)
    federation.until(lambda: t1.run("federation remove dc1"))
    assert_whole(federation, "dc2")


@starts_from(one_server)
def test_setup_starts_no_second_cluster_and_replaces_no_state(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    option = f"-from-snapshot {save(federation, 'dc1')}"
    assert "still has state" in federation.machine("dc1", "s9", "server").set_up(option).output
    federation.until(s1.status)  # it would miss a machine that had stayed listed
    assert "add -datacenter dc1" in federation.machine("dc2", "t9", "server").set_up(option).output
    assert "This server has state" in s1.set_up(option).output

    s1.lose_state()
    assert s1.set_up(option)
    federation.until(lambda: s1.put("/v1/kv/kept", b"2"))
    assert "Kept the files" in s1.set_up(option).output
    assert federation.until(lambda: s1.get("/v1/kv/kept?raw")) == 2


@nightly
@starts_from(one_server)
def test_a_snapshot_of_another_federation_is_refused(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    foreign = save(federation, "dc1")
    s1.lose_disk()
    federation.found(s1)
    s1.lose_state()
    assert "another federation" in s1.set_up(f"-from-snapshot {foreign}").output


@pytest.mark.ci
@starts_from(only_primary)
def test_a_sole_datacenter_stops_expecting_others_to_confirm_its_recovery(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.federation.membership.recovery.UNCONFIRMED_S_MAX", 30)
    server = federation.server()
    snapshot = save(federation, "dc1")
    server.lose_state()
    federation.rebuild(server, snapshot)
    federation.sleep(10)
    server.run("federation remove -dry-run dc2")
    federation.sleep(30)
    assert "there is no datacenter" in server.try_run("federation remove -dry-run dc2").output
