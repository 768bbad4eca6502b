"""Roots rotate by themselves at half of their life, whatever happens to clocks and sites.

See docs/design/certificates.md.
"""

import pytest

from tests.sim.federation.layouts import (
    client_in_secondary,
    hub_and_branch,
    one_server,
    server_and_client,
    starts_from,
    three_servers,
    two_datacenters,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService, Service
from tests.support.simulation.templates import Layout
from tests.support.simulation.views import verdicts
from tests.support.simulation.years import (
    HOUR_S,
    YEAR_S,
    finish_rotation,
    roots_of,
    run_for_hours,
    skip,
    switch,
)

DUE_S = 5.1 * YEAR_S
DUE_ALONE_S = 5.6 * YEAR_S


def _phase(server: Machine) -> str:
    return server.agent.core.server.context.membership.current.trust.phase


def _office_and_till(federation: Federation) -> tuple[Service, Service]:
    s1 = federation["s1"]
    s1.run("intention create dc:dc1/office till")
    s1.run("intention create dc:dc2/till office")
    office = Service(s1, "office", ["till.dc2"])
    till = AddedService(federation.of("dc2")[-1], "till", ["office.dc1"])
    federation.until(lambda: office.calls(till) and till.calls(office))
    return office, till


def _renew_all(federation: Federation, after_s: float = DUE_S) -> None:
    before = roots_of(federation.server())
    skip(federation, after_s, 30)
    run_for_hours(federation, 1)
    finish_rotation(federation)
    assert roots_of(federation.server()).isdisjoint(before)


def _age_while_off(federation: Federation, seconds: float) -> None:
    """Lets time pass without leaders, so that new ones have their three hours before them."""
    for machine in federation.machines.values():
        machine.power_off()
    skip(federation, seconds, 0)
    for machine in federation.machines.values():
        machine.power_on()
    federation.sleep(30)


@starts_from(one_server)
def test_a_renewal_keeps_invitations_and_an_operators_rotation_voids_them(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    _age_while_off(federation, DUE_S)
    first, _unused = (federation.invite("dc1", "-ttl 720h -role client") for _ in range(2))
    _renew_all(federation, 4 * HOUR_S)
    federation.join(federation.machine("dc1", "c1", "client"), first)
    third = federation.invite("dc1", "-role client")
    s1.run("tls ca rotate")
    assert not federation.machine("dc1", "c2", "client").set_up(f"-join {third}")
    assert s1.run("federation invitations").count("void") == 3


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_the_invitations_of_a_branch_outlast_a_renewal(federation: Federation) -> None:
    _age_while_off(federation, DUE_S)
    line = federation["t1"].run("federation invite -ttl 24h -role client dc2").split()[0]
    _renew_all(federation, 4 * HOUR_S)
    federation.join(federation.machine("dc2", "c2", "client"), line)


@pytest.mark.ci
@pytest.mark.parametrize(
    "layout", [pytest.param(two_datacenters, marks=pytest.mark.nightly), hub_and_branch]
)
def test_no_call_is_lost_while_all_roots_rotate(federation: Federation, layout: Layout) -> None:
    layout(federation)
    office, till = _office_and_till(federation)
    servers = federation["s1"], federation["t1"]
    before = {root for server in servers for root in roots_of(server)}
    _age_while_off(federation, DUE_S)
    federation.until(lambda: office.calls(till) and till.calls(office))
    run_for_hours(federation, 2)
    assert before == {root for server in servers for root in roots_of(server)}
    federation.network.kernel.skip(1.1 * HOUR_S)
    for _ in range(150):
        federation.sleep(0.5)
        assert office.calls(till)
        assert till.calls(office)
    assert all(before.isdisjoint(roots_of(server)) for server in servers)


@pytest.mark.nightly
@starts_from(client_in_secondary)
def test_sites_that_run_eight_hours_a_day_rotate_without_a_dead_machine(
    federation: Federation,
) -> None:
    federation.machines.pop("c2").power_off()
    before = roots_of(federation["s1"])
    _age_while_off(federation, DUE_S)
    for _ in range(2):
        run_for_hours(federation, 8)
        _age_while_off(federation, 16 * HOUR_S)
    assert _phase(federation["s1"]) == "stable"
    assert before.isdisjoint(roots_of(federation["t1"]))


@pytest.mark.nightly
@pytest.mark.parametrize(
    "phase",
    [
        pytest.param("trust", marks=pytest.mark.nightly),
        "reissue",
        pytest.param("retire", marks=pytest.mark.nightly),
    ],
)
@starts_from(client_in_secondary)
def test_a_site_returns_after_four_years_from_each_phase_and_the_hub_resumes(
    federation: Federation, phase: str
) -> None:
    s1 = federation["s1"]
    office, till = _office_and_till(federation)
    _age_while_off(federation, DUE_S)
    federation.network.kernel.skip(3.1 * HOUR_S)
    federation.network.kernel.run(60, lambda: _phase(federation["t1"]) == phase)
    assert _phase(federation["t1"]) == phase
    switch(federation, "dc2", on=False)
    s1.power_off()
    s1.power_on()
    finish_rotation(federation)
    skip(federation, 4 * YEAR_S, 30)
    run_for_hours(federation, 1)
    switch(federation, "dc2", on=True)
    federation.until(lambda: office.calls(till) and till.calls(office), 300)
    federation.until(s1.status)
    assert roots_of(federation["t1"]) == roots_of(s1)


@pytest.mark.ci
@pytest.mark.parametrize("command", ["federation remove dc2", "machines revoke -force dc2/t1"])
@starts_from(hub_and_branch)
def test_a_site_that_was_shut_out_while_away_returns_by_no_path(
    federation: Federation, command: str
) -> None:
    s1, t1 = federation.machines.values()
    office, till = _office_and_till(federation)
    t1.power_off()
    _renew_all(federation, DUE_ALONE_S)
    s1.try_run(command)  # The site cannot confirm it.
    t1.power_on()
    federation.sleep(60)
    assert not till.calls(office)
    assert not s1.http("PUT", "/v1/kv/a?dc=dc2")
    t1.power_off()
    skip(federation, 4.5 * YEAR_S, 30)
    t1.power_on()
    assert "revoked" in t1.converge(f"-join {federation.invite('dc2')}").output


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ["-branch", pytest.param("-full", marks=pytest.mark.nightly)])
def test_a_site_that_has_outlasted_its_root_is_admitted_by_the_command_in_its_status(
    federation: Federation, kind: str
) -> None:
    (s1,) = federation.add_datacenter("dc1", s1="server,gateway")
    federation.set_relays("dc1")
    site = federation.add_site("dc2", f"{kind} -spoke", t1="server,gateway", c2="client")
    office, till = _office_and_till(federation)
    site[0].put("/v1/kv/sales", b"42")
    switch(federation, "dc2", on=False)
    _renew_all(federation, DUE_ALONE_S)
    skip(federation, 4.6 * YEAR_S, 30)
    switch(federation, "dc2", on=True)
    federation.sleep(30)
    for machine in site:
        advice = " ".join(machine.as_root("status").output.partition("What to do:")[2].split())
        invite = f"federation invite -role {','.join(machine.roles)} dc2"
        assert advice.startswith("1. Certificate")
        assert f"`proconsul {invite}`; on {machine}, run `proconsul setup -join -" in advice
        assert " 2. " not in advice
        result = machine.converge(f"-join {s1.run(invite).split()[0]}")
        assert result, result.output
        federation.until(machine.is_ready)
        federation.sleep(30)
    assert site[0].run("kv get sales").strip() == "42"
    run_for_hours(federation, 4)  # A branch then replaces its own root, which has expired, too.
    federation.until(lambda: office.calls(till) and till.calls(office), 300)
    federation.until(s1.status)


@pytest.mark.ci
@starts_from(server_and_client)
def test_a_primary_that_has_outlasted_its_roots_follows_the_runbook(federation: Federation) -> None:
    s1, c1 = federation.machines.values()
    _age_while_off(federation, 10.2 * YEAR_S)
    run_for_hours(federation, 4)
    s1.run("tls ca rotate -skip dc1/c1")
    s1.run("connect ca rotate")
    assert c1.converge(f"-join {federation.invite('dc1', '-role client')}")
    federation.until(lambda: c1.is_ready() and s1.status())


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("wrong", "years"),
    [
        ("s1", 6),
        pytest.param("t1", 6, marks=pytest.mark.nightly),
        ("s1 t1", 11),
        pytest.param("s1 t1", -6, marks=pytest.mark.nightly),
    ],
)
@starts_from(hub_and_branch)
def test_a_clock_that_is_wrong_for_half_a_day_replaces_no_root_of_the_primary(
    federation: Federation, wrong: str, years: float
) -> None:
    """With 11 years, the branch confirms the wrong date, as a hostile one could."""
    office, till = _office_and_till(federation)
    before = roots_of(federation["s1"])
    for name in wrong.split():
        federation[name].clock_offset_s = years * YEAR_S
    run_for_hours(federation, 12)
    for machine in federation.machines.values():
        machine.clock_offset_s = 0
    federation.until(lambda: office.calls(till) and till.calls(office))
    assert roots_of(federation["s1"]) == before


