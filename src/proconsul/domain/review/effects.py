"""Says which calls a change of intentions or groups opens and closes, and which rules get in its way."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import override

from proconsul.domain.federation.remedies import command_word
from proconsul.domain.mesh.call.access import CallAccess, Decision
from proconsul.domain.mesh.called_sites import name_of, sides_of
from proconsul.domain.mesh.intentions.rivals import as_denial, as_ordinary
from proconsul.domain.mesh.intentions.types import WILDCARD, Intention
from proconsul.domain.mesh.source_names import ALL_BRANCHES
from proconsul.domain.review import types as review
from proconsul.domain.review.holding import deny_command
from proconsul.domain.review.regions import SampleCall, contains, sample_calls
from proconsul.domain.review.rule_set import IntentionSet
from proconsul.domain.review.types import Remark
from proconsul.util.gocase import go_lower
from proconsul.util.listing import some_names
from proconsul.util.steps import Steps

type _Effect = tuple[str, str]
"""The kind of a remark, and its verb."""


@dataclass
class _Sites:
    """The called sites of an effect. "" stands for all sites but those in `excepted`."""

    affected: set[str] = field(default_factory=set)
    excepted: set[str] = field(default_factory=set)

    @override
    def __str__(self) -> str:
        if "" not in self.affected:
            return f" in {_site_names(self.affected)}"
        return f", except in {_site_names(self.excepted)}" if self.excepted else ""


def effects(
    before: IntentionSet, after: IntentionSet, services: Iterable[str]
) -> Steps[list[Remark]]:
    """Returns the remarks about all differences in the intentions for these services."""
    sites = defaultdict[tuple[_Effect, str], _Sites](_Sites)
    remarks: list[Remark] = []
    for service in services:
        for old, new in before.differences(after, service):
            for rule in filter(None, (old, new)):
                yield from _collect(before, after, rule, sites)
            if new and new.denies_everything:
                remarks += yield from _exceptions(after, new)
            elif new:
                remarks += yield from _overridden(after, new)
            elif old and not old.denies_everything:
                remarks += _remaining(before, after, old)
            if new and new.destination_group:
                members = ", ".join(new.covered_datacenters or ()) or "no datacenter"
                text = f"The group {new.destination_group} covers {members}."
                remarks.append(Remark(review.GROUP, text))
    changes = (
        Remark(kind, f"This {verb} {calls}{targets}.")
        for ((kind, verb), calls), targets in sorted(sites.items())
    )
    return [*changes, *remarks]


def _collect(
    before: IntentionSet,
    after: IntentionSet,
    rule: Intention,
    sites: defaultdict[tuple[_Effect, str], _Sites],
) -> Steps[None]:
    """Adds the called sites of each effect. A part of the rule is named only if it differs from the whole."""
    parts = [common for rules in (before, after) for _, common in rules.overlapping(rule)]
    of_whole: set[tuple[_Effect, str]] = set()
    for region in (rule, *parts):
        for call in sample_calls(region, after.branches):
            effect = _effect(before.decide(call), after.decide(call))
            if not effect or of_whole & {(effect, ""), (effect, call.target)}:
                continue
            reported = sites[effect, name_of(as_ordinary(region))]
            reported.affected.add(call.target)
            if not call.target:
                reported.excepted.update(_sites_that_differ(after, call))
            if region is rule:
                of_whole.add((effect, call.target))
        yield


def _effect(old: Decision, new: Decision) -> _Effect | None:
    match old.access, new.access:
        case CallAccess.DEPENDS, CallAccess.DEPENDS if old.rules != new.rules:
            return review.CHANGES, "allows other requests of"
        case _ if old.access is new.access:
            return None
        case _, CallAccess.DENIED:
            return review.CLOSES, "denies" if new.intention else "no longer allows"
        case _, CallAccess.ALLOWED:
            return review.OPENS, "allows"
        case CallAccess.DENIED, _:
            return review.OPENS, "allows some requests of"
        case _:
            return review.CLOSES, "allows only some requests of"


def _sites_that_differ(rules: IntentionSet, call: SampleCall) -> Iterator[str]:
    """Returns the called sites whose own intentions give the call another access than it has elsewhere."""
    named = {
        site
        for source in {go_lower(call.source), WILDCARD}
        for service in {go_lower(call.service), WILDCARD}
        for rule in rules.between(source, service)
        for site in rule.covered_datacenters or ()
    }
    access = rules.decide(call).access
    return (site for site in named if rules.decide(call._replace(target=site)).access is not access)


def _site_names(targets: set[str]) -> str:
    names = ["the caller's own branch" if name == ALL_BRANCHES else name for name in targets]
    return some_names(sorted(names))


def _exceptions(rules: IntentionSet, denial: Intention) -> Steps[list[Remark]]:
    """Names the allows that outrank a new denial. One for a certain service is likely to be meant."""
    remarks = []
    meant = []
    for allow, common in rules.overlapping(denial):
        yield
        if allow.denies_everything or not rules.admits(allow, common):
            continue
        if contains(denial, allow, rules.branches) and not _are_namesakes(denial, allow):
            meant.append(name_of(allow))
        else:
            remarks.append(_still_allows(rules, allow, common, f"outranks {name_of(denial)}"))
    if meant:
        text = f"The denial {name_of(denial)} has these exceptions: {some_names(meant)}."
        remarks.append(Remark(review.STILL_ALLOWED, text))
    return remarks


def _remaining(before: IntentionSet, rules: IntentionSet, deleted: Intention) -> Iterator[Remark]:
    """Says what else lets the calls of a deleted allow pass, except a narrower one that replaces it."""
    earlier = {name_of(rule) for rule, _ in before.overlapping(deleted)}
    for allow, common in rules.overlapping(deleted):
        is_narrower = contains(deleted, allow, rules.branches)
        if is_narrower and name_of(allow) not in earlier:
            continue
        if (_are_namesakes(deleted, allow) or not is_narrower) and rules.admits(allow, common):
            yield _still_allows(rules, allow, common, "remains")
    decisions = map(rules.decide, sample_calls(deleted, rules.branches))
    if any(row.is_allowed and not row.intention for row in decisions):
        yield Remark(review.STILL_ALLOWED, f"The default policy allows {name_of(deleted)}.")


def _still_allows(rules: IntentionSet, allow: Intention, common: Intention, verb: str) -> Remark:
    """The remedy deletes the allow only if it has no other calls than the common ones."""
    remedy = deny_command([as_denial(common)])
    if contains(common, allow, rules.branches):
        remedy = f"proconsul intention delete {' '.join(map(command_word, sides_of(allow)))}"
    text = f"{name_of(allow)} {verb}, and allows calls. To end those, run `{remedy}`."
    return Remark(review.STILL_ALLOWED, text, is_warning=True)


def _overridden(rules: IntentionSet, allow: Intention) -> Steps[list[Remark]]:
    """Names the denials that a new allow outranks."""
    remarks = []
    for denial, common in rules.overlapping(allow):
        yield
        if denial.denies_everything and rules.admits(allow, common):
            text = f"{name_of(allow)} overrides the denial {name_of(denial)}."
            is_breach = denial.names_site and not contains(denial, allow, rules.branches)
            remarks.append(Remark(review.OVERRIDES, text, is_warning=is_breach))
    return remarks


def _are_namesakes(first: Intention, second: Intention) -> bool:
    names = {(rule.source_name, rule.destination_name) for rule in (first, second)}
    return len(names) == 1
