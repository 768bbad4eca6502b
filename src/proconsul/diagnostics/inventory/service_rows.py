"""Condenses the catalogs of all datacenters to one row per service, without I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from proconsul.domain.base import GoStruct
from proconsul.domain.catalog import types as catalog

_SEVERITY = {catalog.WARNING: 1, catalog.CRITICAL: 2}


class ServiceRow(GoStruct, frozen=True):
    """A service. `instances` counts those that are passing, warning and critical, by datacenter."""

    name: str
    kind: str
    in_mesh: bool
    tags: list[str]
    instances: dict[str, tuple[int, ...]]
    unknown: tuple[str, ...] = ()
    """The unreachable datacenters that had the service. They are not in `instances`."""


def summarise(
    datacenter: str, instances: Sequence[catalog.CheckServiceNode]
) -> dict[str, ServiceRow]:
    """Returns the rows of one datacenter by name. A sidecar counts as a part of its instance."""
    severities = {}
    sidecars: dict[tuple[str, str], int] = {}
    for row in instances:
        states = (_SEVERITY.get(check.status, 0) for check in row.checks or ())
        severities[row.node.node, row.service.id] = max(states, default=0)
    groups: dict[str, list[catalog.CheckServiceNode]] = {}
    for row in instances:
        owner = row.node.node, row.service.proxy.destination_service_id
        if row.service.kind == catalog.CONNECT_PROXY and owner in severities:
            sidecars[owner] = severities[row.node.node, row.service.id]
        else:
            groups.setdefault(row.service.service, []).append(row)
    rows = {}
    for name, group in groups.items():
        counts = [0, 0, 0]
        tags: set[str] = set()
        in_mesh = False
        for row in group:
            key = row.node.node, row.service.id
            counts[max(severities[key], sidecars.get(key, 0))] += 1
            tags.update(row.service.tags or ())
            in_mesh |= key in sidecars or row.service.connect.native or bool(row.service.kind)
        kind = group[0].service.kind
        rows[name] = ServiceRow(name, kind, in_mesh, sorted(tags), {datacenter: (*counts,)})
    return rows


def as_unknown(
    datacenter: str, last_rows: Mapping[str, ServiceRow], names: Iterable[str]
) -> dict[str, ServiceRow]:
    """Returns the rows of an unreachable datacenter: the last ones that were read, or else just `names`."""
    rows = last_rows or {
        name: ServiceRow(name, "", in_mesh=False, tags=[], instances={}) for name in names
    }
    return {name: replace(row, instances={}, unknown=(datacenter,)) for name, row in rows.items()}


def merge(datacenters: Sequence[Mapping[str, ServiceRow]]) -> list[ServiceRow]:
    """Returns the rows of several datacenters as one list, sorted by name."""
    rows: dict[str, ServiceRow] = {}
    for services in datacenters:
        for name, row in services.items():
            if (known := rows.setdefault(name, row)) is not row:
                tags = row.tags if row.tags == known.tags else sorted({*known.tags, *row.tags})
                in_mesh = known.in_mesh or row.in_mesh
                instances = known.instances | row.instances
                kind = known.kind if known.instances else row.kind or known.kind
                rows[name] = ServiceRow(
                    name, kind, in_mesh, tags, instances, known.unknown + row.unknown
                )
    return sorted(rows.values(), key=lambda row: row.name)
