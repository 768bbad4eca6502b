"""Histories with branches, and the proof that their checks can fail: a full member's attacks succeed."""

import pytest

from tests.sim.federation.layouts import hub_and_branch, starts_from, two_datacenters
from tests.support.histories.attacker import BAIT, Attacker, damage, lay_bait
from tests.support.histories.branches import END_S
from tests.support.histories.budgets import OUTAGES_S
from tests.support.histories.generator import BRANCH_SEEDS, BRANCH_WEIGHTS, History, generate
from tests.support.histories.runner import play
from tests.support.simulation import intruder
from tests.support.simulation.federation import Federation
from tests.support.simulation.forgery import Forger
from tests.support.simulation.safety import SafetyViolation
from tests.support.simulation.services import AddedService

HISTORIES = {"a generated one": str(generate(200001))}


@pytest.mark.nightly
@pytest.mark.parametrize("text", HISTORIES.values(), ids=list(HISTORIES))
def test_a_hostile_branch_harms_nobody(text: str) -> None:
    outcome = play(History.parse(text))
    if outcome.failure:
        pytest.fail(outcome.report(), pytrace=False)
    assert outcome.counts["greeted"], "the attacker reached no server"
    assert outcome.counts["admitted"], "the attacker reached no sidecar"


def test_these_seeds_have_every_kind_of_step_and_each_has_a_budget() -> None:
    kinds = {step.split()[0] for seed in BRANCH_SEEDS[:50] for step in generate(seed).steps}
    assert {*BRANCH_WEIGHTS, "repair"} == kinds <= OUTAGES_S.keys()


@pytest.mark.nightly
@starts_from(two_datacenters)
@pytest.mark.parametrize("claim", ["promotion", "removal", "confinement", "relay"])
def test_false_roles_of_a_full_member_are_seen(federation: Federation, claim: str) -> None:
    forger = Forger(federation["t1"])
    assert not list(damage(federation["s1"], "dc2", removed=(), branches=()))
    intruder.offer(federation["s1"], forger, forger.roles("dc3")[claim])
    assert claim in damage(federation["s1"], "dc2", removed=(), branches=())
    assert "release" in damage(federation["s1"], "dc2", removed=(), branches=["dc2"])


@pytest.mark.nightly
@starts_from(two_datacenters)
@pytest.mark.parametrize(
    "claim", ["revocations", "machines", "grants", "signers", "roots", "gateways"]
)
def test_false_rows_of_the_primary_are_seen(federation: Federation, claim: str) -> None:
    forger = Forger(federation["s1"])
    intruder.offer(federation["t1"], forger, forger.rows(federation["s1"])[claim])
    assert claim in damage(federation["t1"], "dc1", removed=(), branches=())


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_the_requests_of_a_full_member_succeed(federation: Federation) -> None:
    s1 = federation["s1"]
    forger = Forger(federation["t1"])
    assert intruder.impersonates(federation["t1"], Forger(s1), "dc1")
    names = [method.name for method, _ in forger.requests(s1, "")]
    assert intruder.served(s1, forger, federation.token) == ["snapshot", *names]
    found = damage(s1, "dc2", removed=(), branches=())
    assert {"catalog", "keys", "config entries", "ACLs"} <= {*found}


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_a_full_member_forges_and_attracts_calls_until_its_removal(federation: Federation) -> None:
    s1 = federation["s1"]
    lay_bait(s1)
    s1.run("intention create web api")
    api = AddedService(s1, "api")
    web = AddedService(s1, "web", [BAIT])
    attacker = Attacker(federation, "dc2", federation.token)
    attacker.register_bait()
    federation.sleep(20)
    with pytest.raises(SafetyViolation, match=r"a forged web\.dc1 calls api\.dc1"):
        attacker.forge_call(Forger(federation["t1"]), api, "dc1", "web")
    with pytest.raises(SafetyViolation, match="attracts the calls and lookups"):
        attacker.attracts_nothing(web)
    leaves = list(Forger(federation["t1"]).leaves("dc2", "web"))
    assert intruder.calls(api, leaves)
    s1.run("federation remove dc2")
    federation.sleep(END_S)
    assert not intruder.calls(api, leaves)


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_a_rebuilt_branch_does_not_wait_for_another_branch(federation: Federation) -> None:
    federation.add_branch("dc3", u1="server,gateway")
    federation.sleep(5)
    snapshot = federation.snapshot("dc2")
    t1 = federation["t1"]
    t1.lose_state()
    output = federation.rebuild(t1, snapshot)
    federation.until(lambda: t1.get("/v1/connect/intentions/match?by=destination&name=api"), 20)
    assert "wait briefly for dc3" not in output
