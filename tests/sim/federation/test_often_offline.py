"""A site that is often offline holds no procedure back, and returns by itself after a month.

See docs/design/tunnels.md.
"""

import pytest

from tests.sim.federation.layouts import starts_from, two_datacenters
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Service

DAY_S = 86400
ROOTS = "/v1/connect/ca/roots"


def _pass_days(federation: Federation, machines: list[Machine], days: int) -> None:
    for machine in machines:
        machine.clock_offset_s += days * DAY_S
    federation.sleep(40)


def _rotate_everything(federation: Federation, key_bits: int) -> None:
    server = federation.server()
    assert "Offline, and will catch up: dc3" in server.run("tls ca rotate -timeout 90s")
    server.run("tls ca status")
    server.run("keyring -rotate")
    before = server.get(ROOTS)["ActiveRootID"]
    config = {"PrivateKeyType": "ec", "PrivateKeyBits": key_bits}
    server.put("/v1/connect/ca/configuration", {"Provider": "consul", "Config": config})
    assert server.get(ROOTS)["ActiveRootID"] != before


def _signing_key(server: Machine) -> str:
    return next(root["SigningKeyID"] for root in server.get(ROOTS)["Roots"] if root["Active"])


@pytest.mark.nightly
@pytest.mark.parametrize("absence", ["off", "suspended", "unlinked"])
@pytest.mark.parametrize("kind", ["branch", "member"])
@starts_from(two_datacenters)
def test_a_ship_returns_after_all_keys_and_the_primary_have_changed(
    federation: Federation, kind: str, absence: str
) -> None:
    """A suspend is modelled as a clock that jumps only at the return."""
    s1, t1 = shore = list(federation.machines.values())
    options = "-often-offline -branch" if kind == "branch" else "-often-offline"
    u1, c3 = ship = federation.add_outbound_only("dc3", options, u1="server,gateway", c3="client")
    office = Service(s1, "office", ["bridge.dc3"])
    bridge = Service(c3, "bridge", ["office.dc1"])
    s1.run("intention create dc:dc1/office bridge")
    s1.run("intention create dc:dc3/bridge office")
    federation.until(lambda: office.calls(bridge) and bridge.calls(office))

    federation.cut_link("dc3", "dc1")
    for machine in ship if absence == "off" else ():
        machine.power_off()
    awake = shore if absence == "suspended" else shore + ship
    federation.until(lambda: s1.try_run("keyring -list"), 240)
    _rotate_everything(federation, 384)
    _pass_days(federation, awake, 18)
    before = _signing_key(t1)
    federation.promote("dc2")
    federation.until(lambda: _signing_key(t1) != before)
    if kind == "member":
        s1.run("force-leave -prune u1.dc3")  # Gossip does that after three days.
    _rotate_everything(federation, 521)
    _pass_days(federation, awake, 18)

    for machine in ship:
        machine.clock_offset_s = s1.clock_offset_s
    federation.move_nat("dc3")
    u1.change_address()
    federation.heal()
    for machine in ship:
        machine.power_on()
    returned = federation.now
    federation.until(lambda: office.calls(bridge) and bridge.calls(office))
    print(f"Calls work after {federation.now - returned:.0f} s")
    federation.until(lambda: u1.status() and t1.status() and t1.put("/v1/kv/probe?dc=dc3"))
    federation.until(lambda: "dc3" not in t1.run("tls ca status"))
    t1.run("intention create -replace -deny dc:dc1/office bridge")
    federation.until(lambda: not office.calls(bridge), 30)


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_procedures_wait_for_an_absent_member_until_it_is_declared(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    federation.add("dc1", "c1", "client")
    t1.power_off()
    commands = (
        "machines revoke dc1/c1",
        "tls ca rotate -timeout 60s",
        "keyring -rotate",
        "federation invite -branch dc3",
    )
    for command in commands:
        assert not s1.try_run(command)
    s1.run("federation site -often-offline dc2")
    for command in commands:
        s1.run(command)
    assert "Not yet: dc2 (often offline)." in s1.run(commands[0])
    assert s1.try_run(f"{commands[0]} -wait 2s").status == 2
    t1.power_on()
    federation.until(t1.status)


@pytest.mark.nightly
@pytest.mark.parametrize("command", ["federation remove dc2", "machines revoke -force dc2/t1"])
@starts_from(two_datacenters)
def test_a_ship_that_was_shut_out_while_skipped_cannot_return(
    federation: Federation, command: str
) -> None:
    s1, t1 = federation.machines.values()
    s1.run("federation site -often-offline dc2")
    assert t1.put("/v1/kv/before?dc=dc1")
    t1.power_off()
    s1.run("tls ca rotate -timeout 90s")
    s1.try_run(command)  # The ship cannot confirm it.
    s1.run("keyring -rotate")
    t1.power_on()
    federation.sleep(90)
    assert not t1.try_run("kv put -datacenter dc1 after 1")
    (key,) = s1.get("/v1/operator/keyring?local-only=true")[0]["Keys"]
    assert key not in t1.run("keyring -list -local-only")


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_running_machine_and_its_gateway_follow_a_new_address(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    gateway = t1.running["gateway"]
    t1.change_address()
    path = "/v1/health/service/mesh-gateway?passing&dc=dc2"
    federation.until(lambda: [row["Service"]["Address"] for row in s1.get(path)] == [t1.address])
    federation.until(t1.status)
    assert t1.running["gateway"] is gateway
