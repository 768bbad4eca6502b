"""Histories with sites behind NAT, absences and read replicas, and the proof that their checks can fail."""

import pytest

from tests.sim.federation.layouts import outbound_sites, starts_from
from tests.support.histories.budgets import OUTAGES_S
from tests.support.histories.generator import SITE_SEEDS, SITE_WEIGHTS, History, generate
from tests.support.histories.ledger import Ledger
from tests.support.histories.operator import Operator
from tests.support.histories.runner import play
from tests.support.histories.sites import Sites
from tests.support.simulation.federation import Federation
from tests.support.simulation.safety import SafetyViolation
from tests.support.simulation.services import Service

HISTORIES = {
    "a generated one": str(generate(300008)),
    "a rebuilt relay dials no outbound-only site": (
        "300013 single:relay single:branch:outbound-only; lose_disk dc1 0 +1; repair +5"
    ),
    "the gossip key rotates right after a site has left": (
        "300003 replica:relay single:often-offline; voyage dc2 cut 0 rotate_gossip +1"
    ),
}


@pytest.mark.nightly
@pytest.mark.parametrize("text", HISTORIES.values(), ids=list(HISTORIES))
def test_sites_recover(text: str) -> None:
    outcome = play(History.parse(text))
    if outcome.failure:
        pytest.fail(outcome.report(), pytrace=False)


def test_these_seeds_have_every_kind_of_step_and_each_has_a_budget() -> None:
    kinds = {step.split()[0] for seed in SITE_SEEDS[:100] for step in generate(seed).steps}
    assert {*SITE_WEIGHTS, "repair"} == kinds <= OUTAGES_S.keys()


@pytest.mark.nightly
@starts_from(outbound_sites)
@pytest.mark.parametrize("violation", ["vote", "dialled", "tunnels", "pruned"])
def test_each_violation_is_seen(federation: Federation, violation: str) -> None:
    ledger = Ledger(federation)
    sites = Sites(generate(SITE_SEEDS[0]), ledger, Operator(ledger, Service), lambda: True)

    def verify() -> None:
        sites.verify()
        sites.verify_finally()

    verify()
    t1 = federation["t1"]
    match violation:
        case "vote":
            t1.is_read_replica = True
        case "dialled":
            federation["s1"].exchange(8443, b"hello", t1.address)
        case "tunnels":
            sites._removed.add(t1)
        case "pruned":
            sites._pruned.add(t1.name)
    with pytest.raises(SafetyViolation, match=violation):
        verify()
