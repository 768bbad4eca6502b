"""How every server answers other servers: it appends entries, votes, and accepts snapshots.

Follows `appendEntries`, `requestVote` and `installSnapshot` of hashicorp/raft 1.1.2 `raft.go`, and
`requestPreVote` of its version 1.7.
"""

from proconsul.raft.core.log import Compacted
from proconsul.raft.core.types import Forked, HardState, Role
from proconsul.wire.raft import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    InstallSnapshotRequest,
    InstallSnapshotResponse,
    RequestPreVoteRequest,
    RequestPreVoteResponse,
    RequestVoteRequest,
    RequestVoteResponse,
)
lazy from proconsul.raft.core.state import RaftState

HINT_ENTRIES_MAX = 4096
"""How many entries are searched, from the end, for the place where a leader's log may agree."""


def append_entries(
    state: RaftState, token: object, request: AppendEntriesRequest, now: float
) -> None:
    """Answers an AppendEntries of the current leader. The caller has already compared the terms."""
    last_log = state.log.last_index
    state.leader_commit = max(state.leader_commit, request.leader_commit)
    ok, retry = _append(state, request)
    if ok:
        state.heard(now)
    else:
        state.election_at = state.election_at or now + state.config.heartbeat_timeout_s
        if retry:
            last_log = _last_agreeable(state, request)
    # A heartbeat says nothing about the log, so it need not wait for the disk.
    durable = not request.is_heartbeat
    response = AppendEntriesResponse(
        state.term, last_log, ok, retry, features=state.config.features
    )
    state.reply(token, response, durable=durable)


def _append(state: RaftState, request: AppendEntriesRequest) -> tuple[bool, bool]:
    """Returns (success, True if the leader may retry immediately)."""
    log = state.log
    prev = request.prev_log_index
    entries = request.entries or ()
    for index, entry in enumerate(entries, prev + 1):
        if entry.index != index:
            return False, False
    if prev > 0 and (prev > log.last_index or not _agrees(state, prev, request.prev_log_term)):
        return False, True
    committed = max(state.commit_index, state.committed_earlier)
    if _diverges(state, request):
        if committed > log.snapshot_index:  # So the snapshot has reached a quorum.
            state.out.events.append(Forked(log.snapshot_index))
            return False, False
        state.abandon_snapshot(request.leader_commit)
        return False, True
    for i, entry in enumerate(entries):
        if entry.index <= log.snapshot_index or (
            entry.index <= log.last_index and log.term(entry.index) == entry.term
        ):
            continue
        if entry.index <= committed:
            state.out.events.append(Forked(entry.index))
            return False, False
        if entry.index <= log.last_index:
            state.truncate(entry.index)
        state.append(entries[i:])
        break
    # Commit only what this request covers. Later entries may be left over from an old leader.
    covered = prev + len(entries)
    if (commit := min(request.leader_commit, covered)) > state.commit_index:
        state.commit(commit)
    return True, False


def _last_agreeable(state: RaftState, request: AppendEntriesRequest) -> int:
    """Returns the last index at which this log may agree with the leader's.

    hashicorp/raft returns its last index instead, so that the leader goes back through wrong entries one by
    one. Before `prev`, the leader's log has no entry with a later term than at `prev`, so such entries can
    be skipped. Committed entries always agree. Leaders of both kinds continue after the returned index.
    """
    log = state.log
    index = max(min(request.prev_log_index - 1, log.last_index), 0)
    for _ in range(HINT_ENTRIES_MAX):
        if index <= state.commit_index or log.term(index) <= request.prev_log_term:
            break
        index -= 1
    return index


