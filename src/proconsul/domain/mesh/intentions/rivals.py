"""Decides between *rivals*: intentions that name the same caller and service, and differ in their scope.

Of the rivals that cover a datacenter, the first in this table decides there, and the others are left out:

    1. the one for this datacenter
    2. one for a group: a denial, or else those with permissions, or else an allowance
    3. the one for all datacenters

If several groups have permissions, a request that one of their permissions denies is denied.

The functions take both forms, an `Intention` and a source of an entry. `called_sites` knows which rivals
cover a datacenter.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator
from copy import replace

from msgspec import UNSET

from proconsul.domain.mesh.config_entries.intention_permissions import (
    ALLOW,
    DENY,
    EVERY_REQUEST,
    SOURCE_CONSUL,
    SOURCE_DATACENTER,
    SOURCE_DESTINATION,
)
from proconsul.domain.mesh.config_entries.kinds import (
    ServiceIntentionsConfigEntry,
    SourceIntention,
)
from proconsul.domain.mesh.destination_names import scope_of
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.types import Intention


def without_rivals[Rule: (Intention, SourceIntention)](
    covering: Iterable[Rule], key: Callable[[Rule], Hashable]
) -> Iterator[Rule]:
    """Yields the rule that decides among each set of rivals, by the table of this module."""
    rivals: dict[Hashable, list[Rule]] = {}
    for rule in covering:
        rivals.setdefault(key(rule), []).append(rule)
    for rules in rivals.values():
        narrowest = min(scope_of(rule).breadth for rule in rules)
        tied = [rule for rule in rules if scope_of(rule).breadth == narrowest]
        tied.sort(key=scope_of)
        restricting = [rule for rule in tied if not allows_all(rule)]
        denials = [rule for rule in restricting if not rule.permissions]
        if denials or len(restricting) < 2:
            yield (denials or restricting or tied)[0]
        else:
            permissions = [each for rule in restricting for each in rule.permissions or ()]
            permissions.sort(key=lambda permission: permission.action == ALLOW)
            yield replace(restricting[0], permissions=permissions)


def without_scopes(intentions: list[Intention]) -> list[Intention]:
    """Returns ordinary intentions that allow no further call anywhere, for a reader in an unknown site.

    An allowance with a scope is left out, and a restriction denies its caller in all datacenters.
    """
    if not any(row.is_scoped for row in intentions):
        return intentions
    rows = map(as_ordinary, _strictest(intentions, key_of_intention))
    return sorted(rows, key=ixn.rank)


def entry_without_scopes(entry: ServiceIntentionsConfigEntry) -> ServiceIntentionsConfigEntry:
    """Returns the entry as `without_scopes` returns its intentions. It may have no sources."""
    if not entry.has_scopes:
        return entry
    return entry.with_sources(map(ordinary_source, _strictest(entry.sources or (), key_of_source)))


def as_ordinary(intention: Intention) -> Intention:
    """Returns a result of `enforced_in` without its scope, for a reader in that datacenter."""
    if not intention.is_scoped:
        return intention
    return replace(
        intention,
        source_type=_ordinary_type(intention.source_type, intention.source_datacenter or ""),
        destination_datacenter=UNSET,
        destination_group=UNSET,
        covered_datacenters=UNSET,
    )


def ordinary_source(source: SourceIntention) -> SourceIntention:
    """Returns a source without its scope."""
    if not scope_of(source):
        return source
    return replace(
        source,
        type=_ordinary_type(source.type, source.datacenter or ""),
        destination_datacenter=UNSET,
        destination_group=UNSET,
    )


def key_of_intention(row: Intention) -> Hashable:
    """Returns what rivals share. They spell their names alike, since an entry is refused otherwise."""
    return (
        (row.source_peer or "").lower(), row.source_datacenter, row.source_sameness_group,
        row.source_partition, row.source_namespace, row.source_name,
        row.destination_namespace, row.destination_name,
    )  # fmt: skip


def key_of_source(source: SourceIntention) -> Hashable:
    """Returns what the rivals in one entry share."""
    return (
        source.peer.lower(), source.datacenter, source.sameness_group,
        source.partition, source.namespace, source.name,
    )  # fmt: skip


def allows_all(rule: Intention | SourceIntention) -> bool:
    """Returns True for a plain allowance. An entry's JWT does not count, since it binds all rivals alike."""
    if isinstance(rule, Intention) and rule.jwt and rule.permissions == [EVERY_REQUEST]:
        return True
    return rule.action == ALLOW and not rule.permissions


def as_denial[Rule: (Intention, SourceIntention)](rule: Rule) -> Rule:
    """Returns the rule as a denial without permissions."""
    if isinstance(rule, Intention):
        return ixn.with_hash(ixn.completed(replace(rule, action=DENY, permissions=UNSET)))
    return replace(rule, action=DENY, permissions=None)


def _strictest[Rule: (Intention, SourceIntention)](
    rules: Iterable[Rule], key: Callable[[Rule], Hashable]
) -> list[Rule]:
    """Returns for each set of rivals a denial if one with a scope restricts, or else the one without."""
    found: dict[Hashable, Rule] = {}
    for rule in rules:
        if not scope_of(rule):
            found.setdefault(key(rule), rule)
        elif not allows_all(rule):
            found[key(rule)] = as_denial(rule)
    return list(found.values())


def _ordinary_type(kind: str, source_datacenter: str) -> str:
    if kind != SOURCE_DESTINATION:
        return kind
    return SOURCE_DATACENTER if source_datacenter else SOURCE_CONSUL
