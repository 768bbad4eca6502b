"""Keeps the holders of locks on shared keys from overlapping across a promotion (docs/design/replication.md).

Sessions and locks belong to one datacenter, so a new primary knows no earlier holder. It therefore refuses
all locks under the shared prefixes for `DELAY_S`, which is Chubby's lock-delay (Burrows, 2006, section 2.4).
The former primary destroys the sessions of its holders, because some holders watch only their session.

Both facts are stored before the records of the prefixes change their role, so that a new leader finds them.
It waits for the whole delay again, as it does for a session's TTL, because another server's clock proves
nothing. A former primary that does not learn of a forced promotion keeps its holders, and no delay helps.
"""

import asyncio
from copy import replace

from proconsul.domain.kv.session import SESSION_DESTROY, Session, SessionRequest
from proconsul.domain.kv.sharing import MOVED_LOCKS, MovedLocks
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.shared_keys import SharedKeysConfigEntry
from proconsul.rpc.blocking import next_change
from proconsul.server.context import ServerContext
from proconsul.server.kv.leader import LOCK_DELAY_S_MAX
from proconsul.server.kv.shares import present_term

DELAY_S = LOCK_DELAY_S_MAX
"""A holder that is cut off gives up after its TTL. This leaves 15 s to stop for one with a TTL of 45 s."""


def is_delayed(context: ServerContext, key: str, session: str) -> bool:
    """Returns True if a holder from an earlier primary may still run, so that the session must wait."""
    if not context.config.identity.is_primary:
        return False
    moved = _present(context, context.store.metadata.get(MOVED_LOCKS).value)
    if moved is None or not key.startswith(moved.prefixes):
        return False
    row = context.store.tables.kvs.get(key)
    return not (row and session and row.session == session)


def holders(context: ServerContext) -> set[str]:
    """Returns the sessions that hold a lock on an original."""
    t = context.store.tables
    return {
        row.session
        for prefix, record in t.shared_prefixes.items()
        if record.is_original
        for key in t.locks.part(prefix)
        if (row := t.kvs.get(key)) and row.session
    }


def _present(context: ServerContext, stored: MovedLocks | None) -> MovedLocks | None:
    """Returns the stored record, with what a change of this datacenter's role adds to it."""
    moved = stored or MovedLocks()
    if not context.config.identity.is_primary:
        sessions = holders(context)
        if not sessions:
            return stored
        return replace(moved, sessions=tuple(sorted(sessions.union(moved.sessions))))
    term = present_term(context)
    if moved.term == term:
        return stored
    records = context.store.tables.shared_prefixes
    entries = context.store.config_entries.all_of_type(SharedKeysConfigEntry).value
    # An entry without a record is one of which this datacenter had no copy.
    prefixes = {entry.prefix for entry in entries} - records.keys()
    prefixes.update(
        prefix
        for prefix, record in records.items()
        if not (record.is_original and record.version.term == term.term)
    )
    if not prefixes:
        return stored
    return replace(moved, term=term, prefixes=tuple(sorted(prefixes.union(moved.prefixes))))


async def note_moved_locks(context: ServerContext) -> None:
    """Stores what a change of this datacenter's role means for the locks. Raises Raft's errors."""
    stored = context.store.metadata.get(MOVED_LOCKS).value
    if _present(context, stored) != stored:
        await context.update_record(MOVED_LOCKS, lambda old: _present(context, old))


async def finish_moved_locks(context: ServerContext) -> None:
    """Destroys the former holders' sessions, and ends the delay when it is over. Raises Raft's errors.

    If there is nothing to do, it returns when that changes. Call it only after the originals have become a
    copy, because the end of a session could otherwise delete a shared key.
    """
    moved = context.store.metadata.get(MOVED_LOCKS).value
    if moved is None or not (moved.sessions or moved.prefixes):
        await next_change((context.store.metadata.watch(MOVED_LOCKS),))
        return
    for session in moved.sessions:
        request = SessionRequest(
            datacenter=context.datacenter, op=SESSION_DESTROY, session=Session(id=session)
        )
        await context.apply(MessageType.SESSION, request)
    if moved.prefixes:
        await asyncio.sleep(DELAY_S)
    # Another promotion may have changed the record, and then needs its own delay.
    await context.update_record(
        MOVED_LOCKS, lambda old: MovedLocks(moved.term) if old == moved else old
    )
