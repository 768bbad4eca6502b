"""Asks the primary's history who has changed config entries, so that a conflict can name the author."""

from collections.abc import Collection
from contextlib import suppress

from proconsul.client import ApiError, Client
from proconsul.domain.mesh.config_entries.keys import EntryKey
from proconsul.util.gocase import go_lower


def last_authors(client: Client, keys: Collection[EntryKey]) -> dict[EntryKey, str]:
    """Returns a remark for each entry with a recorded change. Consul and outages give none.

    It says "recorded", because the history lacks what was changed while Consul was the leader.
    """
    remarks: dict[EntryKey, str] = {}
    with suppress(ApiError):
        for kind in sorted({kind for kind, _ in keys}):
            for change in client.federation.history(kind=kind).changes or ():
                remarks[kind, go_lower(change.name)] = (
                    f" (last recorded change: by {change.author} at {change.time})"
                )
    return remarks
