"""Turns a unit of the store into encoded rows, at a cost that follows the change.

The primary serves these rows. A site encodes its own state in the same way, and compares the hashes. So the
encoding omits all that differs between datacenters, such as indexes.
"""

import asyncio
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from copy import replace
from typing import NamedTuple, Protocol

from msgspec import Struct

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import THIS_BUILD
from proconsul.domain.base import raw_bytes
from proconsul.domain.federation.sync import RowKind
from proconsul.domain.kv.sharing import SharedRow
from proconsul.federation.sync.branch_rows import BranchValues
from proconsul.runtime.scheduler import run_steps
from proconsul.state.sorted_rows import SortedRows
from proconsul.state.store import Store
from proconsul.state.watch import Watch
from proconsul.util.steps import Steps

_OF_EVERY_SITE = Capability(THIS_BUILD.capabilities.value % (2 * Capability.SYNCHRONISATION.value))
"""The capabilities up to `SYNCHRONISATION`, which any site that asks for changes has. `BASELINE` is too
high: an outdated site still gets changes, and must not get a restriction that it would ignore."""


class EncodedRow(NamedTuple):
    """What the sites get of one row. Both copies are None if it was deleted."""

    kind: RowKind
    key: str
    value: bytes | None = None
    """The copy for full members."""
    for_branches: BranchValues | None = None
    needs: Capability = Capability.NONE
    """The capabilities without which a full member would ignore a restriction in `value`."""


class UnitReader(Protocol):
    """Finds and encodes the changed rows of one unit. Nothing blocks."""

    def collect(self, changed: Callable[[str], set[str] | None]) -> None:
        """Notes what has changed since the last call, so that later writes do not affect `encode`.

        `changed(topic)` returns the names whose watches have fired, or None if any row may have changed.
        """

    def encode(self) -> Iterator[Sequence[EncodedRow]]:
        """Yields the noted rows, a few at a time. Those that the caller does not take stay noted."""

    def version(self) -> tuple[int, Watch]:
        """Returns the index of the unit's last change, and a watch for the next one."""


def mirror_changes[K: Hashable, V](
    mirror: dict[K, V], table: Mapping[K, V], keys: Iterable[K] | None
) -> list[tuple[V | None, V | None]]:
    """Makes `mirror` equal to `table` at `keys`, or at all keys if that is None.

    Returns a pair (old, new) for each row that is not the same object in both. None stands for no row.
    """
    changes = []
    for key in [*mirror.keys() - table.keys(), *table] if keys is None else keys:
        old = mirror.get(key)
        new = table.get(key)
        if new is old:
            continue
        changes.append((old, new))
        if new is None:
            del mirror[key]
        else:
            mirror[key] = new
    return changes


class UnitState(Struct, frozen=True):
    """The rows of one moment. A table stays the same object until one of its rows changes."""

    sequence: int
    """It rises whenever a row changes."""
    index: int
    rows: Mapping[RowKind, SortedRows[SharedRow]]
    branch_rows: Mapping[RowKind, SortedRows[BranchValues]]
    needs: Mapping[str, Capability]
    """By key: the `needs` of the few rows that some supported release cannot read."""


class UnitSource:
    """Follows one unit of a store."""

    def __init__(self, store: Store, reader: UnitReader) -> None:
        self._store = store
        self._reader = reader
        self._version = -1
        self._rows = {kind: SortedRows[SharedRow]() for kind in RowKind}
        self._branch_rows = {kind: SortedRows[BranchValues]() for kind in RowKind}
        self._needs: dict[str, Capability] = {}
        self._changed_kinds: set[RowKind] = set(RowKind)
        self._state = UnitState(0, 0, {}, {}, {})
        self._refreshing = asyncio.Lock()

    async def refresh(self) -> UnitState:
        """Returns the rows as they were at some moment after the call."""
        async with self._refreshing:
            since = self._version
            self._version = self._store.version
            self._reader.collect(lambda topic: self._store.changed_since(since, topic))
            index, _ = self._reader.version()
            await run_steps(self._encode(), internal=True)
            state = self._state
            if kinds := self._changed_kinds:
                rows = {kind: self._rows[kind].part() for kind in kinds}
                branch_rows = {kind: self._branch_rows[kind].part() for kind in kinds}
                state = UnitState(
                    sequence=state.sequence + 1,
                    index=index,
                    rows={**state.rows, **rows},
                    branch_rows={**state.branch_rows, **branch_rows},
                    needs=dict(self._needs),
                )
                self._changed_kinds = set()
            self._state = replace(state, index=index)
            return self._state

    def watch(self) -> Watch:
        """Returns a watch that fires when the store has changed the unit."""
        return self._reader.version()[1]

    def _encode(self) -> Steps[None]:
        for rows in self._reader.encode():
            for kind, key, value, for_branches, needs in rows:
                self._needs.pop(key, None)
                if needs not in _OF_EVERY_SITE:
                    self._needs[key] = needs
                row = None if value is None else SharedRow(key, 0, raw_bytes(value))
                changed = (
                    _replace_row(self._rows[kind], key, row),
                    _replace_row(self._branch_rows[kind], key, for_branches),
                )
                if any(changed):
                    self._changed_kinds.add(kind)
            yield


def _replace_row[V](table: SortedRows[V], key: str, row: V | None) -> bool:
    """Returns False if the table has an equal row, which stays so that no tree hashes it again."""
    if table.get(key) == row:
        return False
    if row is None:
        table.pop(key)
    else:
        table.put(key, row)
    return True
