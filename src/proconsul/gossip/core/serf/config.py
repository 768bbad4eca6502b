"""Settings of one Serf pool. The defaults are those of Serf 0.9.4 with Consul's changes (`lib/serf.go`)."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec import Struct, field

from proconsul.gossip.core.memberlist.config import MemberlistConfig
from proconsul.gossip.core.serf.member import Member
from proconsul.util.errors import ConfigError, ProconsulError
from proconsul.util.refusal import Refusal

PROTOCOL_MIN: Final = 2
PROTOCOL_MAX: Final = 5
USER_EVENT_BYTES_MAX: Final = 9 * 1024
"""No configuration may exceed this limit, because an event must fit into one packet."""
RECEIVED_BYTES_MAX: Final = USER_EVENT_BYTES_MAX + 1024
"""The limit for every received message. Events are the largest."""

type MergeHook = Callable[[Sequence[Member]], Refusal | None]
"""Checks nodes that want to join, or that we want to join. Returns a reason to refuse, or None."""


type SaveKeyring = Callable[[Sequence[bytes]], None]
"""Saves the gossip keys for the next start, the primary key first. Raises `ProconsulError`."""


class SerfError(ProconsulError):
    """Serf cannot do this: wrong state, too large, or unknown node."""


class SerfConfig(Struct, frozen=True, kw_only=True):
    """Settings of one node in one pool. Limits are in bytes unless the name says otherwise."""

    node_name: str
    memberlist: MemberlistConfig
    """Serf sets its name and delegate versions."""
    tags: Mapping[str, str] = field(default_factory=dict)
    protocol_version: int = 4
    log_name: str = "serf.lan"

    broadcast_timeout_s: float = 5.0
    leave_propagate_delay_s: float = 3.0
    reap_interval_s: float = 15.0
    reconnect_interval_s: float = 30.0
    reconnect_timeout_s: float = 3 * 24 * 3600.0
    tombstone_timeout_s: float = 24 * 3600.0
    gone_max: int = 30_000
    """How many members that failed or left are remembered. Beyond this, the oldest are forgotten early."""
    recent_intent_timeout_s: float = 300.0
    queue_check_interval_s: float = 30.0
    queue_depth_min: int = 4096
    """Each broadcast queue has at most max(this, twice the number of members) messages."""

    event_buffer: int = 512
    """For how many Lamport times user events are remembered, so that none is delivered twice."""
    query_buffer: int = 512
    query_timeout_mult: int = 16
    query_size_limit: int = 1024
    query_response_size_limit: int = 1024
    user_event_size_limit: int = 512

    rejoin_after_leave: bool = False
    coordinates: bool = True
    snapshot: bool = False
    """True to emit `SnapshotAppend`."""
    polls: frozenset[str] = frozenset()
    """The names of frequent queries that change nothing. The snapshot exists to keep a restarted node from
    handling a query again, so it need not record these."""

    separates_clusters: bool = False
    """True to refuse members whose tags name another cluster."""
    merge: MergeHook | None = None
    save_keyring: SaveKeyring | None = None
    """The driver calls it for `KeysChanged`. None keeps keys only in memory."""

    def __post_init__(self) -> None:
        if not PROTOCOL_MIN <= self.protocol_version <= PROTOCOL_MAX:
            raise ConfigError(
                f"serf protocol version {self.protocol_version} is not within "
                f"[{PROTOCOL_MIN}, {PROTOCOL_MAX}]"
            )
        if self.user_event_size_limit > USER_EVENT_BYTES_MAX:
            raise ConfigError(f"user event size limit exceeds {USER_EVENT_BYTES_MAX} bytes")
        if not self.node_name or any(ord(char) < 32 for char in self.node_name):
            raise ConfigError(f"node name {self.node_name!r} is empty or has control characters")
