"""The endpoints of `config apply`: the records of directories, and the transaction.

The leader holds the locks of the changed destinations during a transaction, because `intention delete` reads
an entry before it replaces it. Changing a claim needs the permission to write its entry, and one entry that
the directory already has. A token reads only the claims for entries that it may read. Full members copy the
records with the entries, and branches get none.

A transaction may have 8 MiB and 524,288 values. All servers of the primary must know it, and so must those of
a datacenter that is promoted while there are records. The record of a shared prefix, and the deletion of a
certificate from ACME, follow in commands of their own.

The docstring of `gitops` has the design.
"""

import uuid
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from copy import replace

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.acme_certificate import ACME_CERTIFICATE
from proconsul.domain.mesh.config_entries.directories import (
    DIRECTORIES,
    ChangedEntry,
    Checkout,
    DirectoryRecord,
    DirectoryRecords,
    EntryClaim,
)
from proconsul.domain.mesh.config_entries.forms import make
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.transaction import (
    KEEP,
    EntryTransaction,
)
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.config_entries.acme import delete_issued
from proconsul.mesh.config_entries.changes import check_final_state, rechecked, validated
from proconsul.mesh.config_entries.destinations import exclusively
from proconsul.rpc.table import Call
from proconsul.runtime.scheduler import FairSemaphore, run_steps
from proconsul.server.context import ServerContext
from proconsul.server.device_removals import follow_entry
from proconsul.server.kv.shares import changing_shares
from proconsul.server.reads import RequestError, refuse
from proconsul.state.directories import is_current, stored_records
from proconsul.util.goquote import go_quote
from proconsul.util.steps import Steps, filter_rows, map_rows


