"""Copies the primary's config entries into the Raft of a secondary (`agent/consul/config_replication.go`).

The loop is `federation.replicator`'s. Contents are compared, so that a new leader does not rewrite what is
equal: every write would wake every proxy.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import TYPE_CHECKING

from msgspec.structs import replace

from proconsul.domain.config_entries import kinds as c
from proconsul.domain.config_entries.messages import ConfigEntryRequest
from proconsul.domain.messages import MessageType
from proconsul.domain.options import DCSpecificRequest
from proconsul.drivers.slices import in_slices
from proconsul.federation.replicator import Progress, Replicator
from proconsul.state.errors import StateError
from proconsul.util.steps import Steps, mapped, ordered

if TYPE_CHECKING:
    from proconsul.server.context import ServerContext


def replicator(context: ServerContext) -> Replicator | None:
    """Returns the loop for the leader of a secondary datacenter; None in the primary."""
    if context.config.identity.is_primary:
        return None
    replica = ConfigEntryReplica(context)
    return Replicator("config_entry", replica, context.primary_appeared, context.metrics, time.time)


def primary_query(context: ServerContext, min_index: int) -> DCSpecificRequest:
    """Returns the request for all rows of a table of the primary, once its index is above `min_index`."""
    return DCSpecificRequest(
        datacenter=context.config.identity.primary_datacenter,
        allow_stale=True,
        min_query_index=min_index,
        token=context.config.replication_token(),
    )


class ConfigEntryReplica:
    """Copies config entries, except for `service-intentions`, which are copied with the other intentions."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context

    async def fetch(self, min_index: int) -> tuple[int, Sequence[c.ConfigEntry]]:
        """`ConfigEntry.ListAll` of the primary."""
        answer = await self._context.call(
            "ConfigEntry.ListAll", primary_query(self._context, min_index)
        )
        return answer.index, answer.entries

    async def commit(
        self, rows: Sequence[c.ConfigEntry], _last_index: int, progress: Progress
    ) -> None:
        """Writes each entry that differs with a command of its own.

        The state refuses entries that do not fit to the others yet. They are tried again after the others.
        """
        local = (await in_slices(self._context.store.config_entries.all())).value
        gone, changed = await in_slices(difference(local, rows))
        progress.begin(len(gone) + len(changed))
        pending = await in_slices(_operations(gone, changed))
        while pending:
            refused = []
            for op, entry in pending:
                try:
                    await progress.apply(partial(self._apply, op, entry))
                except StateError as error:
                    refused.append((op, entry, error))
            if len(refused) == len(pending):
                raise refused[0][2]
            pending = [(op, entry) for op, entry, _ in refused]

    async def _apply(self, op: str, entry: c.ConfigEntry) -> None:
        request = ConfigEntryRequest(op, self._context.datacenter, entry)
        await self._context.apply(MessageType.CONFIG_ENTRY, request)


def difference(
    local: Iterable[c.ConfigEntry], remote: Iterable[c.ConfigEntry]
) -> Steps[tuple[list[c.ConfigEntry], list[c.ConfigEntry]]]:
    """Returns the entries that must be deleted, and those that must be written, to equal the primary."""
    key = attrgetter("kind", "name")
    ours, changed = dict[tuple[str, str], c.ConfigEntry](), list[c.ConfigEntry]()
    for entry in local:
        ours[key(entry)] = entry
        yield
    for entry in remote:
        known = ours.pop(key(entry), None)
        if known is None or _content(known) != _content(entry):
            changed.append(entry)
        yield
    return (yield from ordered(list(ours.values()), key)), (yield from ordered(changed, key))


def _content(entry: c.ConfigEntry) -> c.ConfigEntry:
    return replace(entry, create_index=0, modify_index=0)


_FIRST = (c.PROXY_DEFAULTS, c.SERVICE_DEFAULTS, c.SERVICE_RESOLVER, c.SERVICE_SPLITTER)


def _operations(
    gone: Sequence[c.ConfigEntry], changed: Sequence[c.ConfigEntry]
) -> Steps[list[tuple[str, c.ConfigEntry]]]:
    """Returns the deletions and then the writes, in an order that the state accepts."""
    gone, changed = (yield from in_order(gone)), (yield from in_order(changed))
    deletions = yield from mapped(reversed(gone), lambda entry: (c.DELETE, entry))
    return deletions + (yield from mapped(changed, lambda entry: (c.UPSERT, entry)))


def in_order(entries: Sequence[c.ConfigEntry]) -> Steps[list[c.ConfigEntry]]:
    """Sorts entries so that each follows those that it needs: a router needs protocols, a splitter subsets.

    Deletions need the reverse order. Consul sorts by kind and name, and fails until the entries fit.
    """
    first: dict[str, list[c.ConfigEntry]] = {kind: [] for kind in _FIRST}
    others: list[c.ConfigEntry] = []
    for entry in entries:
        first.get(entry.kind, others).append(entry)
        yield
    return [*chain.from_iterable(first.values()), *others]
