"""Compares the sets of calls that intentions match, regardless of their actions and their precedence.

Such a set has four sides: the caller's name and site, and the called name and site. An `Intention` with its
`covered_datacenters` stands for it. `branches` are the names of all branches.
"""

from collections.abc import Container, Iterator
from copy import replace
from typing import NamedTuple

from proconsul.domain.mesh.destination_names import scope_of
from proconsul.domain.mesh.intentions.types import WILDCARD, Intention, folded
from proconsul.domain.mesh.source_names import ALL_BRANCHES
from proconsul.util.gocase import go_lower


class SampleCall(NamedTuple):
    """A call. A name `*` and a site "" stand for one that no intention names."""

    peer: str
    source: str
    origin: str
    service: str
    target: str


def contains(outer: Intention, inner: Intention, branches: Container[str]) -> bool:
    """Returns True if `inner` lies wholly inside `outer`. A group lies in no other, since members change."""
    scope = scope_of(outer)
    is_member = inner.destination_datacenter in (outer.covered_datacenters or ())
    return (
        _peer(outer) == _peer(inner)
        and folded(outer.source_name) in (WILDCARD, folded(inner.source_name))
        and go_lower(outer.destination_name) in (WILDCARD, go_lower(inner.destination_name))
        and _includes(outer.source_datacenter or "", inner.source_datacenter or "", branches)
        and (not scope or scope == scope_of(inner) or is_member)
    )


def intersection(first: Intention, second: Intention, branches: Container[str]) -> Intention | None:
    """Returns `first` with the narrower of each side, or None if no call matches both.

    The names must match each other, and `second` gives their spelling. Of two groups, the result names that
    of `first`, and covers only the common members.
    """
    origins = first.source_datacenter or "", second.source_datacenter or ""
    is_second_narrower = _includes(*origins, branches)
    if _peer(first) != _peer(second):
        return None
    if not (is_second_narrower or _includes(origins[1], origins[0], branches)):
        return None
    scoped = min(first, second, key=lambda rule: scope_of(rule).breadth)
    covered = scoped.covered_datacenters
    if first.is_scoped and second.is_scoped:
        covered = sorted(
            {*(first.covered_datacenters or ())} & {*(second.covered_datacenters or ())}
        )
    if scoped.is_scoped and not covered:
        return None
    return replace(
        first,
        source_name=(first if second.source_name == WILDCARD else second).source_name,
        destination_name=(
            first if second.destination_name == WILDCARD else second
        ).destination_name,
        source_datacenter=(second if is_second_narrower else first).source_datacenter,
        destination_datacenter=scoped.destination_datacenter,
        destination_group=scoped.destination_group,
        covered_datacenters=covered,
    )


def sample_calls(region: Intention, branches: Container[str]) -> Iterator[SampleCall]:
    """Yields the most general call for each called site.

    Such a call matches only the intentions that cover the whole region there. So an intention that covers the
    region, and decides any of its calls, also decides one of these.
    """
    origin = region.source_datacenter or ""
    call = SampleCall(_peer(region), region.source_name, origin, region.destination_name, "")
    # Inside a branch, its callers match further intentions.
    if not region.is_scoped:
        yield call
        if origin == ALL_BRANCHES or origin in branches:
            yield call._replace(target=origin)
    for target in region.covered_datacenters or ():
        yield call._replace(target=target)
        if origin == ALL_BRANCHES and target in branches:
            yield call._replace(origin=target, target=target)


def _peer(rule: Intention) -> str:
    return go_lower(rule.source_peer or "")


def _includes(outer: str, inner: str, branches: Container[str]) -> bool:
    return outer in ("", inner) or (outer == ALL_BRANCHES and inner in branches)
