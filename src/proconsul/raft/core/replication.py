"""Sends the log to the followers and handles their responses, on a leader.

Follows `replication.go` of hashicorp/raft 1.1.2, with two differences: the local disk and the followers are
written at the same time, and a heartbeat to an idle follower carries the commit index.

One extension is our own. A stopped server may return as an older release, and would halt at a missed
entry that it cannot apply. So each response names the follower's features. If an entry needs a feature that
the follower lacks, the leader sends a snapshot that contains its effect instead.
"""

from itertools import takewhile
from math import inf

from msgspec import Struct

from proconsul.raft.core.log import Compacted
from proconsul.raft.core.membership import voters
from proconsul.raft.core.progress import Commitment, Flow, FollowerProgress
from proconsul.raft.core.types import SendMode
from proconsul.wire.raft import AppendEntriesRequest, AppendEntriesResponse, Entry, RaftResponse
lazy from proconsul.raft.core.state import RaftState

REFUSALS_MAX = 4
"""A follower that refused this many appends gets a snapshot, if there is one that goes beyond its log."""
HEARTBEATS_MAX = 3
"""Heartbeats to one follower that await a response: the timer's, and those for verifications."""

# After a commit of at least `BUSY_ENTRIES_MIN` entries, the commit timeout is multiplied by `BUSY_FACTOR`.
# The leader is busy, so its next AppendEntries will probably carry the commit index anyway.
BUSY_ENTRIES_MIN = 5
BUSY_FACTOR = 3

SILENCE_S = 0.1875
"""The longest time without a message to an idle follower. It does not depend on the heartbeat timeout.

Autopilot, in proconsul and in Consul, considers a server unhealthy if it has not heard from its leader for
200 ms, regardless of `raft_multiplier`. hashicorp/raft sends empty appends every 50 to 100 ms
(`CommitTimeout`). Such messages are most of an idle server's work, so this time is as long as possible. It
is 3/16, whose multiples are exact as floats.
"""


