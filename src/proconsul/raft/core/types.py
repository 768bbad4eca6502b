"""Inputs and outputs of the Raft machine.

Each step produces one `RaftOutput`, which says what must be durable before which messages may leave. It is
modelled on etcd-io/raft's `Ready`.
"""

from collections.abc import Callable
from enum import Enum

from msgspec import Struct, field

from proconsul.settings.raft import RaftSection
from proconsul.util.errors import ProconsulError
lazy from proconsul.wire.raft import Configuration, Entry, RaftRequest, RaftResponse

REFETCH = (
    "move the raft directory away and keep it, to let this server fetch its state from the other servers."
    " If they have no leader, first read docs/how-to/runbooks/damaged-data.md"
)
"""The remedy for a log that cannot be used."""


class RaftError(ProconsulError):
    """Base of Raft's errors. Clients see some of the messages, which are those of hashicorp/raft."""


class NotLeader(RaftError):
    """This server cannot answer the call. `leader` is the (id, address) of the leader, if known."""

    def __init__(self, leader: tuple[str, str] | None = None) -> None:
        super().__init__("node is not the leader")
        self.leader = leader


class LeadershipLost(RaftError):
    """Leadership was lost during the call, so it may or may not take effect."""

    def __init__(self) -> None:
        super().__init__("leadership lost while committing log")


class TransferInProgress(RaftError):
    """Leadership is being transferred. Try again."""

    def __init__(self) -> None:
        super().__init__("leadership transfer in progress")


class RestoreInProgress(RaftError):
    """The state is being replaced by a restored snapshot. Try again."""

    def __init__(self) -> None:
        super().__init__("snapshot restore in progress")


class ConfigurationError(RaftError):
    """The change of members or the bootstrap is not allowed."""


class ChangePending(ConfigurationError):
    """The last change of members, or the leader's first entry, is not committed yet. Try again."""

    def __init__(self) -> None:
        super().__init__("a configuration change is in progress")


def _no_features(_data: bytes) -> int:
    return 0


class Config(Struct, frozen=True):
    """Timeouts and sizes. The defaults are Consul's with `raft_multiplier` 1."""

    heartbeat_timeout_s: float = RaftSection().heartbeat_timeout_s
    """A follower that hears nothing for this long (up to twice) becomes a candidate."""
    election_timeout_s: float = RaftSection().election_timeout_s
    """A candidate that does not win within this time (up to twice) starts again."""
    leader_lease_s: float = RaftSection().leader_lease_timeout_s
    """A leader that does not reach a quorum for this long stops leading."""
    commit_timeout_s: float = 0.01
    """Without further writes, a follower learns of a commit after this time, or a multiple of it after a
    large commit. Stale reads wait for it."""
    append_entries_max: int = 64
    append_bytes_max: int = 1 << 20
    """The limit for one AppendEntries, which always contains at least one entry."""
    inflight_max: int = 64
    """How many AppendEntries to one follower may await their responses."""
    snapshot_threshold: int = RaftSection().snapshot_threshold
    """A snapshot is taken after this many new entries."""
    snapshot_interval_s: float = RaftSection().snapshot_interval_s
    """How often that number is checked (up to twice as long)."""
    trailing_logs: int = RaftSection().trailing_logs
    """Entries that are kept after a snapshot, so that slow followers do not need it."""
    pre_vote: bool = True
    """Ask the voters before an election. Otherwise, a server that returns may depose the leader."""
    features: int = 0
    """A bit for each type of command that this server can apply, but Consul or an older release cannot."""
    features_needed: Callable[[bytes], int] = _no_features
    """Returns those bits for an entry's data. A follower that lacks one gets a snapshot in its place."""

    def __post_init__(self) -> None:
        if not 0.005 <= self.leader_lease_s <= self.heartbeat_timeout_s <= self.election_timeout_s:
            raise ConfigurationError(
                "raft timings must be 5 ms <= leader lease <= heartbeat timeout <= election timeout"
            )


