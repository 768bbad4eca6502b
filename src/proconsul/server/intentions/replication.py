"""Copies the primary's intentions into the Raft of a secondary (`agent/consul/leader_connect.go`).

The loop is `federation.replicator`'s. Rows and `service-intentions` entries come in one response, so that an
intention that changes its form is never missing (ADR 14).
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from msgspec import Raw

from proconsul.domain import intention as ixn
from proconsul.domain.base import encode
from proconsul.domain.config_entries import kinds as c
from proconsul.domain.config_entries.messages import ConfigEntryRequest
from proconsul.domain.intention import Intention
from proconsul.domain.intention_entries import as_rows
from proconsul.domain.messages import MessageType
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.txn import TxnOp, TxnRequest
from proconsul.federation.replicator import CANNOT_STORE, RateLimits, Replicator, RoundProgress
from proconsul.rpc import methods
from proconsul.server.acl.replication import batches
from proconsul.server.config_entries.intentions import commit_entry
from proconsul.server.config_entries.replication import difference
from proconsul.state.intentions import Stored
from proconsul.state.txn import TxnOutcome
from proconsul.util.errors import ProconsulError

if TYPE_CHECKING:
    from proconsul.server.context import ServerContext

_ENTRIES_PER_APPLY = 64

RATE_LIMITS = RateLimits(rounds_per_s=30.0, applies_per_s=30.0)
"""A change should reach the proxies in 100 ms. At the usual rate, it could wait that long for its round."""


def write_datacenter(context: ServerContext) -> str:
    """Returns the primary if this datacenter copies its intentions; "" if they are written here."""
    identity = context.config.identity
    if context.config.connect_enabled and not identity.is_primary:
        return identity.primary_datacenter
    return ""


def replicator(context: ServerContext) -> Replicator | None:
    """Returns the loop for the leader of a secondary datacenter; None if intentions are not copied."""
    if not context.config.connect_enabled:
        return None
    replica = IntentionReplica(context)
    return Replicator(
        "intention",
        replica,
        context.primary.source("intention"),
        context.metrics,
        time.time,
        RATE_LIMITS,
    )


class IntentionReplica:
    """Copies intentions in transactions of a limited size."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context

    async def fetch(self, min_index: int, token: str) -> tuple[int, Stored]:
        """`Intention.List` of the primary."""
        response = await self._context.primary.read(
            methods.INTENTION_LIST,
            DCSpecificRequest(token=token, min_query_index=min_index, stored_intentions=True),
        )
        return response.index, Stored(response.intentions or [], response.entries or [])

    async def commit(self, rows: Stored, _last_index: int, progress: RoundProgress) -> None:
        """Writes entries, then rows, and deletes entries last. Beside Consul, everything becomes a row."""
        context, wanted = self._context, rows
        if unstorable := [row for row in wanted.rows if not row.id]:
            # Copying only the others could allow a call that one of these denies.
            raise ProconsulError(
                f"{CANNOT_STORE} {len(unstorable)} of the intentions, such as {_name(unstorable[0])!r}, so "
                "none are copied: they have no ID, as in a primary that runs Consul 1.9 or later"
            )
        if wanted.entries and context.has_consul_servers():
            wanted = Stored(as_rows(*wanted), [])
        local = context.store.intentions.stored().value
        gone, changed = difference(local.entries, wanted.entries)
        await self._commit_entries(c.UPSERT, changed, progress)
        await self._commit_rows(local.rows, wanted.rows, progress)
        await self._commit_entries(c.DELETE, gone, progress)

    async def _commit_entries(
        self, op: str, entries: Sequence[c.ConfigEntry], progress: RoundProgress
    ) -> None:
        context = self._context

        async def apply(batch: Sequence[c.ConfigEntry]) -> None:
            for entry in batch:
                await commit_entry(context, ConfigEntryRequest(op, context.datacenter, entry))
                if op == c.DELETE:
                    progress.log_deleted([f"{entry.kind}/{entry.name}"])

        progress.begin(len(entries))
        for start in range(0, len(entries), _ENTRIES_PER_APPLY):
            batch = entries[start : start + _ENTRIES_PER_APPLY]
            await progress.apply(partial(apply, batch), len(batch))

    async def _commit_rows(
        self, local: Sequence[Intention], rows: Sequence[Intention], progress: RoundProgress
    ) -> None:
        """Deletes intentions first, then writes those whose hashes differ.

        If another intention now has the services of a local one, the local one is deleted first, and written
        again later. Otherwise, two intentions could not exchange their services.
        """
        gone, changed = _changed_rows(local, rows)
        progress.begin(len(gone) + len(changed))
        ops = [(ixn.DELETE, intention) for intention in gone]
        ops += [(ixn.UPDATE, intention) for intention in changed]
        for batch in batches(ops, lambda op: len(encode(op[1]))):
            await progress.apply(partial(self._apply, batch), len(batch))
            progress.log_deleted([_name(row) for op, row in batch if op == ixn.DELETE])

    async def _apply(self, batch: Sequence[tuple[str, Intention]]) -> None:
        ops = [
            TxnOp(intention=Raw(encode(ixn.IntentionRequest(op=op, intention=intention))))
            for op, intention in batch
        ]
        response = await self._context.apply(MessageType.TXN, TxnRequest(ops=ops))
        if isinstance(response, TxnOutcome) and response.errors:
            raise ProconsulError("; ".join(error.what for error in response.errors))


def _name(row: Intention) -> str:
    return f"{row.source_name} => {row.destination_name} ({row.action or 'permissions'})"


def _changed_rows(
    local: Sequence[Intention], remote: Sequence[Intention]
) -> tuple[list[Intention], list[Intention]]:
    """Returns the rows to delete and to write."""
    theirs, ids = {row.sides: row.id for row in remote}, {row.id for row in remote}
    kept = {
        row.id: row.hash
        for row in local
        if row.id in ids and theirs.get(row.sides, row.id) == row.id
    }
    gone = [row for row in local if row.id not in kept]
    return gone, [row for row in remote if kept.get(row.id) != row.hash]
