"""Saves the gossip keys on a thread, because the loop of gossip and Raft must not wait for a disk."""

import asyncio
import logging
from collections.abc import Callable

from proconsul.gossip.core.memberlist import Keyring
from proconsul.gossip.core.serf import QueryEvent
from proconsul.gossip.core.serf.config import SaveKeyring
from proconsul.runtime.scope import TaskScope
from proconsul.util.errors import ProconsulError
from proconsul.wire.serf import KeyResponse, encode_key_response

log = logging.getLogger("proconsul.serf")

QUERIES_MAX = 256
"""How many key queries may wait for the disk. The changes of further ones are saved, but not confirmed."""


class KeySaver:
    """Writes the keys of one pool, one write at a time. Use it on the loop of gossip."""

    def __init__(self, scope: TaskScope, respond: Callable[[QueryEvent, bytes], None]) -> None:
        self._scope = scope
        self._respond = respond
        self._writer: asyncio.Task[None] | None = None
        self._waiting: dict[SaveKeyring, tuple[list[bytes], list[QueryEvent]]] = {}
        """The latest keys for each way to save them, and the queries to answer afterwards."""

    def save(self, save: SaveKeyring, keyring: Keyring, query: QueryEvent | None = None) -> None:
        """Calls `save` with the keys soon, and then answers `query`. Waiting changes share one write."""
        _, queries = self._waiting.get(save, ((), []))
        if query is not None and len(queries) < QUERIES_MAX:
            queries.append(query)
        self._waiting[save] = keyring.keys, queries
        if self._writer is None or self._writer.done():
            self._writer = self._scope.spawn("keys", self._write_all())

    async def saved(self) -> None:
        """Waits until nothing is left to write."""
        if self._writer is not None:
            await asyncio.wait([self._writer])

    async def _write_all(self) -> None:
        while self._waiting:
            save = next(iter(self._waiting))
            keys, queries = self._waiting.pop(save)
            response = KeyResponse(True)
            try:
                await asyncio.to_thread(save, keys)
            except ProconsulError as error:
                log.error("gossip keys could not be saved: %s", error)
                response = KeyResponse(False, str(error))
            for query in queries:
                self._respond(query, encode_key_response(response))
