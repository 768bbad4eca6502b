"""Pre-votes: which elections they prevent, and that they prevent no others."""

import random

import pytest

from proconsul.raft.core.log import Log, MemoryLogStore
from proconsul.raft.core.machine import ROUNDS_TO_BE_FOUND, Raft
from proconsul.raft.core.pre_vote import liveness_probe
from proconsul.raft.core.types import Config, HardState, RaftOutput, Reply, Role, RoleChanged, Send
from proconsul.wire.raft import (
    AppendEntriesRequest,
    Configuration,
    Entry,
    LogType,
    RaftPeer,
    RequestPreVoteRequest,
    RequestPreVoteResponse,
    RequestVoteRequest,
    RequestVoteResponse,
    Suffrage,
    TimeoutNowRequest,
    encode_configuration,
)

TERM = 4
UNAWARE = RequestVoteResponse(TERM, granted=False)
"""The response to `liveness_probe` from a server that does not know pre-votes."""


def _server(voters: str = "abc", config: Config | None = None) -> Raft:
    """Server "a" in term 4, with an entry of that term; its leader is "b"."""
    members = Configuration(tuple(RaftPeer(Suffrage.VOTER, i, f"{i}:1") for i in voters))
    entries = [
        Entry(1, 1, LogType.CONFIGURATION, encode_configuration(members)),
        Entry(2, TERM, LogType.COMMAND, b""),
    ]
    log = Log(MemoryLogStore(entries))
    hard = HardState(TERM)
    raft = Raft(config or Config(), "a", "a:1", log, hard, None, random.Random(1))
    raft.start(0.0)
    raft.request(0, AppendEntriesRequest(TERM, b"b:1"), 0.0)
    _outputs(raft)
    return raft


def _outputs(raft: Raft, now: float = 0.0) -> list[RaftOutput]:
    found = []
    while (out := raft.take_output()) is not None:
        found.append(out)
        if out.writes or out.send_durable:
            raft.persisted(out.seq, now)
    return found


def _sends(raft: Raft, now: float = 0.0) -> dict[str, Send]:
    """What it sends now, by receiver."""
    items = [i for out in _outputs(raft, now) for i in (*out.send, *out.send_durable)]
    return {item.server_id: item for item in items if isinstance(item, Send)}


def _times_out(raft: Raft) -> tuple[float, dict[str, Send]]:
    """Advances time until the next round begins. Returns that time and the round's requests."""
    while True:
        now = raft.get_timer()
        assert now is not None
        raft.handle_timer(now)
        if sends := _sends(raft, now):
            return now, sends


def _respond(raft: Raft, request: RequestPreVoteRequest, now: float) -> RequestPreVoteResponse:
    raft.request(1, request, now)
    outputs = _outputs(raft, now)
    assert not any(out.writes for out in outputs), "a pre-vote changes nothing"
    (reply,) = [item for out in outputs for item in out.send if isinstance(item, Reply)]
    assert isinstance(reply.response, RequestPreVoteResponse)
    return reply.response


# -- the server that asks


def test_a_server_that_is_cut_off_keeps_its_term() -> None:
    raft = _server()
    now = 0.0
    while now < 25:
        now, sends = _times_out(raft)
        assert {type(send.request) for send in sends.values()} == {RequestPreVoteRequest}
        for send in sends.values():
            raft.failed(send.rid, now)
    assert raft.state.term == TERM
    raft.request(0, AppendEntriesRequest(TERM, b"b:1"), now)
    assert raft.state.leader == ("b", "b:1")


def test_an_isolated_leader_keeps_its_term_too() -> None:
    raft = _server()
    raft.request(0, TimeoutNowRequest(), 0.0)
    votes = _sends(raft)
    raft.response(votes["b"].rid, RequestVoteResponse(TERM + 1, granted=True), 0.0)
    assert raft.state.role is Role.LEADER
    now = 0.0
    while now < 25:
        now, sends = _times_out(raft)
        for send in sends.values():
            raft.failed(send.rid, now)
    assert raft.state.term == TERM + 1


def test_an_election_begins_as_soon_as_a_majority_is_willing() -> None:
    raft = _server("abcde")
    now, sends = _times_out(raft)
    assert sends["b"].request == RequestPreVoteRequest(TERM + 1, b"a:1", b"a", 2, TERM)
    granted = RequestPreVoteResponse(TERM + 1, granted=True)
    raft.response(sends["c"].rid, granted, now)
    assert raft.state.term == TERM
    raft.response(sends["d"].rid, granted, now)
    assert raft.state.term == TERM + 1
    votes = _sends(raft, now)
    assert {type(send.request) for send in votes.values()} == {RequestVoteRequest}
    assert len(votes) == 4


