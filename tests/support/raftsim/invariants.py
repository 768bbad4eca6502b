"""What must never happen. Every change is checked immediately, and only the changed part.

These are Ongaro's properties (Raft, figure 3). Log matching is checked entry by entry against one global
record, which includes each entry's predecessor. By induction, two logs that share an entry share everything
before it. So the newest committed entry shows whether a leader has all of them.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from proconsul.domain.operator.standing import COPIED, INTACT, Position, StandingReport
from proconsul.raft.core.log import Compacted
from proconsul.raft.core.membership import quorum, voters
from proconsul.raft.core.types import Diverged, RaftOutput, Role, RoleChanged
from proconsul.wire.raft import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    Configuration,
    Entry,
    LogType,
    RaftRequest,
    RaftResponse,
    RequestVoteRequest,
    RequestVoteResponse,
)
lazy from proconsul.server.standing.rules import Proof
lazy from tests.support.raftsim.disk import Image
lazy from tests.support.raftsim.server import SimServer


class Violation(AssertionError):
    """An invariant does not hold. The message names it."""


class KnownLimit(Exception):
    """The run has reached one of the limits in docs/design/consensus.md, so nothing is guaranteed."""


class _Promise(NamedTuple):
    """A vote or an acknowledgement that has counted in a quorum of `configuration`."""

    term: int
    position: Position
    configuration: Configuration


def _require(condition: bool, text: str) -> None:
    if not condition:
        raise Violation(text)


def _has_stored(server: SimServer, index: int, term: int) -> bool:
    """A leader may still count an acknowledgement from a disk that was replaced since."""
    return any(disk.holds(index, term) for disk in (server.disk, *server.lost_disks))


class Invariants:
    """Checks every step of every server, and the disks."""

    def __init__(self) -> None:
        self._servers: dict[str, SimServer] = {}
        self.leaders: dict[int, str] = {}
        self._votes: dict[tuple[int, str], bytes] = {}
        self._entries: dict[tuple[int, int], tuple[LogType, bytes, int]] = {}
        """(index, term) -> (type, data, the predecessor's term)."""
        self._committed: dict[int, int] = {}
        """index -> term."""
        self._commits: list[tuple[int, int, int]] = []
        """(term of the commit, index, term of the entry), all rising. Later leaders must have these."""
        self._digests: dict[tuple[int, int], int] = {}
        """A digest of all entries up to (index, term). Restored snapshots may have any position."""
        self._commit_seen: dict[str, int] = {}
        self._pending_changes: dict[str, list[int]] = {}
        """Configuration entries above each server's commit index."""
        self._promises: dict[str, dict[str, _Promise]] = defaultdict(dict)
        """Each server's last "vote" that elected a leader, and its last "commit"."""
        self._owed: dict[str, dict[str, _Promise]] = {}
        """The same at the time when its disk was last replaced."""
        self.acknowledgements = 0

    @property
    def commit_index(self) -> int:
        """The highest index that was ever committed."""
        return self._commits[-1][1] if self._commits else 0

    # -- steps of a server

    def booted(self, server: SimServer) -> None:
        """Receives a server that has started from its disk."""
        self._servers[server.name] = server
        log = server.core.state.log
        self._commit_seen[server.name] = log.snapshot_index
        self._pending_changes[server.name] = [
            index
            for index in range(log.snapshot_index + 1, log.last_index + 1)
            if log.get(index).type is LogType.CONFIGURATION
        ]

    def output(self, server: SimServer, out: RaftOutput) -> None:
        """Checks an output of a machine before it is executed."""
        for event in out.events:
            if isinstance(event, RoleChanged) and event.role is Role.LEADER:
                self._elected(server, event.term)
            elif isinstance(event, Diverged):
                self._commit_seen[server.name] = 0
        name = server.name
        pending = self._pending_changes[server.name]
        if out.truncate_from:
            # A snapshot that does not match the log replaces it. This may also happen at boot
            commit = self._commit_seen[name]
            restored = server.core.state.log.snapshot_index
            _require(
                out.truncate_from > commit or commit == restored,
                f"{name} deletes its log from {out.truncate_from} on, below its commit index",
            )
            pending[:] = [index for index in pending if index < out.truncate_from]
        if out.append:
            self._appended(server, out.append)
        if out.append or out.truncate_from:
            latest = server.core.state.members.latest_index
            _require(
                latest == pending[-1] if pending else latest <= self._commit_seen[name],
                f"{name} goes by the members of entry {latest}, its log says {pending}",
            )

    def _appended(self, server: SimServer, entries: Sequence[Entry]) -> None:
        state = server.core.state
        prev = self._term_before(server, entries[0])
        for entry in entries:
            facts = (entry.type, entry.data, self._entry_prev(entry) if prev is None else prev)
            known = self._entries.setdefault((entry.index, entry.term), facts)
            _require(
                known == facts,
                f"log matching: {server.name} has another entry {entry.index} of term {entry.term}",
            )
            prev = entry.term
            if entry.type is LogType.CONFIGURATION:
                pending = self._pending_changes[server.name]
                pending.append(entry.index)
                if state.role is Role.LEADER and entry.term == state.term:
                    self._changing(server, pending)

    def _entry_prev(self, entry: Entry) -> int:
        known = self._entries.get((entry.index, entry.term))
        return known[2] if known is not None else 0

    @staticmethod
    def _term_before(server: SimServer, entry: Entry) -> int | None:
        try:
            return server.core.state.log.term(entry.index - 1)
        except Compacted:
            return None

    def _changing(self, server: SimServer, pending: list[int]) -> None:
        commit = self._commit_seen[server.name]
        uncommitted = [index for index in pending if index > commit]
        _require(bool(uncommitted), f"{server.name} appends below its commit index {commit}")
        _require(
            len(uncommitted) <= 1,
            f"{server.name} changes the members at {uncommitted[-1]} while the change at "
            f"{uncommitted[0]} is not committed",
        )
        state = server.core.state
        _require(
            state.log.term(min(commit, state.log.last_index)) == state.term,
            f"{server.name} changes the members before an entry of its term is committed",
        )

    def _elected(self, server: SimServer, term: int) -> None:
        """Checks election safety and leader completeness."""
        name = server.name
        log = server.core.state.log
        other = self.leaders.setdefault(term, name)
        _require(other == name, f"election safety: {other} and {name} lead term {term}")
        latest = server.core.state.members.latest
        for voter in voters(latest):
            if self._votes.get((term, voter.id)) == name.encode():
                self._promises[voter.id]["vote"] = _Promise(term, (0, 0), latest)
        for committed_in, index, entry_term in reversed(self._commits):
            if committed_in < term:
                _require(
                    (index <= log.snapshot_index and entry_term <= log.snapshot_term)
                    or log.contains(index, entry_term),
                    f"leader completeness: {name} leads term {term} without entry {index} of term "
                    f"{entry_term}",
                )
                break

    def committed(self, server: SimServer, commit: int) -> None:
        """Checks a commit up to `commit`: a quorum has the entries, and all servers have the same ones."""
        name = server.name
        state = server.core.state
        for index in range(self._commit_seen[name] + 1, commit + 1):
            term = state.log.term(index)
            known = self._committed.setdefault(index, term)
            _require(
                known == term,
                f"state machine safety: {name} commits entry {index} of term {term}, others one of "
                f"term {known}",
            )
        self._commit_seen[name] = max(commit, self._commit_seen[name])
        pending = self._pending_changes[name]
        while pending and pending[0] <= commit:
            del pending[0]
        if commit > self.commit_index:
            term = state.log.term(commit)
            if state.role is Role.LEADER:
                self._durable(server, commit, term)
                self._irrevocable(server, commit, term)
            self._commits.append((state.term, commit, term))

    def _durable(self, server: SimServer, index: int, term: int) -> None:
        latest = server.core.state.members.latest
        holders = [s.id for s in voters(latest) if _has_stored(self._servers[s.id], index, term)]
        _require(
            len(holders) >= quorum(latest),
            f"durability: {server.name} commits entry {index} of term {term}, which only {holders} "
            "have on disk",
        )
        for holder in holders:
            self._promises[holder]["commit"] = _Promise(term, (term, index), latest)

    def _irrevocable(self, server: SimServer, index: int, term: int) -> None:
        """Checks that no server without the entry could win an election, even if all restarted now."""
        latest = server.core.state.members.latest
        lasts = [self._servers[voter.id].disk.last() for voter in voters(latest)]
        if any(self._servers[voter.id].disk.state != INTACT for voter in voters(latest)):
            return  # Its vote depends on its proof, which `proved` checks.
        for voter, last in zip(voters(latest), lasts, strict=True):
            if not self._servers[voter.id].disk.holds(index, term):
                votes = sum(other <= last for other in lasts)
                _require(
                    votes < quorum(latest),
                    f"leader completeness: {server.name} commits entry {index} of term {term}, but "
                    f"{voter.id} could be elected without it",
                )

    def applied(self, server: SimServer, entry: Entry) -> None:
        """Checks an entry that a server's state machine has applied."""
        known = self._digests.setdefault((entry.index, entry.term), server.digest)
        _require(
            known == server.digest,
            f"state machine safety: {server.name} applied something else up to {entry.index}",
        )

    def restored(self, server: SimServer, image: Image) -> None:
        """Checks a snapshot that has replaced a server's state."""
        index = image.meta.index
        _require(
            self._digests.get((index, image.meta.term)) == image.digest,
            f"state machine safety: {server.name} restores a state nobody had at {index}",
        )
        self._commit_seen[server.name] = index
        pending = self._pending_changes[server.name]
        pending[:] = [i for i in pending if i > index]

    def restored_outside(self, server: SimServer, image: Image) -> None:
        """Receives a snapshot that an operator has restored on a leader, where a new history begins."""
        self._digests[image.meta.index, image.meta.term] = image.digest
        self.restored(server, image)

    def acknowledged(self, server: SimServer, entry: Entry, data: bytes) -> None:
        """Checks a write that is acknowledged to a client."""
        self.acknowledgements += 1
        _require(
            entry.data == data,
            f"{server.name} acknowledges {data!r}, but entry {entry.index} is {entry.data!r}",
        )

    # -- replaced disks

    def loses_disk(self, server: SimServer) -> None:
        """Receives a server whose disk is about to be replaced. Its own candidacies have ended."""
        name = server.name
        self._owed[name] = dict(self._promises[name])
        for (term, voter), candidate in list(self._votes.items()):
            if voter == name == candidate.decode() and self.leaders.get(term) != name:
                del self._votes[term, voter]

    def proved(self, server: SimServer, proof: Proof, reports: Sequence[StandingReport]) -> None:
        """Checks that a proof covers the elections and commits that relied on the server's lost disks.

        Raises `KnownLimit` instead of `Violation` if the latest log among the reports lacks their voters,
        or if a whole quorum of its own voters has old disks.
        """
        best = max(reports, key=lambda report: report.position)
        configurations = best.servers, best.committed_servers
        known = [{row.id for row in rows if row.is_voter} for rows in configurations]
        forgotten = {
            f"{kind} {promise[:2]}": {row.id for row in voters(promise.configuration)}
            for kind, promise in sorted(self._owed.get(server.name, {}).items())
            if proof.term < promise.term or proof.position < promise.position
        }
        text = f"forgotten {' and '.join(forgotten)}: {server.name} has only {proof}"
        copies = known[0] & {report.id for report in reports if report.disk == COPIED}
        is_old_quorum = 2 * len(copies) > len(known[0])
        if any(is_old_quorum or ids not in known for ids in forgotten.values()):
            raise KnownLimit(text)
        _require(not forgotten, text)

    # -- messages

    def requested(self, server: SimServer, request: RaftRequest) -> None:
        """Checks that everything that a request promises is durable before it is sent."""
        name = server.name
        hard = server.disk.hard
        if isinstance(request, RequestVoteRequest):
            _require(hard.term >= request.term, f"{name} asks for votes in a term not yet durable")
            if (hard.vote_term, hard.candidate) == (request.term, request.candidate):
                self._vote(name, request.term, request.candidate, server)
        elif isinstance(request, AppendEntriesRequest):
            leader = self.leaders.get(request.term)
            _require(leader == name, f"{name} sends entries of term {request.term}, not its own")
            _require(hard.term >= request.term, f"{name} leads a term that is not durable")

    def responded(self, server: SimServer, request: RaftRequest, response: RaftResponse) -> None:
        """Checks that everything that a response promises is durable before it is sent."""
        name = server.name
        disk = server.disk
        if isinstance(request, RequestVoteRequest):
            if isinstance(response, RequestVoteResponse) and response.granted:
                self._vote(name, request.term, request.candidate, server)
        elif isinstance(request, AppendEntriesRequest) and not request.is_heartbeat:
            assert isinstance(response, AppendEntriesResponse)
            # A later leader may have replaced the entries in the same write. The effect is the same as if the
            # response had been sent before it
            if response.success and disk.hard.term <= response.term:
                entries = request.entries
                index = request.prev_log_index + len(entries or ())
                term = entries[-1].term if entries else request.prev_log_term
                _require(
                    index == 0 or disk.holds(index, term),
                    f"durability: {name} confirms entry {index} of term {term} before it is durable",
                )

    def _vote(self, name: str, term: int, candidate: bytes, server: SimServer) -> None:
        hard = server.disk.hard
        durable = hard.vote_term == term and hard.candidate == candidate
        _require(
            durable or hard.vote_term > term,
            f"durability: {name} votes for {candidate!r} in term {term} before that is durable",
        )
        if durable:
            first = self._votes.setdefault((term, name), candidate)
            _require(
                first == candidate,
                f"{name} votes for {first!r} and for {candidate!r} in term {term}",
            )
