"""Recognises what proconsul's own commands write, which belongs to no directory unless a file has it."""

from copy import replace

from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.edge.issued import is_issued
from proconsul.domain.mesh.edge.published import AUTHOR, MARK
from proconsul.gitops.documents import EntryVersion

ACME = "ACME"
_EMPTY_MESH = {"Kind": kinds.MESH}


def generator_of(version: EntryVersion) -> str:
    """Names the command that has written a whole entry, or returns ""."""
    entry = version.entry
    meta = (entry.meta or {}).items()
    if isinstance(entry, kinds.ServiceIntentionsConfigEntry):
        return AUTHOR if entry.sources and all(map(_is_published, entry.sources)) else ""
    if isinstance(entry, kinds.InlineCertificateConfigEntry) and is_issued(entry):
        return ACME
    if (version.notes or version.has_site_disconnects) and version.document == _EMPTY_MESH:
        return "proconsul intention disconnect"
    if MARK.items() <= meta:
        return AUTHOR
    return "proconsul services add" if MANAGED_BY.items() <= meta else ""


def differs_only_by_mark(wanted: EntryVersion, stored: EntryVersion) -> bool:
    """Returns True if a file has the same settings as an entry that a command has written and marked."""
    unmarked = EntryVersion(replace(stored.entry, meta=None))
    return stored.entry.meta in (MANAGED_BY, MARK) and wanted.is_like(unmarked)


def without_generated(stored: EntryVersion) -> EntryVersion | None:
    """Returns the part of a stored entry that people have written, or None if there is none."""
    if generator_of(stored):
        return None
    written = [row for row in _sources(stored) if not _is_published(row)]
    return stored if written == _sources(stored) else _with_sources(stored, written)


def with_generated(wanted: EntryVersion | None, stored: EntryVersion) -> EntryVersion | None:
    """Returns `wanted` with the source that `services publish` has added to the stored entry, if any."""
    published = list(filter(_is_published, _sources(stored)))
    if not published:
        return wanted
    empty = EntryVersion(kinds.ServiceIntentionsConfigEntry(stored.entry.KIND, stored.entry.name))
    return _with_sources(wanted or empty, [*_sources(wanted or empty), *published])


def would_replace_generated(wanted: EntryVersion, stored: EntryVersion) -> bool:
    """Returns True if a file cannot be stored beside what a command has written under its name."""
    if wanted.entry.KIND == kinds.SERVICE_INTENTIONS:
        return any(map(_is_of_edge, _sources(wanted)))
    return wanted.entry.KIND != kinds.MESH or wanted.is_like(stored)


def _sources(version: EntryVersion) -> list[kinds.SourceIntention]:
    entry = version.entry
    return entry.sources or [] if isinstance(entry, kinds.ServiceIntentionsConfigEntry) else []


def _with_sources(version: EntryVersion, sources: list[kinds.SourceIntention]) -> EntryVersion:
    entry = version.entry
    if not isinstance(entry, kinds.ServiceIntentionsConfigEntry) or sources == entry.sources:
        return version
    return EntryVersion(replace(entry, sources=sources).normalize(), version.notes)


def _is_of_edge(source: kinds.SourceIntention) -> bool:
    return source.is_local and source.name == EDGE_SERVICE


def _is_published(source: kinds.SourceIntention) -> bool:
    return _is_of_edge(source) and source.description == AUTHOR
