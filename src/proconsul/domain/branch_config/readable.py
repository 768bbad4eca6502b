"""Reduces the config entries for a branch to what its release can read (docs/design/compatibility.md).

A branch may run an older release than the primary, and a decoder skips the fields that it does not know. The
branch would then ignore a new restriction, and allow calls that it should deny. So its copy never has an
unreadable field, and may deny more than the original, but never allows more.

A field is unreadable if it is in use, and names a capability that the branch lacks. Every such field counts
as a restriction, unless it has `Tag.DROPPABLE`:

    unreadable is                                  the branch gets
    a droppable field                              the entry without that field
    a restriction in one source of intentions      a plain denial in place of that source
    a restriction of a whole entry of intentions   plain denials for all its sources, and for `*`
    a restriction in a gateway's entry or route    no entry of that kind, under any name
    a gateway's policy, or a restriction in it     no `api-gateway` entry
    a route's policy, or a restriction in it       no `http-route` entry
    any other whole kind of entry                  no entry of that kind

All entries of a kind are withheld together, because a wider route would take the calls of a missing one.
`entries.py` decides what a branch may know at all.

The kinds that the table does not name, and ACL rows, have no restriction that a branch may lack. A test fails
if one is added without a denial. Only a branch's servers count, and not its client agents. A write that is
forwarded into a branch is not checked, so a test also fails if such a write gains a restriction. That needs a
new method, which an older branch refuses.
"""

from collections.abc import Sequence
from copy import replace
from typing import NamedTuple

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


class ReadableEntry(NamedTuple):
    """What remains of one entry."""

    copy: c.ConfigEntry | None
    closed_kind: str | None


def readable_entries(
    entries: Sequence[c.ConfigEntry], known: Capability
) -> Steps[list[c.ConfigEntry]]:
    """Returns the entries as a reader with the `known` capabilities gets them. They allow no further call."""
    results = yield from map_rows(entries, lambda entry: readable_entry(entry, known))
    closed = {result.closed_kind for result in results}
    return [copy for copy, _ in results if copy and copy.KIND not in closed]


def readable_entry(entry: c.ConfigEntry, known: Capability) -> ReadableEntry:
    """Reduces one entry. The caller must also withhold all entries of the result's `closed_kind`."""
    closed_kind = None
    if has_unreadable_restriction(entry, known):
        if isinstance(entry, c.ServiceIntentionsConfigEntry):
            entry = _with_denials(entry, known)
        closed_kind = CLOSED_BY_WITHHOLDING.get(entry.KIND)
    copy = without_guarded_fields(entry, known) if entry.NEEDS in known else None
    return ReadableEntry(copy, closed_kind)


def readable_intention(intention: ixn.Intention, known: Capability) -> ixn.Intention:
    """Returns an intention without its unreadable fields, and as a denial if one is a restriction."""
    if has_unreadable_restriction(intention, known):
        intention = replace(intention, action=ixn.DENY)
    copy: ixn.Intention = without_guarded_fields(intention, known)
    return copy


def _with_denials(
    entry: c.ServiceIntentionsConfigEntry, known: Capability
) -> c.ServiceIntentionsConfigEntry:
    """Returns the entry with a plain denial for each source to which an unreadable restriction applies."""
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
