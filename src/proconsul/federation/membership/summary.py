"""Hash trees by which two servers find the differences of their membership records.

A tree has two levels (Merkle, 1987). A sum of hashes would be simpler, but a branch could choose rows that
cancel out a revocation.
"""

import hashlib
from collections.abc import Sequence
from functools import cached_property

from proconsul.domain.federation.branch_views import common_view, sources_of_own_rows, with_own_rows
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.unrelated_branches import with_excerpts, without_branches

BUCKETS = 64
"""It is a part of the protocol."""

type HashedRows = dict[str, tuple[str, str]]
"""The key and the encoded value of each row, by their hash."""


class Summary:
    """The immutable hash tree of a copy or a view."""

    def __init__(self, record: Membership, base: Summary | None = None) -> None:
        """With a `base`, only the rows that differ from it are encoded. The result is the same."""
        self.record = record
        self.buckets: list[HashedRows] = list(base.buckets) if base else [{}] * BUCKETS
        self.bucket_digests: list[str] = list(base.bucket_digests) if base else [""] * BUCKETS
        removed = _hashed(base.record.since(record)) if base else {}
        added = _hashed(record.since(base.record) if base else record)
        changed = {at: self.buckets[at].copy() for at in set(map(_bucket_of, removed | added))}
        for row_hash in removed:
            changed[_bucket_of(row_hash)].pop(row_hash, None)
        for row_hash, row in added.items():
            changed[_bucket_of(row_hash)][row_hash] = row
        for at, bucket in changed.items():
            self.buckets[at] = bucket
            self.bucket_digests[at] = _digest(bucket) if bucket else ""
        self.root = _hash(",".join(self.bucket_digests))

    @property
    def rows(self) -> HashedRows:
        """All rows."""
        return self.differing_rows([""] * BUCKETS)

    @cached_property
    def digest(self) -> str:
        """The hash of all rows, for a `Hello`."""
        return _digest(self.rows)

    def differing_rows(self, bucket_digests: Sequence[str]) -> HashedRows:
        """Returns the rows of the buckets that differ from the `BUCKETS` digests of another tree."""
        rows: HashedRows = {}
        for at, theirs in enumerate(bucket_digests):
            if theirs != self.bucket_digests[at]:
                rows |= self.buckets[at]
        return rows


class Summaries:
    """Keeps the latest trees of one server's record and views, so that the next ones cost little."""

    def __init__(self) -> None:
        self._whole = Summary(Membership())
        self._viewed = self._whole.record
        self._common = self._whole
        """The `common_view` of `_viewed`. The views share its encoded rows."""
        self._views: dict[str, tuple[tuple[object, ...], Summary]] = {}
        """By branch: all that its view depends on, and the view."""

    def of(
        self, record: Membership, branch: str = "", omitted: frozenset[str] = frozenset()
    ) -> Summary:
        """Returns the tree of a branch's view without the `omitted` branches, or that of the whole record."""
        if not branch:
            if self._whole.record is not record:
                self._whole = Summary(record, self._whole)
            return self._whole
        if self._viewed is not record:
            if (common := common_view(record)) != self._common.record:
                self._common = Summary(common, self._common)
                self._views = {
                    name: row for name, row in self._views.items() if name in record.roles.branches
                }
            self._viewed = record
        sources = self._common, omitted, sources_of_own_rows(record, branch)
        known_sources, view = self._views.get(branch, ((), self._common))
        if sources != known_sources:
            common = self._common.record
            if omitted:
                common = common_view(without_branches(common, omitted))
            base = view if omitted or self._common in known_sources else self._common
            view = Summary(with_excerpts(with_own_rows(common, record, branch)), base)
            self._views[branch] = sources, view
        return view


def _hashed(rows: Membership) -> HashedRows:
    return {_hash(key + value): (key, value) for key, value in rows.encode().items()}


def _bucket_of(row_hash: str) -> int:
    return int(row_hash[:2], 16) % BUCKETS


def _digest(rows: HashedRows) -> str:
    return _hash("".join(sorted(rows)))


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]
