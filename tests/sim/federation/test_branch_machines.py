"""The machines of a branch get their tokens when it is founded, rebuilt or confined.

See docs/design/branches.md.
"""

import asyncio

import pytest

from proconsul.enrolment.token_recovery import token_file
from tests.sim.federation.layouts import (
    client_in_secondary,
    hub_and_branch,
    only_primary,
    starts_from,
)
from tests.support.simulation.administration import (
    accepts,
    administrator,
    secrets_of,
    verdict_of_setup,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import AddedService


@pytest.mark.nightly
@starts_from(only_primary)
def test_setup_checks_the_gateways_that_follow_the_first_server(federation: Federation) -> None:
    federation.set_relays("dc1")
    _, gw2 = federation.add_branch("dc2", t1="server", gw2="gateway")
    assert "dc1 reaches its gateway" in verdict_of_setup(gw2, gw2.public_address)
    federation.cut_link("dc1", "dc2", both=False)
    federation.sleep(10)
    assert "is not ready" in verdict_of_setup(gw2, gw2.public_address)
    federation.heal()
    federation.until(federation["s1"].status)
    gw3 = federation.add("dc2", "gw3", "gateway")
    assert "perhaps through another gateway" in verdict_of_setup(gw3, gw3.public_address)


@pytest.mark.nightly
@starts_from(only_primary)
def test_three_servers_and_a_gateway_found_a_branch_and_change_roles(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    federation.set_relays("dc1")
    federation.spokes.add("dc2")
    federation.branches.add("dc2")
    line = federation.invite("dc2", "-branch -servers 3 -uses 4")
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


@pytest.mark.nightly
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


@pytest.mark.nightly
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


@pytest.mark.nightly
@pytest.mark.parametrize("is_cut_off", [False, True])
@starts_from(client_in_secondary)
def test_a_confined_datacenter_keeps_its_secrets_and_its_local_calls(
    federation: Federation, is_cut_off: bool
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
    if is_cut_off:
        federation.cut_link("dc1", "dc2")
    assert ("Not yet: dc2" in federation.confine("dc2")) == is_cut_off
    assert not any(accepts(s1, secret) for secret in secrets)
    federation.heal()
    federation.until(lambda: t1.get("/v1/acl/token/self", till.token)["Local"])
    federation.sleep(20)
    assert set(outcomes) == {True}
    assert all(c2.get("/v1/acl/token/self", secret)["Local"] for secret in secrets)
    assert t1.as_root("acl recover")
    assert t1.get("/v1/acl/token/self", administrator(t1))["Local"]
    s1.run(f"snapshot restore -access=restore {snapshot}")
    assert not any(accepts(s1, secret) for secret in secrets)
