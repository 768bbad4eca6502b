"""The servers decide from an entry and a naming which devices a machine serves (docs/design/branches.md)."""

from unittest.mock import Mock

import pytest

from proconsul.domain.errors import PermissionDeniedError
from proconsul.enrolment.devices import assignment as assignments
from tests.sim.federation.layouts import (
    hub_and_branch,
    member_and_branch,
    one_server,
    server_and_client,
    starts_from,
    two_datacenters,
)
from tests.support.simulation.declared_devices import (
    NETWORK,
    agent_token,
    assigned,
    assignment,
    declare,
    device,
    gets_leaf,
    registers,
    states,
    try_declare,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.people import add
from tests.support.simulation.services import AddedService

ARRIVED_S = 5
FAR = {"Name": "far", "Address": "192.168.2.9", "Ports": ["22"]}


@starts_from(server_and_client)
def test_only_a_named_machine_gets_its_devices_and_only_within_its_networks(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]
    declare(s1, "dc1", device("plc"), FAR)
    declare(s1, "dc9", device("other"))
    assert (assigned(c1), gets_leaf(c1, "plc"), registers(c1, "plc")) == ([], False, False)
    assert states(s1, "dc1")["plc"][1].startswith("no machine is named")
    assert "does not serve 2 of its 2 declared devices" in s1.status().output

    assert NETWORK in s1.run(f"machines grant -devices {NETWORK} c1")
    assert assigned(c1) == ["plc"]
    assert gets_leaf(c1, "plc")
    assert registers(c1, "plc")
    assert registers(c1, "plc-sidecar-proxy")
    assert not registers(c1, "plc", node="s1")
    assert not any(gets_leaf(c1, name) or registers(c1, name) for name in ("far", "other", "web"))
    assert not gets_leaf(s1, "plc")
    assert (
        f"c1: 192.168.2.9 is outside its networks ({NETWORK})"
        in s1.try_run("machines devices dc1").output
    )

    # A clone has the description and the rules of the agent token.
    accessor = s1.get("/v1/acl/token/self", agent_token(c1))["AccessorID"]
    clone = s1.put(f"/v1/acl/token/{accessor}/clone", {})["SecretID"]
    assert not gets_leaf(c1, "plc", clone)
    with pytest.raises(PermissionDeniedError):
        assignment(c1, s1.token)
    defaults = {"Kind": "service-defaults", "Name": "plc"}
    assert c1.http("PUT", "/v1/config", defaults, agent_token(c1)).status == 403

    declare(s1, "dc1", FAR)
    assert (assigned(c1), gets_leaf(c1, "plc")) == ([], False)
    s1.run("machines grant -devices 192.168.2.9 c1")
    assert assigned(c1) == ["far"]
    s1.run("machines withdraw -devices c1")
    assert (assigned(c1), gets_leaf(c1, "far")) == ([], False)


@starts_from(one_server)
def test_an_entry_and_a_naming_need_acl_write_and_take_no_other_identity(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    rules = 'operator = "write" mesh = "write" acl = "read" service_prefix "" { policy = "write" }'
    s1.put("/v1/acl/policy", {"Name": "almost", "Rules": rules})
    almost = s1.put("/v1/acl/token", {"Policies": [{"Name": "almost"}]})["SecretID"]
    assert "acl:write" in try_declare(s1, "dc1", device("plc"), token=almost).output
    assert "acl:write" in s1.try_run(f"machines grant -devices {NETWORK} s1", token=almost).output
    assert (
        "bits beyond its prefix" in s1.try_run("machines grant -devices 192.168.1.20/24 s1").output
    )

    add(s1, "-identity contractor carl")
    s1.run("machines grant s1 db")
    assert "identity of people" in try_declare(s1, "dc9", device("contractor")).output
    assert "application on dc1/s1" in try_declare(s1, "dc9", device("db")).output
    assert "reserved" in try_declare(s1, "dc9", device("edge")).output
    declare(s1, "dc9", device("plc"))
    declare(s1, "dc8", device("plc"))
    assert "acl:write" in s1.try_run("config delete -kind devices -name dc9", token=almost).output
    for command in "machines grant s1 plc", "federation invite -role client -service plc dc1":
        assert "plc is a device of dc" in s1.try_run(command).output
    assert "plc is a service in dc" in s1.try_run("people restrict plc").output


@starts_from(one_server)
def test_no_other_site_gets_a_name_that_a_named_machine_has_not_used_yet(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    s1.run(f"machines grant -devices {NETWORK} s1")
    s1.run("machines grant s1 db plc")
    assert "application on dc1/s1" in try_declare(s1, "dc9", device("db")).output

    # An adoption leaves such a grant behind.
    declare(s1, "dc1", device("plc"))
    declare(s1, "dc9", device("plc"))


@starts_from(one_server)
def test_no_entry_undoes_a_withdrawal_and_no_restore_returns_a_device_unasked(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    declare(s1, "dc1", device("plc"), device("hmi", 21), device("cam", 22))
    s1.run(f"machines grant -devices {NETWORK},10.0.0.0/8 s1")
    snapshot = federation.snapshot("dc1")
    assert "was not granted" in s1.try_run("machines withdraw s1 plx").output
    s1.run("machines withdraw s1 plc")
    s1.run(f"machines grant -devices {NETWORK} s1")
    declare(s1, "dc1", device("hmi", 21))
    declare(s1, "dc1", device("plc", 30), device("hmi", 21))
    assert not gets_leaf(s1, "plc")
    assert "withdrawn" in states(s1, "dc1")["plc"][1]

    assert "devices" in (refusal := s1.try_run(f"snapshot restore {snapshot}")).output
    assert not refusal
    s1.run(f"snapshot restore -access=keep {snapshot}")
    assert assigned(s1) == ["hmi"]
    s1.run(f"snapshot restore -access=restore {snapshot}")
    assert assigned(s1) == ["hmi", "cam"]
    assert assignment(s1).networks == (NETWORK,)
    s1.run("machines grant s1 plc")
    assert gets_leaf(s1, "plc")


@pytest.mark.ci
@starts_from(one_server)
def test_a_directory_declares_exports_and_removes_devices(federation: Federation) -> None:
    s1 = federation["s1"]
    folder = federation.directory / "sites"
    folder.mkdir()
    text = """Kind = "devices"
        Name = "dc1"
        Devices = [
          { Name = "plc", Address = "192.168.1.20", Ports = ["502"], CheckInterval = "5m" },
          { Name = "%s", Address = "192.168.1.21", Ports = ["80", "5900-5903"], TLS = true },
        ]"""
    s1.run(f"machines grant -devices {NETWORK} s1")
    AddedService(s1, "db")
    federation.sleep(ARRIVED_S)
    (folder / "dc1.hcl").write_text(text % "db")
    assert "granted to an application" in s1.try_run(f"config apply {folder}").output
    (folder / "dc1.hcl").write_text(text % "hmi")
    assert "5900-5903" in s1.try_run(f"config diff {folder}").output
    s1.run(f"config apply {folder}")
    assert assigned(s1) == ["plc", "hmi"]
    s1.run(f"config diff {folder}")
    exported = federation.directory / "exported"
    s1.run(f"config export -all {exported}")
    [path] = (path for path in exported.rglob("*dc1*") if path.is_file())
    assert '"5m' in path.read_text()
    s1.run("config delete -kind devices -name dc1")
    assert assigned(s1) == []


@starts_from(hub_and_branch)
def test_a_branch_decides_without_the_centre_but_names_no_machine(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    declare(s1, "dc2", device("plc"), device("hmi", 21))
    declare(s1, "dc1", device("press"))
    s1.run(f"machines grant -devices {NETWORK} s1")
    for command in (
        f"machines grant -devices {NETWORK} t1",
        f"federation invite -role client -devices {NETWORK} dc2",
    ):
        assert "only the centre" in t1.try_run(command).output
    s1.run(f"machines grant -wait 10s -devices {NETWORK} dc2/t1")
    s1.run("machines withdraw dc2/t1 hmi")
    federation.sleep(ARRIVED_S)
    assert [row["Name"] for row in t1.get("/v1/config/devices")] == ["dc2"]
    assert list(t1.agent.core.server.context.membership.current.device_grants) == ["dc2/t1"]

    federation.cut_link("dc1", "dc2")
    assert assigned(t1) == ["plc"]
    assert gets_leaf(t1, "plc")
    assert not any(gets_leaf(t1, name) for name in ("hmi", "press"))
    assert states(s1, "dc2")["plc"][0] == "unknown"


@pytest.mark.ci
@starts_from(server_and_client)
def test_a_replacement_gets_the_networks_and_the_withdrawals(federation: Federation) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]
    declare(s1, "dc1", device("plc"), device("hmi", 21))
    s1.run(f"machines grant -devices {NETWORK},10.0.0.0/8 c1")
    c1.lose_disk()
    federation.sleep(60)
    assert "No machine will" not in (printed := s1.run("federation invite -replace c1 dc1"))
    assert f"devices of dc1 in 10.0.0.0/8, {NETWORK}" in printed
    invitation = federation.invite("dc1", "-replace c1")
    s1.run("machines withdraw c1 hmi")
    s1.run(f"machines grant -devices {NETWORK},172.16.0.0/16 c1")
    c1.power_on()
    federation.join(c1, invitation)
    assert assignment(c1).networks == (NETWORK,)
    assert assigned(c1) == ["plc"]

    # Any invitation can take the name of a dead machine, and so passes nothing on.
    c1.lose_disk()
    s1.try_run("machines revoke c1")
    federation.sleep(60)
    c1.power_on()
    federation.join(c1)
    assert not assignment(c1).networks


@pytest.mark.ci
@starts_from(server_and_client)
def test_a_replacement_that_is_named_only_later_has_the_withdrawals(federation: Federation) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]
    declare(s1, "dc1", device("plc"), device("hmi", 21))
    s1.run(f"machines grant -devices {NETWORK} c1")
    s1.run("machines withdraw c1 hmi")
    s1.run("machines withdraw -devices c1")
    c1.lose_disk()
    federation.sleep(60)
    c1.power_on()
    federation.join(c1, federation.invite("dc1", "-replace c1"))
    s1.run(f"machines grant -devices {NETWORK} c1")
    assert assigned(c1) == ["plc"]


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_a_branch_gets_its_devices_again_after_the_procedure_for_a_theft(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    declare(s1, "dc2", device("plc"))
    s1.run(f"machines grant -devices {NETWORK} dc2/t1")
    t1.lose_disk()
    s1.try_run("federation remove dc2")
    assert f"`-devices {NETWORK}`" in s1.run("federation invite -branch dc2")
    t1.power_on()
    federation.join(t1, federation.invite("dc2", f"-branch -devices {NETWORK}"))
    federation.until(lambda: t1.http("GET", "/v1/config/devices/dc2"))
    federation.until(lambda: t1.http("GET", "/v1/acl/token/self", token=agent_token(t1)))
    federation.until(lambda: assigned(t1) == ["plc"])
    assert gets_leaf(t1, "plc")


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_a_full_member_keeps_its_devices_separate_and_through_a_promotion(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    AddedService(t1, "web")
    s1.put("/v1/config", {"Kind": "service-failover", "Name": "*", "Mode": "nearest"})

    def datacenters(name: str) -> set[str]:
        targets = s1.get(f"/v1/discovery-chain/{name}")["Chain"]["Targets"]
        return {row["Datacenter"] for row in targets.values()}

    federation.until(lambda: datacenters("plc") == {"dc1", "dc2"})
    declare(s1, "dc2", device("plc"), device("hmi", 21))
    assert (datacenters("plc"), datacenters("web")) == ({"dc1"}, {"dc1", "dc2"})
    s1.run(f"machines grant -wait 10s -devices {NETWORK} dc2/t1")
    s1.run("machines withdraw dc2/t1 hmi")
    federation.until(lambda: t1.http("GET", "/v1/config/devices/dc2"))
    s1.power_off()
    federation.promote("dc2", force=True)
    assert assigned(t1) == ["plc"]
    assert gets_leaf(t1, "plc")


@pytest.mark.ci
@starts_from(server_and_client)
def test_a_new_leaf_does_not_make_the_servers_evaluate_all_devices(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]
    s1.run(f"machines grant -devices {NETWORK} c1")
    evaluate = Mock(wraps=assignments._assignment)
    monkeypatch.setattr(assignments, "_assignment", evaluate)
    declare(s1, "dc1", device("plc"), device("hmi", 21))
    federation.until(lambda: c1.agent.local.service("hmi"))
    federation.sleep(ARRIVED_S)
    assert evaluate.called
    evaluate.reset_mock()
    assert gets_leaf(c1, "plc-sidecar-proxy")
    assert gets_leaf(c1, "hmi-sidecar-proxy")
    federation.sleep(ARRIVED_S)
    assert not evaluate.called


@pytest.mark.ci
@starts_from(member_and_branch)
def test_the_list_of_services_says_which_sites_are_branches(federation: Federation) -> None:
    for machine in ("s1", "c1", "t1", "u1"):
        listing = federation[machine].get("/v1/internal/federation/services")
        assert listing["Branches"] == ["dc3"], machine


@pytest.mark.ci
@starts_from(member_and_branch)
def test_a_misspelt_peer_is_reported_beside_a_branch(federation: Federation) -> None:
    output = federation["s1"].try_run("intention create -dry-run peer:amce/web plc").output
    assert 'No datacenter has a peer "amce"' in output
