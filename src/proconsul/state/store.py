"""The state that a server answers from: one object, read everywhere, written by the FSM alone.

Reads are grouped by subsystem (`store.catalog`, `store.kv`, ...); each returns a `QueryResult`: index,
value and watch. Everything runs on one thread, so a result is consistent in itself.
"""

from collections.abc import Callable, Collection

from proconsul.compat.capabilities import Capability
from proconsul.domain.kv.txn import TxnOp
from proconsul.domain.operator.types import AutopilotConfig, AutopilotSetConfigRequest
from proconsul.state import txn
from proconsul.state.acl_queries import AclQueries
from proconsul.state.catalog.queries import CatalogQueries
from proconsul.state.catalog_watches import CatalogWatches
from proconsul.state.config_entries import ConfigEntryQueries
from proconsul.state.connect import ConnectQueries
from proconsul.state.coordinates import CoordinateQueries
from proconsul.state.exports import ExportQueries
from proconsul.state.federation import FederationQueries
from proconsul.state.gateway_queries import GatewayQueries
from proconsul.state.intentions import IntentionQueries
from proconsul.state.kv import KvQueries
from proconsul.state.peerings import PeeringQueries
from proconsul.state.prepared_queries import PreparedQueries
from proconsul.state.sessions import SessionQueries
from proconsul.state.system_metadata import MetadataQueries
from proconsul.state.tables import AUTOPILOT, GUARDED_COMMANDS, VIRTUAL_IPS, Tables
from proconsul.state.transaction import Transaction
from proconsul.state.watch import QueryResult, Watch, WatchRegistry
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps

_ONLY = ""


class Store:
    """Tables, their queries and the callbacks that wait for changes."""

    def __init__(self) -> None:
        self._tables = Tables()
        self._watches = WatchRegistry()
        self._no_imports = Tables(is_imported=True)
        self.on_lock_delay: Callable[[Collection[str], int], None] | None = None
        """Called with keys that lost their lock with a session, and for how many ns to wait."""
        self.restored_index = 0
        """The highest index of the last snapshot that was loaded."""
        self.data_changes = 0
        """Counts restores and commands in this process, except for coordinates and notes about snapshots."""
        tables = self._current
        watches = self._watches
        self.catalog = CatalogQueries(tables, CatalogWatches(watches))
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
        self.metadata = MetadataQueries(tables, watches)
        self.peerings = PeeringQueries(tables, watches)
        self.exports = ExportQueries(tables, watches, self.config_entries, self.peerings)

    def _current(self) -> Tables:
        return self._tables

    @property
    def tables(self) -> Tables:
        """The rows themselves, for snapshots. Never to be written."""
        return self._tables

    def catalog_of(self, peer: str) -> CatalogQueries:
        """Returns the reads of a peer's catalog, which is empty until its first import. "" is our own."""
        if not (key := go_lower(peer)):
            return self.catalog
        return CatalogQueries(
            lambda: self._tables.imported.get(key, self._no_imports),
            CatalogWatches(self._watches, key),
        )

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

    @property
    def generation(self) -> int:
        """Counts replacements of the whole state, after which indexes no longer compare."""
        return self._watches.generation

    def changed_since(self, version: int, *topics: str) -> set[str] | None:
        """Returns each name for which a later commit fired the watch (topic, name); None if unknown."""
        return self._watches.changed_since(version, topics)

    def wake_by(self, run: Callable[[Steps[None]], object]) -> None:
        """Sets the function that runs the steps in which waiting callers are woken after a change."""
        self._watches.run = run

    def autopilot(self) -> QueryResult[AutopilotConfig | None]:
        row = self._tables.autopilot.get(_ONLY)
        return QueryResult(row.modify_index if row else 1, row, Watch(self._watches, (AUTOPILOT,)))

    def virtual_ips_version(self, services: Collection[str] | None = None) -> QueryResult[None]:
        """Returns the index of all virtual IPs, and a watch for those of `services` or for all."""
        keys = tuple((VIRTUAL_IPS, go_lower(name)) for name in services or ())
        index = max(self._tables.max_index(VIRTUAL_IPS), self._watches.local_index(VIRTUAL_IPS), 1)
        return QueryResult(
            index, None, Watch(self._watches, (VIRTUAL_IPS,) if services is None else keys)
        )

    def needed_capabilities(self) -> QueryResult[Capability]:
        """Returns the capabilities that the guards in this server's snapshot and log have named."""
        index = max(self._tables.max_index(GUARDED_COMMANDS), 1)
        return QueryResult(index, self._tables.needed, Watch(self._watches, (GUARDED_COMMANDS,)))

    def write[T](self, index: int, change: Callable[[Transaction], T]) -> T:
        """Runs a command's `change` and wakes the readers. If it raises, nothing changes."""
        tx = Transaction(self._tables, index)
        try:
            result = change(tx)
        except BaseException:
            tx.rollback()
            raise
        if self.on_lock_delay is not None:
            for keys, delay_ns in tx.lock_delays:
                self.on_lock_delay(keys, delay_ns)
        if tx.raised_locally:
            self._watches.raise_local(tx.raised_locally, index)
        self._watches.fire(tx.touched, tx.trees)
        return result

    def read_transaction(self, ops: list[TxnOp]) -> txn.TxnOutcome:
        """Run operations on the state as it is; whatever they would write does not stay."""
        tx = Transaction(self._tables, self.last_index())
        try:
            return txn.apply(tx, ops)
        finally:
            tx.rollback()

    def release_watchers(self) -> None:
        """Ends all blocking queries and subscriptions as a restore does, so that their callers ask anew."""
        self._watches.fire_all()

    def replace_all(self, tables: Tables) -> None:
        """Swap in restored tables. Every watch fires; indexes may go backwards, here only."""
        self._tables = tables
        self.data_changes += 1
        self.restored_index = self.last_index()
        self._watches.take_local_indexes(tables.index)
        self._watches.fire_all()


def set_autopilot(tx: Transaction, request: AutopilotSetConfigRequest) -> bool | None:
    """Write the autopilot configuration; with CAS, say whether it happened."""
    existing = tx.t.autopilot.get(_ONLY)
    config = request.config
    if request.cas and (existing is None or existing.modify_index != config.modify_index):
        return False
    tx.put(tx.t.autopilot, _ONLY, tx.stamp(config, existing))
    tx.touch(AUTOPILOT)
    return True if request.cas else None
