"""The state that all roles share. Every change of term, vote, log or role happens in this file."""

from collections import deque
from collections.abc import Sequence
from math import inf

from proconsul.raft.core.membership import RaftMembership
from proconsul.raft.core.types import (
    Config,
    Diverged,
    HardState,
    LeaderChanged,
    RaftOutput,
    Reply,
    Role,
    RoleChanged,
    Send,
    SendMode,
    SnapshotMeta,
)
from proconsul.wire.raft import Configuration, Entry, RaftPeer, RaftRequest, RaftResponse
lazy from proconsul.raft.core.log import Log
lazy from proconsul.util.clock import Rng


class RaftState:
    """Term, vote, log, members and role, and the output of the present step."""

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
        self.config = config
        self.rng = rng
        self.local_id = local_id
        self.local_address = local_address
        self.candidate_name = local_address.encode()
        """This server's name in requests. As in hashicorp/raft, it is the address."""
        self.log = log
        self.hard = hard
        self.members = RaftMembership()
        self.role = Role.FOLLOWER
        self.leader: tuple[str, str] | None = None
        self.commit_index = log.snapshot_index
        self.committed_earlier = 0
        """An entry of the log that an earlier run of this server knew to be committed."""
        self.vote_floor = (0, 0)
        """The (term, index) up to which this server may have acknowledged entries that it has lost."""
        self.leader_commit = 0
        """The highest commit index that a leader has sent since the start. Our log may end earlier."""
        self.last_contact: float | None = None
        self.election_at: float | None = None
        self.voted_at = -inf
        """When this process last gave a new vote to another server."""
        self.hold_sends_seq = 0
        """No request leaves before the output with this number is durable; 0 once it is."""
        self.out = RaftOutput(1)
        self._unsynced: deque[list[int]] = deque()
        """[seq, last log index] of outputs that are not durable yet."""
        self._rid = 0
        self._abandoned = (0, 0)
        """(term, index) of the latest snapshot that `abandon_snapshot` gave up."""
        if log.last_index and log.discard_needed():
            self.out.truncate_from = log.first_index
            log.restore(log.snapshot_index, log.snapshot_term)
        if snapshot is not None:
            self.members.restored(snapshot.configuration, snapshot.configuration_index)
        for index in range(max(log.first_index, log.snapshot_index + 1), log.last_index + 1):
            self.members.appended(log.get(index))

    @property
    def term(self) -> int:
        """The current term."""
        return self.hard.term

    def next_rid(self) -> int:
        """Returns a new request number."""
        self._rid += 1
        return self._rid

    def set_term(self, term: int) -> None:
        """Enters a later term, without a vote."""
        self.set_hard(HardState(term, self.hard.vote_term, self.hard.candidate))

    def set_hard(self, hard: HardState) -> None:
        """Changes term or vote. This output makes the change durable."""
        self.hard = self.out.hard_state = hard

    def set_role(self, role: Role) -> None:
        """Changes the role. As in hashicorp/raft, every change forgets the leader."""
        self.set_leader(None)
        if role is not self.role:
            self.role = role
            self.out.events.append(RoleChanged(role, self.term))

    def set_leader(self, leader: tuple[str, str] | None) -> None:
        """Sets the known leader."""
        if leader != self.leader:
            self.leader = leader
            self.out.events.append(LeaderChanged(leader))

    def leader_by_address(self, address: bytes) -> tuple[str, str]:
        """Returns (id, address) for the address in a request. The ID is "" for an unknown server."""
        text = address.decode("utf-8", "replace")
        for server in self.members.latest.servers:
            if server.address == text:
                return (server.id, text)
        return ("", text)

    def heard(self, now: float) -> None:
        """Restarts the election timer, after a valid message from a leader or candidate."""
        self.last_contact = now
        timeout = self.config.heartbeat_timeout_s
        self.election_at = now + self.rng.uniform(timeout, 2 * timeout)

    def abandon_snapshot(self, leader_commit: int) -> None:
        """Empties the log, because its snapshot was restored from outside and never reached a quorum.

        Any leader then sends its whole history. Until that has arrived, this server lacks committed entries
        that it once acknowledged, so it keeps voting by the snapshot's position (`vote_position`). The
        snapshot stays on disk for the same reason, and counts again after a crash (docs/design/consensus.md).
        """
        index = self.log.snapshot_index
        term = self.log.snapshot_term
        self._abandoned = max(self._abandoned, (term, index))
        self.restore(SnapshotMeta(0, 0, Configuration(), 0))
        self.leader_commit = leader_commit
        self.out.events.append(Diverged(index, term))

    @property
    def acknowledged(self) -> tuple[int, int]:
        """The greatest (term, index) that this server remembers having."""
        return max((self.log.last_term, self.log.last_index), self._abandoned)

    @property
    def vote_position(self) -> tuple[int, int]:
        """The (term, index) that a candidate's log must have reached to get this server's vote."""
        return max(self.acknowledged, self.vote_floor)

    def append(self, entries: Sequence[Entry]) -> bool:
        """Appends to the log. Returns True if that changed the members."""
        self.log.append(entries)
        self.out.append.extend(entries)
        before = self.members.latest_index
        for entry in entries:
            self.members.appended(entry)
        return self.members.latest_index != before

    def truncate(self, first: int) -> None:
        """Deletes the entry at `first` and all later ones. Committed entries are never deleted."""
        assert first > self.commit_index, "a committed entry would be deleted"
        out = self.out
        kept = [entry for entry in out.append if entry.index < first]
        if len(kept) == len(out.append) or not kept:
            out.truncate_from = min(out.truncate_from or first, first)
        out.append = kept
        self.log.truncate(first)
        self.members.truncated(first)
        for record in self._unsynced:
            record[1] = min(record[1], first - 1)

    def restore(self, meta: SnapshotMeta) -> None:
        """Replaces the log up to the end of a durable snapshot.

        Later entries stay if they fit, because entries that this server has confirmed must not be lost.
        """
        if self.log.contains(meta.index, meta.term):
            upto = self.log.compact(meta.index, meta.term, self.config.trailing_logs)
            self.out.delete_to = max(self.out.delete_to, upto)
            self.commit_index = meta.index
            self.members.commit(meta.index)
            return
        if self.log.last_index >= self.log.first_index:
            self.out.truncate_from = self.log.first_index
        self.out.append.clear()
        self.committed_earlier = 0
        self.log.restore(meta.index, meta.term)
        self.members.restored(meta.configuration, meta.configuration_index)
        self.commit_index = meta.index
        for record in self._unsynced:
            record[1] = min(record[1], meta.index)

    def commit(self, index: int) -> bool:
        """Advances the commit index. Returns True if that commits a change of members."""
        self.commit_index = self.out.commit_index = index
        return self.members.commit(index)

    def send(
        self,
        server: RaftPeer,
        request: RaftRequest | None,
        channel: SendMode,
        *,
        durable: bool = False,
        covers: int = 0,
    ) -> int:
        """Queues a request. With `durable`, it leaves only after this output is durable."""
        rid = self.next_rid()
        send = Send(rid, server.id, server.address, request, channel, covers)
        (self.out.send_durable if durable or self.hold_sends_seq else self.out.send).append(send)
        return rid

    def reply(
        self,
        token: object,
        response: RaftResponse | None,
        error: str = "",
        *,
        durable: bool = False,
    ) -> None:
        """Queues a response. With `durable`, it leaves only after all earlier changes are durable."""
        reply = Reply(token, response, error)
        wait = durable and (self.out.writes or self._unsynced)
        (self.out.send_durable if wait else self.out.send).append(reply)

    def take_output(self) -> RaftOutput | None:
        """Returns this step's output; None if there is nothing to do."""
        out = self.out
        if out.writes or out.send_durable:
            self._unsynced.append([out.seq, self.log.last_index])
        elif not (out.send or out.commit_index or out.events):
            return None
        self.out = RaftOutput(out.seq + 1)
        return out

    def synced(self, seq: int) -> int:
        """Reports that all outputs up to `seq` are durable. Returns the durable log index."""
        if seq >= self.hold_sends_seq:
            self.hold_sends_seq = 0
        while self._unsynced and self._unsynced[0][0] <= seq:
            self.log.made_durable(self._unsynced.popleft()[1])
        return self.log.durable_index
