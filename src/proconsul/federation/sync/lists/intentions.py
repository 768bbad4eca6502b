"""Copies the primary's intentions into the Raft of a secondary (`agent/consul/leader_connect.go`).

Rows and `service-intentions` entries come in one response, so that an intention that changes its form is
never missing (docs/design/envoy.md).

Consul's state refuses another `LegacyID` for an existing source. If a source was deleted and created again
between two rounds, our secondary stores it without the ID. Consul's secondary fails until the entry is
written with `config write`. A secondary that Consul 1.8 leads cannot copy sources without an ID from a later
Consul.
"""

import asyncio
import time
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple, cast

from msgspec import UNSET

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import encode
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.forms import make
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import (
    as_entries,
    as_rows,
    denying_all,
    without_conditions,
)
from proconsul.domain.mesh.intentions.mutation import written_over
from proconsul.domain.mesh.intentions.rivals import entry_without_scopes
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.sync.lists.entries import difference
from proconsul.federation.sync.lists.intention_stages import row_changes, stages
from proconsul.federation.sync.problems import denials_message
from proconsul.mesh.config_entries.destinations import commit_rows
from proconsul.mesh.config_entries.intentions import commit_entry
from proconsul.mesh.intentions.migration import migrate
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.server.acl.batches import batches
from proconsul.server.context import ServerContext
from proconsul.server.replication.replicator import (
    CANNOT_STORE,
    IncompleteCopyError,
    RateLimits,
    Replicator,
    RoundProgress,
)
from proconsul.state.errors import StateError
from proconsul.state.intentions import Stored
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import batched

type _Refused = list[tuple[c.ConfigEntry, StateError]]

_ENTRIES_PER_APPLY = 64
RETRY_NS = 5 * 10**9
DEPENDENCIES_S = 1.0
"""How long an entry waits for its protocol or JWT provider, while its former version stays in effect."""

RATE_LIMITS = RateLimits(rounds_per_s=30.0, applies_per_s=30.0)
"""A change should reach the proxies in 100 ms. At the usual rate, it could wait that long for its round."""


def replicator(context: ServerContext) -> Replicator:
    """Returns the loop for the leader of a secondary datacenter."""
    replica = IntentionReplica(context)
    return Replicator(
        name="intention",
        replica=replica,
        source=context.primary.source("intention"),
        metrics=context.metrics,
        wall=time.time,
        limits=RATE_LIMITS,
    )


class Remote(NamedTuple):
    """The intentions of the primary."""

    rows: list[Intention]
    entries: list[c.ServiceIntentionsConfigEntry]
    is_migrated: bool = False
    problems: Sequence[str] = ()
    """The entries that were replaced by denials, because they have fields that we do not know."""


