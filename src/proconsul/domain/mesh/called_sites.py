"""Selects the intentions that one called datacenter enforces. `caller_sites` does that for the callers.

An intention may have a *scope*: one datacenter, or a group. Intentions are *rivals* if they differ only in
their scope, so that they name the same caller and the same service. Of the rivals that cover a datacenter,
the first in this table decides there, and the others are left out:

    1. the one for this datacenter
    2. one for a group: a denial, or else those with permissions, or else an allowance
    3. the one for all datacenters

If several groups have permissions, a request that one of their permissions denies is denied.

What remains has no rivals, and so is a set of ordinary intentions. Proxies, `authorize` and branches get
that set, and need not know about scopes. Consul has nothing like this.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import cache
from typing import TypeAlias, TypeVar

from msgspec import UNSET
from msgspec.structs import replace

from proconsul.domain.mesh.config_entries.intention_permissions import (
    ALLOW,
    DENY,
    EVERY_REQUEST,
    SOURCE_CONSUL,
    SOURCE_DATACENTER,
    SOURCE_DESTINATION,
)
from proconsul.domain.mesh.config_entries.kinds import (
    WILDCARD,
    DatacenterGroupConfigEntry,
    ServiceIntentionsConfigEntry,
    SourceIntention,
)
from proconsul.domain.mesh.destination_names import scope_of, with_scope
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.mesh.source_names import with_datacenter
from proconsul.util.listing import some_names

Rule = TypeVar("Rule", Intention, SourceIntention)
FindGroup: TypeAlias = Callable[[str], DatacenterGroupConfigEntry | None]
"""Returns the entry of a group, even if a datacenter has taken its name."""


def cannot_tell(branch: str, other: str) -> str:
    """Returns the message for a question to a branch about the intentions of another datacenter."""
    return (
        f"{branch} is a branch, and has only the intentions for its own services,"
        f" so it cannot tell for {other}: ask in the primary datacenter"
    )


def with_coverage(
    intentions: Iterable[Intention], find_group: FindGroup, sites: Mapping[str, bool]
) -> list[Intention]:
    """Returns the intentions with `covered_datacenters`, in the given order.

    `sites` has the known datacenters, with True for a branch. A member that a group names is covered even
    before it joins. If the group is missing, an allowance covers nothing, and any other intention denies
    its caller everywhere.
    """

    @cache
    def members(name: str) -> tuple[str, ...] | None:
        if (group := find_group(name)) is None:
            return None
        chosen = (
            site for site, is_branch in sites.items() if group.includes(site, is_branch=is_branch)
        )
        return tuple(sorted({*chosen, *group.named_datacenters()} - {WILDCARD}))

    def covered(row: Intention) -> Intention:
        if row.destination_datacenter:
            return replace(row, covered_datacenters=(row.destination_datacenter,))
        if not row.destination_group:
            return row
        if (names := members(row.destination_group)) is not None or _allows_all(row):
            return replace(row, covered_datacenters=names or UNSET)
        return replace(_denial(row), covered_datacenters=tuple(sorted(sites)))

    return list(map(covered, intentions))


def enforced_in(intentions: Iterable[Intention], datacenter: str) -> list[Intention]:
    """Returns the intentions that decide the calls to one datacenter, in the order of precedence.

    `intentions` must be in that order, and have their `covered_datacenters`. The results keep their scope.
    """
    rows = list(intentions)
    if not any(row.is_scoped for row in rows):
        return rows
    covering = (
        row for row in rows if not row.is_scoped or datacenter in (row.covered_datacenters or ())
    )
    return sorted(_without_rivals(covering, _key_of_intention), key=ixn.rank)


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


def entry_enforced_in(
    entry: ServiceIntentionsConfigEntry, find_group: FindGroup, datacenter: str, *, is_branch: bool
) -> ServiceIntentionsConfigEntry:
    """Returns the entry with the ordinary sources that one datacenter enforces. It may have none."""
    if not entry.has_scopes:
        return entry

    def covering() -> Iterator[SourceIntention]:
        for source in entry.sources or ():
            if not source.destination_group:
                if (source.destination_datacenter or datacenter) == datacenter:
                    yield source
            elif (group := find_group(source.destination_group)) is None:
                if not _allows_all(source):
                    yield _denial(source)
            elif group.includes(datacenter, is_branch=is_branch):
                yield source

    return entry.with_sources(map(_ordinary_source, _without_rivals(covering(), _key_of_source)))


def without_scopes(intentions: list[Intention]) -> list[Intention]:
    """Returns ordinary intentions that allow no further call anywhere, for a reader in an unknown site.

    An allowance with a scope is left out, and a restriction denies its caller in all datacenters.
    """
    if not any(row.is_scoped for row in intentions):
        return intentions
    rows = map(as_ordinary, _strictest(intentions, _key_of_intention))
    return sorted(rows, key=ixn.rank)


def entry_without_scopes(entry: ServiceIntentionsConfigEntry) -> ServiceIntentionsConfigEntry:
    """Returns the entry as `without_scopes` returns its intentions. It may have no sources."""
    if not entry.has_scopes:
        return entry
    return entry.with_sources(
        map(_ordinary_source, _strictest(entry.sources or (), _key_of_source))
    )


def group_effects(before: Sequence[Intention], after: Sequence[Intention]) -> list[str]:
    """Returns sentences that say which calls a change of groups opens, and which it closes.

    Both arguments are all intentions with their `covered_datacenters`.
    """
    changes = {(_name_of(row), site) for row in before for site in row.covered_datacenters or ()}
    changes ^= {(_name_of(row), site) for row in after for site in row.covered_datacenters or ()}
    sites_by_effect: dict[tuple[str, str], list[str]] = {}
    for site in sorted({site for _, site in changes}):
        old = {_key_of_intention(row): row for row in enforced_in(before, site)}
        new = {_key_of_intention(row): row for row in enforced_in(after, site)}
        for key, row in (old | new).items():
            if verb := _effect(old.get(key), new.get(key)):
                sites_by_effect.setdefault((verb, _name_of(as_ordinary(row))), []).append(site)
    return [
        f"This {verb} {call} in {some_names(sites)}."
        for (verb, call), sites in sorted(sites_by_effect.items())
    ]


def _effect(old: Intention | None, new: Intention | None) -> str | None:
    """Returns the verb for a change of the intention that decides among rivals, or None for no change."""
    if old and new and (old.action, old.permissions) == (new.action, new.permissions):
        return None
    if new is None:
        return "lifts the denial of" if old and old.denies_everything else "no longer allows"
    if new.denies_everything:
        return "denies"
    return "allows" if _allows_all(new) else "allows some requests of"


def _name_of(row: Intention) -> str:
    peer = f"peer:{row.source_peer}/" if row.source_peer else ""
    source = with_datacenter(row.source_datacenter or "", row.source_name)
    return f"{peer}{source} => {with_scope(scope_of(row), row.destination_name)}"


def _key_of_intention(row: Intention) -> Hashable:
    """Returns what rivals share. They spell their names alike, since an entry is refused otherwise."""
    return (
        (row.source_peer or "").lower(), row.source_datacenter, row.source_sameness_group,
        row.source_partition, row.source_namespace, row.source_name,
        row.destination_namespace, row.destination_name,
    )  # fmt: skip


def _key_of_source(source: SourceIntention) -> Hashable:
    return (
        source.peer.lower(), source.datacenter, source.sameness_group,
        source.partition, source.namespace, source.name,
    )  # fmt: skip


def _without_rivals(covering: Iterable[Rule], key: Callable[[Rule], Hashable]) -> Iterator[Rule]:
    """Yields the rule that decides among each set of rivals, by the table of this module."""
    rivals: dict[Hashable, list[Rule]] = {}
    for rule in covering:
        rivals.setdefault(key(rule), []).append(rule)
    for rules in rivals.values():
        narrowest = min(scope_of(rule).breadth for rule in rules)
        tied = [rule for rule in rules if scope_of(rule).breadth == narrowest]
        tied.sort(key=scope_of)
        restricting = [rule for rule in tied if not _allows_all(rule)]
        denials = [rule for rule in restricting if not rule.permissions]
        if denials or len(restricting) < 2:
            yield (denials or restricting or tied)[0]
        else:
            permissions = [each for rule in restricting for each in rule.permissions or ()]
            permissions.sort(key=lambda permission: permission.action == ALLOW)
            yield replace(restricting[0], permissions=permissions)


def _strictest(rules: Iterable[Rule], key: Callable[[Rule], Hashable]) -> list[Rule]:
    """Returns for each set of rivals a denial if one with a scope restricts, or else the one without."""
    found: dict[Hashable, Rule] = {}
    for rule in rules:
        if not scope_of(rule):
            found.setdefault(key(rule), rule)
        elif not _allows_all(rule):
            found[key(rule)] = _denial(rule)
    return list(found.values())


def _allows_all(rule: Intention | SourceIntention) -> bool:
    """An entry's JWT turns `allow` into `EVERY_REQUEST`, for all rivals alike."""
    if isinstance(rule, Intention) and rule.jwt and rule.permissions == [EVERY_REQUEST]:
        return True
    return rule.action == ALLOW and not rule.permissions


def _denial(rule: Rule) -> Rule:
    if isinstance(rule, Intention):
        return ixn.with_hash(ixn.completed(replace(rule, action=DENY, permissions=UNSET)))
    return replace(rule, action=DENY, permissions=None)


def _ordinary_source(source: SourceIntention) -> SourceIntention:
    if not scope_of(source):
        return source
    return replace(
        source,
        type=_ordinary_type(source.type, source.datacenter or ""),
        destination_datacenter=UNSET,
        destination_group=UNSET,
    )


def _ordinary_type(kind: str, source_datacenter: str) -> str:
    if kind != SOURCE_DESTINATION:
        return kind
    return SOURCE_DATACENTER if source_datacenter else SOURCE_CONSUL