class Directories:
    """`changing_chain` is the lock that single writes of routers, splitters and resolvers hold."""

    def __init__(self, context: ServerContext, changing_chain: FairSemaphore) -> None:
        self._context = context
        self._changing_chain = changing_chain

    async def list(self, _request: DCSpecificRequest, call: Call) -> DirectoryRecords:
        """Returns the records, with the claims for the entries that the caller may read."""
        await self._context.consistent_read()
        records = await run_steps(self._visible_records(call.authorizer))
        return DirectoryRecords(self._context.datacenter, records, stores_checkouts=True)

    def _visible_records(self, authorizer: Authorizer) -> Steps[tuple[DirectoryRecord, ...]]:
        def is_visible(claim: EntryClaim | ChangedEntry) -> bool:
            stored = self._context.store.config_entries.find(claim.kind, claim.name)
            if claim.kind == c.INLINE_CERTIFICATE:  # Reads hide only its key.
                return authorizer.mesh_read()
            return (stored or make(claim.kind, claim.name)).can_read(authorizer)

        records = []
        for record in stored_records(self._context.store.tables).values():
            claims = tuple((yield from filter_rows(record.claims, is_visible)))
            lost = tuple((yield from filter_rows(record.taken_over, is_visible)))
            checkouts = []
            for checkout in record.checkouts:
                entries = yield from filter_rows(checkout.entries, is_visible)
                if entries:
                    checkouts.append(replace(checkout, entries=entries))
            visible = replace(
                record,
                claims=claims,
                taken_over=lost,
                checkouts=tuple(checkouts),
                superseded=tuple((yield from filter_rows(record.superseded, is_visible))),
            )
            records.append(replace(visible, is_filtered=claims != record.claims))
        return tuple(records)

    async def transact(self, request: EntryTransaction, call: Call) -> bool:
        """Makes all changes with one command. Returns False, and makes none, if a condition fails.

        Raises `DomainError` that names an entry if the caller may not change it, or if it would be invalid.
        """
        context = self._context
        for problem in request.problems():
            raise RequestError(problem)
        consequence = "cannot apply a directory in one transaction"
        refuse(context.raft_servers().refusal(Capability.CONFIG_TRANSACTIONS, consequence))
        changes = [await validated(context, change, call.authorizer) for change in request.changes]
        request = replace(request, token="", changes=tuple(changes))
        if request.checkout in (None, Checkout()):
            request = replace(request, checkout=Checkout(time=context.unix_ns() // 10**9))
        for problem in request.problems():  # Normalising may have changed a name.
            raise RequestError(problem)
        async with self._alone(request):
            if not is_current(context.store.tables, request):
                return False
            # From here on, the command's conditions ensure that these checks saw what it replaces.
            await run_steps(self._authorize_records(request, call.authorizer))
            changes = await run_steps(
                map_rows(changes, lambda change: rechecked(context, change, call.authorizer))
            )
            command = replace(
                request,
                next_revision=uuid.uuid4().hex,
                changes=tuple(changes),
                keeps_superseded=self._may_keep_superseded(),
            )
            is_applied = await self._commit(command)
        for change in changes if is_applied else ():
            if (change.op, change.kind) == (c.DELETE, ACME_CERTIFICATE):
                await delete_issued(context, change.name)
        return is_applied

    def _may_keep_superseded(self) -> bool:
        """An older server would drop the earlier versions. That is no reason to refuse the changes."""
        needed = Capability.SUPERSEDED_VERSIONS
        return self._context.replicas.refusal_anywhere(needed, "forgets earlier versions") is None

    def _authorize_records(self, request: EntryTransaction, authorizer: Authorizer) -> Steps[None]:
        """Raises `PermissionDeniedError` if the caller has no part in the records that would change.

        The directory's revision and exports protect all of its entries, so the caller must be able to write
        one of those. And a claim may spell a name differently from the change, which matters to ACLs.
        """

        def may_write(claim: EntryClaim) -> bool:
            stored = self._context.store.config_entries.find(claim.kind, claim.name)
            return (stored or make(claim.kind, claim.name).normalize()).can_write(authorizer)

        records = stored_records(self._context.store.tables)
        own = records.get(request.directory, DirectoryRecord())
        claims = (*own.claims, *own.taken_over)
        if claims and not (yield from filter_rows(claims, may_write)):
            raise PermissionDeniedError(f"the token may write no entry of the directory {own.id}")
        changes = {change.key: change for change in request.changes}
        for owner in sorted({change.owner for change in request.changes} - {""}):
            for claim in records[owner].claims:
                change = changes.get(entry_key(claim.kind, claim.name))
                if change and change.name != claim.name and not may_write(claim):
                    raise PermissionDeniedError(f"the token may not write {go_quote(claim.name)}")
            yield

    @asynccontextmanager
    async def _alone(self, request: EntryTransaction) -> AsyncIterator[None]:
        """Takes the locks of all single writes that read an entry before they replace it.

        Those hold one lock each, and then that of groups. Transactions wait for each other first, so there
        is no deadlock.
        """
        context = self._context
        async with context.exclusively(DIRECTORIES), AsyncExitStack() as locks:
            await locks.enter_async_context(self._changing_chain.slot())
            for change in request.changes:
                if change.kind == c.SERVICE_INTENTIONS and change.op != KEEP:
                    await locks.enter_async_context(exclusively(context, change.name))
            entries = (row.entry or make(row.kind, row.name) for row in request.changes)
            await locks.enter_async_context(context.groups.changing(entries))
            await context.settled(MessageType.ENTRY_TRANSACTION, request)
            yield

    async def _commit(self, command: EntryTransaction) -> bool:
        context = self._context
        shares = [row for row in command.changes if row.kind == c.SHARED_KEYS and row.op != KEEP]
        written = [row.entry for row in shares if isinstance(row.entry, c.SharedKeysConfigEntry)]
        async with changing_shares(context, written) if shares else nullcontext():
            await check_final_state(context, command.changes)
            is_stored = await context.apply(MessageType.ENTRY_TRANSACTION, command) is True
        for row in command.changes:
            if is_stored and row.kind == c.DEVICES and row.op != KEEP:
                await follow_entry(context, row.name, is_written=True)
        return is_stored
