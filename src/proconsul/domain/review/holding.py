"""Finds the allows that make a denial fail, and the further denials with which it holds.

An allow is an exception to a denial only if it lies wholly inside it. With `dc:hq/vendor => plc` allowed, the
denial `vendor => dc:f1/plc` fails: the allow outranks it, and is about other sites too. The denial of their
intersection, `dc:hq/vendor => dc:f1/plc`, outranks the allow, and closes only what the first one names.
"""

from collections.abc import Iterable
from copy import replace
from typing import NamedTuple

from proconsul.domain.federation.remedies import command_word
from proconsul.domain.mesh.called_sites import name_of, sides_of
from proconsul.domain.mesh.destination_names import scope_of
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.rivals import key_of_intention
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.review.regions import contains
from proconsul.domain.review.rule_set import IntentionSet
from proconsul.util.gocase import go_lower
from proconsul.util.listing import some_names
from proconsul.util.steps import Steps


class Breach(NamedTuple):
    """An allow that outranks a denial without being its exception."""

    denial: Intention
    allow: Intention
    needed: Intention
    """The denial that outranks the allow for the calls that both match."""


def breaches(rules: IntentionSet, denial: Intention) -> Steps[list[Breach]]:
    """Returns the breaches of one of the `rules`."""
    found = []
    lifted = _lifted_sites(rules, denial)
    for allow, common in rules.overlapping(denial):
        yield
        if allow.denies_everything or contains(denial, allow, rules.branches):
            continue
        if rules.admits(allow, common, lifted) and not _is_excepted(rules, common):
            found.append(Breach(denial, allow, _needed(rules, denial, allow, common)))
    return found


def _needed(
    rules: IntentionSet, denial: Intention, allow: Intention, common: Intention
) -> Intention:
    """The denial of a whole site outranks every caller without a site, unless it has exceptions itself."""
    whole = replace(common, source_name=ixn.WILDCARD)
    if not denial.shuts_out_datacenter or allow.source_datacenter:
        return common
    return common if _lifted_sites(rules, whole) or _is_excepted(rules, whole) else whole


def _lifted_sites(rules: IntentionSet, denial: Intention) -> set[str]:
    """Returns the called sites in which an exception for the same callers takes the denial's place."""
    same = rules.between(go_lower(denial.source_name), go_lower(denial.destination_name))
    return {
        site
        for rule in same
        if key_of_intention(rule) == key_of_intention(denial)
        and scope_of(rule).breadth < scope_of(denial).breadth
        and not rule.denies_everything
        for site in rule.covered_datacenters or ()
    }


def _is_excepted(rules: IntentionSet, region: Intention) -> bool:
    """An exception for one group ties with an allow for another, so that either may seem to decide."""
    same = rules.between(go_lower(region.source_name), go_lower(region.destination_name))
    return any(name_of(rule) == name_of(region) and not rule.denies_everything for rule in same)


def completed_denials(rules: IntentionSet, denials: Iterable[Intention]) -> Steps[list[Intention]]:
    """Returns the denials with all that they need, and adds them to `rules`.

    Each follows those that it needs, so that the servers accept them one after the other.
    """
    ordered: dict[str, Intention] = {}

    def add(denial: Intention) -> Steps[None]:
        denial = rules.put(denial)
        for breach in (yield from breaches(rules, denial)):
            if name_of(breach.needed) not in ordered:  # It is narrower, so the recursion ends.
                yield from add(breach.needed)
        ordered.setdefault(name_of(denial), denial)

    for denial in sorted(denials, key=ixn.rank):
        yield from add(denial)
    return list(ordered.values())


def deny_command(denials: Iterable[Intention]) -> str:
    """Returns the command that writes these denials."""
    words = (command_word(side) for denial in denials for side in sides_of(denial))
    return f"proconsul intention create -replace -deny {' '.join(words)}"


def describe_breaches(found: Iterable[Breach]) -> str:
    """Says which allows outrank which denials."""
    pairs = [f"{name_of(row.allow)} outranks the denial {name_of(row.denial)}" for row in found]
    return some_names(list(dict.fromkeys(pairs)))
