"""Indexes both forms of intentions by their services, and wakes only the readers of those.

Each change of a row or of an entry must be noted here. The index is derived, so no command depends on it.

See docs/design/envoy.md.
"""

from collections.abc import Hashable, Iterable
from operator import attrgetter

from msgspec.structs import replace

from proconsul.domain.mesh.config_entries.kinds import (
    ConfigEntry,
    ServiceIntentionsConfigEntry,
    SourceIntention,
)
from proconsul.domain.mesh.intentions.entries import source_id
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.state.tables import INTENTIONS_FROM, INTENTIONS_TO
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import go_lower

_IN_ENTRY = ""
_for_all_sources = attrgetter("name", "namespace", "partition", "jwt")
"""Returns the fields of an entry that affect what its sources may call."""


def note_row(tx: Transaction, key: str, old: Intention | None, new: Intention | None) -> None:
    """Notes that the row with this key is inserted, replaced or deleted."""
    t = tx.t
    if old is not None:
        source = go_lower(old.source_name)
        to = go_lower(old.destination_name)
        tx.ungroup(t.intention_rows, to, key)
        tx.ungroup(t.intention_sources, source, (to, key))
        _changed(tx, to, (INTENTIONS_FROM, source))
    if new is not None:
        source = go_lower(new.source_name)
        to = go_lower(new.destination_name)
        tx.put(tx.group(t.intention_rows, to), key, new)
        tx.put(tx.group(t.intention_sources, source), (to, key), None)
        _changed(tx, to, (INTENTIONS_FROM, source))


def note_entry(
    tx: Transaction, name: str, old: ConfigEntry | None, new: ConfigEntry | None
) -> None:
    """Notes that a `service-intentions` entry is inserted, replaced or deleted."""
    to = go_lower(name)
    before = _sources(old)
    after = _sources(new)
    is_alike = old and new and _for_all_sources(old) == _for_all_sources(new)
    for source in before | after:
        if source not in after:
            tx.ungroup(tx.t.intention_sources, source, (to, _IN_ENTRY))
        elif source not in before:
            tx.put(tx.group(tx.t.intention_sources, source), (to, _IN_ENTRY), None)
        if not is_alike or before.get(source) != after.get(source):
            tx.touch((INTENTIONS_FROM, source))
    # Computing an ID is slow, and most writes change one of the sources.
    changed = [source for source in before | after if before.get(source) != after.get(source)]
    old_ids = _ids(before, changed, to)
    new_ids = _ids(after, changed, to)
    if old_ids - new_ids:  # An unchanged source may have the same ID.
        old_ids -= _ids(after, after, to) - new_ids
    _regroup(tx, tx.t.intention_ids, to, old_ids, new_ids)
    _regroup(tx, tx.t.intention_sites, to, _sites(before), _sites(after))
    _changed(tx, to)


def _ids(sources: dict[str, list[SourceIntention]], names: Iterable[str], to: str) -> set[str]:
    rows = (row for name in names for row in sources.get(name, ()))
    return {row.legacy_id or source_id(row.name, to) for row in rows}


def _sites(sources: dict[str, list[SourceIntention]]) -> set[str]:
    sides = (
        (row.datacenter, row.destination_datacenter) for rows in sources.values() for row in rows
    )
    return {name for names in sides for name in names if name}


def _regroup(
    tx: Transaction, index: dict[str, dict[str, None]], to: str, before: set[str], after: set[str]
) -> None:
    for key in before - after:
        tx.ungroup(index, key, to)
    for key in after - before:
        tx.put(tx.group(index, key), to, None)


def _sources(entry: ConfigEntry | None) -> dict[str, list[SourceIntention]]:
    return entry.sources_by_name() if isinstance(entry, ServiceIntentionsConfigEntry) else {}


def without_common_sources(
    old: ServiceIntentionsConfigEntry, new: ServiceIntentionsConfigEntry
) -> tuple[ServiceIntentionsConfigEntry, ServiceIntentionsConfigEntry]:
    """Returns two versions of an entry without the callers that may do the same in both."""
    if _for_all_sources(old) != _for_all_sources(new):
        return old, new
    before = old.sources_by_name()
    after = new.sources_by_name()
    changed = [name for name in before | after if before.get(name) != after.get(name)]
    return (
        replace(old, sources=[row for name in changed for row in before.get(name, ())]),
        replace(new, sources=[row for name in changed for row in after.get(name, ())]),
    )


def _changed(tx: Transaction, destination: str, *keys: Hashable) -> None:
    for is_migrated in (False, True):
        tx.t.ranked_intentions.pop((destination, is_migrated), None)
    tx.touch((INTENTIONS_TO, destination), *keys)