def _diverges(state: RaftState, request: AppendEntriesRequest) -> bool:
    """Returns True if the leader's log proves that our snapshot belongs to a different history.

    Terms never decrease in a log. If the leader shared our snapshot's history, its entries up to the end of
    the snapshot could not have later terms. We would acknowledge such entries without having them.
    """
    log = state.log
    if request.prev_log_index >= log.snapshot_index:
        return False
    if request.prev_log_index and request.prev_log_term > log.snapshot_term:
        return True
    return any(
        entry.term > log.snapshot_term
        or (entry.index == log.snapshot_index and entry.term != log.snapshot_term)
        for entry in request.entries or ()
        if entry.index <= log.snapshot_index
    )


def _agrees(state: RaftState, index: int, term: int) -> bool:
    if index < state.log.snapshot_index:
        return True  # committed, so the leader has the same entry, unless `_diverges`
    try:
        return state.log.term(index) == term
    except Compacted:
        return False


def request_vote(state: RaftState, token: object, request: RequestVoteRequest, now: float) -> bool:
    """Grants or refuses a vote, and returns which. The caller has already compared the terms."""
    granted = _grant(state, request, now)
    if granted:
        state.heard(now)
    state.reply(token, RequestVoteResponse(state.term, granted), durable=True)
    return granted


def request_pre_vote(
    state: RaftState, token: object, request: RequestPreVoteRequest, now: float
) -> None:
    """Answers whether the sender would get this server's vote. Changes nothing.

    A vote that this server already gave in the same term does not count. If the election fails for that
    reason, the next one has a later term. hashicorp/raft also refuses servers that are not in its
    configuration. Here only the log decides, because this server may lack the entry that added the sender.
    """
    granted = (
        request.term >= state.term
        and (request.last_log_term, request.last_log_index) >= state.vote_position
        and not has_other_leader(state, request, now)
    )
    term = request.term if granted else state.term
    address = state.candidate_name
    server_id = state.local_id.encode()
    state.reply(token, RequestPreVoteResponse(term, granted, address, server_id))


def _grant(state: RaftState, request: RequestVoteRequest, now: float) -> bool:
    """Returns True if the candidate gets this term's vote, and records that.

    The vote goes to an address, which another server may take over. That server waits for a heartbeat timeout
    after its start before it campaigns, so a vote is repeated only for the shorter duration of a lease.
    """
    hard = state.hard
    if state.vote_position > (request.last_log_term, request.last_log_index):
        return False
    if hard.vote_term == request.term and hard.candidate:
        is_recent = now - state.voted_at < state.config.leader_lease_s
        return is_recent and hard.candidate == request.candidate
    state.voted_at = now
    state.set_hard(HardState(request.term, request.term, request.candidate))
    return True


def has_other_leader(
    state: RaftState, request: RequestVoteRequest | RequestPreVoteRequest, now: float
) -> bool:
    """Returns True if a vote must be refused, whatever its term, to protect the present leader.

    hashicorp/raft refuses until its own election timeout is over. After a leader's death, this costs the
    first candidate time, and often its term. Here, a follower may vote when it has not heard from the leader
    for the duration of a lease, since the leader can no longer count on it (Raft 4.2.3). A candidate with an
    older log is always refused: it cannot win, and its later term would only depose the leader.
    """
    if state.leader is None or state.leader[1].encode() == request.candidate:
        return False
    behind = (request.last_log_term, request.last_log_index) < state.vote_position
    if state.role is Role.LEADER or behind:
        return True
    heard = state.last_contact
    return heard is not None and now - heard <= state.config.leader_lease_s


def snapshot_refusal(
    state: RaftState, request: InstallSnapshotRequest
) -> InstallSnapshotResponse | None:
    """Returns the refusal of a snapshot from an old term, or None if it should be received."""
    if request.term < state.term:
        return InstallSnapshotResponse(state.term, success=False)
    return None


def become_follower(state: RaftState, term: int, now: float) -> None:
    """Becomes or stays a follower in `term`, which may be later than the present one."""
    was = state.role
    state.set_role(Role.FOLLOWER)
    if term > state.term:
        state.set_term(term)
    if was is not Role.FOLLOWER:
        state.heard(now)
