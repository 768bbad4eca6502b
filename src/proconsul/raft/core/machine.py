"""The Raft machine without I/O. Inputs carry the time, and each step produces one `RaftOutput`.

    follower --timeout, pre-vote won--> candidate --majority--> leader
       ^  ^------- later term, or a leader is heard -------'       |
       '----------- later term, lease lost, removed ---------------'

Every change of role happens in this file. Protocol and behaviour are those of hashicorp/raft 1.1.2 with
protocol version 3, plus the pre-votes of its version 1.7 (`pre_vote`).
"""

from collections.abc import Callable, Sequence

from msgspec import Struct, field

from proconsul.raft.core import follower
from proconsul.raft.core.leader import Leadership, not_leader
from proconsul.raft.core.log import Log
from proconsul.raft.core.membership import ConfigurationChange, check, has_vote, quorum, voters
from proconsul.raft.core.pre_vote import PreVote
from proconsul.raft.core.state import RaftState
from proconsul.raft.core.types import (
    Config,
    ConfigurationError,
    HardState,
    RaftOutput,
    Role,
    RoleChanged,
    SendMode,
    SnapshotMeta,
)
from proconsul.wire.raft import (
    PROTOCOL_VERSION,
    UNSUPPORTED_PROTOCOL,
    AppendEntriesRequest,
    AppendEntriesResponse,
    Configuration,
    Entry,
    InstallSnapshotRequest,
    LogType,
    RaftRequest,
    RaftResponse,
    RequestPreVoteRequest,
    RequestPreVoteResponse,
    RequestVoteRequest,
    RequestVoteResponse,
    TimeoutNowRequest,
    TimeoutNowResponse,
    encode_configuration,
)
lazy from proconsul.util.clock import Rng

ORPHANED_FRACTION = 0.1
"""After the leader's death, followers begin elections one after the other, at this fraction of the heartbeat
timeout."""

ROUNDS_TO_BE_FOUND = 2
"""After this server was cut off, its leader has this many rounds of pre-votes to reach it again. Until then,
voters that do not know pre-votes are not assumed to agree, since they cannot say that they have a leader."""

# Above the first limit, terms more than the second ahead are refused. 2^32 elections take a century. Terms
# have 64 bits, and a server that accepted the last one could never hold another election.
TERM_MAX = 1 << 62
TERMS_AHEAD_MAX = 1 << 32

IMPOSSIBLE_TERM = "no election can have led to this term"
_FORGOTTEN = b"unknown"
"""The candidate of a vote that this server may have given before it lost its state."""


class _Candidacy(Struct):
    """One attempt to become leader."""

    seq: int
    """This server's own vote counts once the output with this number is durable."""
    votes: set[str] = field(default_factory=set)
    calls: dict[int, str] = field(default_factory=dict)


