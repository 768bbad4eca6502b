"""Rules of followers and leaders that faults seldom put to the test."""

import random

import pytest

from proconsul.raft.core.log import Log, MemoryLogStore
from proconsul.raft.core.machine import Raft
from proconsul.raft.core.types import (
    Config,
    HardState,
    RaftOutput,
    Reply,
    Role,
    Send,
    SnapshotMeta,
    Verified,
)
from proconsul.wire.raft import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    Configuration,
    Entry,
    InstallSnapshotRequest,
    LogType,
    RaftPeer,
    RaftResponse,
    RequestPreVoteResponse,
    RequestVoteResponse,
    Suffrage,
    TimeoutNowRequest,
    encode_configuration,
)

THREE = Configuration(tuple(RaftPeer(Suffrage.VOTER, i, i) for i in "abc"))


def _entries(first: int, *terms: int) -> list[Entry]:
    return [Entry(first + i, term, LogType.COMMAND, b"") for i, term in enumerate(terms)]


def _server(*terms: int, config: Config | None = None, members: Configuration = THREE) -> Raft:
    """Server "a" with its members in entry 1 and commands of these terms behind it."""
    first = Entry(1, 1, LogType.CONFIGURATION, encode_configuration(members))
    log = Log(MemoryLogStore([first, *_entries(2, *terms)]))
    hard = HardState(max(terms, default=1))
    raft = Raft(config or Config(), "a", "a", log, hard, None, random.Random(1))
    raft.start(0.0)
    return raft


def _outputs(raft: Raft, now: float = 0.0) -> list[RaftOutput]:
    outputs = []
    while (out := raft.take_output()) is not None:
        outputs.append(out)
        if out.writes or out.send_durable:
            raft.persisted(out.seq, now)
    return outputs


def _respond(raft: Raft) -> AppendEntriesResponse:
    replies = [r for o in _outputs(raft) for r in (*o.send, *o.send_durable)]
    (reply,) = [r for r in replies if isinstance(r, Reply)]
    assert isinstance(reply.response, AppendEntriesResponse)
    return reply.response


def _elected(raft: Raft, now: float) -> None:
    raft.request(0, TimeoutNowRequest(), now)
    sends = [s for o in _outputs(raft, now) for s in o.send_durable if isinstance(s, Send)]
    response = RequestVoteResponse(raft.state.term, granted=True)
    raft.response(sends[0].rid, response, now)
    assert raft.state.role is Role.LEADER


def test_only_the_entries_that_a_request_confirms_are_committed() -> None:
    raft = _server(1, 1, 1, 1)
    raft.request(0, AppendEntriesRequest(2, b"b", 2, 1, tuple(_entries(3, 1)), 5), 0.0)
    assert _respond(raft).success
    assert raft.state.log.last_index == 5
    assert raft.state.commit_index == 3


def test_a_refusal_leads_past_a_false_tail_immediately() -> None:
    raft = _server(1, 1, 2, 2, 2, 3)
    raft.request(0, AppendEntriesRequest(5, b"b", 20, 1), 0.0)
    assert _respond(raft) == AppendEntriesResponse(5, 3, success=False, no_retry_backoff=True)
    raft.request(1, AppendEntriesRequest(5, b"b", 20, 4), 0.0)
    assert _respond(raft).last_log == 7
    raft.request(2, AppendEntriesRequest(5, b"b", 5, 1), 0.0)
    assert _respond(raft).last_log == 3


def test_a_snapshot_keeps_confirmed_entries_behind_it() -> None:
    raft = _server(1, 1, 1)
    raft.state.restore(SnapshotMeta(3, 1, THREE, 1))
    assert (raft.state.log.last_index, raft.state.commit_index) == (4, 3)
    assert not any(out.truncate_from for out in _outputs(raft))


def test_a_snapshot_that_fits_nowhere_replaces_the_log() -> None:
    raft = _server(1, 1, 1)
    raft.state.restore(SnapshotMeta(3, 2, THREE, 1))
    assert (raft.state.log.last_index, raft.state.commit_index) == (3, 3)
    assert [out.truncate_from for out in _outputs(raft)] == [1]


def test_a_snapshot_that_only_this_server_has_is_not_built_upon() -> None:
    raft = _server(1, 1, 1)
    raft.state.restore(SnapshotMeta(9, 1, THREE, 1))
    _outputs(raft)
    raft.request(0, AppendEntriesRequest(2, b"b", 9, 2, tuple(_entries(10, 2)), 10), 0.0)
    assert _respond(raft) == AppendEntriesResponse(2, 8, success=False, no_retry_backoff=True)
    raft.request(0, AppendEntriesRequest(2, b"b", 8, 2, tuple(_entries(9, 2, 2)), 10), 0.0)
    assert _respond(raft) == AppendEntriesResponse(2, 0, success=False, no_retry_backoff=True)
    assert (raft.state.log.last_index, raft.state.commit_index) == (0, 0)
    assert raft.snapshot_wanted(SnapshotMeta(10, 2, THREE, 1))


def test_a_deposed_leader_knows_the_later_term() -> None:
    raft = _server(1)
    _elected(raft, 0.1)
    sends = [s for o in _outputs(raft, 0.1) for s in o.send if isinstance(s, Send)]
    raft.response(sends[0].rid, AppendEntriesResponse(77, 0, success=False), 0.2)
    assert raft.state.role is Role.FOLLOWER
    assert raft.state.term == 77
    assert [o.hard_state.term for o in _outputs(raft) if o.hard_state] == [77]


