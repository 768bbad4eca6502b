"""Condenses the catalogs of all datacenters to one row per service, without I/O."""

from collections.abc import Iterable, Mapping, Sequence
from copy import replace

from msgspec import field

from proconsul.diagnostics.calls.failover import is_drained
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
    drained: dict[str, int] = field(default_factory=dict)
    """How many of the critical instances are in maintenance, for the datacenters that have some."""


def summarise(
    datacenter: str, instances: Sequence[catalog.CheckServiceNode]
) -> dict[str, ServiceRow]:
    """Returns the rows of one datacenter by name. A sidecar counts as a part of its instance."""
    severities = {}
    sidecars: dict[tuple[str, str], catalog.CheckServiceNode] = {}
    for row in instances:
        states = (_SEVERITY.get(check.status, 0) for check in row.checks or ())
        severities[row.node.node, row.service.id] = max(states, default=0)
    groups: dict[str, list[catalog.CheckServiceNode]] = {}
    for row in instances:
        owner = row.node.node, row.service.proxy.destination_service_id
        if row.service.kind == catalog.CONNECT_PROXY and owner in severities:
            sidecars[owner] = row
        else:
            groups.setdefault(row.service.service, []).append(row)
    rows = {}
    for name, group in groups.items():
        counts = [0, 0, 0]
        tags: set[str] = set()
        in_mesh = False
        drained = 0
        for row in group:
            key = row.node.node, row.service.id
            sidecar = sidecars.get(key, row)
            severity = max(severities[key], severities[row.node.node, sidecar.service.id])
            counts[severity] += 1
            if severity == _SEVERITY[catalog.CRITICAL] and is_drained((row, sidecar)):
                drained += 1
            tags.update(row.service.tags or ())
            in_mesh |= key in sidecars or row.service.connect.native or bool(row.service.kind)
        rows[name] = ServiceRow(
            name=name,
            kind=group[0].service.kind,
            in_mesh=in_mesh,
            tags=sorted(tags),
            instances={datacenter: (*counts,)},
            drained={datacenter: drained} if drained else {},
        )
    return rows


def as_unknown(
    datacenter: str, last_rows: Mapping[str, ServiceRow], names: Iterable[str]
) -> dict[str, ServiceRow]:
    """Returns the rows of an unreachable datacenter: the last ones that were read, or else just `names`."""
    rows = last_rows or {
        name: ServiceRow(name, "", in_mesh=False, tags=[], instances={}) for name in names
    }
    return {
        name: replace(row, instances={}, drained={}, unknown=(datacenter,))
        for name, row in rows.items()
    }


def merge(datacenters: Sequence[Mapping[str, ServiceRow]]) -> list[ServiceRow]:
    """Returns the rows of several datacenters as one list, sorted by name."""
    rows: dict[str, ServiceRow] = {}
    for services in datacenters:
        for name, row in services.items():
            if (known := rows.setdefault(name, row)) is not row:
                tags = row.tags if row.tags == known.tags else sorted({*known.tags, *row.tags})
                rows[name] = ServiceRow(
                    name=name,
                    kind=known.kind if known.instances else row.kind or known.kind,
                    in_mesh=known.in_mesh or row.in_mesh,
                    tags=tags,
                    instances=known.instances | row.instances,
                    unknown=known.unknown + row.unknown,
                    drained=known.drained | row.drained,
                )
    return sorted(rows.values(), key=lambda row: row.name)
