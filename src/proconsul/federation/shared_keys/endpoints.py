"""The subsystem of shared keys, and what becomes of their records when a datacenter changes its role."""

import asyncio
import logging
from collections.abc import Callable
from copy import replace
from functools import partial

from proconsul.domain.kv.sharing import EARLIER_MAX, SHARED_PREFIXES, KeysVersion, SharedPrefix
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.mesh.config_entries.shared_keys import SHARED_KEYS, SharedKeysConfigEntry
from proconsul.federation.shared_keys.copies import Copies
from proconsul.federation.shared_keys.originals import Originals
from proconsul.federation.sync.tree import empty_tree
from proconsul.rpc import methods
from proconsul.rpc.table import Cost, Endpoint
from proconsul.runtime.backoff import remote_backoff
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.server.kv.moved_locks import finish_moved_locks, note_moved_locks
from proconsul.server.kv.shares import CopyCommand, present_term
from proconsul.server.subsystem import Subsystem, Work
from proconsul.state.errors import StateError
from proconsul.state.sorted_rows import SortedRows
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.replication.shared_keys")


async def settle_records(context: ServerContext) -> None:
    """Makes a new primary's copies the originals, and a former primary's originals a copy.

    A new primary notes the former one, which goes on getting the keys even if the entry does not include
    it. Otherwise its applications would write keys that nobody gets. A primary also releases the prefixes
    that no entry has. Raises Raft's errors and `StateError`.
    """
    store = context.store
    await note_moved_locks(context)
    if not store.tables.shared_prefixes:
        return
    async with context.exclusively(SHARED_PREFIXES):
        term = present_term(context)
        is_primary = context.config.identity.is_primary
        stored = store.config_entries.all_of_type(SharedKeysConfigEntry).value
        entries = {entry.prefix: entry for entry in stored}
        command = CopyCommand()
        for prefix, record in store.kv.shared_prefixes().value.items():
            if not is_primary:
                if record.is_original:
                    version = await _present_version(context, record)
                    command.store(replace(record, is_original=False, version=version))
            elif prefix not in entries:
                command.release(prefix)
            elif not record.is_original or record.version.term != term.term:
                version = await _present_version(context, record)
                earlier = [*(record.earlier or ()), version][-EARLIER_MAX:]
                former = {*(record.former_primaries or ()), version.primary} - {term.primary}
                command.store(
                    replace(
                        record,
                        is_original=True,
                        version=term,
                        earlier=earlier,
                        former_primaries=entries[prefix].omitted(former),
                    )
                )
        if command.prefixes:
            await command.commit(context)


async def _present_version(context: ServerContext, record: SharedPrefix) -> KeysVersion:
    """Returns the version of the keys that this datacenter has under the record's prefix."""
    version = record.version
    index, rows, _ = context.store.kv.part(record.prefix)
    if record.is_original:
        version = replace(version, generation=context.recovered_ms, index=index)
    tree = await run_steps(empty_tree(SortedRows[DirEntry]()).updated(rows), internal=True)
    return replace(version, digest=tree.digest)


def shared_keys(
    context: ServerContext, datacenters: Callable[[], set[str]], log_index: Callable[[], int]
) -> Subsystem:
    """Returns the subsystem.

    `datacenters()` returns the others that have joined, and `log_index()` the last applied Raft index.
    """

    settle = partial(settle_records, context)
    originals = Originals(context, datacenters, log_index)
    copies = Copies(context, settle)

    async def prepare() -> None:
        try:
            await settle()
        except StateError as error:  # The routines repeat it. Raising would end the leadership.
            log.error("cannot take over the shared keys yet: %s", error)

    async def repeat(action: str, work: Work) -> None:
        backoff = remote_backoff()
        while True:
            try:
                await settle()
                await work()
            except (ProconsulError, TimeoutError) as error:  # such as during a restore
                log.warning("cannot %s the shared keys, will retry: %s", action, error)
                await asyncio.sleep(backoff.fail())

    serve = partial(repeat, "serve", originals.follow)
    move_locks = partial(repeat, "move the locks on", partial(finish_moved_locks, context))

    return Subsystem(
        [Endpoint(methods.KVS_SHARED_CHANGES, Cost.ROWS, originals.changes)],
        prepare=prepare,
        leader_routines={"shared-keys-locks": move_locks},
        primary_routines={"shared-keys": serve},
        secondary_routines={"shared-keys-replication": copies.run},
        replicators={SHARED_KEYS: copies.replicator},
        findings=lambda: [*originals.findings(), *copies.findings()],
    )
