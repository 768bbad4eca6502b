"""A leader's knowledge about its followers, and which entries a quorum has."""

from enum import Enum, auto

from msgspec import Struct, field

from proconsul.raft.core.membership import voters
from proconsul.wire.raft import Configuration, RaftPeer

BACKOFF_S_MIN = 0.01
BACKOFF_S_MAX = 2.0
"""hashicorp/raft waits up to 10 s, which delays a returning server for no benefit."""


class Flow(Enum):
    """How entries are sent to a follower."""

    PROBE = auto()
    """One AppendEntries at a time, to find where the logs agree."""
    PIPELINE = auto()
    """The logs agree, so many are sent without waiting."""
    SNAPSHOT = auto()
    """The log no longer has the entries that the follower needs, so it gets a snapshot."""


class FollowerProgress(Struct):
    """One follower during one term of leadership. Invariant: `match < next`."""

    server: RaftPeer
    next: int
    last_contact: float
    heartbeat_at: float
    match: int = 0
    """The follower's log agrees with ours up to this index."""
    flow: Flow = Flow.PROBE
    epoch: int = 0
    """Responses from an earlier epoch no longer say anything about the follower's log."""
    inflight: int = 0
    heartbeats: int = 0
    """Heartbeats that await a response."""
    failures: int = 0
    refusals: int = 0
    """How many appends the follower refused since `match` last grew."""
    retry_at: float = 0.0
    commit_sent: int = 0
    commit_at: float | None = None
    """When the follower must learn the commit index, unless an append tells it earlier."""
    verified: int = 0
    """The latest verification that this follower has confirmed."""
    stop_at: int | None = None
    """The follower was removed. It gets entries up to this index and is then forgotten."""
    features: int | None = None
    """The features in its last response. None after a failure, since it may restart as another release."""

    @property
    def is_unreached(self) -> bool:
        """True if the last request got no response, and the follower has not accepted an append yet."""
        return self.failures > 0 and not self.match and not self.refusals

    def last_to_send(self, last_index: int) -> int:
        """Returns the last entry that the follower may get from a log that ends at `last_index`.

        A removed server gets no entries after its removal. Its log then ends before any later snapshot.
        """
        return last_index if self.stop_at is None else min(last_index, self.stop_at)

    def restart(self, next_index: int) -> None:
        """Starts probing again from `next_index`."""
        self.epoch += 1
        self.flow = Flow.PROBE
        self.next = max(next_index, 1)
        self.inflight = 0
        self.commit_sent = 0

    def probe(self) -> None:
        """Starts probing again, but not earlier than necessary, because that could cause a large snapshot."""
        self.features = None
        self.restart(self.match + 1 if self.flow is Flow.PIPELINE else self.next)

    def failed(self, now: float) -> float:
        """Counts a failure. Returns the time of the next attempt, after 10 ms that double up to 2 s."""
        self.failures += 1
        delay = BACKOFF_S_MIN * (1 << min(max(self.failures - 2, 0), 10))
        self.retry_at = now + min(delay, BACKOFF_S_MAX)
        return self.retry_at


class Commitment(Struct):
    """Finds the index that a quorum has. `start_index` is the first index of the leader's term.

    Entries of earlier terms are committed only together with one of the leader's own (Raft 5.4.2).
    """

    start_index: int
    matches: dict[str, int] = field(default_factory=dict)
    index: int = 0

    def configure(self, configuration: Configuration) -> None:
        """Sets the voters to count."""
        self.matches = {s.id: self.matches.get(s.id, 0) for s in voters(configuration)}
        self._recalculate()

    def match(self, server_id: str, index: int) -> None:
        """Reports that a server has the log durably up to `index`. Nonvoters are ignored."""
        if index > self.matches.get(server_id, index):
            self.matches[server_id] = index
            self._recalculate()

    def _recalculate(self) -> None:
        if self.matches:
            held = sorted(self.matches.values())[(len(self.matches) - 1) // 2]
            if held >= self.start_index:
                self.index = max(self.index, held)
