"""A snapshot from outside: the leader's log gets a hole, and followers the snapshot."""

import random

import pytest

from proconsul.raft.core.log import Log, MemoryLogStore
from proconsul.raft.core.machine import Raft
from proconsul.raft.core.membership import ConfigurationChange
from proconsul.raft.core.types import (
    Config,
    ConfigurationError,
    HardState,
    NotLeader,
    RaftOutput,
    RestoreInProgress,
    Role,
    Send,
    SendMode,
)
from proconsul.wire.raft import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    Configuration,
    LogType,
    RaftPeer,
    RequestPreVoteResponse,
    RequestVoteResponse,
    Suffrage,
    TimeoutNowRequest,
)

THREE = Configuration(tuple(RaftPeer(Suffrage.VOTER, i, f"{i}:1") for i in "abc"))


def outputs(raft: Raft) -> list[RaftOutput]:
    found = []
    while (out := raft.take_output()) is not None:
        found.append(out)
        if out.writes or out.send_durable:
            raft.persisted(out.seq, 0.0)
    return found


def sends(found: list[RaftOutput]) -> list[Send]:
    return [s for o in found for s in (*o.send, *o.send_durable) if isinstance(s, Send)]


def respond(raft: Raft, found: list[RaftOutput], *names: str) -> None:
    """Followers take whatever entries they were sent."""
    for send in sends(found):
        request = send.request
        if send.server_id in names and isinstance(request, AppendEntriesRequest):
            last = request.prev_log_index + len(request.entries or ())
            raft.response(send.rid, AppendEntriesResponse(raft.state.term, last, True, False), 0.0)


def leader(config: Config | None = None) -> Raft:
    """Leads a and b and c; its first entries are everywhere and committed."""
    log = Log(MemoryLogStore())
    raft = Raft(config or Config(), "a", "a:1", log, HardState(), None, random.Random(1))
    raft.start(0.0)
    raft.bootstrap(THREE, 0.0)
    outputs(raft)
    timer = raft.get_timer()
    assert timer is not None
    raft.handle_timer(timer)
    for send in sends(outputs(raft)):
        raft.response(send.rid, RequestPreVoteResponse(raft.state.term + 1, granted=True), timer)
    for send in sends(outputs(raft)):
        raft.response(send.rid, RequestVoteResponse(raft.state.term, granted=True), timer)
    assert raft.state.role is Role.LEADER
    for _ in range(4):
        respond(raft, outputs(raft), "b", "c")
    assert raft.state.commit_index == raft.state.log.last_index == 2
    return raft


def test_nothing_new_is_taken_until_it_is_over() -> None:
    raft = leader()
    meta = raft.begin_restore(5)
    assert (meta.index, meta.term, meta.configuration) == (6, raft.state.term, THREE)
    with pytest.raises(RestoreInProgress):
        raft.propose([(LogType.COMMAND, b"x")], 1.0)
    with pytest.raises(RestoreInProgress):
        raft.change(ConfigurationChange.REMOVE_SERVER, "c", "", 0, 1.0)
    with pytest.raises(RestoreInProgress):
        raft.transfer(object(), None, 1.0)
    with pytest.raises(RestoreInProgress):
        raft.begin_restore(5)
    raft.cancel_restore(meta)
    assert raft.propose([(LogType.COMMAND, b"x")], 1.0) == 3
    assert raft.begin_restore(1).index == 4  # behind the log, where that is longer


def test_followers_are_sent_the_snapshot_and_then_the_noop() -> None:
    raft = leader()
    lost = raft.propose([(LogType.COMMAND, b"overwritten")], 0.0)
    assert raft.state.commit_index < lost
    outputs(raft)
    meta = raft.begin_restore(100)
    assert raft.may_restore(meta)
    noop = raft.restored(meta, 0.0)
    assert noop == 102
    found = outputs(raft)
    assert [(e.index, e.type) for o in found for e in o.append] == [(102, LogType.NOOP)]
    assert found[0].truncate_from == 1  # the old log goes
    assert raft.state.commit_index == 101
    # Whatever a follower has, an entry of the old log is asked for: it gets the snapshot.
    for _ in range(20):
        snapshots = [s for s in sends(found) if s.channel is SendMode.SNAPSHOT]
        if snapshots:
            break
        respond(raft, found, "b", "c")
        raft.handle_timer(raft.get_timer() or 0.0)
        found = outputs(raft)
    assert snapshots
    raft.snapshot_sent(snapshots[0].rid, raft.state.term, True, meta.index, 0.5)
    found = outputs(raft)
    appends = [s for s in sends(found) if isinstance(s.request, AppendEntriesRequest)]
    entries = [e for s in appends for e in s.request.entries or ()]  # type: ignore[union-attr]
    assert [(e.index, e.type) for e in entries] == [(102, LogType.NOOP)]
    assert raft.state.commit_index == 101
    respond(raft, found, snapshots[0].server_id)
    assert raft.state.commit_index == 102


