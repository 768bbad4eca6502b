"""Receives the primary's rows into memory, until all trees equal one moment of its store.

This is anti-entropy with Merkle trees, as in Dynamo (DeCandia et al., 2007). For each tree:

1. The site sends its digest. Usually the primary remembers that digest, and responds with the rows that have
   changed since. That completes the transfer in one round trip.
2. Otherwise, or if those rows do not fit, the response has the digests of all buckets.
3. The site sends the hashes of its rows in the buckets that differ. It gets the rows that it lacks, and the
   hashes of those to delete. This step repeats until the digests are equal.

Nobody sees these rows before the caller commits them. A request describes all that was received so far, so
an interrupted transfer continues where it stopped, even with another leader.
"""

from collections.abc import Awaitable, Callable, Mapping
from copy import replace

from proconsul.domain.base import bytes_of, raw_bytes
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.sync import ChangesRequest, ChangesResponse, KnownRows, TreeChanges
from proconsul.federation.sync.tree import StoredTree, split_hashes
from proconsul.runtime.scheduler import run_steps
from proconsul.util.goquote import go_quote

NAMED_ROWS_MAX = 4096
"""About the most row hashes in one request. A bucket is never split, so the last one may exceed it."""
STALLS_MAX = 4
"""After so many responses without progress, the transfer fails, so that the replicator backs off."""


class Transfer:
    """The rows received so far. `local(prefix)` returns the local ones, from which a transfer begins."""

    def __init__(self, local: Callable[[str], Awaitable[StoredTree]]) -> None:
        self._local = local
        self.trees: dict[str, StoredTree] = {}
        """By prefix: what was received so far."""

    async def run(
        self,
        call: Callable[[ChangesRequest], Awaitable[ChangesResponse]],
        stored: Mapping[str, KnownRows],
        tag: str,
        *,
        resume: ChangesResponse | None = None,
        is_urgent: Callable[[], Awaitable[bool]] | None = None,
    ) -> ChangesResponse:
        """Returns the response that completes `trees`, or one with the given `tag` if nothing has changed.

        `call` completes a request and sends it to the primary. `stored` describes the committed rows, by
        prefix. An incomplete response is returned if `is_urgent()` is true after it. Pass that as `resume` to
        continue with the same state of the primary. Raises `ProconsulError` or `TimeoutError`.
        """
        for prefix in stored.keys() - self.trees.keys():
            self.trees[prefix] = await self._local(prefix)
        known = [KnownRows(prefix, tree.digest) for prefix, tree in self.trees.items()]
        request = self._continuation(resume) if resume else ChangesRequest(tag=tag, known=known)
        stalls = 0
        while stalls < STALLS_MAX:
            known = [_with_stored(row, stored) for row in request.known or ()]
            response = await call(replace(request, known=known))
            if response.tag == request.tag:
                return response
            before = self.trees
            self.trees = {
                row.share.prefix: await self._received(row) for row in response.shares or ()
            }
            if self.is_complete(response) or (is_urgent and await is_urgent()):
                return response
            digests = [{tree.digest for tree in trees.values()} for trees in (before, self.trees)]
            stalls = stalls + 1 if digests[0] == digests[1] else 0
            request = self._continuation(response)
        raise DomainError("the primary's rows change faster than they can be compared")

    def is_complete(self, response: ChangesResponse) -> bool:
        """Returns True if `trees` has all rows of the state that the last response describes."""
        return all(
            row.is_suspended or self.trees[row.share.prefix].digest == row.share.version.digest
            for row in response.shares or ()
        )

    async def _received(self, changes: TreeChanges) -> StoredTree:
        prefix = changes.share.prefix
        rows = changes.rows or ()
        if not prefix or not all(row.key.startswith(prefix) for row in rows):
            raise DomainError(f"the primary sent keys that are not under {go_quote(prefix)}")
        tree = self.trees.get(prefix) or await self._local(prefix)
        surplus = split_hashes(bytes_of(changes.raw_surplus))
        if not (surplus or rows):
            return tree
        return await run_steps(tree.patched(surplus, rows), internal=True)

    def _continuation(self, response: ChangesResponse) -> ChangesRequest:
        """Returns the next request, with the hashes of our rows in the buckets that differ."""
        known = []
        capacity = NAMED_ROWS_MAX
        for changes in response.shares or ():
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
                KnownRows(prefix, base, raw_bytes(bytes(numbers)), raw_bytes(b"".join(hashes)))
            )
        return ChangesRequest(known=known, target=response.tag)


def _with_stored(row: KnownRows, stored: Mapping[str, KnownRows]) -> KnownRows:
    copy = stored.get(row.prefix, KnownRows())
    return replace(row, stored=copy.stored, was_original=copy.was_original)