@pytest.mark.nightly
@pytest.mark.parametrize("wrong", ["s1", "t1"])
@pytest.mark.parametrize("layout", [two_datacenters, hub_and_branch])
def test_a_server_that_boots_with_a_wrong_clock_rotates_at_most_once_and_keeps_its_calls(
    federation: Federation, layout: Layout, wrong: str
) -> None:
    layout(federation)
    office, till = _office_and_till(federation)
    machine = federation[wrong]
    seen = []
    for offset_s in (7 * YEAR_S, 0, 7 * YEAR_S, 0):
        machine.clock_offset_s = offset_s
        machine.restart()
        run_for_hours(federation, 9)
        seen.append(roots_of(machine))
        if not offset_s:
            federation.until(lambda: office.calls(till) and till.calls(office), 300)
    assert seen[1] == seen[2] == seen[3]
    federation.until(federation["s1"].status)


@pytest.mark.ci
@starts_from(one_server)
def test_each_rotation_is_followed_by_a_scheduled_snapshot(federation: Federation) -> None:
    s1 = federation["s1"]
    directory = federation.directory / "snapshots"
    directory.mkdir()
    (s1.config / "schedule.hcl").write_text(
        f'snapshot_agent {{ snapshot {{ interval = "24h" }}\n local_storage {{ path = "{directory}" }} }}'
    )
    _age_while_off(federation, DUE_S)
    saved = set(directory.iterdir())
    _renew_all(federation, 4 * HOUR_S)
    renewed = set(directory.iterdir())
    assert 1 <= len(renewed - saved) <= 2
    s1.restart()
    run_for_hours(federation, 2)
    assert set(directory.iterdir()) == renewed
    for command in ("tls ca rotate", "connect ca rotate"):
        saved = set(directory.iterdir())
        s1.run(command)
        federation.sleep(10)
        assert len(set(directory.iterdir()) - saved) == 1


