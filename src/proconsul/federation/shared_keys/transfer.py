"""Receives the primary's shared keys into memory, until all prefixes equal one moment of its store.

Applications see nothing of this before `copies` commits it. An interrupted transfer resumes, since what was
received counts only by its digest.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping

from msgspec.structs import replace

from proconsul.domain.base import bytes_of, raw_bytes
from proconsul.domain.errors import DomainError
from proconsul.domain.kv import sharing as s
from proconsul.federation.shared_keys.tree import KeyTree, split_hashes
from proconsul.runtime.scheduler import run_steps
from proconsul.util.goquote import go_quote

NAMED_ROWS_MAX = 4096
"""A request ends with the bucket whose hashes exceed this number."""
STALLS_MAX = 4
"""After so many responses without progress, the transfer fails, so that the replicator backs off."""


class Transfer:
    """The keys received so far. `local(prefix)` returns the local ones, from which a transfer begins."""

    def __init__(self, local: Callable[[str], Awaitable[KeyTree]]) -> None:
        self._local = local
        self.trees: dict[str, KeyTree] = {}
        """By prefix: what was received so far."""

    async def run(
        self,
        request: Callable[[str, list[s.KnownKeys]], Awaitable[s.KeyChanges]],
        stored: Mapping[str, s.KnownKeys],
        tag: str,
    ) -> s.KeyChanges:
        """Returns the response that completes `trees`, or one with the given `tag` if nothing has changed.

        `request(tag, known)` calls the primary. `stored` describes the committed copies, by prefix. Raises
        `ProconsulError` or `TimeoutError`.
        """
        for prefix in stored.keys() - self.trees.keys():
            self.trees[prefix] = await self._local(prefix)
        known = [s.KnownKeys(prefix, tree.digest) for prefix, tree in self.trees.items()]
        stalls = 0
        while stalls < STALLS_MAX:
            response = await request(tag, [_with_stored(row, stored) for row in known])
            if response.tag == tag:
                return response
            tag = ""
            shares = response.shares or []
            before = self.trees
            self.trees = {row.share.prefix: await self._received(row) for row in shares}
            if all(map(self._is_complete, shares)):
                return response
            digests = [{tree.digest for tree in trees.values()} for trees in (before, self.trees)]
            stalls = stalls + 1 if digests[0] == digests[1] else 0
            known = self._next_request(shares)
        raise DomainError("the shared keys change faster than they can be compared")

    async def _received(self, changes: s.ShareChanges) -> KeyTree:
        prefix = changes.share.prefix
        rows = changes.rows or ()
        if not prefix or not all(row.key.startswith(prefix) for row in rows):
            raise DomainError(f"the primary sent keys that are not under {go_quote(prefix)}")
        tree = self.trees.get(prefix) or await self._local(prefix)
        surplus = split_hashes(bytes_of(changes.raw_surplus))
        return await run_steps(tree.patched(surplus, rows), internal=True)

    def _is_complete(self, changes: s.ShareChanges) -> bool:
        share = changes.share
        return changes.is_suspended or self.trees[share.prefix].digest == share.version.digest

    def _next_request(self, shares: list[s.ShareChanges]) -> list[s.KnownKeys]:
        """Names our rows in the buckets that differ. Without the buckets' digests, it requests them."""
        known = []
        capacity = NAMED_ROWS_MAX
        for changes in shares:
            prefix = changes.share.prefix
            tree = self.trees[prefix]
            numbers = bytearray()
            hashes: list[bytes] = []
            for number in tree.differing_buckets(split_hashes(bytes_of(changes.raw_digests))):
                if len(hashes) < capacity:
                    numbers.append(number)
                    hashes += tree.buckets[number].values()
            capacity -= len(hashes)
            base = changes.share.version.digest if numbers else tree.digest
            known.append(
                s.KnownKeys(prefix, base, raw_bytes(bytes(numbers)), raw_bytes(b"".join(hashes)))
            )
        return known


def _with_stored(row: s.KnownKeys, stored: Mapping[str, s.KnownKeys]) -> s.KnownKeys:
    copy = stored.get(row.prefix, s.KnownKeys())
    return replace(row, stored=copy.stored, was_original=copy.was_original)