class Raft:
    """One server. After each input, call `take_output` until it returns None, then `get_timer`."""

    def __init__(
        self,
        config: Config,
        local_id: str,
        local_address: str,
        log: Log,
        hard: HardState,
        snapshot: SnapshotMeta | None,
        rng: Rng,
    ) -> None:
        self.state = RaftState(
            config=config,
            local_id=local_id,
            local_address=local_address,
            log=log,
            hard=hard,
            snapshot=snapshot,
            rng=rng,
        )
        self._candidacy: _Candidacy | None = None
        self._leadership: Leadership | None = None
        self.abstains: Callable[[], bool] = bool
        """While it returns True, this server neither votes nor campaigns, because it has lost its log."""
        self._installing = 0
        self._orphaned = False
        """True if the leader's process has ended and no other leader has been heard since."""
        self._pre_vote: PreVote | None = None
        """The present round of pre-votes, until an election begins or another server is elected."""
        self._rounds_to_be_found = 0
        """How many of `ROUNDS_TO_BE_FOUND` remain."""

    # -- life cycle

    def start(self, now: float) -> None:
        """Starts the machine. A single voter elects itself immediately, since it need not wait for others."""
        self.state.heard(now)
        self.state.last_contact = None
        self._elect_if_alone(now)

    def bootstrap(self, configuration: Configuration, now: float) -> None:
        """Gives a new server its first configuration, as entry 1 of term 1."""
        state = self.state
        if state.log.last_index or state.term:
            raise ConfigurationError("bootstrap only works on new clusters")
        check(configuration)
        state.set_term(1)
        state.append([Entry(1, 1, LogType.CONFIGURATION, encode_configuration(configuration))])
        state.election_at = now + state.rng.uniform(0, state.config.heartbeat_timeout_s)
        self._elect_if_alone(now)

    def restrict(self, floor: tuple[int, int], term: int, now: float) -> None:
        """Votes and campaigns only for logs that reach the (term, index) `floor`, and only after `term`."""
        state = self.state
        if term > state.term:
            self._step_down(term, now)
        if term == state.term > state.hard.vote_term:
            state.set_hard(HardState(term, term, _FORGOTTEN))
        is_lower = floor < state.vote_floor
        state.vote_floor = floor
        if is_lower and state.leader is None:
            state.election_at = state.election_at or now
            self._elect_if_alone(now)

    @property
    def is_sole_voter(self) -> bool:
        """True if no other server votes in the latest configuration."""
        return [s.id for s in voters(self.state.members.latest)] == [self.state.local_id]

    def _elect_if_alone(self, now: float) -> None:
        state = self.state
        if self.is_sole_voter and (state.log.last_term, state.log.last_index) >= state.vote_floor:
            self._campaign(now)

    def silences_s(self, now: float) -> list[float]:
        """Returns on a leader how many seconds ago each other voter last answered; otherwise nothing."""
        leadership = self._leadership
        return [] if leadership is None else leadership.silences_s(now)

    # -- calls from this server, only allowed on a leader

    def propose(self, items: Sequence[tuple[LogType, bytes]], now: float) -> int:
        """Appends entries. Returns the index of the first. Raises `NotLeader` or `TransferInProgress`.

        They are committed when `RaftOutput.commit_index` reaches them while the term is still the same.
        """
        index = self._leader().propose(items, now)
        self._settle(now)
        return index

    def change(
        self, change: ConfigurationChange, server_id: str, address: str, prev_index: int, now: float
    ) -> int:
        """Changes the members. Returns the entry's index. Also raises `ConfigurationError`.

        If `prev_index` is not 0, only the configuration with this index may be changed.
        """
        index = self._leader().change(change, server_id, address, prev_index, now)
        self._settle(now)
        return index

    def verify(self, token: object, now: float) -> None:
        """Checks whether this server still leads. Ends with a `Verified` event. Raises `NotLeader`."""
        self._leader().verify(token, now)

    def transfer(self, token: object, server_id: str | None, now: float) -> None:
        """Transfers leadership. Ends with a `Transferred` event. Raises `NotLeader`."""
        self._leader().transfer(token, server_id, now)

    def begin_restore(self, index: int) -> SnapshotMeta:
        """Prepares to replace the state by a snapshot whose last index was `index` in its own cluster.

        Returns the metadata with which to store it. No entries are accepted until `restored` or
        `cancel_restore`. Raises `NotLeader`, `ConfigurationError`, `TransferInProgress` or
        `RestoreInProgress`.
        """
        return self._leader().begin_restore(index)

    def may_restore(self, meta: SnapshotMeta) -> bool:
        """Returns True if this server still leads the term in which `begin_restore` was called."""
        return self._leadership is not None and self.state.term == meta.term

    def cancel_restore(self, meta: SnapshotMeta) -> None:
        """Accepts entries again, because the snapshot was not restored."""
        if self._leadership is not None and self.state.term == meta.term:
            self._leadership.end_restore()

    def restored(self, meta: SnapshotMeta, now: float) -> int:
        """Continues after a restored snapshot, which is durable and in the state machine.

        Call it only if `may_restore`. Returns the index of an entry that is committed once a quorum has the
        snapshot.
        """
        index = self._leader().restored(meta, now)
        self._settle(now)
        return index

    def _leader(self) -> Leadership:
        if self._leadership is None:
            raise not_leader(self.state)
        return self._leadership

    # -- requests from other servers

    def request(
        self, token: object, request: RaftRequest, now: float, *, electable: bool = True
    ) -> None:
        """Handles a request. Its response is a `Reply` with the same `token`.

        An InstallSnapshot gets a response here only if it is refused. Otherwise `receiving(token)` returns
        true, and the caller must call `snapshot_installed` or `snapshot_aborted` when its bytes have arrived.
        A candidate that is not `electable` gets no vote.
        """
        state = self.state
        if not PROTOCOL_VERSION - 1 <= request.protocol_version <= PROTOCOL_VERSION:
            state.reply(token, None, UNSUPPORTED_PROTOCOL)
            return
        if not isinstance(request, TimeoutNowRequest) and not self._is_possible(request.term):
            state.reply(token, None, IMPOSSIBLE_TERM)
            return
        electable = electable and not self.abstains()
        match request:
            case AppendEntriesRequest():
                self._on_append(token, request, now)
            case RequestVoteRequest() if not electable:
                self._refuse_candidate(token, request, now)
            case RequestPreVoteRequest() if not electable:
                state.reply(token, RequestPreVoteResponse(state.term, granted=False))
            case RequestVoteRequest():
                self._on_vote(token, request, now)
            case RequestPreVoteRequest():
                follower.request_pre_vote(state, token, request, now)
            case InstallSnapshotRequest():
                self._on_snapshot(token, request, now)
            case TimeoutNowRequest():
                state.reply(token, TimeoutNowResponse())
                if self._may_campaign() and self._leadership is None:
                    self._campaign(now, transfer=True)
        self._settle(now)

    def _is_possible(self, term: int) -> bool:
        return term <= max(self.state.term, TERM_MAX) + TERMS_AHEAD_MAX

    def _on_append(self, token: object, request: AppendEntriesRequest, now: float) -> None:
        state = self.state
        if request.term < state.term:
            response = AppendEntriesResponse(state.term, state.log.last_index, success=False)
            state.reply(token, response)
            return
        if request.term > state.term or state.role is not Role.FOLLOWER:
            self._step_down(request.term, now)
        self._abandon_attempt()
        state.set_leader(state.leader_by_address(request.leader))
        follower.append_entries(state, token, request, now)

    def _on_vote(self, token: object, request: RequestVoteRequest, now: float) -> None:
        state = self.state
        keeps_leader = not request.leadership_transfer and follower.has_other_leader(
            state, request, now
        )
        if keeps_leader or request.term < state.term:
            state.reply(token, RequestVoteResponse(state.term, granted=False))
            return
        if request.term > state.term:
            self._abandon_attempt()
            self._step_down(request.term, now)
        if follower.request_vote(state, token, request, now):
            self._abandon_attempt()

    def _refuse_candidate(self, token: object, request: RequestVoteRequest, now: float) -> None:
        """Refuses a candidate that must not lead.

        Without a leader we adopt its term and keep our timer, or it would always be ahead and never vote for
        us. A server without a log keeps term 0, so that it can still be bootstrapped.
        """
        state = self.state
        if state.leader is None and state.log.last_index and request.term > state.term:
            election_at = state.election_at
            self._step_down(request.term, now)
            state.election_at = election_at
        state.reply(token, RequestVoteResponse(state.term, granted=False), durable=True)

    def _abandon_attempt(self) -> None:
        """Stops this server's attempt to be elected, because another server leads or is being elected."""
        self._orphaned = False
        self._pre_vote = None
        self._rounds_to_be_found = 0

    def _on_snapshot(self, token: object, request: InstallSnapshotRequest, now: float) -> None:
        state = self.state
        if (refusal := follower.snapshot_refusal(state, request)) is not None:
            state.reply(token, refusal)
            return
        if request.term > state.term or state.role is not Role.FOLLOWER:
            self._step_down(request.term, now)
        self._abandon_attempt()
        state.set_leader(state.leader_by_address(request.leader))
        state.heard(now)
        self._installing += 1

    def snapshot_wanted(self, meta: SnapshotMeta) -> bool:
        """Returns True if a received snapshot must be installed, and False if it can be dropped.

        A snapshot with a later term that ends before ours proves that ours never reached a quorum. It must be
        installed, although it takes this server back.
        """
        log = self.state.log
        if meta.index <= log.snapshot_index:
            return meta.term > log.snapshot_term
        return meta.index > self.state.commit_index

    def snapshot_installed(self, meta: SnapshotMeta, now: float) -> None:
        """Replaces the covered part of the log by a received snapshot, which is durable and restored."""
        state = self.state
        self._installing -= 1
        state.heard(now)
        if self.snapshot_wanted(meta):
            state.restore(meta)

    def snapshot_aborted(self, now: float) -> None:
        """Reports that a snapshot did not arrive completely, or was dropped."""
        self._installing -= 1
        self.state.heard(now)

    def compact(self, index: int, term: int) -> None:
        """Deletes entries that a durable snapshot of this server contains, except the trailing ones."""
        state = self.state
        if index <= state.log.snapshot_index or not state.log.contains(index, term):
            return
        upto = state.log.compact(index, term, state.config.trailing_logs)
        state.out.delete_to = max(state.out.delete_to, upto)

    def drop_trailing(self) -> None:
        """Deletes all entries that the snapshot contains, so that a new server has to install it."""
        log = self.state.log
        out = self.state.out
        out.delete_to = max(out.delete_to, log.compact(log.snapshot_index, log.snapshot_term, 0))

    def leader_died(self, address: str, now: float) -> None:
        """Starts an election soon, because the process of the leader at `address` has certainly ended.

        The election is marked as a leadership transfer. Voters that have not noticed the end yet then know
        that no leader objects. If the caller is wrong, this does no harm: it influences only when an election
        begins, and not who can win it.
        """
        state = self.state
        if state.role is not Role.FOLLOWER or self._installing or not self._may_campaign():
            return
        if state.leader is None or state.leader[1] != address:
            return
        state.set_leader(None)
        self._orphaned = True
        # Candidates start one after the other, by id. Two at the same time would both lose, and wait a
        # timeout
        left = sorted(s.id for s in voters(state.members.latest) if s.address != address)
        rank = left.index(state.local_id) if state.local_id in left else len(left)
        spread = state.config.heartbeat_timeout_s * ORPHANED_FRACTION
        state.election_at = now + spread * (rank + state.rng.uniform(0, 0.3))

    # -- responses, time and durability

    def response(self, rid: int, response: RaftResponse | None, now: float) -> None:
        """Handles the response to a `Send`. A response with an impossible term counts as none."""
        if (
            response is not None
            and not isinstance(response, TimeoutNowResponse)
            and not self._is_possible(response.term)
        ):
            self.failed(rid, now)
            return
        if self._leadership is not None:
            self._leadership.response(rid, response, now)
        elif response is not None:
            if self._pre_vote is not None and (term := self._pre_vote.response(rid, response)):
                self._step_down(term, now)
            if self._candidacy is not None and isinstance(response, RequestVoteResponse):
                voter = self._candidacy.calls.pop(rid, None)
                if voter is not None and response.term > self.state.term:
                    self._step_down(response.term, now)
                elif voter is not None and response.granted:
                    self._candidacy.votes.add(voter)
        self._settle(now)

    def failed(self, rid: int, now: float) -> None:
        """Reports that a `Send` could not be delivered, or was not answered in time."""
        if self._leadership is not None:
            self._leadership.failed(rid, now)
            self._settle(now)
        elif self._pre_vote is not None:
            self._pre_vote.failed(rid)
            self._settle(now)

    def snapshot_sent(self, rid: int, term: int, success: bool, index: int, now: float) -> None:
        """Handles the response to a snapshot that was sent. It contained everything up to `index`."""
        if not self._is_possible(term):
            self.failed(rid, now)
        elif self._leadership is not None:
            self._leadership.snapshot_sent(rid, term, success, index, now)
            self._settle(now)

    def persisted(self, seq: int, now: float) -> None:
        """Reports that the output `seq` and all earlier ones are durable."""
        durable = self.state.synced(seq)
        candidacy = self._candidacy
        if candidacy is not None and seq >= candidacy.seq:
            candidacy.votes.add(self.state.local_id)
        if self._leadership is not None:
            self._leadership.synced(durable)
        self._settle(now)

    def disk_filled(self, now: float) -> None:
        """Reports that a write waits for space. A sole voter then leads anyway, so that it can serve reads.

        No other server can be elected without its log, so all its durable entries are committed. After a
        crash it would use the same term again, so it sends nothing until its vote is durable.
        """
        state = self.state
        if not self.is_sole_voter or state.members.latest_index > state.log.durable_index:
            return
        if (candidacy := self._candidacy) is not None:
            state.hold_sends_seq = candidacy.seq
            candidacy.votes.add(state.local_id)
            self._settle(now)
        if self._leadership is not None and state.log.durable_index > state.commit_index:
            state.commit(state.log.durable_index)

    def get_timer(self) -> float | None:
        """Returns when `handle_timer` must be called; None if only an input can change anything."""
        if self._leadership is not None:
            return self._leadership.deadline()
        if self._pre_vote is None:
            return self._election_at()
        deadlines = (self._election_at(), self._pre_vote.deadline())
        return min((at for at in deadlines if at is not None), default=None)

    def _election_at(self) -> float | None:
        """Returns when the next attempt to be elected begins; None if there is no reason for one."""
        return None if self._installing else self.state.election_at

    def handle_timer(self, now: float, *, can_persist: bool = True) -> None:
        """Does the work that is due at `get_timer()`.

        A server that cannot persist its own vote starts no election, but still forgets a silent leader.
        """
        if self._leadership is not None:
            self._leadership.tick(now)
            self._settle(now)
            return
        if not can_persist:
            self._pre_vote = None
        if self._pre_vote is not None:
            self._pre_vote.tick(now)
        at = self._election_at()
        if at is not None and now >= at:
            if not (can_persist and self._may_campaign()):
                retry_at = now + self.state.config.election_timeout_s
                self.state.election_at = retry_at if self.abstains() or not can_persist else None
                self.state.set_leader(None)
                self._pre_vote = None
            elif self.state.config.pre_vote:
                self._start_pre_vote(now, late_s=now - at)
            else:
                self._campaign(now, transfer=self._orphaned)
        self._settle(now)

    def take_output(self) -> RaftOutput | None:
        """Returns this step's output; None if there is nothing to do."""
        return self.state.take_output()

    # -- transitions

    def _may_campaign(self) -> bool:
        members = self.state.members
        log = self.state.log
        if members.latest_index == 0 or (log.last_term, log.last_index) < self.state.vote_position:
            return False
        stable = members.latest_index == members.committed_index
        return not self.abstains() and (not stable or has_vote(members.latest, self.state.local_id))

    def _campaign(self, now: float, *, transfer: bool = False) -> None:
        state = self.state
        term = state.term + 1
        timeout = state.config.election_timeout_s
        state.election_at = now + state.rng.uniform(timeout, 2 * timeout)
        self._candidacy = candidacy = _Candidacy(state.out.seq)
        self._orphaned = False
        self._pre_vote = None
        if has_vote(state.members.latest, state.local_id):
            state.set_hard(HardState(term, term, state.candidate_name))
        else:
            state.set_term(term)
        state.set_role(Role.CANDIDATE)
        request = RequestVoteRequest(
            term=term,
            candidate=state.candidate_name,
            last_log_index=state.log.last_index,
            last_log_term=state.log.last_term,
            leadership_transfer=transfer,
        )
        for server in voters(state.members.latest):
            if server.id != state.local_id:
                rid = state.send(server, request, SendMode.DIRECT, durable=True)
                candidacy.calls[rid] = server.id

    def _enter_candidacy(self) -> None:
        """Becomes a candidate. `set_role` reports only the first attempt, so the others are reported here."""
        state = self.state
        if state.role is Role.CANDIDATE:
            state.out.events.append(RoleChanged(Role.CANDIDATE, state.term))
        state.set_role(Role.CANDIDATE)

    def _start_pre_vote(self, now: float, late_s: float) -> None:
        """Begins a round of pre-votes. `_settle` begins the election if they are won."""
        state = self.state
        last = self._pre_vote
        timeout = state.config.election_timeout_s
        state.election_at = now + state.rng.uniform(timeout, 2 * timeout)
        self._enter_candidacy()
        if (
            last is not None and not last.majority_responded
        ) or late_s > state.config.heartbeat_timeout_s:
            self._rounds_to_be_found = ROUNDS_TO_BE_FOUND  # cut off, or this process was suspended
        elif self._rounds_to_be_found:
            self._rounds_to_be_found -= 1
        presuming = not self._rounds_to_be_found
        self._pre_vote = PreVote(state, now, presuming=presuming, leader_gone=self._orphaned)
        self._orphaned = False

    def _step_down(self, term: int, now: float) -> None:
        leadership, self._leadership = self._leadership, None
        self._candidacy = self._pre_vote = None
        follower.become_follower(self.state, term, now)
        if leadership is not None:
            leadership.stepped_down()

    def _settle(self, now: float) -> None:
        """Applies the consequences of a step: an election was won, entries committed, leadership lost."""
        if self._pre_vote is not None and self._pre_vote.won:
            self._campaign(now, transfer=self._pre_vote.leader_gone)
        state = self.state
        candidacy = self._candidacy
        if candidacy is not None:
            latest = state.members.latest
            electors = {server.id for server in voters(latest)}
            if len(candidacy.votes & electors) >= quorum(latest):
                self._candidacy = self._pre_vote = None
                state.set_role(Role.LEADER)
                state.set_leader((state.local_id, state.local_address))
                self._leadership = Leadership(state, now)
                self._leadership.synced(state.log.durable_index)
        leadership = self._leadership
        if leadership is not None:
            if not leadership.deposed:
                leadership.commit(now)
            if leadership.deposed:
                self._step_down(leadership.known_term, now)
