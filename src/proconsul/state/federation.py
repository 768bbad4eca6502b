"""WAN federation states (`agent/consul/state/federation_state.go`)."""

from collections.abc import Callable

from msgspec.structs import replace

from proconsul.domain.federation.states import FederationState
from proconsul.state.errors import StateError
from proconsul.state.tables import FEDERATION_STATES, Tables
from proconsul.state.transaction import Transaction
from proconsul.state.watch import QueryResult, Watch, WatchRegistry
from proconsul.util.gocase import go_lower


def upsert(tx: Transaction, state: FederationState) -> None:
    """Write a datacenter's state. One without a primary's index was written in the primary."""
    if not state.datacenter:
        raise StateError("missing datacenter on federation state")
    existing = tx.t.federation_states.get(go_lower(state.datacenter))
    row = replace(state, primary_modify_index=state.primary_modify_index or tx.index)
    insert(tx, tx.stamp(row, existing))
    tx.bump(FEDERATION_STATES)


def insert(tx: Transaction, row: FederationState) -> None:
    """Put a finished row; the caller sets the table's index."""
    row = replace(row, raw_updated_at=row.raw_updated_at.copy())
    tx.put(tx.t.federation_states, go_lower(row.datacenter), row)
    tx.touch(FEDERATION_STATES, ("federation", go_lower(row.datacenter)))


def delete(tx: Transaction, datacenter: str) -> None:
    datacenter = go_lower(datacenter)
    if datacenter not in tx.t.federation_states:
        return
    tx.remove(tx.t.federation_states, datacenter)
    tx.bump(FEDERATION_STATES)
    tx.touch(FEDERATION_STATES, ("federation", datacenter))


class FederationQueries:
    """Reads of federation states."""

    __slots__ = ("_tables", "_watches")

    def __init__(self, tables: Callable[[], Tables], watches: WatchRegistry) -> None:
        self._tables = tables
        self._watches = watches

    def get(self, datacenter: str) -> QueryResult[FederationState | None]:
        t = self._tables()
        datacenter = go_lower(datacenter)
        row = t.federation_states.get(datacenter)
        watch = Watch(self._watches, (("federation", datacenter),))
        return QueryResult(max(t.max_index(FEDERATION_STATES), 1), row, watch)

    def all(self) -> QueryResult[list[FederationState]]:
        """All, by datacenter."""
        t = self._tables()
        rows = [t.federation_states[key] for key in sorted(t.federation_states)]
        watch = Watch(self._watches, (FEDERATION_STATES,))
        return QueryResult(max(t.max_index(FEDERATION_STATES), 1), rows, watch)
