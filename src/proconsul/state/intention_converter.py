"""Converts the sources of `service-intentions` entries to intentions, and skips those that it has converted.

A write of one intention replaces the whole entry of its destination, and each source needs two hashes.
"""

from msgspec.structs import replace

from proconsul.domain.mesh.config_entries.kinds import ServiceIntentionsConfigEntry, SourceIntention
from proconsul.domain.mesh.intentions.entries import intention_of
from proconsul.domain.mesh.intentions.types import Intention

ENTRIES_MAX = 256
"""It bounds the memory of deleted entries, of which the converter does not learn."""


class SourceConverter:
    """Keeps the last version of recent entries. It compares values, so nothing needs to invalidate it."""

    def __init__(self) -> None:
        self._last: dict[str, tuple[ServiceIntentionsConfigEntry, list[Intention]]] = {}

    def intentions_of(self, entry: ServiceIntentionsConfigEntry) -> list[Intention]:
        """Returns one intention for each source, in their order. Do not change the list."""
        known = self._converted(entry)
        intentions = [
            replace(found[1], modify_index=entry.modify_index)
            if (found := known.get(source.name)) and found[0] == source
            else intention_of(entry, source)
            for source in entry.sources or ()
        ]
        if len(self._last) >= ENTRIES_MAX:
            self._last.clear()
        self._last[entry.name] = entry, intentions
        return intentions

    def _converted(
        self, entry: ServiceIntentionsConfigEntry
    ) -> dict[str, tuple[SourceIntention, Intention]]:
        """Returns the sources of the last version by name, unless the rest of the entry has changed."""
        if (last := self._last.pop(entry.name, None)) is None:
            return {}
        earlier, intentions = last
        if replace(earlier, sources=entry.sources, modify_index=entry.modify_index) != entry:
            return {}
        return {pair[0].name: pair for pair in zip(earlier.sources or (), intentions, strict=True)}
