"""Condenses the catalogs of all datacenters to one row per service, without I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from heapq import merge
from itertools import groupby
from operator import itemgetter

from msgspec.structs import replace

from proconsul.domain import catalog
from proconsul.domain.base import GoStruct
from proconsul.util.distinct import DistinctTexts
from proconsul.util.steps import SORTED_AT_ONCE, Steps, mapped, ordered

_SEVERITY = {catalog.WARNING: 1, catalog.CRITICAL: 2}


class ServiceRow(GoStruct, frozen=True):
    """A service. `instances` counts those that are passing, warning and critical, by datacenter."""

    name: str
    kind: str
    in_mesh: bool
    tags: list[str]
    instances: dict[str, tuple[int, ...]]


def summarised(
    datacenter: str, instances: Sequence[catalog.CheckServiceNode]
) -> Steps[dict[str, ServiceRow]]:
    """Returns the rows of one datacenter by name. A sidecar counts as a part of its instance."""
    severities, sidecars = {}, dict[tuple[str, str], int]()
    for row in instances:
        states = (_SEVERITY.get(check.status, 0) for check in row.checks or ())
        severities[row.node.node, row.service.id] = max(states, default=0)
        yield
    groups: dict[str, list[catalog.CheckServiceNode]] = {}
    for row in instances:
        owner = row.node.node, row.service.proxy.destination_service_id
        if row.service.kind == catalog.CONNECT_PROXY and owner in severities:
            sidecars[owner] = severities[row.node.node, row.service.id]
        else:
            groups.setdefault(row.service.service, []).append(row)
        yield
    rows = {}
    for name, group in groups.items():
        counts, tags, in_mesh = [0, 0, 0], DistinctTexts(), False
        for row in group:
            key = row.node.node, row.service.id
            counts[max(severities[key], sidecars.get(key, 0))] += 1
            tags.add(row.service.tags or ())
            in_mesh |= key in sidecars or row.service.connect.native or bool(row.service.kind)
            yield
        kind = group[0].service.kind
        rows[name] = ServiceRow(
            name, kind, in_mesh, (yield from tags.take_sorted()), {datacenter: (*counts,)}
        )
    return rows


def differ(old: Mapping[str, ServiceRow], new: Mapping[str, ServiceRow]) -> Steps[bool]:
    """Returns `old != new`, in steps."""
    for name, row in new.items():
        known = old.get(name)
        if known is None or replace(known, tags=row.tags) != row:
            return True
        if not (yield from _same_tags(known.tags, row.tags)):
            return True
    return len(old) != len(new)


def _same_tags(left: list[str], right: list[str]) -> Steps[bool]:
    """Returns `left == right`, in at least one step."""
    for at in range(0, len(left) + 1, SORTED_AT_ONCE):
        if left[at : at + SORTED_AT_ONCE] != right[at : at + SORTED_AT_ONCE]:
            return False
        yield
    return True


def merged(datacenters: Sequence[Mapping[str, ServiceRow]]) -> Steps[list[ServiceRow]]:
    """Returns the rows of several datacenters as one list, sorted by name."""
    rows: dict[str, ServiceRow] = {}
    for services in datacenters:
        for name, row in services.items():
            if (known := rows.setdefault(name, row)) is not row:
                tags = yield from _united(known.tags, row.tags)
                in_mesh, instances = known.in_mesh or row.in_mesh, known.instances | row.instances
                rows[name] = ServiceRow(name, known.kind, in_mesh, tags, instances)
            yield
    return (yield from ordered(list(rows.values()), lambda row: row.name))


def _united(left: list[str], right: list[str]) -> Steps[list[str]]:
    """Merges two sorted lists of tags, without duplicates. Each instance may add a thousand tags."""
    if (yield from _same_tags(left, right)):
        return left
    return (yield from mapped(groupby(merge(left, right)), itemgetter(0)))
