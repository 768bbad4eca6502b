"""The state that a server answers from: one object, read everywhere, written by the FSM alone.

Reads are grouped by subject (`store.catalog`, `store.kv`, ...); each returns an `QueryResult`: index,
value and watch. Everything runs on one thread, so an answer is consistent in itself.

A long command is applied in steps, and readers get the tables from before it until it is complete (ADR 16).
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import TypeVar

from msgspec.structs import replace

from proconsul.domain.operator import AutopilotConfig, AutopilotSetConfigRequest
from proconsul.domain.txn import TxnOp
from proconsul.state import txn
from proconsul.state.acl_queries import AclQueries
from proconsul.state.catalog_queries import CatalogQueries
from proconsul.state.config_entries import ConfigEntryQueries
from proconsul.state.connect import ConnectQueries
from proconsul.state.coordinates import CoordinateQueries
from proconsul.state.federation import FederationQueries
from proconsul.state.gateway_queries import GatewayQueries
from proconsul.state.intentions import IntentionQueries
from proconsul.state.kv import KvQueries
from proconsul.state.prepared_queries import PreparedQueries
from proconsul.state.sessions import SessionQueries
from proconsul.state.tables import AUTOPILOT, Tables
from proconsul.state.transaction import CHANGES_PER_STEP, Transaction, Unchanged
from proconsul.state.watch import QueryResult, Watch, WatchRegistry
from proconsul.util.steps import Steps, run_to_completion

T = TypeVar("T")

_ONLY = ""
STEPS_AT_ONCE_MAX = 5
"""A command with up to this many steps after its first change is not interrupted. That is enough for a
transaction with 64 services."""
CHANGES_AT_ONCE_MAX = 2 * STEPS_AT_ONCE_MAX * CHANGES_PER_STEP
"""A command with more changes is interrupted earlier. One large service or session makes thousands."""


class Store:
    """Tables, their queries and the callbacks that wait for changes."""

    def __init__(self) -> None:
        self._tables = Tables()
        """The tables that readers see. During a long command, these are the ones from before it."""
        self._watches = WatchRegistry()
        self.on_lock_delay: Callable[[list[str], int], None] | None = None
        """Told of keys that lost their lock with a session, and for how many ns to wait."""
        tables, watches = self._current, self._watches
        self.catalog = CatalogQueries(tables, watches)
        self.kv = KvQueries(tables, watches)
        self.federation = FederationQueries(tables, watches)
        self.connect = ConnectQueries(tables, watches)
        self.coordinates = CoordinateQueries(tables, watches)
        self.sessions = SessionQueries(tables, watches)
        self.config_entries = ConfigEntryQueries(tables, watches)
        self.intentions = IntentionQueries(tables, watches)
        self.gateways = GatewayQueries(tables, watches, self.catalog, self.config_entries)
        self.acl = AclQueries(tables, watches)
        self.queries = PreparedQueries(tables, watches)

    def _current(self) -> Tables:
        return self._tables

    @property
    def tables(self) -> Tables:
        """The rows themselves, for snapshots. Never to be written."""
        return self._tables

    def index_rows(self) -> dict[str, int]:
        """Returns a copy of the index table with the local indexes, as `replace_all` expects it."""
        return self._tables.index | self._watches.local_index_rows()

    def last_index(self) -> int:
        """The highest index of any table; 0 if nothing was ever written."""
        return max(self._tables.index.values(), default=0)

    @property
    def version(self) -> int:
        """Changes with every commit: what was read under the same version is still true."""
        return self._watches.version

    def wake_by(self, run: Callable[[Steps[None]], object]) -> None:
        """Sets the function that runs the steps in which waiting callers are woken after a change."""
        self._watches.run = run

    def autopilot(self) -> QueryResult[AutopilotConfig | None]:
        row = self._tables.autopilot.get(_ONLY)
        return QueryResult(row.modify_index if row else 1, row, Watch(self._watches, (AUTOPILOT,)))

    def write(self, index: int, change: Callable[[Transaction], T]) -> T:
        """Runs a short command's `change` and wakes the readers. If it raises, nothing changes."""
        tx = Transaction(self._tables, index)
        try:
            result = change(tx)
        except BaseException:
            run_to_completion(tx.rollback())
            raise
        self._commit(tx)
        return result

    def write_steps(self, index: int, change: Callable[[Transaction], Steps[T]]) -> Steps[T]:
        """Does the same as `write` for a command that may be long. Run it to its end before the next one.

        Almost all commands are short, so `change` is first tried without an interruption. If it turns out to
        be long, it is undone and runs again, while readers get the unchanged tables.
        """
        tx = Transaction(self._tables, index)
        steps, left = change(tx), STEPS_AT_ONCE_MAX
        try:
            while left and tx.changes <= CHANGES_AT_ONCE_MAX:
                next(steps)
                if tx.changes:
                    left -= 1
                else:
                    yield
        except StopIteration as done:
            if tx.lock_delays:
                run_to_completion(self._delay_locks(tx))
            self._commit(tx)
            result: T = done.value
            return result
        except BaseException:
            run_to_completion(tx.rollback())
            raise
        run_to_completion(tx.rollback())
        yield
        return (yield from self._write_beside_readers(index, change))

    def _write_beside_readers(
        self, index: int, change: Callable[[Transaction], Steps[T]]
    ) -> Steps[T]:
        written, unchanged = self._tables, Unchanged(self._tables)
        tx = Transaction(written, index, unchanged=unchanged)
        self._tables = unchanged.tables
        try:
            result = yield from change(tx)
        except Exception:
            yield from tx.rollback()
            self._tables = written
            self._watches.run(unchanged.release())
            raise
        yield from self._delay_locks(tx)
        self._tables = written
        # The copies are released first. If they held the deleted rows last, all would be freed at once.
        tx.dropped = [unchanged.release(), *tx.dropped, tx.forget()]
        self._commit(tx)
        return result

    def _delay_locks(self, tx: Transaction) -> Steps[None]:
        for keys, delay_ns in tx.lock_delays:
            left = iter(keys)
            while self.on_lock_delay is not None and (some := list(islice(left, CHANGES_PER_STEP))):
                self.on_lock_delay(some, delay_ns)
                yield

    def _commit(self, tx: Transaction) -> None:
        if tx.raised_locally:
            self._watches.raise_local(tx.raised_locally, tx.index)
        self._watches.fire(tx.touched, tx.trees)
        if tx.dropped:
            self._watches.run(_in_order(tx.dropped))

    def read_transaction(self, ops: list[TxnOp]) -> txn.Outcome:
        """Run operations on the state as it is; whatever they would write does not stay."""
        tx = Transaction(self._tables, self.last_index())
        try:
            return run_to_completion(txn.apply(tx, ops))
        finally:
            run_to_completion(tx.rollback())

    def replace_all(self, tables: Tables) -> None:
        """Swap in restored tables. Every watch fires; indexes may go backwards, here only."""
        self._tables = tables
        self._watches.take_local_indexes(tables.index)
        self._watches.fire_all()


def _in_order(works: list[Steps[None]]) -> Steps[None]:
    for work in works:
        yield from work


def set_autopilot(tx: Transaction, request: AutopilotSetConfigRequest) -> bool | None:
    """Write the autopilot configuration; with CAS, say whether it happened."""
    existing = tx.t.autopilot.get(_ONLY)
    config = request.config
    if request.cas and (existing is None or existing.modify_index != config.modify_index):
        return False
    row = replace(
        config,
        create_index=existing.create_index if existing else tx.index,
        modify_index=tx.index,
    )
    tx.put(tx.t.autopilot, _ONLY, row)
    tx.touch(AUTOPILOT)
    return True if request.cas else None
