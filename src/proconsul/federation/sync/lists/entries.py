"""Copies the primary's config entries into the Raft of a secondary (`agent/consul/config_replication.go`).

Contents are compared, so that a new leader does not rewrite what is equal: every write wakes every proxy.

The entries of one `config apply` arrive one by one. A proxy here can get a condition before its protocol or
its JWT provider, and then denies. After a forced promotion of such a site, a change that arrived only in the
directory's record is a conflict, and an entry without its record belongs to no directory until the next
`apply`.
"""

import asyncio
import time
from collections.abc import Iterable, Sequence
from copy import replace
from functools import partial

from msgspec import UNSET, UnsetType

from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.log.commands import check_command
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.content import content
from proconsul.domain.mesh.config_entries.directories import DIRECTORIES, DirectoryRecord
from proconsul.domain.mesh.config_entries.keys import key_of
from proconsul.domain.mesh.config_entries.messages import (
    ConfigEntryRequest,
    IndexedGenericConfigEntries,
)
from proconsul.domain.mesh.config_entries.opaque import OPAQUE_KINDS
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.requirements import unsupported_fields_in, without_guarded_fields
from proconsul.federation.sync.lists.stand_ins import EntryOperation, plan
from proconsul.federation.sync.problems import unsupported_message, warn_of_exports
from proconsul.mesh.config_entries.intentions import commit_entry
from proconsul.rpc import methods
from proconsul.server.context import ServerContext
from proconsul.server.replication.replicator import (
    CANNOT_STORE,
    NAMES_PER_LINE,
    IncompleteCopyError,
    Replicator,
    RoundProgress,
)
from proconsul.state.directories import stored_records
from proconsul.state.errors import StateError
from proconsul.util.errors import WireError


def replicator(context: ServerContext) -> Replicator:
    """Returns the loop for the leader of a secondary datacenter."""
    replica = ConfigEntryReplica(context)
    return Replicator(
        name="config_entry",
        replica=replica,
        source=context.primary.source("service"),
        metrics=context.metrics,
        wall=time.time,
    )