def test_a_server_is_elected_by_one_that_came_back_with_nothing_on_its_disk() -> None:
    raft = _server()
    now, sends = _times_out(raft)
    fresh = Raft(Config(), "c", "c:1", Log(MemoryLogStore()), HardState(), None, random.Random(1))
    fresh.start(0.0)
    _outputs(fresh)
    request = sends["c"].request
    assert isinstance(request, RequestPreVoteRequest)
    raft.response(sends["c"].rid, _respond(fresh, request, now), now)
    assert raft.state.term == TERM + 1


def test_a_later_term_is_learned_from_a_refusal() -> None:
    raft = _server()
    now, sends = _times_out(raft)
    raft.response(sends["c"].rid, RequestPreVoteResponse(TERM + 1, granted=False), now)
    assert raft.state.term == TERM, "that is the term it asked for, not one that anybody is in"
    raft.response(sends["b"].rid, RequestPreVoteResponse(TERM + 5, granted=False), now)
    assert (raft.state.term, raft.state.role) == (TERM + 5, Role.FOLLOWER)


def test_a_leader_that_is_heard_ends_the_round() -> None:
    raft = _server()
    now, sends = _times_out(raft)
    raft.request(0, AppendEntriesRequest(TERM, b"b:1"), now)
    for send in sends.values():
        raft.response(send.rid, RequestPreVoteResponse(TERM + 1, granted=True), now)
    assert (raft.state.term, raft.state.role) == (TERM, Role.FOLLOWER)


def test_a_leadership_transfer_asks_nobody_before() -> None:
    raft = _server()
    raft.request(0, TimeoutNowRequest(), 0.1)
    assert raft.state.term == TERM + 1
    assert all(getattr(s.request, "leadership_transfer", False) for s in _sends(raft).values())


def test_without_pre_votes_the_election_begins_immediately() -> None:
    raft = _server(config=Config(pre_vote=False))
    _, sends = _times_out(raft)
    assert {type(send.request) for send in sends.values()} == {RequestVoteRequest}


def test_a_server_that_believes_its_leader_dead_still_has_to_reach_a_majority() -> None:
    """A firewall that refuses connections looks like a host on which nobody listens."""
    raft = _server()
    raft.leader_died("b:1", 0.1)
    now, sends = _times_out(raft)
    assert now < 0.5
    for send in sends.values():
        raft.failed(send.rid, now)
    assert raft.state.term == TERM


def test_every_attempt_to_get_elected_is_reported_once() -> None:
    """The metric `raft.state.candidate` tells by it that a cluster has lost its majority."""
    raft = _server()
    reported = []
    for _ in range(5):
        raft.handle_timer(now := raft.state.election_at or 0.0)
        outputs = _outputs(raft, now)
        reported += [event for out in outputs for event in out.events]
        for send in (item for out in outputs for item in out.send if isinstance(item, Send)):
            raft.failed(send.rid, now)
    assert [event for event in reported if isinstance(event, RoleChanged)] == [
        RoleChanged(Role.CANDIDATE, TERM)
    ] * 5


# -- together with servers that do not know pre-votes


def test_servers_without_pre_votes_are_presumed_willing() -> None:
    raft = _server()
    now, sends = _times_out(raft)
    raft.response(sends["c"].rid, UNAWARE, now)
    assert raft.state.term == TERM, "the refusal of b may still come"
    raft.failed(sends["b"].rid, now)
    assert raft.state.term == TERM + 1


def test_a_refusal_is_not_waited_for_longer_than_a_tenth_of_the_heartbeat_timeout() -> None:
    raft = _server()
    now, sends = _times_out(raft)
    raft.response(sends["c"].rid, UNAWARE, now)
    at = raft.get_timer()
    assert at == pytest.approx(now + 0.1)
    raft.handle_timer(at)
    assert raft.state.term == TERM + 1


def test_a_server_that_knows_pre_votes_speaks_for_those_that_do_not() -> None:
    raft = _server()
    now, sends = _times_out(raft)
    raft.response(sends["c"].rid, UNAWARE, now)
    raft.response(sends["b"].rid, RequestPreVoteResponse(TERM, granted=False), now)
    assert raft.state.term == TERM


def test_among_servers_without_pre_votes_a_leader_has_time_to_find_a_returning_server() -> None:
    raft = _server()
    now, sends = _times_out(raft)
    for send in sends.values():
        raft.failed(send.rid, now)
    for _ in range(ROUNDS_TO_BE_FOUND):
        now, sends = _times_out(raft)
        for send in sends.values():
            raft.response(send.rid, UNAWARE, now)
        assert raft.state.term == TERM
    now, sends = _times_out(raft)
    for send in sends.values():
        raft.response(send.rid, UNAWARE, now)
    assert raft.state.term == TERM + 1, "there is no leader after all"


