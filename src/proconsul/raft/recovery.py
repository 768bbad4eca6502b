"""Gives a stopped server new members, after too many of the old ones were lost.

Follows `RecoverCluster` of hashicorp/raft. The whole log counts as committed and becomes a snapshot with the
new members. Call it on a worker thread before a `RaftNode` is started, because it blocks.
"""

import logging
from collections.abc import Iterable

from proconsul.raft.core.log import Log
from proconsul.raft.core.membership import check, of_entry
from proconsul.raft.core.types import HardState, RaftError, RaftOutput, SnapshotMeta
from proconsul.raft.errors import EntryNotApplied
from proconsul.raft.loading import load
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import RaftStore
from proconsul.wire.raft import Configuration, LogType
lazy from proconsul.raft.state_machine import ReplicatedFsm

log = logging.getLogger("proconsul.raft")


def has_state(store: RaftStore, snapshots: FileSnapshotStore) -> bool:
    """Returns True if this server was ever part of a cluster."""
    return bool(store.last_index() or store.hard_state().term or snapshots.list())


def last_members(store: RaftStore, snapshots: FileSnapshotStore) -> Configuration:
    """Returns the newest members that this server knows, committed or not."""
    snapshot, _, raft_log = load(store, snapshots)
    found = snapshot.meta.configuration if snapshot is not None else Configuration()
    for index in _indexes_after_snapshot(raft_log):
        found = of_entry(raft_log.get(index)) or found
    return found


def recover(
    fsm: ReplicatedFsm, store: RaftStore, snapshots: FileSnapshotStore, configuration: Configuration
) -> int:
    """Makes `configuration` the members. Returns the last index of the state.

    `fsm` must be new, and cannot be used afterwards. Raises `RaftError`, after which nothing has changed,
    unless the disk fails while the log is truncated. The next start repairs that.
    """
    check(configuration)
    if not has_state(store, snapshots):
        raise RaftError(
            "refused to recover cluster with no initial state, this is probably an operator error"
        )
    snapshot, _, raft_log = load(store, snapshots)
    if snapshot is not None:
        with snapshots.open(snapshot) as reader:
            fsm.restore(reader)()
    index = raft_log.snapshot_index
    term = raft_log.snapshot_term
    for index in _indexes_after_snapshot(raft_log):
        entry = raft_log.get(index)
        term = entry.term
        if entry.type is LogType.COMMAND:
            try:
                fsm.apply(index, entry.data, entry.extensions, entry.term)
            except Exception as error:
                raise EntryNotApplied(index, error) from error
    _save(snapshots, SnapshotMeta(index, term, configuration, 1), fsm.snapshot())
    if last := store.last_index():
        # The old changes of members must not be applied any more.
        store.write([RaftOutput(1, delete_to=last)])
    return index


def seed(
    store: RaftStore,
    snapshots: FileSnapshotStore,
    meta: SnapshotMeta,
    state: Iterable[bytes],
    term: int,
) -> None:
    """Gives a server without state a snapshot, a term, and the members in `meta`. Raises `RaftError`."""
    check(meta.configuration)
    store.write([RaftOutput(1, hard_state=HardState(term))])
    _save(snapshots, meta, state)


def _save(snapshots: FileSnapshotStore, meta: SnapshotMeta, state: Iterable[bytes]) -> None:
    sink = snapshots.create(meta)
    try:
        for chunk in state:
            sink.write(chunk)
        snapshots.reap(sink.commit())
    except BaseException:
        sink.abort()
        raise


def _indexes_after_snapshot(raft_log: Log) -> range:
    """Returns the indexes after the snapshot; none if the log contradicts it."""
    if raft_log.last_index and raft_log.discard_needed():
        return range(0)
    return range(raft_log.snapshot_index + 1, raft_log.last_index + 1)
