"""The part of a config entry by which two versions, or the copies in two datacenters, are compared."""

from copy import replace

from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.opaque import OpaqueEntry


def content(entry: c.ConfigEntry) -> c.ConfigEntry:
    """Returns the entry without its indexes and its status, which differ between datacenters."""
    if isinstance(entry, OpaqueEntry):
        return entry.canonical()
    return replace(entry.with_status_of(None), create_index=0, modify_index=0)
