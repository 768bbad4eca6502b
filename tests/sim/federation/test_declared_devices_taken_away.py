"""A device that a machine has lost stays lost, and so do its certificates (docs/design/branches.md)."""

import pytest

from proconsul.domain.mesh.ca.called import CalledCutoffs
from proconsul.domain.mesh.ca.types import IndexedCARoots, IssuedCert
from proconsul.mesh.ca.anchors import AnchorSources, anchors_of
from proconsul.mesh.envoy.names import datacenter_hint
from tests.sim.federation.layouts import (
    hub_and_branch,
    member_and_branch,
    one_server,
    server_and_client,
    starts_from,
)
from tests.support.simulation.declared_devices import (
    NETWORK,
    agent_token,
    assigned,
    assignment,
    declare,
    device,
    gets_leaf,
    states,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.forger import HeldCall
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService

ARRIVED_S = 5


def leaf_of(machine: Machine, name: str) -> IssuedCert:
    leaf = machine.get(f"/v1/agent/connect/ca/leaf/{name}", agent_token(machine))
    return IssuedCert(leaf["SerialNumber"], leaf["CertPEM"], leaf["PrivateKeyPEM"])


def ports(machine: Machine) -> dict[str, str]:
    return {row.name: str(row.port_list) for row in assignment(machine).devices}


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_the_certificate_of_a_lost_device_is_refused_until_it_gets_a_new_one(
    federation: Federation,
) -> None:
    hub = federation["s1"]
    box = federation["t1"]
    db = AddedService(hub, "db")
    names = ("plc", "hmi", "cam")
    devices = [device(name, 20 + 100 * number) for number, name in enumerate(names)]
    for name in names:
        hub.run(f"intention create dc:dc2/{name} db")
    hub.run(f"machines grant -devices {NETWORK} dc2/t1")
    declare(hub, "dc2", *devices)
    federation.sleep(ARRIVED_S)
    leaves = {name: leaf_of(box, name) for name in names}

    def accepted() -> list[str]:
        federation.sleep(ARRIVED_S)
        return [name for name, leaf in leaves.items() if HeldCall(leaf, db, datacenter_hint("dc2"))]

    assert accepted() == ["plc", "hmi", "cam"]
    held = HeldCall(leaves["plc"], db, datacenter_hint("dc2"))
    declare(hub, "dc2", *devices[1:])
    assert accepted() == ["hmi", "cam"]
    assert not held
    hub.run("machines grant -devices 192.168.1.0/25 dc2/t1")
    assert accepted() == ["hmi"]
    hub.run("machines withdraw -devices dc2/t1")
    assert accepted() == []

    declare(hub, "dc2", *devices)
    hub.run(f"machines grant -devices {NETWORK} dc2/t1")
    assert accepted() == []
    federation.sleep(60)  # The agent renews an excluded leaf by then.
    leaves = {name: leaf_of(box, name) for name in names}
    assert accepted() == ["plc", "hmi", "cam"]
    hub.run("config delete -kind devices -name dc2")
    assert accepted() == []


@starts_from(one_server)
def test_a_removal_withdraws_only_its_device_and_lifts_no_withdrawal(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    membership = s1.agent.core.server.context.membership

    def withdrawals() -> dict[str, int]:
        return {row.service: row.withdrawals for row in membership.current.grants.values()}

    s1.run(f"machines grant -devices {NETWORK} s1")
    declare(s1, "dc1", device("plc"), device("hmi", 21, "80,81"))
    for count in (1, 2):
        declare(s1, "dc1", device("hmi", 20 + count, "80"))
        assert withdrawals() == {"plc": count}
        declare(s1, "dc1", device("plc"), device("hmi", 21))
        assert gets_leaf(s1, "plc")
    cutoffs = anchors_of(AnchorSources("dc1", membership.current, IndexedCARoots())).cutoffs
    assert cutoffs.called == {"dc1": CalledCutoffs(2, {"plc": 2})}
    assert not cutoffs.of_any_source()

    s1.run("machines withdraw s1 plc")
    assert withdrawals() == {"plc": 3}
    declare(s1, "dc1")
    declare(s1, "dc1", device("plc"), device("hmi", 21))
    assert assigned(s1) == ["hmi"]


@pytest.mark.ci
@starts_from(member_and_branch)
def test_a_site_keeps_the_removals_that_a_promoted_datacenter_has_missed(
    federation: Federation,
) -> None:
    old = federation["s1"]
    new = federation["t1"]
    box = federation["u1"]
    devices = device("plc"), device("hmi", 21, "80,81"), device("cam", 22)
    federation.set_relays("dc1", "dc2")
    declare(old, "dc3", *devices)
    old.run(f"machines grant -devices {NETWORK} dc3/u1")
    federation.until(lambda: len(assigned(box)) == 3 and new.http("GET", "/v1/config/devices/dc3"))
    federation.sleep(ARRIVED_S)
    new.power_off()
    declare(old, "dc3", device("hmi", 21, "80"), device("cam", 23))
    federation.until(lambda: ports(box) == {"hmi": "80", "cam": "502"})
    old.power_off()
    new.power_on()
    federation.sleep(30)
    federation.promote("dc2", force=True)

    federation.until(lambda: len(box.get("/v1/config/devices/dc3")["Devices"]) == 3)
    assert ports(box) == {"hmi": "80"}
    assert not gets_leaf(box, "plc")
    federation.until(lambda: "removed since" in states(new, "dc3")["plc"][1])
    assert "the port 81 was removed" in states(new, "dc3")["hmi"][1]
    assert "removed since" in box.status().output

    declare(new, "dc3", *devices)
    federation.until(lambda: ports(box) == {"plc": "502", "hmi": "80-81", "cam": "502"})
    assert gets_leaf(box, "plc")


@pytest.mark.parametrize(
    "later", [[], pytest.param([device("plc", 30)], marks=pytest.mark.ci)], ids=["removed", "moved"]
)
@starts_from(server_and_client)
def test_the_file_of_an_adopted_device_does_not_bring_it_back(
    federation: Federation, later: list[dict[str, object]]
) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]

    def origins() -> list[str]:
        return [row["ServiceMeta"]["managed-by"] for row in s1.get("/v1/catalog/service/plc")]

    s1.run("machines grant c1 plc")
    assert c1.as_root("services add plc -external 192.168.1.20:502 -check none")
    token = (c1.config / "tokens/service-plc").read_text().strip()
    s1.run(f"machines grant -devices {NETWORK} c1")
    declare(s1, "dc1", device("plc"))
    federation.until(lambda: origins() == ["devices"])
    assert gets_leaf(c1, "plc", token)
    declare(s1, "dc1", *later)
    federation.sleep(ARRIVED_S)

    # Release 0.5.0 does not read this file either.
    c1.power_off()
    (c1.data / "devices.json").write_text("damaged")
    c1.power_on()
    federation.sleep(30)
    assert origins() == ["devices"] * len(later)
    assert s1.http("GET", "/v1/acl/token/self", token=token).status == 403
    assert gets_leaf(c1, "plc") == bool(later)


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_an_application_keeps_its_name_when_a_clashing_device_is_removed(
    federation: Federation,
) -> None:
    hub = federation["s1"]
    till = AddedService(federation["t1"], "till")
    hub.run(f"machines grant -devices {NETWORK} dc2/t1")
    declare(hub, "dc2", device("till"))
    federation.sleep(30)
    declare(hub, "dc2")
    federation.sleep(ARRIVED_S)
    assert gets_leaf(till.machine, "till", till.token)


@pytest.mark.ci
@pytest.mark.parametrize("node", ["t1", "t2"])
@starts_from(hub_and_branch)
def test_withdrawals_outlast_the_removal_of_their_site(federation: Federation, node: str) -> None:
    hub = federation["s1"]
    box = federation["t1"]
    declare(hub, "dc2", device("plc"), device("hmi", 21))
    hub.run(f"machines grant -devices {NETWORK} dc2/t1")
    hub.run("machines withdraw dc2/t1 hmi")
    box.lose_disk()
    hub.try_run("federation remove dc2")
    if node != box.name:
        box = federation.machine("dc2", node, "server,gateway")
    box.power_on()
    federation.join(box, federation.invite("dc2", f"-branch -devices {NETWORK}"))
    federation.until(lambda: box.http("GET", "/v1/acl/token/self", token=agent_token(box)))
    assert federation.until(lambda: assigned(box)) == ["plc"]
    assert "withdrawn" in states(hub, "dc2")["hmi"][1]
    hub.run(f"machines grant dc2/{node} hmi")
    federation.until(lambda: assigned(box) == ["plc", "hmi"])


@starts_from(one_server)
def test_a_restore_names_the_devices_that_return_and_those_with_an_applications_name(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    declare(s1, "dc9", device("plc"), device("db", 21))
    snapshot = federation.snapshot("dc1")
    declare(s1, "dc9")
    s1.run("machines grant s1 db")
    details = "db could call as the application on dc1/s1; returns plc, db"
    assert details in s1.try_run(f"snapshot restore {snapshot}").output
    assert details in s1.run(f"snapshot restore -access=restore {snapshot}")
