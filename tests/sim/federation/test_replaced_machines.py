"""A machine's successor gets its grants from `invite -replace`, and its services from the record.

See docs/design/membership-record.md.
"""

import asyncio
import json
import re
import shlex
from copy import replace
from typing import Any

import pytest

from proconsul.domain.enrolment.declarations import Declarations, DeclareRequest
from proconsul.domain.federation.membership import Membership
from proconsul.enrolment.declarations.reporter import DeclarationReporter
from proconsul.pki.agent_listings import sign_own_row
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError
from tests.sim.federation.layouts import (
    client_in_secondary,
    hub_and_branch,
    only_primary,
    outbound_sites,
    server_and_client,
    starts_from,
)
from tests.support.simulation.commands import Result
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService


def record_of(server: Machine) -> Membership:
    return server.agent.core.server.context.membership.refresh()


def row_at(server: Machine, machine: Machine) -> Declarations | None:
    record = record_of(server)
    return record.declarations.get(record.members(machine.datacenter, machine.name)[0].id)


def await_row(server: Machine, machine: Machine, added: str, missing: str = "") -> None:
    """Waits until the server has exactly these IDs for the machine."""

    def is_known() -> bool:
        row = row_at(server, machine)
        found = (row.added, row.missing) if row else ((), ())
        ids = [{service.id for service in part} for part in found]
        return ids == [set(added.split()), set(missing.split())]

    server.federation.until(is_known)


def add(machine: Machine, arguments: str) -> None:
    name = arguments.partition(" ")[0]
    machine.federation.server().run(f"machines grant {machine.datacenter}/{machine} {name}")
    result = machine.as_root(f"services add {arguments}")
    assert result, result.output


def invite(machine: Machine, options: str = "") -> tuple[str, str]:
    """Returns the line, and all that the command has printed."""
    output = machine.federation.server().run(
        f"federation invite -replace {machine.name} {options} {machine.datacenter}"
    )
    return re.findall(r"^proconsul\d_\S+$", output, re.MULTILINE)[0], output


def set_up(machine: Machine, line: str, options: str = "") -> None:
    """Sets an empty machine up as a boot script would: without its name or its roles."""
    machine.is_on = True
    if machine.is_gateway and machine.datacenter not in machine.federation.network.nats:
        options += f" -wan-address {machine.public_address}"
    command = f"setup -join {line} -address {machine.address} -snapshots=false {options}"
    machine.start_printed(machine.federation.until(lambda: machine.as_root(command), 300))
    machine.federation.until(machine.is_ready)


def restore(machine: Machine, options: str = "") -> Result:
    """Also starts the sidecars, as systemd would."""
    result = machine.as_root(f"services restore {options}")
    for name, line in re.findall(r"Registered (\S+)\. .*\s+\S+ (connect envoy .*)", result.output):
        machine.units[name] = shlex.split(line)
        machine.restart(name)
    return result


def definitions(machine: Machine) -> dict[str, Any]:
    found = {path.name: json.loads(path.read_text()) for path in machine.config.glob("service-*")}
    for document in found.values():
        del document["service"]["token"]
        proxy = document["service"]["connect"]["sidecar_service"]["proxy"]
        if "shared_envoy" in proxy.get("config", ()):
            proxy["config"]["shared_envoy"] = "each machine has another"
    return found


def grants_of(machine: Machine) -> list[str]:
    record = record_of(machine.federation.server())
    [listed] = record.members(machine.datacenter, machine.name)
    return record.granted(machine.datacenter).get(listed.enrolment_id, [])


