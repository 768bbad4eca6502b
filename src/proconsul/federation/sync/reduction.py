"""Reduces the branches' rows to what their servers can read, at a cost that follows the change.

`domain.branch_config.readable` has the rule: a restriction that a branch cannot read arrives as a denial.
This module applies it to encoded rows, once for all branches with equal capabilities. Nothing is stored, so
a branch gets the whole rows as soon as it states more capabilities. A branch that lies affects only itself.

The rows of full members are never reduced, because a full member can be promoted.
"""

import asyncio
from functools import partial, reduce
from itertools import takewhile
from operator import or_
from typing import NamedTuple

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import decode, encode
from proconsul.domain.branch_config.entries import intention_for
from proconsul.domain.branch_config.readable import readable_entry, readable_intention
from proconsul.domain.federation.sync import RowKind
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.requirements import without_guarded_fields
from proconsul.federation.sync.acl_rows import ACL_TABLES
from proconsul.federation.sync.branch_rows import UNNAMED, BranchValues, branch_values
from proconsul.federation.sync.config_rows import (
    MIGRATED,
    encode_entry,
    encode_intention,
    key_parts,
    row_key,
)
from proconsul.state.sorted_rows import SortedRows
from proconsul.util.steps import Steps


def as_release(stated: Capability) -> Capability:
    """Returns the stated capabilities up to the first missing one.

    Releases only append capabilities, so an honest branch loses none. A hostile one cannot make the primary
    keep a reduction for each combination.
    """
    return reduce(or_, takewhile(stated.__contains__, Capability), Capability.NONE)


class _Reduced(NamedTuple):
    value: bytes | None
    closed_kind: str | None = None
    """The kind of entries that a branch must not get at all, because it cannot read this row."""


class ReducedTable:
    """The rows of one kind, for all branches that have the `readable` capabilities."""

    def __init__(self, kind: RowKind, readable: Capability) -> None:
        self._kind = kind
        self._readable = readable
        self._source = SortedRows[BranchValues]()
        self._rows = SortedRows[BranchValues]()
        """The reduction of `_source`. It is replaced and never changed, because trees refer to it."""
        self._closing: dict[str, dict[str, str | None]] = {}
        """By key and then by branch: the `closed_kind` of the few rows that have one."""
        self.updating = asyncio.Lock()
        """Hold it while `view` runs, so that only the first branch pays for a change."""

    def view(
        self, source: SortedRows[BranchValues], branch: str
    ) -> Steps[SortedRows[BranchValues]]:
        """Returns the reduction of `source` that is valid for one branch."""
        rows, closing = yield from self._advance(source)
        closed = {kinds.get(branch, kinds[UNNAMED]) for kinds in closing.values()}
        for kind in filter(None, closed):
            rows = rows.part()
            rows.cut(row_key(self._kind, kind, ""))
        return rows

    def _advance(
        self, source: SortedRows[BranchValues]
    ) -> Steps[tuple[SortedRows[BranchValues], dict[str, dict[str, str | None]]]]:
        if source is self._source:
            return self._rows, self._closing
        rows = self._rows.part()
        closing = dict(self._closing)
        for key, _, copies in self._source.differences(source):
            closing.pop(key, None)
            if key in rows:
                rows.pop(key)
            if copies is not None:
                results = {
                    branch: self._reduce(key, copies.of(branch))
                    for branch in (UNNAMED, *copies.named)
                }
                if reduced := branch_values(partial(_value_in, results), results, copies.secret):
                    rows.put(key, copies if reduced == copies else reduced)
                if any(result.closed_kind for result in results.values()):
                    closing[key] = {branch: row.closed_kind for branch, row in results.items()}
            yield
        self._source = source
        self._rows = rows
        self._closing = closing
        return rows, closing

    def _reduce(self, key: str, value: bytes | None) -> _Reduced:
        kind = self._kind
        if value is None or kind is RowKind.LIVE_TOKENS or key == MIGRATED:
            return _Reduced(value)
        if kind in ACL_TABLES:  # A test requires that their newer fields are droppable.
            row = decode(value, ACL_TABLES[kind].type)
            return _Reduced(encode(without_guarded_fields(row, self._readable)))
        first, rest = key_parts(kind, key)
        if kind is RowKind.INTENTIONS and rest:
            intention = readable_intention(decode(value, Intention), self._readable)
            return _Reduced(encode_intention(intention_for(intention)))
        entry_type = c.ENTRY_TYPES[c.SERVICE_INTENTIONS if kind is RowKind.INTENTIONS else first]
        copy, closed_kind = readable_entry(decode(value, entry_type), self._readable)
        return _Reduced(encode_entry(copy), closed_kind)


def _value_in(results: dict[str, _Reduced], branch: str) -> bytes | None:
    return results[branch].value
