"""Checks the names that a write adds to the intentions.

Stored names are never checked. Consul and earlier releases accepted any, and their rules must stay
possible to rewrite, delete, replicate and restore.
"""

import re
from collections.abc import Iterable

from proconsul.domain.mesh.config_entries.kinds import (
    ConfigEntry,
    ServiceIntentionsConfigEntry,
    SourceIntention,
)
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.util.goquote import go_quote
from proconsul.util.invisible import hidden_characters
from proconsul.util.refusal import Refusal

_OF_COMMANDS = re.compile(r"(^|\s)((dc|group|peer):[^/]+/|branches:)| from ")


def names_of(intention: Intention) -> tuple[str, ...]:
    """Returns all names that a call must have to match the intention. Some may be empty."""
    return (
        intention.source_peer or "",
        intention.source_namespace,
        intention.source_name,
        intention.destination_namespace,
        intention.destination_name,
    )


def added_sources(entry: ConfigEntry, stored: ConfigEntry | None) -> list[SourceIntention]:
    """Returns the sources whose peer and name `stored` lacks. Entries of other kinds have none."""
    known = {(source.peer, source.name) for source in _sources(stored)}
    return [source for source in _sources(entry) if (source.peer, source.name) not in known]


def added_destination(entry: ConfigEntry, stored: ConfigEntry | None) -> str:
    """Returns the name of a new `service-intentions` entry, and otherwise ""."""
    return entry.name if _sources(entry) and not (stored and stored.name == entry.name) else ""


def hidden_in_entry(entry: ConfigEntry, stored: ConfigEntry | None) -> Refusal | None:
    """Refuses an entry that adds a name with hidden characters, or with a site's prefix."""
    names = (name for source in added_sources(entry, stored) for name in (source.peer, source.name))
    return _first_hidden((added_destination(entry, stored), *names))


def hidden_in_intention(new: Intention, old: Intention | None) -> Refusal | None:
    """Refuses an intention that has such a name, unless the one that it replaces has."""
    known = names_of(old or Intention())
    return _first_hidden(
        name for name, was in zip(names_of(new), known, strict=True) if name != was
    )


def _first_hidden(names: Iterable[str]) -> Refusal | None:
    return next(filter(None, (hidden_characters(name) or _prefixed(name) for name in names)), None)


def _prefixed(name: str) -> Refusal | None:
    if not _OF_COMMANDS.search(name):
        return None
    return Refusal(
        f"{go_quote(name)} would match nothing as a name. In a service-intentions entry, Name is the"
        ' service alone, and a source is named like "dc:hq/web", "branches:web", "dc:shop1/SERVICE from'
        ' web" or "group:eu/SERVICE from dc:hq/web". For a peer, set Peer'
    )


def _sources(entry: ConfigEntry | None) -> list[SourceIntention]:
    return entry.sources or [] if isinstance(entry, ServiceIntentionsConfigEntry) else []
