"""The intentions of a federation as they are, or as they would be after a write.

It converts only the sources that a question concerns, so that the cost follows the change.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from proconsul.domain.mesh.call.access import (
    CallAccess,
    CalledSide,
    Caller,
    Decision,
    Enforcer,
    Policy,
    decide,
)
from proconsul.domain.mesh.called_sites import FindGroup, name_of, with_coverage
from proconsul.domain.mesh.config_entries.kinds import (
    ServiceIntentionsConfigEntry,
    SourceIntention,
)
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import intention_of
from proconsul.domain.mesh.intentions.types import WILDCARD, Intention
from proconsul.domain.review.regions import SampleCall, intersection, sample_calls
from proconsul.util.gocase import go_lower


class _Destination(NamedTuple):
    entry: ServiceIntentionsConfigEntry
    sources: dict[str, list[SourceIntention]]
    """By the name in lower case."""
    rules: dict[str, list[Intention]]
    """Those of `sources` that are converted."""


@dataclass
class IntentionSet:
    """All names of services that it takes and returns are in lower case. It keeps what it has read."""

    find_entry: Callable[[str], ServiceIntentionsConfigEntry | None]
    called_by: Callable[[str], Iterable[str]]
    """Returns at least the destinations with an intention that matches a source. `*` matches all."""
    find_group: FindGroup
    sites: Mapping[str, bool]
    """The known datacenters, with True for a branch."""
    default_allows: bool
    personal_identities: Collection[str]
    branches: frozenset[str] = field(init=False)
    _read: dict[str, _Destination] = field(init=False, default_factory=dict)

    def __post_init__(self) -> None:
        self.branches = frozenset(name for name, is_branch in self.sites.items() if is_branch)

    def between(self, source: str, service: str) -> list[Intention]:
        """Returns the intentions with exactly these names, for all sites and peers."""
        entry, sources, rules = self._destination(service)
        if source not in rules:
            converted = [intention_of(entry, row) for row in sources.get(source, ())]
            known = [rule for rule in converted if not rule.names_partition]
            rules[source] = with_coverage(known, self.find_group, self.sites)
        return rules[source]

    def put(self, rule: Intention) -> Intention:
        """Adds an intention in place of the one with its sides. Returns it with the sites that it covers."""
        rules = self.between(go_lower(rule.source_name), go_lower(rule.destination_name))
        (covered,) = with_coverage([ixn.completed(rule)], self.find_group, self.sites)
        rules[:] = [*(other for other in rules if name_of(other) != name_of(rule)), covered]
        return covered

    def overlapping(self, rule: Intention) -> Iterator[tuple[Intention, Intention]]:
        """Yields each other intention that matches a call of `rule`, with their `intersection`."""
        source = go_lower(rule.source_name)
        service = go_lower(rule.destination_name)
        services = sorted(self.called_by(source)) if service == WILDCARD else [service]
        for called in dict.fromkeys((*services, WILDCARD)):
            callers = self._destination(called).sources if source == WILDCARD else [source]
            for caller in dict.fromkeys((*callers, WILDCARD)):
                for other in self.between(caller, called):
                    common = intersection(rule, other, self.branches)
                    if common and name_of(other) != name_of(rule):
                        yield other, common

    def decide(self, call: SampleCall) -> Decision:
        """Returns what the called sidecar does."""
        rules = (
            rule
            for service in {go_lower(call.service), WILDCARD}
            for source in {go_lower(call.source), WILDCARD}
            for rule in self.between(source, service)
        )
        policy = Policy(
            intentions=sorted(rules, key=ixn.rank),
            default_allows=self.default_allows,
            branches=self.branches,
            removed_datacenters=(),  # Its rules apply again if it returns.
            personal_identities=self.personal_identities,
            jwt_providers=None,
        )
        callee = CalledSide(call.service, call.target, Enforcer.ENVOY_HTTP)
        return decide(Caller(call.source, call.origin, call.peer), callee, policy)

    def admits(self, rule: Intention, region: Intention, skipped: Collection[str] = ()) -> bool:
        """Returns True if `rule`, which covers the region, admits a call to a site that is not `skipped`."""
        calls = sample_calls(region, self.branches)
        decisions = (self.decide(call) for call in calls if call.target not in skipped)
        admitting = (row.intention for row in decisions if row.access is not CallAccess.DENIED)
        return name_of(rule) in map(name_of, filter(None, admitting))

    def differences(
        self, later: IntentionSet, service: str
    ) -> Iterator[tuple[Intention | None, Intention | None]]:
        """Yields both versions of each intention for a service that is added, removed or changed."""
        first = self._destination(service)
        second = later._destination(service)
        for source in first.sources | second.sources:
            sources = first.sources.get(source, [])
            is_same = sources == second.sources.get(source) and first.entry.jwt == second.entry.jwt
            if is_same and not any(row.destination_group for row in sources):
                continue
            old = {name_of(rule): rule for rule in self.between(source, service)}
            new = {name_of(rule): rule for rule in later.between(source, service)}
            for name in old | new:
                if _meaning(old.get(name)) != _meaning(new.get(name)):
                    yield old.get(name), new.get(name)

    def _destination(self, service: str) -> _Destination:
        if service not in self._read:
            entry = self.find_entry(service) or ServiceIntentionsConfigEntry(name=service)
            self._read[service] = _Destination(entry, entry.sources_by_name(), {})
        return self._read[service]


def _meaning(rule: Intention | None) -> object:
    return rule and (rule.action, rule.permissions, rule.jwt, rule.covered_datacenters)
