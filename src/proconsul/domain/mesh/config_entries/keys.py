"""The key by which the state and the directories of files identify a config entry."""

from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.util.gocase import go_lower

type EntryKey = tuple[str, str]
"""(kind, name) of a config entry, the name in lower case."""


def entry_key(kind: str, name: str) -> tuple[str, str]:
    """The key of a config entry: its name is the same one in any case of letters."""
    return kind, go_lower(name)


def key_of(entry: ConfigEntry) -> EntryKey:
    """Returns the entry's key in the state, in which the case of letters does not matter."""
    return entry_key(entry.kind, entry.name)