class Role(Enum):
    """The three roles, with hashicorp/raft's names."""

    FOLLOWER = "Follower"
    CANDIDATE = "Candidate"
    LEADER = "Leader"


class HardState(Struct, frozen=True):
    """What must survive a crash in addition to the log. `candidate` got our vote in `vote_term`."""

    term: int = 0
    vote_term: int = 0
    candidate: bytes = b""


class SnapshotMeta(Struct, frozen=True):
    """The last index and term in a snapshot, and the members at that point."""

    index: int
    term: int
    configuration: "Configuration"  # noqa: UP037 - the import stays lazy
    configuration_index: int


class SendMode(Enum):
    """How a request is sent. PIPELINE keeps the order, and DIRECT requests overtake others."""

    PIPELINE = 0
    DIRECT = 1
    SNAPSHOT = 2


class Send(Struct, frozen=True):
    """A request to a server. Report its result with `response(rid, ...)` or `failed(rid, ...)`.

    On the SNAPSHOT channel, `request` is None. The driver sends its latest snapshot, or a new one if that
    ends before the committed index `covers`, and reports the result with `snapshot_sent`.
    """

    rid: int
    server_id: str
    address: str
    request: "RaftRequest | None"  # noqa: UP037 - the import stays lazy
    channel: SendMode
    covers: int = 0


class Reply(Struct, frozen=True):
    """The response to a request from another server, which was handed in with this token."""

    token: object
    response: "RaftResponse | None"  # noqa: UP037 - the import stays lazy
    error: str = ""


class Verified(Struct, frozen=True):
    """The end of `verify`. `ok` is True if this server still leads."""

    token: object
    ok: bool


class Transferred(Struct, frozen=True):
    """The end of `transfer`. `error` is empty on success."""

    token: object
    error: str = ""


class RoleChanged(Struct, frozen=True):
    """This server's role changed, or it is a candidate again.

    When leadership is lost, the outcome of open proposals is unknown.
    """

    role: Role
    term: int


class LeaderChanged(Struct, frozen=True):
    """The leader that this server knows, as (id, address); None if unknown."""

    leader: tuple[str, str] | None


class Diverged(Struct, frozen=True):
    """A leader's log shows that our snapshot up to `index` of `term` belongs to a different history.

    It was restored from outside and never reached a quorum. The log is now empty. The state machine must
    start again from nothing, and the snapshot must stay on disk.
    """

    index: int
    term: int


class Forked(Struct, frozen=True):
    """A leader has another entry at `index`, where ours was committed. The log is unchanged.

    That leader was elected by servers whose disks had forgotten the entry (docs/design/consensus.md).
    """

    index: int


type RaftEvent = Verified | Transferred | RoleChanged | LeaderChanged | Diverged | Forked


class RaftOutput(Struct):
    """The results of one step. Handle them in this order:

    1. `send` may leave immediately, at the same time as step 2.
    2. Make these changes durable, in this order and as one unit: `hard_state`, `truncate_from` (delete the
       entries from there on), `append`, `delete_to` (delete the entries up to there). Outputs must become
       durable in order, and several may share one sync.
    3. Then `send_durable` may leave. Call `persisted(seq)`.

    Entries up to `commit_index` may be applied immediately, because a quorum has them. The step that ends
    leadership may also commit entries of the next leader. Check the term before you report a proposal as
    successful.
    """

    seq: int
    hard_state: HardState | None = None
    truncate_from: int = 0
    append: "list[Entry]" = field(default_factory=list)  # noqa: UP037 - the import stays lazy
    delete_to: int = 0
    send: list[Send | Reply] = field(default_factory=list)
    send_durable: list[Send | Reply] = field(default_factory=list)
    commit_index: int = 0
    events: list[RaftEvent] = field(default_factory=list)

    @property
    def writes(self) -> bool:
        """True if anything must be made durable."""
        return bool(self.hard_state or self.truncate_from or self.append or self.delete_to)