class ConfigEntryReplica:
    """Copies config entries, except for `service-intentions`, which are copied with the other intentions."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context

    async def fetch(self, min_index: int, token: str) -> tuple[int, IndexedGenericConfigEntries]:
        """`ConfigEntry.ListAll` of the primary."""
        kinds = sorted({*c.ENTRY_TYPES, *OPAQUE_KINDS} - {c.SERVICE_INTENTIONS, *c.LOCAL_KINDS})
        kinds.append(DIRECTORIES.name)
        response = await self._context.primary.read(
            methods.CONFIG_ENTRY_LIST_ALL,
            DCSpecificRequest(token=token, min_query_index=min_index, kinds=kinds),
        )
        return response.index, response

    async def commit(
        self, rows: IndexedGenericConfigEntries, _last_index: int, progress: RoundProgress
    ) -> None:
        """Writes all entries that can be stored, then raises `StateError` if there are others.

        Raises `IncompleteCopyError` if all are stored, but some use features that we lack, and
        `PermissionDeniedError` if ACLs have hidden some.
        """
        stored = self._context.store.config_entries
        await self._copy_records(rows.directories, progress)
        if rows.is_filtered:
            rows = _with_unlisted(rows, stored.replicated())
        wanted = rows.whole()
        problems = await self._write_difference(wanted, progress)
        if problems:
            local = list(stored.replicated().entries)
            servers = self._context.raft_servers()
            reachable = (
                e if servers.has(e.NEEDS) and _can_propose(e) else stored.find(e.kind, e.name)
                for e in rows.entries
            )
            if operations := await asyncio.to_thread(plan, local, list(filter(None, reachable))):
                names = sorted({f"{entry.kind}/{entry.name}" for _, entry in operations})
                progress.log.info("changing dependent entries in several steps: %r", names)
                await progress.apply(partial(self._apply, operations, progress))
                problems = await self._write_difference(wanted, progress)
        progress.begin(len(problems))
        warn_of_exports(self._context, progress.log)
        if rows.is_filtered:
            raise PermissionDeniedError(
                "the replication token may not read all config entries, so none is deleted: "
                'give it acl = "write" and operator = "write"'
            )
        if problems:
            shown = "; ".join(problems[:NAMES_PER_LINE])
            raise StateError(f"{CANNOT_STORE} {len(problems)} of the config entries: {shown}")
        lacking = [f"{row.kind}/{row.name}: {row.reason}" for row in rows.opaque]
        lacking += [
            f"{e.kind}/{e.name}: {path}" for e in rows.entries for path in unsupported_fields_in(e)
        ]
        if lacking:
            raise IncompleteCopyError(unsupported_message(lacking))

    async def _copy_records(
        self, records: Sequence[DirectoryRecord] | UnsetType, progress: RoundProgress
    ) -> None:
        """Keeps the directories' records for a promotion. Consul sends none.

        They precede the entries of this loop, which lacks the intentions. If a forced promotion comes in
        between, the next `config apply` reports the missing changes as conflicts.
        """
        if records is UNSET:
            return
        ours = stored_records(self._context.store.tables)
        storable = self._context.raft_servers().capabilities
        theirs = {record.id: without_guarded_fields(record, storable) for record in records}
        differing = [key for key in sorted(ours | theirs) if ours.get(key) != theirs.get(key)]
        progress.begin(len(differing))
        for key in differing:
            await progress.apply(
                partial(self._context.put_record, DIRECTORIES, theirs.get(key), key)
            )

    async def _write_difference(
        self, wanted: list[c.ConfigEntry], progress: RoundProgress
    ) -> list[str]:
        """Writes each entry that differs with a command of its own. Returns the remaining refusals.

        The state refuses entries that do not fit to the others yet. They are tried again after the others.
        """
        local = self._context.store.config_entries.replicated().whole()
        gone, changed = difference(local, wanted)
        progress.begin(len(gone) + len(changed))
        pending = [(c.DELETE, entry) for entry in reversed(in_order(gone))]
        pending += [(c.UPSERT, entry) for entry in in_order(changed)]
        while True:
            refused = []
            for op, entry in pending:
                try:
                    await progress.apply(partial(self._apply, [(op, entry)], progress))
                except StateError as error:
                    refused.append((op, entry, error))
            if len(refused) == len(pending):
                return [f"{entry.kind}/{entry.name}: {error}" for _, entry, error in refused]
            pending = [(op, entry) for op, entry, _ in refused]

    async def _apply(self, operations: Sequence[EntryOperation], progress: RoundProgress) -> None:
        for op, entry in operations:
            request = ConfigEntryRequest(op, self._context.datacenter, entry)
            problem = self._context.raft_servers().refusal(entry.NEEDS, "cannot read this kind")
            if problem and op != c.DELETE:
                raise StateError(problem.reason)
            await commit_entry(self._context, request)
            if op == c.DELETE:
                progress.log_deleted([f"{entry.kind}/{entry.name}"])


def _with_unlisted(
    rows: IndexedGenericConfigEntries, local: IndexedGenericConfigEntries
) -> IndexedGenericConfigEntries:
    """Adds our entries that a filtered list lacks, so that a weak token takes no site off the internet."""
    listed = set(map(key_of, rows.whole()))
    return replace(
        rows,
        entries=(*rows.entries, *(entry for entry in local.entries if key_of(entry) not in listed)),
        opaque=(*rows.opaque, *(entry for entry in local.opaque if key_of(entry) not in listed)),
    )


def _can_propose(entry: c.ConfigEntry) -> bool:
    try:
        check_command(MessageType.CONFIG_ENTRY, ConfigEntryRequest(c.UPSERT, "", entry).to_wire())
    except WireError:
        return False
    return True


def difference(
    local: Iterable[c.ConfigEntry], remote: Iterable[c.ConfigEntry]
) -> tuple[list[c.ConfigEntry], list[c.ConfigEntry]]:
    """Returns the entries that must be deleted, and those that must be written, to equal the primary."""
    ours, theirs = ({key_of(entry): entry for entry in entries} for entries in (local, remote))
    changed = [
        theirs[key]
        for key in sorted(theirs)
        if key not in ours or content(ours[key]) != content(theirs[key])
    ]
    return [ours[key] for key in sorted(ours.keys() - theirs.keys())], changed


def in_order(entries: Sequence[c.ConfigEntry]) -> list[c.ConfigEntry]:
    """Sorts entries so that each follows those that it needs: a router needs protocols, a splitter subsets.

    Deletions need the reverse order. Consul sorts by kind and name, and fails until the entries fit.
    """
    ranks = {kind: rank for rank, kind in enumerate(c.ENTRY_TYPES)}
    return sorted(entries, key=lambda entry: ranks.get(entry.kind, len(ranks)))