def test_a_process_that_stood_still_gives_a_leader_the_same_time() -> None:
    raft = _server()
    raft.handle_timer(25.0)
    for send in _sends(raft, 25.0).values():
        raft.response(send.rid, UNAWARE, 25.0)
    assert raft.state.term == TERM


def test_a_sign_of_life_deposes_nobody() -> None:
    raft = _server()
    request = liveness_probe(RequestPreVoteRequest(TERM + 1, b"c:1", b"c", 9, 9))
    raft.request(1, request, 5.0)
    (reply,) = [i for out in _outputs(raft) for i in out.send if isinstance(i, Reply)]
    assert reply.response == UNAWARE
    assert raft.state.term == TERM


# -- the voter


def test_a_voter_refuses_while_it_hears_from_its_leader() -> None:
    raft = _server()
    request = RequestPreVoteRequest(TERM + 1, b"c:1", b"c", 9, 9)
    lease_s = raft.state.config.leader_lease_s
    assert _respond(raft, request, lease_s - 0.01) == RequestPreVoteResponse(
        TERM, granted=False, address=b"a:1", server_id=b"a"
    )
    assert _respond(raft, request, lease_s + 0.01).granted


@pytest.mark.parametrize(
    ("term", "last_index", "last_term", "granted"),
    [
        (TERM + 1, 2, TERM, True),
        (TERM, 2, TERM, True),
        (TERM - 1, 2, TERM, False),
        (TERM + 1, 1, TERM, False),
        (TERM + 1, 9, TERM - 1, False),
    ],
)
def test_a_voter_looks_at_term_and_log(
    term: int, last_index: int, last_term: int, granted: bool
) -> None:
    raft = _server()
    request = RequestPreVoteRequest(term, b"c:1", b"c", last_index, last_term)
    assert _respond(raft, request, 5.0).granted is granted


def test_a_vote_already_given_does_not_count() -> None:
    raft = _server()
    raft.request(1, RequestVoteRequest(TERM + 1, b"b:1", 2, TERM), 5.0)
    _outputs(raft)
    assert raft.state.hard.candidate == b"b:1"
    assert _respond(raft, RequestPreVoteRequest(TERM + 1, b"c:1", b"c", 2, TERM), 5.0).granted


@pytest.mark.parametrize(
    ("last_index", "now", "granted"), [(3, 5.0, True), (1, 5.0, False), (3, 0.0, False)]
)
def test_an_unknown_candidate_needs_a_recent_log_and_a_silent_leader(
    last_index: int, now: float, granted: bool
) -> None:
    """Consul #12844 refuses all of them."""
    raft = _server()
    raft.request(1, RequestVoteRequest(TERM + 1, b"z:1", last_index, TERM), now)
    assert (raft.state.hard.candidate == b"z:1") is granted


def _requested_by_unelectable(raft: Raft, now: float) -> list[object]:
    raft.request(1, RequestPreVoteRequest(50, b"c:1", b"c", 9, 9), now, electable=False)
    raft.request(
        2, RequestVoteRequest(50, b"c:1", 9, 9, leadership_transfer=True), now, electable=False
    )
    items = [item for out in _outputs(raft, now) for item in (*out.send, *out.send_durable)]
    return [item.response for item in items if isinstance(item, Reply)]


def test_an_unelectable_candidate_gets_no_vote_and_deposes_nobody() -> None:
    assert _requested_by_unelectable(_server(), 0.0) == [
        RequestPreVoteResponse(TERM, False),
        RequestVoteResponse(TERM, False),
    ]


def test_a_server_that_abstains_neither_votes_nor_campaigns() -> None:
    raft = _server()
    raft.abstains = lambda: True
    for now in range(1, 50):
        raft.handle_timer(now)
        assert not _sends(raft, now)
    raft.request(1, RequestVoteRequest(TERM + 1, b"b:1", 9, TERM), 50.0)
    _outputs(raft)
    assert raft.state.hard.candidate != b"b:1"
    raft.abstains = lambda: False
    assert _times_out(raft)[1]


def test_a_candidate_that_has_deferred_to_a_longer_log_campaigns_again() -> None:
    raft = _server()
    now, _ = _times_out(raft)
    raft.restrict((TERM, 99), 0, now)
    raft.handle_timer(now + 50)
    assert not _sends(raft, now + 50)
    raft.restrict((0, 0), 0, now + 50)
    assert _times_out(raft)[1]


def test_a_server_without_a_leader_overtakes_an_unelectable_candidate() -> None:
    raft = _server()
    now, _ = _times_out(raft)
    election_at = raft.state.election_at
    assert _requested_by_unelectable(raft, now)[1] == RequestVoteResponse(50, False)
    assert _times_out(raft)[0] == election_at