@starts_from(hub_and_branch)
def test_a_shop_gets_its_services_back_but_no_withdrawn_name(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    for arguments in "till -port 8080", "early -port 8081", "late -port 8082":
        add(t1, arguments)
    await_row(s1, t1, "till early late")
    s1.run("machines withdraw dc2/t1 early")
    t1.lose_disk()
    line, shown = invite(t1)
    assert "may run late, till." in shown
    assert "proconsul services add till -port 8080" in shown
    assert "early" not in shown
    s1.run("machines withdraw dc2/t1 late")
    s1.run("machines grant dc2/t1 unseen")
    set_up(t1, line, "-start-empty")
    assert grants_of(t1) == ["till"]
    assert "Service till" in (before := t1.as_root("status")).output
    assert (before.status, "Everything works" in before.output) == (1, False)
    assert restore(t1)
    assert list(definitions(t1)) == ["service-till.json"]


@pytest.mark.ci
@pytest.mark.parametrize("site", ["", pytest.param("-often-offline", marks=pytest.mark.nightly)])
@starts_from(only_primary)
def test_a_shop_behind_nat_returns_unattended_with_all_options(
    federation: Federation, site: str
) -> None:
    s1 = federation["s1"]
    [box] = federation.add_outbound_only("shop7", f"-branch {site}", box="server,gateway")
    orders = AddedService(s1, "orders")
    s1.run("intention create branches:till orders")
    till = AddedService(box, "till", ["orders.dc1"])
    federation.until(lambda: till.calls(orders))
    federation.cut_link("shop7", "dc1")
    federation.forget_connections("shop7")
    for arguments in (
        "report -upstream db.mesh.consul:5432",
        "web -port 3000 -check /health -protocol http -timeout 5s -tag v2 -meta team=a"
        " -check-interval 90s"
        " -upstream db.from.web:5432 -upstream api.acme.peer:7000",
        "web -id web-b -port 80 -address 127.0.0.2 -upstream-bind 172.18.0.1 -upstream db:6000",
        f"cache -external {box.address}:6380 -name-port 6379 -check none",
        "gone -port 9000",
    ):
        result = box.as_root(f"services add {arguments}")
        assert result, result.output
    assert box.as_root("services remove gone")
    federation.heal()
    await_row(s1, box, "till report web web-b cache")
    expected = definitions(box)

    box.lose_disk()
    line, shown = invite(box)
    assert "-start-empty" in shown
    set_up(box, line, "-start-empty")
    await_row(s1, box, "", missing="till report web web-b cache")
    assert restore(box, "-dry-run")
    assert not definitions(box)
    result = restore(box)
    assert result, result.output
    assert definitions(box) == expected
    assert box.get("/v1/config/service-defaults/web")["Protocol"] == "http"
    federation.until(lambda: till.calls(orders))
    await_row(s1, box, "till report web web-b cache")
    assert "is missing" not in box.as_root("status").output
    assert "no services to restore" in restore(box).output


@starts_from(hub_and_branch)
def test_a_plain_invitation_carries_no_grant(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    add(t1, "till -port 8080")
    await_row(s1, t1, "till")
    t1.lose_disk()
    set_up(t1, federation.invite("dc2"), "-start-empty -node t1 -role server,gateway")
    assert (t1.config / "tokens/management").exists()
    assert "No invitation has shown" in restore(t1).output
    await_row(s1, t1, "", missing="till")
    assert grants_of(t1) == []
    scrape = "/v1/internal/federation/metrics"
    federation.until(lambda: b'cause="service-not-restored"' in s1.http("GET", scrape).body)
    shown = s1.try_run("federation status dc2").output
    assert "proconsul services restore" in shown
    assert "till" not in shown  # `operator:read` is enough to see this finding.
    assert t1.as_root("services remove till")
    await_row(s1, t1, "")
    assert "Everything works" in federation.until(lambda: t1.as_root("status")).output


@starts_from(hub_and_branch)
def test_restore_grants_no_name(federation: Federation) -> None:
    t1 = federation["t1"]
    assert t1.as_root("services add till -port 8080")
    await_row(federation["s1"], t1, "till")
    t1.lose_disk()
    line, _ = invite(t1)
    set_up(t1, line, "-start-empty")
    federation["s1"].run("machines withdraw dc2/t1 till")
    federation.sleep(5)
    assert "machines grant dc2/t1 till" in restore(t1, "-wait 2s").output
    assert grants_of(t1) == []


@pytest.mark.parametrize("is_named", [False, True])
@starts_from(server_and_client)
def test_a_thiefs_target_is_restored_only_if_the_invitation_has_shown_it(
    federation: Federation, is_named: bool
) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]
    target = f"{c1.address}:4444"
    add(c1, f"pay -external {target}")
    await_row(s1, c1, "pay")
    s1.run("machines revoke -force dc1/c1")
    c1.lose_disk()
    options = "-replace c1" if is_named else "-role client -service pay"
    shown = s1.run(f"federation invite {options} dc1")
    set_up(c1, re.findall(r"^proconsul\d_\S+$", shown, re.MULTILINE)[0], "-node c1")
    result = restore(c1)
    assert (target in shown) == (target in result.output) == bool(result) == is_named
    assert bool(definitions(c1)) == is_named
    if not is_named:
        assert "No invitation has shown" in result.output
        assert "services add pay" in result.output
        assert c1.as_root("services add pay -port 8080")
        assert "no services to restore" in restore(c1).output


@starts_from(server_and_client)
def test_only_a_token_that_may_grant_names_a_predecessor(federation: Federation) -> None:
    s1 = federation["s1"]
    rules = {"Name": "operator", "Rules": 'operator = "write"\nacl = "read"'}
    policy = s1.put("/v1/acl/policy", rules)
    token = s1.put("/v1/acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]
    for command in "machines grant dc1/c1 web", "federation invite -replace c1 dc1":
        assert "Permission denied" in s1.try_run(command, token=token).output
    assert "It has c1, s1." in s1.try_run("federation invite -replace c2 dc1").output
    assert "one successor" in s1.try_run("federation invite -replace c1 -uses 2 dc1").output
    assert "these roles" in s1.try_run("federation invite -replace s1 -role client dc1").output
    line, _ = invite(federation["c1"])
    other = federation.machine("dc1", "c2", "client")
    assert "admits no other name" in other.set_up(f"-join {line}").output
    assert "living node" in other.set_up(f"-join {line} -node c1").output


@starts_from(server_and_client)
def test_a_machine_writes_only_its_own_row_and_not_too_often(federation: Federation) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]
    add(s1, "db -port 5432")
    await_row(s1, s1, "db")
    victim = row_at(s1, s1)
    core = c1.agent.core

    def declare(row: Declarations) -> int:
        request = DeclareRequest(datacenter="dc1", row=row)
        return c1.wait(core.call(methods.MACHINES_DECLARE, request), unit="agent")

    empty = replace(victim, added=(), version=victim.version + 1)
    signed = sign_own_row(core.tls.key_pem, empty)
    for forged in empty, signed, replace(signed, key_id=victim.key_id):
        with pytest.raises(ProconsulError, match="Permission denied"):
            declare(forged)
    assert row_at(s1, s1) == victim

    def own(version: int) -> Declarations:
        added = (replace(victim.added[0], port=version),)
        return sign_own_row(core.tls.key_pem, Declarations("dc1", "c1", "", version, added))

    assert [declare(own(version)) for version in (5, 3)] == [0, 5]
    with pytest.raises(ProconsulError, match="too often"):
        _ = [declare(own(version)) for version in range(6, 40)]


@pytest.mark.ci
@pytest.mark.parametrize("choice", ["shared", "separate"])
@pytest.mark.parametrize("name", ["c2", "t1"])
@starts_from(client_in_secondary)
def test_a_machine_of_a_full_member_keeps_its_choice(
    federation: Federation, name: str, choice: str
) -> None:
    s1 = federation["s1"]
    machine = federation[name]
    add(s1, "db -port 5432")
    add(machine, f"db -port 5433 -{choice}")
    await_row(s1, machine, "db")
    entry = s1.get("/v1/config/service-failover/db")
    expected = definitions(machine)
    snapshot = federation.snapshot("dc2")
    machine.lose_disk()
    set_up(machine, invite(machine)[0], f"-from-snapshot {snapshot}" if machine.is_server else "")
    result = restore(machine)
    assert result, result.output
    assert definitions(machine) == expected
    after = s1.get("/v1/config/service-failover/db")
    assert [after.get(key) for key in ("Datacenters", "Separate")] == [
        entry.get(key) for key in ("Datacenters", "Separate")
    ]


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_a_stolen_shop_is_replaced_with_the_services_from_before_its_upgrade(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    with monkeypatch.context() as older:
        older.setattr(DeclarationReporter, "_report", lambda _: asyncio.sleep(0))
        add(t1, "till -port 8080")
        federation.sleep(5)
    assert row_at(s1, t1) is None
    t1.restart()
    await_row(s1, t1, "till")
    assert "Revoked dc2/t1" in s1.try_run("machines revoke -force dc2/t1").output
    line, _ = invite(t1)
    t1.lose_disk()
    set_up(t1, line, "-start-empty")
    assert restore(t1)
    await_row(s1, t1, "till")


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_a_branch_that_is_cut_off_replaces_its_own_client(federation: Federation) -> None:
    t1 = federation["t1"]
    c2 = federation.add("dc2", "c2", "client")
    add(c2, "till -port 8080")
    await_row(t1, c2, "till")
    federation.cut_link("dc1", "dc2")
    c2.lose_disk()
    set_up(c2, t1.run("federation invite -replace c2 dc2").split()[0])
    assert restore(c2)
    federation.heal()
    federation.until(federation["s1"].status)
    await_row(federation["s1"], c2, "till")
    assert grants_of(c2) == ["till"]


@pytest.mark.ci
@starts_from(server_and_client)
def test_empty_successors_pass_the_services_on(federation: Federation) -> None:
    s1 = federation["s1"]
    c1 = federation["c1"]
    add(c1, "web -port 80")
    await_row(s1, c1, "web")
    stale, _ = invite(c1)
    for _ in range(2):
        c1.lose_disk()
        set_up(c1, invite(c1)[0])
        await_row(s1, c1, "", missing="web")
        c1.restart()
        federation.until(c1.is_ready)
    assert restore(c1)
    await_row(s1, c1, "web")
    c1.lose_disk()
    assert "another machine has replaced c1" in c1.set_up(f"-join {stale}").output


@pytest.mark.ci
@starts_from(outbound_sites)
def test_declarations_outlast_a_restore_and_a_promotion_and_reach_no_other_branch(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    u1 = federation["u1"]
    [v1] = federation.add_branch("dc4", v1="server,gateway")
    federation.relate_branches("dc4")
    snapshot = federation.snapshot("dc1")
    for machine in s1, u1, v1:
        add(machine, f"{machine.name} -port 80")
        await_row(t1, machine, machine.name)
    assert [row.node for row in record_of(u1).declarations.values()] == ["u1"]
    u1.lose_disk()
    s1.run(f"snapshot restore {snapshot}")
    s1.restart()
    federation.until(s1.is_ready)
    assert "services add u1" in federation.until(lambda: invite(u1))[1]
    federation.until(lambda: federation.promote("dc2", force=True))
    assert "services add u1" in federation.until(lambda: invite(u1))[1]


@pytest.mark.ci
@starts_from(only_primary)
def test_a_primary_that_returns_from_its_snapshot_misses_its_services(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    add(s1, "db -port 5432")
    await_row(s1, s1, "db")
    snapshot = federation.snapshot("dc1")
    s1.lose_disk()
    assert "services add db -port 5432" in federation.rebuild(s1, snapshot)
    assert "Service db" in s1.as_root("status").output
    federation.until(lambda: s1.run("machines grant dc1/s1 db"))
    assert restore(s1)