@starts_from(server_and_client)
def test_a_rotation_skips_a_dead_machine_after_three_hours(federation: Federation) -> None:
    s1, c1 = federation.machines.values()
    c1.power_off()
    s1.run("tls ca rotate -detach")
    federation.sleep(5)
    skip(federation, 2.9 * HOUR_S)
    assert _phase(s1) == "trust"
    skip(federation, 0.1 * HOUR_S)
    federation.until(lambda: _phase(s1) == "stable", 30)
    c1.power_on()
    federation.until(c1.is_ready)


@pytest.mark.nightly
def test_three_servers_renew_their_roots_while_one_is_off(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A step of the clock would cause an election, so the hours are shortened instead."""
    monkeypatch.setattr("proconsul.domain.root_renewal.PROBATION_S", 60)
    monkeypatch.setattr("proconsul.enrolment.agent_ca.rotation.LOOK_S", 20)
    monkeypatch.setattr("proconsul.enrolment.agent_ca.rotation.ABSENCE_S", 30)
    three_servers(federation)
    s1, _, s3 = federation.machines.values()
    before = roots_of(s1)
    _age_while_off(federation, DUE_S)
    s3.power_off()
    federation.until(lambda: before.isdisjoint(roots_of(s1)) and _phase(s1) == "stable", 300)
    s3.power_on()
    federation.until(lambda: s3.is_ready() and roots_of(s3) == roots_of(s1) and s1.status())


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_a_due_root_waits_until_the_other_member_agrees_on_the_date(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    before = roots_of(s1)
    t1.power_off()
    skip(federation, DUE_S, 30)
    run_for_hours(federation, 2)
    t1.clock_offset_s = 2 * HOUR_S
    t1.power_on()
    skip(federation, 3 * HOUR_S, 30)
    run_for_hours(federation, 2)
    assert roots_of(s1) == before
    t1.clock_offset_s = 0
    federation.sleep(30)
    _renew_all(federation, HOUR_S)


@pytest.mark.ci
@starts_from(server_and_client)
def test_an_operators_rotation_replaces_a_renewal_that_is_in_progress(
    federation: Federation,
) -> None:
    s1, c1 = federation.machines.values()
    c1.power_off()
    skip(federation, DUE_S, 30)
    renewal = s1.get("/v1/operator/agent-ca")
    assert (renewal["Phase"], renewal["IsRenewal"]) == ("trust", True)
    assert "started this rotation by themselves" in s1.try_run("tls ca status").output
    s1.run("tls ca rotate -skip dc1/c1")
    assert set(s1.get("/v1/operator/agent-ca")["Roots"]).isdisjoint(renewal["Roots"])


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_a_renewal_begins_again_if_its_key_is_lost_with_the_primary(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    _age_while_off(federation, DUE_ALONE_S)
    before = roots_of(t1)
    federation.network.kernel.skip(3.1 * HOUR_S)
    federation.network.kernel.run(60, lambda: _phase(t1) == "trust")
    s1.power_off()
    federation.until(lambda: federation.promote("dc2", force=True), 60)
    assert "dc2 has no signer" in t1.try_run("tls ca status").output
    run_for_hours(federation, 8)
    assert _phase(t1) == "stable"
    assert before.isdisjoint(roots_of(t1))
    s1.power_on()
    federation.until(t1.status, 400)


@pytest.mark.ci
@pytest.mark.parametrize("datacenter", ["dc1", "dc2"])
@starts_from(hub_and_branch)
def test_a_restore_from_before_a_renewal_keeps_the_new_roots(
    federation: Federation, datacenter: str
) -> None:
    server = federation.server(datacenter)
    office, till = _office_and_till(federation)
    _age_while_off(federation, DUE_S)
    snapshot = federation.snapshot(datacenter)
    _renew_all(federation, 4 * HOUR_S)
    renewed = roots_of(server)
    server.run(f"snapshot restore {snapshot}")
    run_for_hours(federation, 5)
    federation.until(lambda: office.calls(till) and till.calls(office), 300)
    assert roots_of(server) == renewed


@pytest.mark.ci
@pytest.mark.parametrize("datacenter", [pytest.param("dc1", marks=pytest.mark.nightly), "dc2"])
@starts_from(hub_and_branch)
def test_each_view_at_the_hub_warns_of_a_root_that_is_not_renewed(
    federation: Federation, datacenter: str
) -> None:
    server = federation.server(datacenter)
    settings = server.get("/v1/connect/ca/configuration")
    settings["Config"]["DisableCrossSigning"] = True
    server.put("/v1/connect/ca/configuration", settings)
    for seconds in (DUE_S, 4.1 * YEAR_S):
        skip(federation, seconds, 30)
        run_for_hours(federation, 2)
        finish_rotation(federation)
    federation.sleep(120)
    for view, verdict in verdicts(federation["s1"], ["dc1", "dc2"]).items():
        assert (verdict.is_red, verdict.roots) == (False, {f"{datacenter} root-not-renewed"}), view
