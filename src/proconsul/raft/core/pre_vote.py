"""Pre-votes: before an election, a server asks whether it would win.

An election raises the term, and a later term deposes the leader. A server that was cut off or suspended must
not cause that when it returns. So it first asks the voters, which changes no term, and begins an election
only if it has `won` that round. Follows `preElectSelf` of hashicorp/raft 1.7 and section 9.6 of Ongaro's
thesis. `follower.request_pre_vote` answers the requests.

We have two extensions. Servers with an older hashicorp/raft, such as those of Consul 1.8, do not know
pre-votes. They get a `liveness_probe` instead, and are called *unaware*. A cluster with a majority of them
must still elect a leader, so they may be presumed to agree. And if the leader's process is known to have
ended, there is nobody to depose, so refusals from voters that have not noticed yet do not count.

A server always grants its own request. With three voters, where a condition is False unless it is named:

    the second voter    the third voter    condition                       won
    grants              anything                                           yes
    refuses             refuses                                            no
    refuses             is silent          `leader_gone`                   yes
    is unaware          is unreachable     `presuming`                     yes
    is unaware          is silent          `presuming`                     once the deadline has passed
    is unaware          refuses            `presuming`                     no
    is unaware          is unaware                                         no

The deadline is a tenth of the heartbeat timeout after the requests were sent. It gives a voter that still
follows a leader the time to refuse.
"""

from proconsul.raft.core.membership import quorum, voters
from proconsul.raft.core.types import SendMode
from proconsul.wire.raft import (
    RaftResponse,
    RequestPreVoteRequest,
    RequestPreVoteResponse,
    RequestVoteRequest,
    RequestVoteResponse,
)
lazy from proconsul.raft.core.state import RaftState

REFUSAL_FRACTION = 0.1
"""A fraction of the heartbeat timeout. Refusals may arrive within this time, before agreement is assumed."""


def liveness_probe(request: RequestPreVoteRequest) -> RequestVoteRequest:
    """Returns the request for a server that does not know pre-votes.

    It has term 0, which is over for every server that ever had a leader. The request therefore deposes
    nobody, and the response never counts as a vote.
    """
    return RequestVoteRequest(0, request.candidate, request.last_log_index, request.last_log_term)


class PreVote:
    """One round of pre-vote requests to all other voters."""

    def __init__(self, state: RaftState, now: float, *, presuming: bool, leader_gone: bool) -> None:
        """Sends the requests to all other voters. Nonvoters are not asked, and do not count.

        `presuming` lets unaware servers count as agreeing. It is False for some rounds after this server was
        cut off or suspended, so that a living leader can find it first. `leader_gone` says that the leader's
        process has ended.
        """
        self._state = state
        self._presuming = presuming
        self.leader_gone = leader_gone
        self.term = state.term + 1
        self._voters: dict[int, str] = {}
        """The voter that got each request."""
        self._granting = {state.local_id}
        self._unaware: set[str] = set()
        """Servers that answered, but do not know pre-votes."""
        self._refusing: set[str] = set()
        request = RequestPreVoteRequest(
            term=self.term,
            candidate=state.candidate_name,
            candidate_id=state.local_id.encode(),
            last_log_index=state.log.last_index,
            last_log_term=state.log.last_term,
        )
        for server in voters(state.members.latest):
            if server.id != state.local_id:
                self._voters[state.send(server, request, SendMode.DIRECT)] = server.id
        self._awaited = set(self._voters.values())
        """Voters that may still refuse."""
        self._refusal_deadline = now + REFUSAL_FRACTION * state.config.heartbeat_timeout_s

    def response(self, rid: int, response: RaftResponse) -> int:
        """Counts a response. Returns the voter's term if it is later than our election's, otherwise 0."""
        voter = self._voters.get(rid)
        if voter is None:
            return 0
        self._awaited.discard(voter)
        match response:
            case RequestPreVoteResponse(granted=True):
                self._granting.add(voter)
            case RequestPreVoteResponse():
                self._refusing.add(voter)
            case RequestVoteResponse():
                self._unaware.add(voter)
            case _:
                return 0
        return response.term if response.term > self.term else 0

    def failed(self, rid: int) -> None:
        """Reports that a voter cannot be reached."""
        self._awaited.discard(self._voters.get(rid, ""))

    def deadline(self) -> float | None:
        """Returns when `tick` must be called; None if it need not be."""
        return self._refusal_deadline if self._awaited else None

    def tick(self, now: float) -> None:
        """Stops waiting for refusals once the deadline has passed."""
        if now >= self._refusal_deadline:
            self._awaited.clear()

    @property
    def majority_responded(self) -> bool:
        """True if a majority has answered, including this server."""
        return self._is_majority(self._granting | self._unaware | self._refusing)

    @property
    def won(self) -> bool:
        """True if an election may begin. That needs one of these:

        - A majority has granted the pre-vote.
        - The leader is gone, and a majority has responded in any way, which shows that we are not cut off.
        - We are `presuming`, and those that grant or are unaware form a majority. Nobody may have refused,
          and each other voter must have responded, have failed, or have missed the deadline.
        """
        if self._is_majority(self._granting) or (self.leader_gone and self.majority_responded):
            return True
        if not self._presuming or self._refusing or self._awaited:
            return False
        return self._is_majority(self._granting | self._unaware)

    def _is_majority(self, servers: set[str]) -> bool:
        latest = self._state.members.latest
        return len(servers & {server.id for server in voters(latest)}) >= quorum(latest)
