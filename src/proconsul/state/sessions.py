"""Sessions and the locks they hold (`agent/consul/state/session.go`).

The lock delay after an invalidation is each server's own memory, not replicated state: it is reported
to `Store.on_lock_delay`, and the leader's KV endpoint asks for it.
"""

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from proconsul.domain.catalog.types import CRITICAL
from proconsul.domain.kv.session import BEHAVIOR_DELETE, BEHAVIOR_RELEASE, Session
from proconsul.state import kv
from proconsul.state.errors import MISSING_NODE, MISSING_SESSION_ID, StateError
from proconsul.state.keys import session_key, uuid_key
from proconsul.state.table import QUERIES
from proconsul.state.tables import SESSIONS, Tables
from proconsul.state.transaction import Transaction
from proconsul.state.watch import QueryResult, Watch, WatchRegistry
from proconsul.util.gocase import go_lower


def create(tx: Transaction, session: Session) -> str:
    """Insert a session and return its ID. Raises `StateError` if a check is not healthy.

    A check of the type `session` may be critical, because it passes only once its session exists.
    """
    if not session.id:
        raise StateError(MISSING_SESSION_ID)
    behavior = session.behavior or BEHAVIOR_RELEASE
    if behavior not in {BEHAVIOR_RELEASE, BEHAVIOR_DELETE}:
        raise StateError(f"Invalid session behavior: {behavior}")
    node = go_lower(session.node)
    if node not in tx.t.nodes:
        raise StateError(MISSING_NODE)
    checks = tx.t.checks.get(node, {})
    for check_id in session.check_ids():
        check = checks.get(go_lower(check_id))
        if check is None:
            raise StateError(f"Missing check '{check_id}' registration")
        if check.status == CRITICAL and not check.session_name:
            raise StateError(f"Check '{check_id}' is in {check.status} state")
    insert(tx, replace(session, behavior=behavior, create_index=tx.index, modify_index=tx.index))
    tx.bump(SESSIONS)
    return session.id


def insert(tx: Transaction, session: Session) -> None:
    """Put a finished row; the caller sets the table's index."""
    key = uuid_key(session.id)
    existing = tx.t.sessions.get(key)
    if existing is not None:
        _remove(tx, existing)
    node = go_lower(session.node)
    tx.put(tx.t.sessions, key, session)
    tx.put(tx.group(tx.t.node_sessions, node), key, session)
    for check_id in session.check_ids():
        tx.put(tx.group(tx.t.check_sessions, (node, go_lower(check_id))), key, None)
    tx.touch(SESSIONS, ("session", key), ("node-sessions", node))


def _remove(tx: Transaction, session: Session) -> None:
    key = uuid_key(session.id)
    node = go_lower(session.node)
    tx.remove(tx.t.sessions, key)
    tx.ungroup(tx.t.node_sessions, node, key)
    for check_id in session.check_ids():
        tx.ungroup(tx.t.check_sessions, (node, go_lower(check_id)), key)
    tx.touch(SESSIONS, ("session", key), ("node-sessions", node))


def destroy(tx: Transaction, session_ids: Iterable[str]) -> list[Session]:
    """Removes sessions with their prepared queries, and releases or deletes the keys that they locked.

    Returns the removed sessions, which the caller must pass to `checks.fail_session_checks`.
    """
    ended = []
    for session_id in [session_key(tx.t, given) for given in session_ids]:
        session = tx.t.sessions.get(session_id)
        if session is None:
            continue
        _remove(tx, session)
        keys = kv.end_locks(tx, session_id, deletes=session.behavior == BEHAVIOR_DELETE)
        if keys and session.lock_delay_ns > 0:
            tx.lock_delays.append((keys, session.lock_delay_ns))
        for key in _queries_of(tx, session_id):
            QUERIES.delete(tx, key)
        tx.bump(SESSIONS)
        ended.append(session)
    return ended


def _queries_of(tx: Transaction, session_id: str) -> list[str]:
    """Scans the prepared queries once per command, because it may destroy thousands of sessions."""
    if tx.queries_by_session is None:
        tx.queries_by_session = {}
        for key, query in QUERIES.rows(tx.t).items():
            tx.queries_by_session.setdefault(uuid_key(query.session), []).append(key)
    return tx.queries_by_session.get(session_id, [])


def delete_alone(tx: Transaction, session_id: str) -> Session:
    """Removes and returns a session, and leaves the keys that it locked as they are, as transactions do."""
    session = tx.t.sessions.get(session_key(tx.t, session_id))
    if session is None:
        raise StateError("failed to delete session: failed deleting session: not found")
    _remove(tx, session)
    tx.bump(SESSIONS)
    return session


def delete_of_node(tx: Transaction, node: str) -> None:
    """Remove the sessions of a node (lower case), whose checks must be gone."""
    destroy(tx, tx.t.node_sessions.get(node, ()))


def delete_of_check(tx: Transaction, node: str, check_id: str) -> list[Session]:
    """Removes and returns the sessions of a node (lower case) that depend on a check."""
    return destroy(tx, tx.t.check_sessions.get((node, go_lower(check_id)), ()))


class SessionQueries:
    """Reads of sessions."""

    __slots__ = ("_tables", "_watches")

    def __init__(self, tables: Callable[[], Tables], watches: WatchRegistry) -> None:
        self._tables = tables
        self._watches = watches

    def get(self, session_id: str) -> QueryResult[Session | None]:
        t = self._tables()
        session_id = uuid_key(session_id)
        watch = Watch(self._watches, (("session", session_id),))
        return QueryResult(max(t.max_index(SESSIONS), 1), t.sessions.get(session_id), watch)

    def all(self, *, readable: bool = True) -> QueryResult[list[Session]]:
        """All, by ID; if they are not `readable`, only their index."""
        t = self._tables()
        index = max(t.max_index(SESSIONS), 1)
        watch = Watch(self._watches, (SESSIONS,))
        found = t.sessions.values() if readable else ()
        rows = sorted(found, key=lambda row: row.id)
        return QueryResult(index, rows, watch)

    def of_node(self, node: str, *, readable: bool = True) -> QueryResult[list[Session]]:
        """Those of one node, by ID; if they are not `readable`, only their index."""
        t = self._tables()
        key = go_lower(node)
        index = max(t.max_index(SESSIONS), 1)
        watch = Watch(self._watches, (("node-sessions", key),))
        found = t.node_sessions.get(key, {}).values() if readable else ()
        rows = sorted(found, key=lambda row: row.id)
        return QueryResult(index, rows, watch)
