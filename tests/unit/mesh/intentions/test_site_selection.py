"""Intentions that no local caller matches, and what a change of a group reports."""

from copy import replace
from itertools import product

from msgspec import UNSET

from proconsul.domain.mesh.called_sites import group_effects
from proconsul.domain.mesh.caller_sites import CallerSite
from proconsul.domain.mesh.intentions.types import Intention, completed

WEB = completed(Intention(source_name="web", destination_name="db", action="allow"))


def test_an_intention_for_a_cluster_peer_applies_to_no_caller_of_the_federation() -> None:
    rows = [replace(WEB, source_peer="bank"), WEB]
    assert CallerSite().select(rows) == [WEB]


def test_a_change_of_a_group_is_reported_only_where_it_changes_the_decision() -> None:
    for action, general in product(("allow", "deny"), ("allow", "deny")):
        empty = replace(WEB, action=action, destination_group="eu", covered_datacenters=UNSET)
        without = [empty, replace(WEB, action=general)]
        within = [replace(empty, covered_datacenters=["dc2"]), without[1]]
        for before, after, decision in ((without, within, action), (within, without, general)):
            verb = "allows" if decision == "allow" else "denies"
            expected = [f"This {verb} web => db in dc2."] if action != general else []
            assert group_effects(before, after) == expected