class IntentionReplica:
    """Copies intentions in transactions of a limited size."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._wait_ns = 0
        """The limit of the blocking query, which is short while entries wait for others. 0 is the default."""

    async def fetch(self, min_index: int, token: str) -> tuple[int, Remote]:
        """`Intention.List` of the primary. Consul 1.9 and later have their entries in a second response."""
        read = self._context.primary.read
        listed = await read(
            methods.INTENTION_LIST,
            DCSpecificRequest(
                token=token,
                min_query_index=min_index,
                max_query_time_ns=self._wait_ns,
                stored_intentions=True,
            ),
        )
        is_migrated = listed.data_origin == ixn.ORIGIN_ENTRIES
        if listed.entries is not UNSET:
            return listed.index, Remote(listed.intentions or [], listed.entries, is_migrated)
        if not is_migrated:
            return listed.index, Remote(as_rows(listed.intentions or [], []), [])
        request = DCSpecificRequest(token=token, kinds=[c.SERVICE_INTENTIONS])
        response = await read(methods.CONFIG_ENTRY_LIST_ALL, request)
        unclear = {entry.name: f"{entry.name}: {entry.reason}" for entry in response.opaque}
        entries = [
            denying_all(entry) if entry.name in unclear else entry
            for entry in response.entries
            if isinstance(entry, c.ServiceIntentionsConfigEntry)
        ]
        return listed.index, Remote([], entries, True, tuple(unclear.values()))

    async def commit(self, rows: Remote, _last_index: int, progress: RoundProgress) -> None:
        """Stores the intentions of the primary in the forms that all our servers read."""
        context = self._context
        wanted = Stored(rows.rows, rows.entries)
        if unstorable := [row for row in wanted.rows if not row.id]:
            # Copying only the others could allow a call that one of these denies.
            raise ProconsulError(
                f"{CANNOT_STORE} {len(unstorable)} of the intentions, such as {_name(unstorable[0])!r}, so "
                "none are copied: they have no ID"
            )
        if rows.is_migrated or (
            not context.raft_servers().has(Capability.MIXED_INTENTIONS)
            and context.store.tables.intention_entries()
        ):
            await migrate(context)
        if not context.raft_servers().has(Capability.DESTINATION_SITES):
            readable = map(entry_without_scopes, wanted.entries)
            wanted = Stored(wanted.rows, [entry for entry in readable if entry.sources])
        if was_migrated := context.store.intentions.is_migrated:
            wanted = Stored([], list(as_entries(*wanted)))
        elif wanted.entries and not context.raft_servers().has(Capability.MIXED_INTENTIONS):
            wanted = Stored(as_rows(*wanted), [])
        target = Stored(wanted.rows, list(map(self._over_local, wanted.entries)))
        for stage in stages(context.store.intentions.stored().value, target):
            if context.store.intentions.is_migrated == was_migrated:
                await self._reach(stage, progress)
        problems = list(rows.problems)
        if context.store.intentions.is_migrated == was_migrated:
            problems += await self._reach(wanted, progress)
        progress.begin(len(problems))
        self._wait_ns = RETRY_NS if len(problems) > len(rows.problems) else 0
        if context.store.intentions.is_migrated != was_migrated:
            # A server of Consul joined meanwhile.
            await self.commit(rows, 0, progress)
        elif problems:
            raise IncompleteCopyError(denials_message(problems))

    async def _reach(self, wanted: Stored, progress: RoundProgress) -> list[str]:
        """Writes entries, then rows, and deletes entries last. Returns why entries became denials."""
        local = self._context.store.intentions.stored().value
        gone, changed = difference(local.entries, map(self._over_local, wanted.entries))
        refused = await self._commit_entries(c.UPSERT, changed, progress)
        problems = await self._commit_refused(refused, progress)
        await self._commit_rows(local.rows, wanted.rows, progress)
        await self._commit_entries(c.DELETE, gone, progress)
        return problems

    def _over_local(self, entry: c.ServiceIntentionsConfigEntry) -> c.ServiceIntentionsConfigEntry:
        """A source that was created again loses its ID here. Deleting it first could allow a denied call."""
        stored = self._context.store.intentions.entry(entry.name)
        return written_over(entry, stored)[0] if stored else entry

    async def _commit_refused(self, refused: _Refused, progress: RoundProgress) -> list[str]:
        """Waits for the loop that copies protocols and JWT providers. Then denies what still needs them."""
        entries = self._context.store.config_entries
        clock = asyncio.get_running_loop().time
        deadline = clock() + DEPENDENCIES_S
        while refused and clock() < deadline:
            watch = entries.get(c.SERVICE_DEFAULTS, "").watch
            if refused := await self._commit_entries(c.UPSERT, [e for e, _ in refused], progress):
                await next_change((watch,), deadline - clock())
        denying = [
            without_conditions(cast("c.ServiceIntentionsConfigEntry", e)) for e, _ in refused
        ]
        _, changed = difference(self._context.store.tables.intention_entries(), denying)
        for entry, error in await self._commit_entries(c.UPSERT, changed, progress):
            raise StateError(f"{CANNOT_STORE} the service-intentions {entry.name}: {error}")
        return [f"{entry.name}: {error}" for entry, error in refused]

    async def _commit_entries(
        self, op: str, entries: Sequence[c.ConfigEntry], progress: RoundProgress
    ) -> _Refused:
        context = self._context
        refused: _Refused = []

        async def apply(batch: Sequence[c.ConfigEntry]) -> None:
            for entry in batch:
                if op == c.DELETE:  # without fields that some server could not store
                    empty = make(entry.kind, entry.name).normalize()
                    await commit_entry(context, ConfigEntryRequest(op, context.datacenter, empty))
                    progress.log_deleted([f"{entry.kind}/{entry.name}"])
                    continue
                try:
                    await commit_entry(context, ConfigEntryRequest(op, context.datacenter, entry))
                except StateError as error:
                    refused.append((entry, error))

        progress.begin(len(entries))
        for batch in batched(entries, _ENTRIES_PER_APPLY):
            await progress.apply(partial(apply, batch), len(batch))
        return refused

    async def _commit_rows(
        self, local: Sequence[Intention], rows: Sequence[Intention], progress: RoundProgress
    ) -> None:
        groups = row_changes(local, rows)
        progress.begin(sum(map(len, groups)))
        for batch in batches(groups, lambda group: len(encode(group))):
            changes = [change for group in batch for change in group]
            await progress.apply(partial(commit_rows, self._context, changes), len(changes))
            progress.log_deleted([_name(row) for op, row in changes if op == ixn.DELETE])


def _name(row: Intention) -> str:
    return f"{row.source_name} => {row.destination_name} ({row.action or 'permissions'})"
