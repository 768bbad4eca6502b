"""Decides which keys of a site must not be replaced by the primary's. Nothing here does I/O.

A site must never lose a value that exists nowhere else, and must not stop following for any other reason.
Entries cannot tell the two apart, since operators widen, split and delete them while sites are away. So the
decision is made for each key, from its provenance: the site stores which version it has copied under which
prefix, and at which of its own indexes. That stays true after the sharing has ended.

    a key that differs from the primary's                          result
    was copied from this primary, and not written since            it is replaced
    was copied from an earlier primary, and this one had that too  it is replaced
    was copied from an earlier primary, and this one missed that   it is kept: `keys-diverged`
    was written at the site, or is locked there                    it is kept: `keys-conflict`

For example, a shop copies `prices/eu/` up to its index 70, and writes `prices/us/tea` at 75. The entry is
then widened to `prices/`. All keys under `prices/eu/` go on following, and only that key is a conflict.
The other keys under `prices/` arrive once it is deleted.

The provenance is a portable record of each datacenter, and goes back with the keys in a restore. The primary
takes none from other datacenters, so a branch can forge only its own. It covers the last 256 prefixes. A copy
that was released before those, or before that record existed, counts as local keys.

See docs/design/replication.md.
"""

from collections.abc import Iterable, Iterator, Sequence, Set

from msgspec import Struct

from proconsul.domain.federation.sync import TreeChanges
from proconsul.domain.kv import sharing as s
from proconsul.federation.sync.tree import StoredTree
from proconsul.util.steps import Steps


class KeyObstacles(Struct, frozen=True):
    """The keys that a copy would change, delete or unlock, and that the primary has never had."""

    diverged: Set[str]
    """They are in a read-only copy, which came from an earlier primary."""
    local: Set[str]
    """All others."""
    free_parts: list[str]
    """The disjoint prefixes that can be replicated. Without an obstacle, that is the whole prefix. Otherwise
    they are the parts that were copied before and contain no obstacle."""

    @property
    def keys(self) -> Set[str]:
        return self.diverged | self.local


def find_obstacles(
    share: s.SharedPrefix,
    trees: tuple[StoredTree, StoredTree],
    locked: Iterable[str],
    copies: Iterable[s.SharedPrefix],
    provenance: Sequence[s.Provenance],
) -> Steps[KeyObstacles]:
    """Compares the local tree with the received one, which `trees` has in this order.

    `copies` are the site's records, and `provenance` includes theirs.
    """
    local, received = trees
    replaceable = list(_descended(share, provenance))
    read_only = tuple(copy.prefix for copy in copies)
    keys = set(locked)
    for key in local.differing_keys(received):
        row = local.rows.get(key)
        if row and not any(
            key.startswith(part.prefix) and row.modify_index <= part.local_index
            for part in replaceable
        ):
            keys.add(key)
        yield
    diverged = {key for key in keys if key.startswith(read_only)}
    return KeyObstacles(diverged, keys - diverged, _free_parts(share.prefix, keys, provenance))


def _free_parts(prefix: str, keys: Set[str], provenance: Iterable[s.Provenance]) -> list[str]:
    copied = (row.prefix for row in s.within(prefix, provenance) if row.local_index)
    parts: list[str] = []
    for part in sorted({prefix, *copied}):  # A prefix precedes those within it.
        if not part.startswith(tuple(parts)) and not any(key.startswith(part) for key in keys):
            parts.append(part)
    return parts


def _descended(share: s.SharedPrefix, provenance: Iterable[s.Provenance]) -> Iterator[s.Provenance]:
    """Yields the parts of the site's copies from which the primary's keys descend."""
    starts = share.starts()
    for row in provenance:
        if not (row.local_index and s.overlaps(row.prefix, share.prefix)):
            continue
        if row.version.term == share.version.term:
            yield row
        for start in starts:
            if row.version.precedes(start.version):
                yield from s.within(start.prefix, [row])


def deleted_keys(
    share: s.SharedPrefix, trees: tuple[StoredTree, StoredTree], copy: s.SharedPrefix, here: str
) -> Steps[list[str]]:
    """Returns the received keys that a copy from an earlier primary lacks, unless it is merely older.

    That primary may have deleted them. Its own position proves nothing about them, because the position
    goes back when the tombstones of deleted keys expire.
    """
    local, received = trees
    position = s.Provenance(copy.prefix, copy.version, local_index=1)
    keys = []
    if copy.version.primary == here or not any(_descended(share, [position])):
        for key in local.differing_keys(received):
            if key.startswith(copy.prefix) and key not in local.rows:
                keys.append(key)
            yield
    return keys


def may_overwrite(
    changes: TreeChanges, obstacles: KeyObstacles, copies: Iterable[s.SharedPrefix]
) -> bool:
    """Returns True if the operator has asked to replace these keys.

    `OverwriteLocalKeys` counts for a diverged copy only if this primary has begun the sharing anew.
    Otherwise it may be older than the promotion, when nobody could know what would be lost.
    """
    share = changes.share
    is_continued = share.has_changed_primary or any(copy.id == share.id for copy in copies)
    return changes.overwrites and not (obstacles.diverged and is_continued)