@pytest.mark.parametrize("role", [Role.FOLLOWER, Role.LEADER])
def test_no_single_response_uses_up_the_terms(role: Role) -> None:
    """A server that took the last term that fits into 64 bits could never be elected again."""
    raft = _server(1)
    last = (1 << 64) - 1
    if role is Role.LEADER:
        _elected(raft, 1.0)
    else:
        raft.handle_timer(raft.get_timer() or 0.0)
    term = raft.state.term
    sends = [
        s for o in _outputs(raft, 1.0) for s in (*o.send, *o.send_durable) if isinstance(s, Send)
    ]
    assert sends
    for send in sends:
        if isinstance(send.request, AppendEntriesRequest):
            response: RaftResponse = AppendEntriesResponse(last, 0, success=False)
        else:
            response = RequestPreVoteResponse(last, granted=False)
        raft.response(send.rid, response, 1.0)
    _outputs(raft, 1.0)
    assert raft.state.term == term


def test_a_probe_that_fails_is_repeated_where_it_was() -> None:
    raft = _server(1, 1, 1)
    _elected(raft, 0.1)
    (first,) = [s for o in _outputs(raft, 0.1) for s in o.send if _appends(s) == ("b", 4)]
    raft.failed(first.rid, 0.2)
    raft.handle_timer(0.25)
    again = [_appends(s) for o in _outputs(raft, 0.25) for s in o.send]
    assert ("b", 4) in again


def test_a_verification_is_not_confirmed_by_an_earlier_heartbeat() -> None:
    raft = _server(1)
    _elected(raft, 0.1)
    early = [s for o in _outputs(raft, 0.1) for s in o.send if isinstance(s, Send)]
    raft.verify("read", 0.15)
    late = [s for o in _outputs(raft, 0.15) for s in o.send if isinstance(s, Send)]
    response = AppendEntriesResponse(raft.state.term, 3, success=True)
    raft.response(early[0].rid, response, 0.2)
    assert not [event for out in _outputs(raft, 0.2) for event in out.events]
    raft.response(late[0].rid, response, 0.2)
    (event,) = [event for out in _outputs(raft, 0.2) for event in out.events]
    assert getattr(event, "ok", False)


def _appends(send: Send | Reply) -> tuple[str, int]:
    """(target, the index before the entries) of an AppendEntries."""
    if isinstance(send, Send) and isinstance(send.request, AppendEntriesRequest):
        return send.server_id, send.request.prev_log_index
    return "", 0


@pytest.mark.parametrize(("count", "delay_s"), [(4, 0.01), (5, 0.03)])
def test_a_busy_leader_waits_longer_before_it_sends_only_the_commit_index(
    count: int, delay_s: float
) -> None:
    raft = _server()
    _elected(raft, 0.0)

    def confirm(now: float) -> None:
        for send in [s for out in _outputs(raft, now) for s in out.send if isinstance(s, Send)]:
            raft.response(send.rid, AppendEntriesResponse(raft.state.term, 0, success=True), now)

    confirm(0.0)
    raft.handle_timer(0.02)
    confirm(0.02)
    raft.propose([(LogType.COMMAND, b"")] * count, 0.03)
    confirm(0.03)
    assert raft.get_timer() == pytest.approx(0.03 + delay_s)


@pytest.mark.parametrize("size", [2, 3, 4, 5])
def test_a_verification_needs_a_majority_of_the_voters(size: int) -> None:
    voters = [RaftPeer(Suffrage.VOTER, name, name) for name in "abcde"[:size]]
    raft = _server(members=Configuration((*voters, RaftPeer(Suffrage.NONVOTER, "n", "n"))))
    raft.request(0, TimeoutNowRequest(), 0.0)
    for send in [s for out in _outputs(raft) for s in out.send_durable if isinstance(s, Send)]:
        raft.response(send.rid, RequestVoteResponse(raft.state.term, granted=True), 0.0)
    _outputs(raft)
    raft.verify("read", 0.0)
    asked = {send.server_id: send.rid for out in _outputs(raft) for send in out.send}
    for votes, name in enumerate("nbcde"[:size], start=1):  # the leader's own vote is the first
        raft.response(asked[name], AppendEntriesResponse(raft.state.term, 1, success=True), 0.0)
        events = [event for out in _outputs(raft) for event in out.events]
        assert (Verified("read", ok=True) in events) == (votes == size // 2 + 1)


def test_a_verification_fails_if_the_leader_is_deposed_first() -> None:
    raft = _server(1)
    _elected(raft, 0.1)
    raft.verify("read", 0.1)
    raft.request(0, AppendEntriesRequest(77, b"b", 0, 0), 0.2)
    events = [event for out in _outputs(raft, 0.2) for event in out.events]
    assert [event.ok for event in events if isinstance(event, Verified)] == [False]


def test_a_snapshot_of_a_former_leader_is_refused() -> None:
    raft = _server(3)
    raft.request(0, InstallSnapshotRequest(2, b"b", 9, 2, encode_configuration(THREE), 1, 0), 0.0)
    (reply,) = [reply for out in _outputs(raft) for reply in (*out.send, *out.send_durable)]
    assert (reply.response.term, reply.response.success) == (3, False)
