"""Spells the sites of an intention in the name of its source, because every client carries a name.

Consul's Go client drops the fields in which the servers store the sites. In the entry `plc`:

    name of the source                  Datacenter    DestinationDatacenter    DestinationGroup
    dc:hq/admin                         hq
    dc:f1/plc from branches:till        @branches     f1
    group:eu/plc from admin                                                    eu

The entry's own name stays that of the service, so one entry still holds all its intentions. Each such name
begins with a prefix that the leader refuses, so a name that an agent has not translated is never stored.
"""

from copy import replace

from msgspec import UNSET

from proconsul.domain.mesh.config_entries.intention_permissions import DENY, SOURCE_CONSUL
from proconsul.domain.mesh.destination_names import Scope, scope_of, split_scope, with_scope
from proconsul.domain.mesh.source_names import split_datacenter, with_datacenter
lazy from proconsul.domain.mesh.config_entries.kinds import (
    ConfigEntry,
    ServiceIntentionsConfigEntry,
    SourceIntention,
)

SPELLING_NOTE = "proconsul-sites-in-names"
"""The key in `Meta` of an entry that was written with such names. Terraform compares what it reads with what
it wrote, so the HTTP API shows that entry with names, and any other with fields."""
_FROM = " from "


def source_name(source: SourceIntention, destination: str) -> str:
    """Returns the name of a source with both its sites. `destination` is the name of its entry."""
    caller = with_datacenter(source.datacenter or "", source.name)
    scope = scope_of(source)
    return with_scope(scope, destination) + _FROM + caller if scope else caller


def with_fields(entry: ConfigEntry) -> ConfigEntry:
    """Moves the sites from the names of the sources to their fields. A malformed name stays as it is."""
    if not isinstance(entry, ServiceIntentionsConfigEntry) or not entry.sources:
        return entry
    sources = [_parse(source, entry.name) for source in entry.sources]
    if sources == entry.sources:
        return entry
    return replace(entry, sources=sources, meta=(entry.meta or {}) | {SPELLING_NOTE: "true"})


def _parse(source: SourceIntention, destination: str) -> SourceIntention:
    if _names_site(source) or ":" not in source.name:
        return source
    called, has_scope, caller = source.name.rpartition(_FROM)
    try:
        scope, service = split_scope(called) if has_scope else (Scope(), destination)
        datacenter, name = split_datacenter(caller)
    except ValueError:
        return source
    if service != destination or (has_scope and not scope):
        return source
    return _at(source, name, datacenter, scope)


def _at(source: SourceIntention, name: str, datacenter: str, scope: Scope) -> SourceIntention:
    return replace(
        source,
        name=name,
        datacenter=datacenter or UNSET,
        destination_datacenter=scope.datacenter or UNSET,
        destination_group=scope.group or UNSET,
    )


def as_written(entry: ConfigEntry) -> ConfigEntry:
    """Returns an entry of any kind in the spelling of its writer. It undoes `with_fields`."""
    if not isinstance(entry, ServiceIntentionsConfigEntry) or not _has_note(entry):
        return entry
    sources = [
        replace(_at(source, source_name(source, entry.name), "", Scope()), type=SOURCE_CONSUL)
        if _names_site(source)
        else source
        for source in entry.sources or ()
    ]
    return replace(entry, sources=sources, meta=without_note(entry.meta) or None)


def without_note(meta: dict[str, str] | None) -> dict[str, str]:
    """Returns the metadata that the user wrote."""
    return {key: value for key, value in (meta or {}).items() if key != SPELLING_NOTE}


def dropped_site(
    stored: ServiceIntentionsConfigEntry, written: ServiceIntentionsConfigEntry
) -> str | None:
    """Returns the name of a stored allowance with a site in its fields, which `written` has without a site.

    A client that lacks those fields cannot see that it widens the allowance.
    """

    def unlimited(entry: ServiceIntentionsConfigEntry) -> set[tuple[str, str]]:
        return {(row.peer, row.name) for row in _allowances(entry) if not _names_site(row)}

    added = set() if _has_note(stored) else unlimited(written) - unlimited(stored)
    widened = (row for row in _allowances(stored) if (row.peer, row.name) in added)
    return next((source_name(row, stored.name) for row in widened), None)


def _allowances(entry: ServiceIntentionsConfigEntry) -> list[SourceIntention]:
    return [source for source in entry.sources or () if source.action != DENY]


def _has_note(entry: ConfigEntry) -> bool:
    return SPELLING_NOTE in (entry.meta or {})


def _names_site(source: SourceIntention) -> bool:
    return bool(source.datacenter or scope_of(source))