def test_a_lost_term_aborts_the_restore() -> None:
    raft = leader()
    meta = raft.begin_restore(5)
    raft.request(object(), AppendEntriesRequest(raft.state.term + 1, b"b:1"), 1.0)
    assert not raft.may_restore(meta)
    raft.cancel_restore(meta)
    with pytest.raises(NotLeader):
        raft.begin_restore(5)


def test_not_before_an_entry_of_the_term_is_committed() -> None:
    follower = leader()
    term = follower.state.term + 1
    follower.request(0, AppendEntriesRequest(term, b"b:1", 2, follower.state.term), 1.0)
    follower.request(1, TimeoutNowRequest(), 1.0)
    for send in sends(outputs(follower)):
        follower.response(send.rid, RequestVoteResponse(term + 1, granted=True), 1.0)
    assert follower.state.role is Role.LEADER
    members = follower.state.members
    assert members.latest_index == members.committed_index
    with pytest.raises(ConfigurationError, match="the leader's first entry at 3 is committed"):
        follower.begin_restore(5)
    respond(follower, outputs(follower), "b")
    assert follower.begin_restore(5).index == 6


def test_not_while_the_members_change() -> None:
    raft = leader()
    raft.change(ConfigurationChange.REMOVE_SERVER, "c", "", 0, 0.0)
    with pytest.raises(ConfigurationError, match="cannot restore snapshot now, wait until the"):
        raft.begin_restore(5)


def test_responses_that_were_in_flight_begin_no_further_snapshots() -> None:
    raft = leader()
    for _ in range(5):
        raft.propose([(LogType.COMMAND, b"x")], 0.0)
    found = outputs(raft)
    in_flight = [s for s in sends(found) if s.server_id == "c"]
    assert len(in_flight) == 5
    respond(raft, found, "b")
    outputs(raft)
    meta = raft.begin_restore(5000)
    raft.restored(meta, 0.0)
    found = outputs(raft)
    for send in in_flight[:-1]:
        respond(raft, [RaftOutput(0, send=[send])], "c")
    raft.failed(in_flight[-1].rid, 0.0)
    found += outputs(raft)
    (snapshot,) = [s for s in sends(found) if s.channel is SendMode.SNAPSHOT and s.server_id == "c"]
    raft.snapshot_sent(snapshot.rid, raft.state.term, True, meta.index, 0.0)
    respond(raft, outputs(raft), "c")
    assert raft.state.commit_index == meta.index + 1


def test_a_snapshot_from_outside_that_was_not_restored_counts_for_nothing() -> None:
    raft = leader(Config(trailing_logs=0))
    raft.compact(2, raft.state.term)
    raft.propose([(LogType.COMMAND, b"x")], 0.0)
    found = outputs(raft)
    (append,) = [s for s in sends(found) if s.server_id == "c"]
    raft.response(append.rid, AppendEntriesResponse(raft.state.term, 0, False, True), 0.0)
    (snapshot,) = [s for s in sends(outputs(raft)) if s.channel is SendMode.SNAPSHOT]
    meta = raft.begin_restore(5000)
    raft.snapshot_sent(snapshot.rid, raft.state.term, True, meta.index, 0.0)
    raft.cancel_restore(meta)
    index = raft.propose([(LogType.COMMAND, b"y")], 0.0)
    outputs(raft)
    assert raft.state.commit_index < index


def test_a_removed_server_gets_no_entry_after_its_removal_and_so_needs_the_next_snapshot() -> None:
    raft = leader()
    raft.change(ConfigurationChange.REMOVE_SERVER, "c", "", 0, 0.0)
    removal = raft.state.log.last_index
    to_removed = []
    for now in (0.0, 0.1, 0.2):  # the removed server does not respond
        raft.propose([(LogType.COMMAND, b"x")], now)
        raft.handle_timer(now)
        found = outputs(raft)
        respond(raft, found, "b")
        to_removed += [send.request for send in sends(found) if send.server_id == "c"]
    (request,) = to_removed
    assert isinstance(request, AppendEntriesRequest)
    assert [entry.index for entry in request.entries or ()] == [removal]
    assert raft.state.commit_index == removal + 3
