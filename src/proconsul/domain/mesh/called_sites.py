"""Selects the intentions that one called datacenter enforces. `caller_sites` does that for the callers.

An intention may have a *scope*: one datacenter, or a group. Of those that cover a datacenter and differ only
in their scope, one decides there (`intentions.rivals`). What remains is a set of ordinary intentions.
Proxies, `authorize` and branches get that set, and need not know about scopes. Consul has nothing like this.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from copy import replace
from functools import cache

from msgspec import UNSET

from proconsul.domain.mesh.config_entries.kinds import (
    WILDCARD,
    DatacenterGroupConfigEntry,
    ServiceIntentionsConfigEntry,
    SourceIntention,
)
from proconsul.domain.mesh.destination_names import scope_of, with_scope
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.rivals import (
    allows_all,
    as_denial,
    key_of_intention,
    key_of_source,
    ordinary_source,
    without_rivals,
)
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.mesh.source_names import with_datacenter

type FindGroup = Callable[[str], DatacenterGroupConfigEntry | None]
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
    def members(name: str) -> list[str] | None:
        if (group := find_group(name)) is None:
            return None
        chosen = (
            site for site, is_branch in sites.items() if group.includes(site, is_branch=is_branch)
        )
        return sorted({*chosen, *group.named_datacenters()} - {WILDCARD})

    def covered(row: Intention) -> Intention:
        if row.destination_datacenter:
            return replace(row, covered_datacenters=[row.destination_datacenter])
        if not row.destination_group:
            return row
        if (names := members(row.destination_group)) is not None or allows_all(row):
            return replace(row, covered_datacenters=names or UNSET)
        return replace(as_denial(row), covered_datacenters=sorted(sites))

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
    return sorted(without_rivals(covering, key_of_intention), key=ixn.rank)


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
                if not allows_all(source):
                    yield as_denial(source)
            elif group.includes(datacenter, is_branch=is_branch):
                yield source

    return entry.with_sources(map(ordinary_source, without_rivals(covering(), key_of_source)))


def sides_of(row: Intention) -> tuple[str, str]:
    """Returns the source and the destination of an intention as commands spell them."""
    peer = f"peer:{row.source_peer}/" if row.source_peer else ""
    source = with_datacenter(row.source_datacenter or "", row.source_name)
    return peer + source, with_scope(scope_of(row), row.destination_name)


def name_of(row: Intention) -> str:
    """Returns both sides of an intention for a message."""
    return " => ".join(sides_of(row))