def next_heartbeats(now: float) -> float:
    """Returns when an idle leader next contacts its followers. It wakes up once for all of them."""
    return (now // SILENCE_S + 1) * SILENCE_S


class _Call(Struct, frozen=True):
    """A request that awaits its response. `request` is None for a snapshot."""

    progress: FollowerProgress
    epoch: int
    append: bool
    request: AppendEntriesRequest | None
    verification: int


class Replication:
    """All followers during one term of leadership."""

    def __init__(self, state: RaftState) -> None:
        self._state = state
        self.later_term = 0
        """A later term that a follower reported, or 0."""
        self.commitment = Commitment(state.log.last_index + 1)
        self.progress: dict[str, FollowerProgress] = {}
        """Every other server in the latest configuration, by ID."""
        self.verification = 0
        """The latest round of verifying leadership. Requests that are sent from now on confirm it."""
        self._leaving: list[FollowerProgress] = []
        self._everyone: tuple[FollowerProgress, ...] = ()
        self._calls: dict[int, _Call] = {}

    def configure(self, now: float) -> None:
        """Starts and stops replication, and sets the voters, according to the latest configuration."""
        state = self._state
        self.commitment.configure(state.members.latest)
        last = state.log.last_index
        wanted = {s.id: s for s in state.members.latest.servers if s.id != state.local_id}
        for server_id in [i for i in self.progress if i not in wanted]:
            leaving = self.progress.pop(server_id)
            leaving.stop_at = last
            leaving.commit_at = None
            if not leaving.failures:
                self._leaving.append(leaving)
        for server_id, server in wanted.items():
            progress = self.progress.get(server_id)
            if progress is None:
                self.progress[server_id] = FollowerProgress(server, last + 1, now, now)
            elif progress.server != server:
                moved = progress.server.address != server.address
                progress.server = server
                if moved:
                    progress.probe()
        self._everyone = (*self.progress.values(), *self._leaving)

    def replicate(self, now: float) -> None:
        """Sends new entries to all followers."""
        for progress in self._everyone:
            self._replicate(progress, now)

    def verify(self, now: float) -> None:
        """Asks all followers whether this server still leads."""
        for progress in self.progress.values():
            self._heartbeat(progress, now)

    def committed(self, count: int, now: float) -> None:
        """Plans to tell the followers that `count` more entries are committed."""
        state = self._state
        delay_s = state.config.commit_timeout_s * (BUSY_FACTOR if count >= BUSY_ENTRIES_MIN else 1)
        for progress in self.progress.values():
            if progress.commit_sent < state.commit_index and progress.commit_at is None:
                progress.commit_at = now + delay_s

    # -- responses

    def response(self, rid: int, response: RaftResponse | None, now: float) -> None:
        """Handles a follower's response. None is an empty response, which counts as a failure."""
        call = self._calls.get(rid)
        if response is None or call is None:
            self.failed(rid, now)
            return
        del self._calls[rid]
        progress = call.progress
        if not isinstance(response, AppendEntriesResponse):
            return
        assert isinstance(call.request, AppendEntriesRequest)
        if response.term > call.request.term:
            self.later_term = max(self.later_term, response.term)
            return
        progress.last_contact = now
        progress.features = response.features
        if response.success:
            progress.verified = max(progress.verified, call.verification)
        if not call.append:
            progress.heartbeats -= 1
            if progress.failures and not progress.refusals:
                progress.retry_at = min(progress.retry_at, now)
        elif call.epoch == progress.epoch:
            progress.inflight -= 1
            self._appended(progress, call.request, response, now)
        self._replicate(progress, now)

    def _appended(
        self,
        progress: FollowerProgress,
        request: AppendEntriesRequest,
        response: AppendEntriesResponse,
        now: float,
    ) -> None:
        prev = request.prev_log_index
        if response.success:
            progress.failures = 0
            self._matched(progress, prev + len(request.entries or ()))
            progress.flow = Flow.PIPELINE
            return
        retry_from = min(prev, response.last_log + 1)
        if response.no_retry_backoff:
            progress.restart(retry_from)
            progress.failures = 0
            return
        progress.restart(max(retry_from, progress.match + 1))
        progress.refusals += 1
        progress.failures = max(progress.failures, progress.refusals)
        progress.failed(now)
        if progress.refusals >= REFUSALS_MAX and self._state.log.snapshot_index > progress.match:
            # It may be a Consul server whose restored snapshot reached no quorum. Only a snapshot repairs it
            self._send_snapshot(progress)

    def _matched(self, progress: FollowerProgress, index: int) -> None:
        if index > progress.match:
            progress.match = index
            progress.refusals = 0
        progress.next = max(progress.next, index + 1)
        self.commitment.match(progress.server.id, index)
        if progress.stop_at is not None and index >= progress.stop_at:
            self._forget(progress)

    def failed(self, rid: int, now: float) -> None:
        """Handles a request that failed or timed out."""
        call = self._calls.pop(rid, None)
        if call is None:
            return
        progress = call.progress
        if progress.stop_at is not None:
            self._forget(progress)
            return
        if not call.append:
            progress.heartbeats -= 1
            if progress.inflight == 0 and progress.flow is not Flow.SNAPSHOT:
                # The follower probably restarted and forgot the commit index, so probe again.
                progress.probe()
                progress.heartbeat_at = max(progress.heartbeat_at, progress.failed(now))
        elif call.epoch == progress.epoch:
            progress.probe()
            progress.failed(now)

    def snapshot_sent(self, rid: int, term: int, success: bool, index: int, now: float) -> None:
        """Handles the result of sending a snapshot up to `index`."""
        call = self._calls.pop(rid, None)
        if call is None:
            return
        progress = call.progress
        if term > self._state.term:
            self.later_term = max(self.later_term, term)
            return
        progress.last_contact = now
        if call.epoch != progress.epoch:
            return
        # A snapshot that ends after our log is being restored, and is not our state yet
        success = success and index <= self._state.log.last_index
        progress.restart(index + 1 if success else progress.next)
        if success:
            progress.failures = 0
            self._matched(progress, index)
        else:
            progress.failed(now)
        self._replicate(progress, now)

    # -- time

    def deadline(self) -> float:
        """Returns when `tick` must be called; infinity if never."""
        inflight_max = self._state.config.inflight_max
        at = inf
        for progress in self._everyone:
            # Removed followers get no heartbeats.
            if progress.heartbeat_at < at and progress.stop_at is None:
                at = progress.heartbeat_at
            # Ignore what `tick` cannot act on: while requests await responses, those come first.
            if progress.flow is Flow.PIPELINE:
                if progress.commit_at is not None and progress.inflight < inflight_max:
                    at = min(at, progress.commit_at)
            elif progress.flow is Flow.PROBE and progress.inflight == 0:
                at = min(at, progress.retry_at)
        return at

    def tick(self, now: float) -> None:
        """Sends due heartbeats, retries and commit indexes."""
        self.replicate(now)
        for progress in self.progress.values():
            if now < progress.heartbeat_at:
                continue
            self._plan_heartbeat(progress, now)
            if progress.flow is Flow.PIPELINE and progress.inflight == 0:
                self._send_append(progress)
            elif progress.heartbeats == 0 or progress.inflight == 0:
                self._heartbeat(progress, now)

    # -- inner workings

    def _replicate(self, progress: FollowerProgress, now: float) -> None:
        """Sends the entries that the follower lacks, as far as its flow allows."""
        state = self._state
        if progress.stop_at is not None and progress.match >= progress.stop_at:
            return
        while now >= progress.retry_at or not progress.failures:
            if progress.flow is Flow.SNAPSHOT or progress.inflight >= state.config.inflight_max:
                return
            if progress.flow is Flow.PROBE:
                if progress.inflight:
                    return
            elif not self._has_entries_for(progress) and (
                progress.commit_at is None or now < progress.commit_at
            ):
                return
            if not self._send_append(progress):
                return

    def _has_entries_for(self, progress: FollowerProgress) -> bool:
        """Returns False if the follower has all entries, or its next one must be committed without it."""
        state = self._state
        if progress.next > progress.last_to_send(state.log.last_index):
            return False
        if progress.features == state.config.features or progress.next <= state.commit_index:
            return True
        return not self._withholds(progress, state.log.get(progress.next))

    def _withholds(self, progress: FollowerProgress, entry: Entry) -> bool:
        """Returns True if the entry must not be sent to this follower, which may be unable to apply it.

            the follower's features   the entry                                result
            include the needed ones   any                                      send it
            are unknown               any that needs one                       wait for a response
            lack one                  is committed                             send a snapshot instead
            lack one                  can be committed by the other voters     wait until it is
            lack one                  needs such a follower for its quorum     send it

        In the last case, the follower halts and logs the remedy. Withholding the entry would instead block
        all later commits, without an error that says why.
        """
        state = self._state
        if not (needed := state.config.features_needed(entry.data)):
            return False
        if progress.features is not None and not needed & ~progress.features:
            return False
        if progress.features is None or entry.index <= state.commit_index:
            return True
        ids = {server.id for server in voters(state.members.latest)}
        unable = [
            other
            for server_id, other in self.progress.items()
            if server_id in ids
            and (other.failures if other.features is None else needed & ~other.features)
        ]
        return 2 * len(unable) < len(ids)

    def _send_append(self, progress: FollowerProgress) -> bool:
        """Sends one AppendEntries from `next` on. Returns False if it started a snapshot instead."""
        state = self._state
        log = state.log
        config = state.config
        last = progress.last_to_send(log.last_index)
        prev = min(progress.next, last + 1) - 1
        # An unreachable server gets one entry, because reading a batch for each failed attempt is costly.
        count_max = 1 if progress.is_unreached else config.append_entries_max
        try:
            prev_term = log.term(prev)
            entries = log.slice(prev + 1, last, count_max, config.append_bytes_max)
        except Compacted:
            self._send_snapshot(progress)
            return False
        if entries and progress.features != config.features:
            first = entries[0].index
            entries = tuple(takewhile(lambda entry: not self._withholds(progress, entry), entries))
            if not entries and progress.features is not None and first <= state.commit_index:
                self._send_snapshot(progress, covers=first)
                return False
        request = AppendEntriesRequest(
            state.term, state.candidate_name, prev, prev_term, entries, state.commit_index
        )
        rid = state.send(progress.server, request, SendMode.PIPELINE)
        self._calls[rid] = _Call(progress, progress.epoch, True, request, self.verification)
        progress.inflight += 1
        if progress.flow is Flow.PIPELINE:
            progress.next = prev + 1 + len(entries)
        progress.commit_sent = state.commit_index
        progress.commit_at = None
        return True

    def _send_snapshot(self, progress: FollowerProgress, covers: int = 0) -> None:
        # Ignore responses to earlier requests, because each of them could start another snapshot
        progress.restart(progress.next)
        progress.flow = Flow.SNAPSHOT
        progress.commit_at = None
        rid = self._state.send(progress.server, None, SendMode.SNAPSHOT, covers=covers)
        self._calls[rid] = _Call(progress, progress.epoch, True, None, 0)

    def _heartbeat(self, progress: FollowerProgress, now: float) -> None:
        if progress.heartbeats >= HEARTBEATS_MAX:
            return
        state = self._state
        request = AppendEntriesRequest(state.term, state.candidate_name)
        rid = state.send(progress.server, request, SendMode.DIRECT)
        self._calls[rid] = _Call(progress, progress.epoch, False, request, self.verification)
        progress.heartbeats += 1
        self._plan_heartbeat(progress, now)

    def _plan_heartbeat(self, progress: FollowerProgress, now: float) -> None:
        interval = self._state.config.heartbeat_timeout_s / 10
        by_timeout = now + self._state.rng.uniform(interval, 2 * interval)
        progress.heartbeat_at = min(by_timeout, next_heartbeats(now))

    def _forget(self, progress: FollowerProgress) -> None:
        self._leaving = [other for other in self._leaving if other is not progress]
        self._everyone = (*self.progress.values(), *self._leaving)
        self._calls = {rid: c for rid, c in self._calls.items() if c.progress is not progress}
