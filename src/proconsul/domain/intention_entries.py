"""Converts between the two forms of intentions (ADR 14).

A *row* is an intention as Consul 1.8 stores it. A *source* is one in a `service-intentions` entry. Readers
get both as `Intention`.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterable

from msgspec import UNSET
from msgspec.structs import replace

from proconsul.domain import intention as ixn
from proconsul.domain.config_entries.kinds import ServiceIntentionsConfigEntry, SourceIntention
from proconsul.domain.intention import Intention
from proconsul.util.gocase import go_lower
from proconsul.util.steps import ROWS_PER_STEP, Steps

_ID_NAMESPACE = uuid.UUID("5f0c1e52-7b0d-4c56-9a53-1d6f3b8e2a47")


def source_id(source: str, destination: str) -> str:
    """Returns the ID of a source of an entry. It is the same in all datacenters."""
    return str(uuid.uuid5(_ID_NAMESPACE, ascii((go_lower(source), go_lower(destination)))))


def intention_of(entry: ServiceIntentionsConfigEntry, source: SourceIntention) -> Intention:
    """Returns a source as an intention. With permissions its action is `deny`, for readers that skip them."""
    intention = Intention(
        id=source_id(source.name, entry.name),
        description=source.description,
        source_name=source.name,
        destination_name=entry.name,
        action=ixn.DENY if source.permissions else source.action,
        permissions=source.permissions,
        meta=source.legacy_meta or entry.meta or {},
        create_index=entry.create_index,
        modify_index=entry.modify_index,
        source_namespace=source.namespace,
        destination_namespace=entry.namespace,
        source_type=source.type,
        source_peer=source.peer or UNSET,
        source_sameness_group=source.sameness_group or UNSET,
        source_partition=source.partition or UNSET,
        destination_partition=entry.partition or UNSET,
        jwt=entry.jwt or UNSET,
    )
    if intention.unsupported_condition:
        intention = replace(intention, action=ixn.DENY, permissions=UNSET)
    return ixn.with_hash(ixn.completed(intention))


def intentions_of(entry: ServiceIntentionsConfigEntry) -> Steps[list[Intention]]:
    """Returns all sources of an entry as intentions."""
    intentions = []
    for source in entry.sources or ():
        intentions.append(intention_of(entry, source))
        yield
    return intentions


def source_of(intention: Intention) -> SourceIntention:
    """Returns an intention as a source for the entry of its destination."""
    return SourceIntention(
        name=intention.source_name,
        namespace=intention.source_namespace,
        action=intention.action,
        permissions=intention.permissions or None,
        type=intention.source_type,
        description=intention.description,
        legacy_meta=intention.meta,
    )


def merged(rows: Iterable[Intention], sources: Iterable[Intention]) -> Steps[list[Intention]]:
    """Returns the intentions that apply. A source hides the row between the same two services."""
    by_sides = {}
    for count, intention in enumerate((*rows, *sources), start=1):
        if not intention.is_foreign:
            by_sides[intention.sides] = intention
        if count % ROWS_PER_STEP == 0:
            yield
    return list(by_sides.values())


def as_rows(
    rows: Iterable[Intention], entries: Iterable[ServiceIntentionsConfigEntry]
) -> Steps[list[Intention]]:
    """Returns both forms as rows that Consul 1.8 can store. Sources with permissions become denials."""
    sources = []
    for entry in entries:
        for source in entry.sources or ():
            sources.append(replace(intention_of(entry, source), permissions=UNSET))
            yield
    return (yield from merged(rows, sources))
