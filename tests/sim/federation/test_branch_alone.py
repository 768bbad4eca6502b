"""A branch issues its own tokens, and works without the centre (ADR 61)."""

from __future__ import annotations

import asyncio
import re
from unittest import mock

import pytest

from proconsul.enrolment.token_recovery import token_file
from proconsul.util.defaults import AGENT_CERT_FILE
from tests.sim.federation.layouts import (
    client_in_secondary,
    hub_and_branch,
    only_primary,
    starts_from,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService

DAY_S = 86400


def administrator(server: Machine) -> str:
    return (server.config / "tokens/management").read_text().strip()


def secrets_of(*machines: Machine) -> list[str]:
    return [secret for each in machines for secret in token_file.read(each.data).secrets.values()]


def certificates_of(*machines: Machine) -> set[str]:
    return {(machine.data / AGENT_CERT_FILE).read_text() for machine in machines}


def accepts(machine: Machine, secret: str) -> bool:
    return bool(machine.http("GET", "/v1/acl/token/self", token=secret))


def join_locally(server: Machine, name: str, role: str, options: str = "") -> Machine:
    """Adds a machine with an invitation of the local administrator."""
    command = f"federation invite -role {role} {options} {server.datacenter}"
    output = server.run(command, token=administrator(server))
    machine = server.federation.machine(server.datacenter, name, role)
    server.federation.join(machine, re.findall(r"proconsul1_\S+", output)[0])
    return machine


def states_at(server: Machine) -> dict[str, str]:
    return {row["Node"]: row["State"] for row in server.get("/v1/operator/machines")["Machines"]}


@starts_from(hub_and_branch)
def test_the_tokens_and_the_administrator_of_a_branch_count_only_there(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    local = administrator(t1)
    assert local in secrets_of(t1)
    for secret in secrets_of(t1):
        assert t1.get("/v1/acl/token/self", secret)["Local"]
        assert not accepts(s1, secret)
    for command in (
        "federation invite dc1",
        "federation invite dc3",
        "machines grant dc1/s1 web",
        "machines revoke -force dc1/s1",
    ):
        assert "only its own machines: run this in dc1" in t1.try_run(command, token=local).output
    made = t1.put("/v1/operator/federation/invitation", {"Datacenter": "dc2"}, local)["ID"]
    assert made not in s1.run("federation invitations")
    s1.run(f"federation revoke -datacenter dc2 {made}")
    assert "revoked" in s1.run("federation invitations -datacenter dc2")
    gateway = (t1.config / "tokens/gateway").read_text().strip()
    entry = {
        "Node": "t1",
        "SkipNodeUpdate": True,
        "Service": {"Service": "mesh-gateway", "ID": "b"},
    }
    t1.put("/v1/catalog/register", {"Node": "other", "Address": "10.2.0.99"}, local)
    assert t1.http("PUT", "/v1/catalog/register", entry, gateway)
    assert t1.http("PUT", "/v1/catalog/register", entry | {"Node": "other"}, gateway).status == 403


@starts_from(hub_and_branch)
def test_a_branch_keeps_its_protocol_until_the_centre_writes_one(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    path = "/v1/config/service-defaults/"
    AddedService(t1, "till", options="-protocol http")
    s1.put("/v1/config", {"Kind": "service-defaults", "Name": "other", "Protocol": "tcp"})
    federation.until(lambda: t1.get(path + "other"))
    assert t1.get(path + "till")["Protocol"] == "http"
    assert s1.http("GET", path + "till").status == 404
    s1.put("/v1/config", {"Kind": "service-defaults", "Name": "till", "Protocol": "grpc"})
    federation.until(lambda: t1.get(path + "till")["Protocol"] == "grpc")
    refused = t1.as_root("services add till -port 80 -protocol http")
    assert "the centre has written its service-defaults" in refused.output


@pytest.mark.slow
@starts_from(hub_and_branch)
def test_a_branch_works_for_weeks_without_the_centre(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    local = administrator(t1)
    s1.run("intention create till scanner")
    s1.run("intention create till stock")
    c1 = federation.add("dc2", "c1", "client")
    till = AddedService(c1, "till", ["stock.dc2", "scanner.dc2"])
    stock = AddedService(t1, "stock")
    federation.until(lambda: till.calls(stock))
    certificates = certificates_of(t1, c1)

    federation.cut_link("dc1", "dc2")
    for _ in range(4):  # Leaves last for 3 days, and the certificates of agents for 30.
        federation.network.started_at += 6 * DAY_S
        for machine in t1, c1:
            machine.power_off()
            machine.power_on()
        federation.until(lambda: till.calls(stock))
    federation.until(lambda: certificates.isdisjoint(certificates_of(t1, c1)))
    c2 = join_locally(t1, "c2", "client")
    t1.run("machines grant c2 scanner", token=local)
    scanner = AddedService(c2, "scanner")
    federation.until(lambda: till.calls(scanner))
    assert c2.dig("stock.service.consul") == [t1.address]

    federation.heal()
    federation.until(s1.status)
    federation.until(t1.status)
    assert states_at(s1)["c2"] == "active"
    assert till.calls(scanner)


@pytest.mark.extended
@starts_from(hub_and_branch)
def test_the_local_administrator_works_without_the_centre(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    federation.until(s1.status)
    federation.cut_link("dc1", "dc2")
    first = administrator(t1)
    assert t1.as_root("acl recover")
    local = administrator(t1)
    c2 = join_locally(t1, "c2", "client", "-service scanner")
    scanner = AddedService(c2, "scanner", options="-protocol http")
    for command in "services drain -force scanner", "services undrain scanner":
        # Simulated proxies have no admin interface.
        with mock.patch("proconsul.host.drain.maintenance._running_envoy", return_value=None):
            result = c2.as_root(command)
        assert result, result.output
    assert "dc1" in t1.as_root("status").output
    snapshot = federation.directory / "dc2.snap"
    for command in (
        "kv put price 1",
        "catalog services",
        "acl token create -local -service-identity till",
        "machines list",
        "federation invitations",
        f"snapshot save {snapshot}",
        f"acl token delete -id {t1.get('/v1/acl/token/self', first)['AccessorID']}",
        "kv put price 2",
        f"snapshot restore {snapshot}",
    ):
        t1.run(command, token=local)
    assert t1.run("kv get price", token=local).strip() == "1"
    scanner.remove()
    assert t1.http("GET", "/v1/config/service-defaults/scanner").status == 404

    for command in (
        "intention create till stock",
        "config delete -kind service-defaults -name till",
        "acl policy create -name own",
        "acl token create -service-identity till",
    ):
        began = federation.now
        output = c2.try_run(command, token=local).output
        assert "is a branch" in output
        assert "dc1" in output
        assert federation.now - began < 1

    assert "NOT CONFIRMED by dc1" in t1.try_run("machines revoke c2", token=local).output
    assert not any(accepts(t1, secret) for secret in (first, scanner.token, *secrets_of(c2)))
    federation.machines.pop("c2").power_off()
    join_locally(t1, "t2", "server")
    join_locally(t1, "t3", "server")
    federation.until(lambda: federation.has_all_voters("dc2"))
    federation.heal()
    federation.until(s1.status)
    assert states_at(s1) == dict.fromkeys(("s1", "t1", "t2", "t3"), "active") | {"c2": "revoked"}


@pytest.mark.extended
@starts_from(hub_and_branch)
def test_a_branch_can_allow_calls_that_the_centre_has_not_foreseen(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    central = AddedService(s1, "stock")
    federation.until(s1.status)
    federation.cut_link("dc1", "dc2")
    till = AddedService(t1, "till", ["stock.dc2", "stock.dc1"])
    stock = AddedService(t1, "stock")
    federation.sleep(15)
    assert not till.calls(stock)
    (t1.config / "local.hcl").write_text('default_intention_policy = "allow"')
    t1.restart()
    federation.until(lambda: till.calls(stock))
    federation.heal()
    report = federation.until(s1.status).output
    assert "-separate" not in report
    assert not till.calls(central)
    s1.run("intention create -deny till stock")
    federation.until(lambda: not till.calls(stock))


@pytest.mark.extended
@starts_from(only_primary)
def test_three_servers_and_a_gateway_found_a_branch_and_change_roles(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    federation.set_relays("dc1")
    federation.spokes.add("dc2")
    federation.branches.add("dc2")
    line = federation.invite("dc2", "-branch -servers 3")
    for name, role in ("gw2", "gateway"), ("t1", "server"), ("t2", "server"), ("t3", "server"):
        result = federation.machine("dc2", name, role).set_up(f"-join {line}")
        assert result, result.output
    gw2, t1, t2, t3 = federation.of("dc2")
    federation.until(lambda: s1.put("/v1/kv/probe?dc=dc2") and s1.status())
    federation.until(lambda: all(accepts(gw2, administrator(server)) for server in (t1, t2, t3)))
    assert not (gw2.config / "tokens/management").exists()
    federation.add("dc2", "c2", "client")  # Its firewall lets it reach only its own servers.

    result = t2.change_roles("server,gateway")
    assert result, result.output
    federation.until(t2.is_ready)
    former = administrator(t3), token_file.read(t3.data).secrets["replication"]
    result = t3.change_roles("client", f"-join {federation.invite('dc2', '-role client')}")
    assert result, result.output
    federation.until(lambda: all(accepts(t1, secret) for secret in secrets_of(t2, t3)))
    assert accepts(t1, administrator(t2))
    assert not any(accepts(t1, secret) for secret in former)


@pytest.mark.extended
@pytest.mark.parametrize("loss", ["state", "state, while cut off", "disk", "revoked server"])
@starts_from(hub_and_branch)
def test_a_branch_returns_from_its_snapshot(federation: Federation, loss: str) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    federation.until(s1.status)
    t1.run("kv put price 1")
    snapshot = federation.snapshot("dc2")
    former = administrator(t1)
    keeps_key = loss.startswith("state")
    if keeps_key:
        t1.lose_state()
    else:
        t1.lose_disk()
    if loss == "revoked server":
        assert "Revoked dc2/t1" in s1.try_run("machines revoke -force dc2/t1").output
    if "cut off" in loss:
        federation.cut_link("dc1", "dc2")
    federation.rebuild(t1, snapshot)
    federation.until(lambda: t1.run("kv get price", token=administrator(t1)))
    assert accepts(t1, former) == keeps_key
    federation.heal()
    federation.until(s1.status)


@pytest.mark.extended
@starts_from(hub_and_branch)
def test_the_centre_replaces_a_branch_that_has_lost_everything(federation: Federation) -> None:
    s1 = federation["s1"]
    federation.until(s1.status)
    federation.machines.pop("t1").power_off()
    s1.try_run("machines revoke -force dc2/t1")
    t2 = federation.machine("dc2", "t2", "server,gateway")
    federation.join(t2, options="-start-empty")
    federation.until(s1.status)
    assert accepts(t2, administrator(t2))
    assert not any(accepts(s1, secret) for secret in secrets_of(t2))


@pytest.mark.extended
@starts_from(client_in_secondary)
def test_a_confined_datacenter_keeps_its_secrets_and_its_local_calls(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1, c2 = federation.of("dc2")
    federation.set_relays("dc1")
    s1.run("intention create till stock")
    till = AddedService(c2, "till", ["stock.dc2"])
    stock = AddedService(t1, "stock")
    federation.until(lambda: till.calls(stock))
    secrets = [*secrets_of(t1, c2), till.token, stock.token]
    assert all(accepts(s1, secret) for secret in secrets)
    snapshot = federation.snapshot("dc1")
    outcomes: list[bool] = []

    async def keep_calling() -> None:
        while True:
            outcomes.append(await till.call(stock))
            await asyncio.sleep(0.2)

    c2.spawn(keep_calling())
    s1.run("federation confine dc2")
    federation.branches.add("dc2")
    assert not any(accepts(s1, secret) for secret in secrets)
    federation.sleep(20)
    assert set(outcomes) == {True}
    assert all(c2.get("/v1/acl/token/self", secret)["Local"] for secret in secrets)
    assert t1.as_root("acl recover")
    assert t1.get("/v1/acl/token/self", administrator(t1))["Local"]
    s1.run(f"snapshot restore {snapshot}")
    assert not any(accepts(s1, secret) for secret in secrets)
