"""Network coordinates of nodes (`agent/consul/state/coordinate.go`)."""

import math
from collections.abc import Callable
from itertools import chain

from proconsul.domain.catalog.coordinate import Coordinate, NodeCoordinate
from proconsul.state.tables import COORDINATES, Tables
from proconsul.state.transaction import Transaction
from proconsul.state.watch import QueryResult, Watch, WatchRegistry
from proconsul.util.gocase import go_lower


def is_valid(coordinate: Coordinate | None) -> bool:
    """Whether every component is finite."""
    return coordinate is not None and all(
        map(
            math.isfinite,
            (*(coordinate.vec or ()), coordinate.error, coordinate.adjustment, coordinate.height),
        )
    )


def batch_update(tx: Transaction, updates: list[NodeCoordinate]) -> None:
    """Store a batch; invalid coordinates and unknown nodes are left out, without error."""
    for update in updates:
        if go_lower(update.node) in tx.t.nodes:
            insert(tx, update)
    if COORDINATES in tx.touched or not tx.t.rules.skips_unchanged_rows:
        tx.bump(COORDINATES)


def insert(tx: Transaction, update: NodeCoordinate) -> None:
    """Put a row if it is valid; the caller sets the table's index."""
    if not is_valid(update.coord):
        return
    node = go_lower(update.node)
    tx.put(tx.group(tx.t.coordinates, node), go_lower(update.segment), update)
    tx.touch(COORDINATES, ("coordinate", node))


class CoordinateQueries:
    """Reads of coordinates."""

    __slots__ = ("_tables", "_watches")

    def __init__(self, tables: Callable[[], Tables], watches: WatchRegistry) -> None:
        self._tables = tables
        self._watches = watches

    def all(self, *, readable: bool = True) -> QueryResult[list[NodeCoordinate]]:
        """All, by node and segment; if they are not `readable`, only their index."""
        t = self._tables()
        index = max(t.max_index(COORDINATES), 1)
        watch = Watch(self._watches, (COORDINATES,))
        found = chain.from_iterable(map(dict.values, t.coordinates.values())) if readable else ()
        rows = sorted(found, key=lambda row: (go_lower(row.node), row.segment))
        return QueryResult(index, rows, watch)

    def set_of(self, node: str) -> dict[str, Coordinate]:
        """A node's coordinates by segment."""
        rows = self._tables().coordinates.get(go_lower(node), {})
        return {row.segment: row.coord for row in rows.values() if row.coord is not None}

    def of_node(self, node: str) -> QueryResult[list[NodeCoordinate]]:
        """A node's coordinates, one for each segment."""
        t = self._tables()
        key = go_lower(node)
        found = t.coordinates.get(key, {})
        watch = Watch(self._watches, (("coordinate", key),))
        rows = [found[segment] for segment in sorted(found)]
        return QueryResult(max(t.max_index(COORDINATES), 1), rows, watch)
