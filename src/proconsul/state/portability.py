"""Compares a state with what Consul can store, and with what has an effect here (ADR 25).

All functions only read. Those that return `Steps` visit every instance and check.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from proconsul.domain.acl.types import ACLBindingRule, ACLToken
from proconsul.domain.config_entries.kinds import ENTRY_TYPES
from proconsul.domain.config_entries.opaque import lacking_fields
from proconsul.domain.later_use import later_fields_in, unsupported_fields_in
from proconsul.domain.levels import Level
from proconsul.domain.messages import MessageType
from proconsul.domain.system_metadata import KEY_PREFIX
from proconsul.state import peerings
from proconsul.state.table import METADATA, TABLES
from proconsul.state.tables import Tables
from proconsul.util import unsupported
from proconsul.util.steps import Steps

UNKNOWN = "proconsul does not know these kinds or fields, which a later version of Consul wrote"
_KINDS_OF_1_16 = unsupported.KINDS.keys() - {"file-system-certificate"}
_BIND_TYPES_OF_1_16 = frozenset({"service", "node", "role"})


class Ineffective(NamedTuple):
    """A feature that we lack, and the stored entries that use it."""

    feature: str
    """A sentence with the remedy, from `util.unsupported`, or `UNKNOWN`."""
    entries: list[str]
    """Sorted descriptions without secrets, such as `service-resolver/web: Redirect.Peer`."""


def without_effect(t: Tables) -> Steps[list[Ineffective]]:
    """Returns everything in a state that survives our snapshots but has no effect here, by feature."""
    found: dict[str, set[str]] = {}
    for feature, entry in _kept_records(t):
        found.setdefault(feature, set()).add(entry)
    for name, row, unknown in _rows(t):
        paths = {*unsupported_fields_in(row), *lacking_fields(unknown)}
        for source in getattr(row, "sources", None) or ():
            paths |= {"Sources.Peer"} if source.peer else set()
            paths |= {"Sources.SamenessGroup"} if source.sameness_group else set()
        for path in paths:
            feature = unsupported.explain_path(path) or UNKNOWN
            found.setdefault(feature, set()).add(f"{name}: {path}")
        if getattr(row, "kind", "") == "api-gateway":
            found.setdefault(unsupported.API_GATEWAY, set()).add(name)
        yield
    return [Ineffective(feature, sorted(entries)) for feature, entries in sorted(found.items())]


def _kept_records(t: Tables) -> Iterator[tuple[str, str]]:
    for name in peerings.active(t):
        yield unsupported.PEERING, f"peering/{name}"
    for peer, catalog in t.imported.items():
        for name in catalog.service_names:
            yield unsupported.PEERING, f"service/{name}, imported from {peer}"
    for kind, name in t.kept.get(MessageType.CONFIG_ENTRY, ()):
        yield unsupported.KINDS.get(kind, UNKNOWN), f"{kind}/{name}"
    for group, kind, name, _ in t.kept.get(MessageType.RESOURCE_OPERATION, ()):
        yield unsupported.RESOURCE_API, f"{group}.{kind}/{name}"


def _rows(t: Tables) -> Iterator[tuple[str, Any, Any]]:
    """Yields (name, row, unknown fields) of all rows that have gained fields. Writes may come between."""
    for key, entry in list(t.config_entries.items()):
        yield "/".join(key), entry, t.unknown.get((MessageType.CONFIG_ENTRY, key))
    for record, table in TABLES.items():
        for row_id, row in list(table.rows(t).items()):
            # The key of a token is its secret, and so is that of an unnamed query.
            name = row.accessor_id if isinstance(row, ACLToken) else getattr(row, "name", "")
            yield f"{table.noun}/{name or row_id[:8]}", row, t.unknown.get((record, row_id))
    for node, node_row in list(t.nodes.items()):
        yield f"node/{node}", node_row, None
        for noun, rows in (("service", t.services), ("check", t.checks)):
            for row_id, row in list(rows.get(node, {}).items()):
                yield f"{noun}/{row_id} on {node}", row, None


def unshareable(t: Tables, level: Level) -> Steps[str]:
    """Returns one thing in a state that rules out a quorum with Consul servers of this level, or ""."""
    if found := peerings.obstacle(t):
        return found
    for kind, name in t.config_entries:
        if level < ENTRY_TYPES[kind].LEVEL:
            return f"the config entry {kind}/{name}"
    for kind, name in t.kept.get(MessageType.CONFIG_ENTRY, ()):
        if level < Level.CONSUL_1_16 or kind not in _KINDS_OF_1_16:
            return f"the config entry {kind}/{name}"
    for record in t.kept:
        if level < Level.CONSUL_1_16 or record == MessageType.CENSUS:
            return f"records of type {record}"
    if level is Level.CONSUL_1_8 and (rows := METADATA.rows(t)):
        return f"system metadata ({min(rows).partition(':')[0]})"
    for name, row, _ in _rows(t):
        if path := next(later_fields_in(row, level), ""):
            return f"{path} of {name}"
        if isinstance(row, ACLBindingRule) and row.bind_type not in _BIND_TYPES_OF_1_16:
            return f"BindType {row.bind_type} of {name}"
        yield
    return ""


def oldest_reader(t: Tables) -> Level:
    """Returns the lowest level that a server with this state can have. It reads only small tables."""
    keys = METADATA.rows(t)
    needed = max(
        (ENTRY_TYPES[kind].LEVEL for kind, _ in t.config_entries), default=Level.CONSUL_1_8
    )
    if any(not key.startswith(KEY_PREFIX) for key in keys):
        return max(needed, Level.CONSUL_1_16 if "virtual-ips" in keys else Level.CONSUL_1_9)
    # No later Consul was ever here, or there would be keys of its own.
    return Level.PROCONSUL if keys or needed > Level.CONSUL_1_8 else needed
