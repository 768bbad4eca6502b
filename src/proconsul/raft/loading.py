"""Loads a server's state from disk at the start: term and vote, and the snapshot that belongs to the log.

A snapshot is durable before the log is truncated, so a crash may leave any combination of both. In addition,
a restored snapshot, which a leader puts after its log, may never have reached a quorum. The entries of a
later leader show that.

A restore is not a log entry. If its leader is cut off before the followers have the snapshot, they elect one
whose history lacks it. A snapshot from that leader would repair the server, but Consul takes none on request,
and a leader that needs this server for its quorum cannot commit. So when a leader's entries prove that its
snapshot belongs to another history, the server abandons it, empties its log, and reports index 0.

1. It has forgotten committed entries, which all lie before the abandoned snapshot. It votes as if its log
   still ended there, and does not campaign until its log has passed that position.
2. The snapshot stays on disk. A start uses it again, unless the log has an entry of a later term, and thus
   all the forgotten entries.
3. The state is rebuilt out of sight, and shown once it has passed that position. Until then the server
   answers no new stale reads.

If the leader dies meanwhile, and no third server has an entry of its term, there is no election until the
leader returns or the repairing server restarts.
"""

import logging

from proconsul.raft.core.log import Log, LogStore
from proconsul.raft.core.types import REFETCH, HardState, SnapshotMeta
from proconsul.raft.snapshots import (
    FileSnapshotStore,
    Snapshot,
    SnapshotError,
    snapshot_directories,
)
from proconsul.raft.store import LogStoreError, RaftStore

log = logging.getLogger("proconsul.raft")


def load(store: RaftStore, snapshots: FileSnapshotStore) -> tuple[Snapshot | None, HardState, Log]:
    """Returns the snapshot to start from, term and vote, and the log. Blocks.

    Deletes a snapshot that never had a quorum. Raises `LogStoreError`, `SnapshotError`, or `Compacted` if log
    and snapshot do not fit together.
    """
    snapshot = _choose(store, snapshots)
    hard = store.hard_state()
    index, term = (snapshot.meta.index, snapshot.meta.term) if snapshot else (0, 0)
    if hard.term < term:
        raise LogStoreError(
            f"the raft log beside {snapshots.path} is older than the latest snapshot, this "
            f"server's term and vote are lost: {REFETCH}"
        )
    return snapshot, hard, Log(store, index, term)


def _choose(store: RaftStore, snapshots: FileSnapshotStore) -> Snapshot | None:
    apart: Snapshot | None = None
    for snapshot in snapshots.intact():
        meta = snapshot.meta
        if contradicts(store, meta):
            log.warning("snapshot %s never had a quorum, deleted", snapshot.path)
            snapshots.delete(snapshot)
        elif store.first_index() > meta.index + 1 and _last_term(store) >= meta.term:
            apart = apart or snapshot  # its log is gone, and the present log may not belong to it
        else:
            return snapshot
    if apart is not None:
        return apart
    if (
        store.first_index() != 1
        and snapshots.path.exists()
        and snapshot_directories(snapshots.path)
    ):
        # Starting without a snapshot would lose committed state.
        raise SnapshotError(f"no snapshot in {snapshots.path} is intact: {REFETCH}")
    return None


def contradicts(store: LogStore, meta: SnapshotMeta) -> bool:
    """Returns True if the log comes from a later leader that did not have the snapshot's last entry.

    The leader of a later term has all committed entries. If this log has that leader's entries, but ends
    before the snapshot's last entry or has a different one there, the snapshot was never committed.
    """
    last = store.last_index()
    if not last or _last_term(store) <= meta.term:
        return False
    if last <= meta.index:
        return True
    entry = store.get(meta.index)
    return entry is not None and entry.term != meta.term


def _last_term(store: LogStore) -> int:
    entry = store.get(store.last_index())
    return 0 if entry is None else entry.term
