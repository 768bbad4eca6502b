"""One term of leadership: proposals, changes of members, the lease, verification, and transfer.

Follows the leader loop of hashicorp/raft 1.1.2, with two differences: no timer runs more often than the
heartbeats, and a single voter needs no timer. `replication` talks to the followers.
"""

from collections.abc import Sequence
from math import inf

from msgspec import Struct

from proconsul.raft.core.membership import ConfigurationChange, changed, has_vote, quorum, voters
from proconsul.raft.core.replication import Replication
from proconsul.raft.core.types import (
    ChangePending,
    ConfigurationError,
    NotLeader,
    RestoreInProgress,
    SendMode,
    SnapshotMeta,
    TransferInProgress,
    Transferred,
    Verified,
)
from proconsul.wire.raft import (
    Entry,
    LogType,
    RaftPeer,
    RaftResponse,
    TimeoutNowRequest,
    encode_configuration,
)
lazy from proconsul.raft.core.state import RaftState


class _Transfer(Struct):
    """A transfer of leadership in progress."""

    token: object
    target: str
    deadline: float
    rid: int = 0
    """The request id of the TimeoutNow, which is sent once the target has all entries."""


class Leadership:
    """Exists from a won election until this server stops leading."""

    def __init__(self, state: RaftState, now: float) -> None:
        self._state = state
        self._replication = Replication(state)
        self._deposed = False
        self._verifying: list[tuple[int, object]] = []
        """(round, token) of the confirmations in progress."""
        self._transfer: _Transfer | None = None
        self._restoring = False
        self._lease_at = inf
        """The lease does not end before this time."""
        self._configure(now)
        self._append([(LogType.NOOP, b"")], now)

    @property
    def deposed(self) -> bool:
        """True if the machine must make this server a follower."""
        return self._deposed or self._replication.later_term > 0

    @property
    def known_term(self) -> int:
        """The latest known term. The next leader's must be higher.

        hashicorp/raft keeps its old term here. A single voter asks nobody for votes. It learns the terms of a
        removed server's elections only from nonvoters, and might otherwise never catch up with them.
        """
        return max(self._state.term, self._replication.later_term)

    # -- calls from this server

    def propose(self, items: Sequence[tuple[LogType, bytes]], now: float) -> int:
        """Appends entries to the log. Returns the index of the first."""
        self._check_open()
        return self._append(items, now)

    def change(
        self, change: ConfigurationChange, server_id: str, address: str, prev_index: int, now: float
    ) -> int:
        """Appends a changed configuration and returns its index. Only one change at a time is allowed."""
        state = self._state
        members = state.members
        self._check_open()
        if (
            members.latest_index != members.committed_index
            or state.commit_index < self._replication.commitment.start_index
        ):
            raise ChangePending
        if prev_index and prev_index != members.latest_index:
            raise ConfigurationError(
                f"Configuration changed since {prev_index} (latest is {members.latest_index})"
            )
        configuration = changed(members.latest, change, server_id, address)
        return self._append([(LogType.CONFIGURATION, encode_configuration(configuration))], now)

    def verify(self, token: object, now: float) -> None:
        """Asks a quorum whether this server still leads. Ends with a `Verified` event."""
        replication = self._replication
        replication.verification += 1
        self._verifying.append((replication.verification, token))
        self._check_verified()
        if self._verifying:
            replication.verify(now)

    def transfer(self, token: object, server_id: str | None, now: float) -> None:
        """Transfers leadership to `server_id`, or to the most current follower. Ends with `Transferred`."""
        state = self._state
        self._check_open()
        others = self._replication.progress.values()
        candidates = [p for p in others if has_vote(state.members.latest, p.server.id)]
        candidates = [p for p in candidates if server_id is None or p.server.id == server_id]
        if not candidates:
            raise ConfigurationError("cannot find peer")
        target = max(candidates, key=lambda progress: progress.match)
        deadline = now + state.config.election_timeout_s
        self._transfer = _Transfer(token, target.server.id, deadline)
        self._advance_transfer()

    def _check_open(self) -> None:
        if self._transfer is not None:
            raise TransferInProgress
        if self._restoring:
            raise RestoreInProgress

    # -- replacing the state by a snapshot

    def begin_restore(self, index: int) -> SnapshotMeta:
        """Stops accepting entries, and returns the index and term under which to store the snapshot.

        The index leaves a gap in the log, so that followers must be sent the snapshot.
        """
        state = self._state
        members = state.members
        self._check_open()
        if members.latest_index != members.committed_index:
            raise ConfigurationError(
                "cannot restore snapshot now, wait until the configuration entry at "
                f"{members.latest_index} has been applied (have applied {members.committed_index})"
            )
        if state.commit_index < (start := self._replication.commitment.start_index):
            # `restored` makes its index the commit index, from which `change` concludes that a quorum
            # has an entry of this term
            raise ConfigurationError(
                f"cannot restore snapshot now, wait until the leader's first entry at {start} is "
                f"committed (have committed {state.commit_index})"
            )
        self._restoring = True
        index = max(state.log.last_index, index) + 1
        return SnapshotMeta(index, state.term, members.latest, members.latest_index)

    def end_restore(self) -> None:
        """Accepts entries again, whether the snapshot was restored or not."""
        self._restoring = False

    def restored(self, meta: SnapshotMeta, now: float) -> int:
        """Continues after the snapshot, which is durable and in the state machine. Returns a noop's index.

        Once that noop is committed, a quorum has the snapshot.
        """
        self._restoring = False
        self._state.restore(meta)
        return self._append([(LogType.NOOP, b"")], now)

    # -- responses

    def synced(self, index: int) -> None:
        """Reports that the local log is durable up to `index`."""
        self._replication.commitment.match(self._state.local_id, index)

    def response(self, rid: int, response: RaftResponse | None, now: float) -> None:
        """Handles a follower's response. None is an empty response, which counts as a failure."""
        if response is None:
            self.failed(rid, now)
            return
        self._replication.response(rid, response, now)
        self._check_verified()
        self._advance_transfer()

    def failed(self, rid: int, now: float) -> None:
        """Handles a request that failed or timed out."""
        transfer = self._transfer
        if transfer is not None and rid == transfer.rid:
            self._end_transfer(f"failed to make TimeoutNow RPC to {transfer.target}")
        else:
            self._replication.failed(rid, now)

    def snapshot_sent(self, rid: int, term: int, success: bool, index: int, now: float) -> None:
        """Handles the result of sending a snapshot up to `index`."""
        self._replication.snapshot_sent(rid, term, success, index, now)
        self._advance_transfer()

    # -- time

    def deadline(self) -> float | None:
        """Returns when `tick` must be called; None if never."""
        at = min(self._replication.deadline(), self._lease_at)
        if self._transfer is not None:
            at = min(at, self._transfer.deadline)
        return None if at == inf else at

    def tick(self, now: float) -> None:
        """Ends an expired lease or transfer, and does replication's due work."""
        if now >= self._lease_at:
            self._lease_at = self._lease_ends()
            if now >= self._lease_at:
                self._deposed = True
                return
        if self._transfer is not None and now >= self._transfer.deadline:
            self._end_transfer("leadership transfer timeout")
        self._replication.tick(now)

    def stepped_down(self) -> None:
        """Aborts everything in progress, because this server is a follower again."""
        self._state.out.events.extend(Verified(token, ok=False) for _, token in self._verifying)
        self._verifying.clear()
        self._end_transfer("")

    def commit(self, now: float) -> None:
        """Advances the commit index to what a quorum has."""
        state = self._state
        index = self._replication.commitment.index
        if (count := index - state.commit_index) <= 0:
            return
        if state.commit(index) and not has_vote(state.members.committed, state.local_id):
            self._deposed = True
            return
        self._replication.committed(count, now)

    # -- inner workings

    def _append(self, items: Sequence[tuple[LogType, bytes]], now: float) -> int:
        state = self._state
        first = state.log.last_index + 1
        entries = [Entry(first + i, state.term, kind, data) for i, (kind, data) in enumerate(items)]
        if state.append(entries):
            self._configure(now)
        self._replication.replicate(now)
        return first

    def _configure(self, now: float) -> None:
        self._replication.configure(now)
        self._lease_at = self._lease_ends()

    def silences_s(self, now: float) -> list[float]:
        """Returns for each other voter how many seconds ago it last answered."""
        state = self._state
        progress = self._replication.progress
        others = [s.id for s in voters(state.members.latest) if s.id != state.local_id]
        return [now - progress[i].last_contact for i in others if i in progress]

    def _lease_ends(self) -> float:
        """Returns when the lease ends unless a quorum answers; infinity if this server is the quorum."""
        state = self._state
        progress = self._replication.progress
        needed = quorum(state.members.latest)
        others: list[RaftPeer] = []
        for server in voters(state.members.latest):
            if server.id == state.local_id:
                needed -= 1
            else:
                others.append(server)
        if needed <= 0:
            return inf
        contacts = sorted((progress[server.id].last_contact for server in others), reverse=True)
        return contacts[needed - 1] + state.config.leader_lease_s

    def _check_verified(self) -> None:
        if not self._verifying:
            return
        state = self._state
        replication = self._replication
        latest = state.members.latest
        acks = sorted(
            (
                replication.verification
                if server.id == state.local_id
                else replication.progress[server.id].verified
                for server in voters(latest)
            ),
            reverse=True,
        )
        confirmed = acks[quorum(latest) - 1]
        done = [token for number, token in self._verifying if number <= confirmed]
        self._verifying = [item for item in self._verifying if item[0] > confirmed]
        state.out.events.extend(Verified(token, ok=True) for token in done)

    def _advance_transfer(self) -> None:
        transfer = self._transfer
        state = self._state
        if transfer is None or transfer.rid:
            return
        progress = self._replication.progress.get(transfer.target)
        if progress is None:
            self._end_transfer("cannot find peer")
        elif progress.match >= state.log.last_index:
            transfer.rid = state.send(progress.server, TimeoutNowRequest(), SendMode.DIRECT)

    def _end_transfer(self, error: str) -> None:
        if self._transfer is not None:
            self._state.out.events.append(Transferred(self._transfer.token, error))
            self._transfer = None


def not_leader(state: RaftState) -> NotLeader:
    """Returns the error for a call that only a leader can answer."""
    return NotLeader(state.leader)
