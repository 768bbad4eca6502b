"""Reduces a branch's copies to what its release can read (ADR 76). `entries.py` decides what it may know.

A decoder skips unknown fields, so an older branch would ignore a newer restriction. Every field that names a
capability counts as a restriction, unless it has `Tag.DROPPABLE`.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from proconsul.compat.capabilities import Capability
from proconsul.domain.branch_config.entries import WITHHELD
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.gateway_policy import GatewayPolicyConfigEntry
from proconsul.domain.mesh.config_entries.service_intentions import SourceIntention
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.requirements import has_unreadable_restriction, without_guarded_fields
from proconsul.util.steps import Steps, map_rows

CLOSED_BY_WITHHOLDING = {
    c.API_GATEWAY: c.API_GATEWAY,
    GatewayPolicyConfigEntry.KIND: c.API_GATEWAY,
    c.HTTP_ROUTE: c.HTTP_ROUTE,
    c.ROUTE_POLICY: c.HTTP_ROUTE,
    c.TCP_ROUTE: c.TCP_ROUTE,
    c.INGRESS_GATEWAY: c.INGRESS_GATEWAY,
    c.TERMINATING_GATEWAY: c.TERMINATING_GATEWAY,
}
"""For each kind of a gateway's entries, the kind without which the gateway admits none of their calls.
All entries of that kind are withheld, because a wider route would take the calls of a missing one."""
DENIABLE_KINDS = frozenset({c.SERVICE_INTENTIONS, *CLOSED_BY_WITHHOLDING})
"""A test requires that the newer fields of all other kinds are droppable."""


def readable_entries(
    entries: Sequence[c.ConfigEntry], known: Capability
) -> Steps[list[c.ConfigEntry]]:
    """Returns entries that need only the `known` capabilities, and allow no further call."""
    closed: set[str] = set()

    def reduce(entry: c.ConfigEntry) -> c.ConfigEntry:
        if has_unreadable_restriction(entry, known):
            if isinstance(entry, c.ServiceIntentionsConfigEntry):
                entry = _with_denials(entry, known)
            elif entry.KIND in CLOSED_BY_WITHHOLDING:
                closed.add(CLOSED_BY_WITHHOLDING[entry.KIND])
        copy: c.ConfigEntry = without_guarded_fields(entry, known)
        return copy

    copies = yield from map_rows(entries, reduce)
    return [copy for copy in copies if copy.NEEDS in known and copy.KIND not in closed]


def readable_intention(intention: ixn.Intention, known: Capability) -> ixn.Intention:
    """Returns a single intention that needs only the `known` capabilities, and allows no further call."""
    if has_unreadable_restriction(intention, known):
        intention = replace(intention, action=ixn.DENY)
    copy: ixn.Intention = without_guarded_fields(intention, known)
    return copy


def _with_denials(
    entry: c.ServiceIntentionsConfigEntry, known: Capability
) -> c.ServiceIntentionsConfigEntry:
    given = entry.sources or []
    restricted = [source for source in given if has_unreadable_restriction(source, known)]
    if has_unreadable_restriction(replace(entry, sources=None), known):
        restricted = [SourceIntention(ixn.WILDCARD), *given]
    denials = [
        replace(source, action=ixn.DENY, permissions=None, description=WITHHELD)
        for source in restricted
    ]
    # Two sources may differ only in an unreadable field. The denial then replaces the other.
    sources = {
        (
            source.name,
            source.peer,
            source.datacenter,
            source.partition,
            source.sameness_group,
        ): source
        for source in without_guarded_fields([*given, *denials], known)
    }
    return entry.with_sources(sources.values())
