"""The messages of `Subscription.Poll` and `Subscription.Change`, which only proconsul has.

See docs/design/reads.md.
"""

import hashlib
from collections.abc import Iterable
from enum import IntEnum

from msgspec import UNSET, Raw, UnsetType

from proconsul.domain.base import GoStruct, Int64
from proconsul.domain.options import QueryOptions

VIEWS_MAX = 4096
"""The most views of one client agent."""
VIEW_BYTES_MAX = 16 << 20
"""The largest encoded event. Larger results are read by ordinary RPCs."""
IDLE_HEARTBEAT_S = 45.0
HEARTBEAT_S_MIN = 1.0
HEARTBEAT_S_MAX = 15.0
UNSUPPORTED = "rpc: can't find service Subscription"
"""Begins the error of a server without these methods."""


class ViewRequest(GoStruct, frozen=True, gc=False):
    """Subscribes to the instances of a service. `id` is unique within a channel."""

    id: Int64 = 0
    service: str = ""
    connect: bool = False
    token: str = ""
    digest: str = ""
    """The `digest_of` the rows that the client has from an earlier channel."""
    imported: tuple[str, str] | UnsetType = UNSET
    """A peer and its service. `service` is then empty, so that a server without peering refuses the view."""

    @property
    def chars(self) -> int:
        """The length of all strings together."""
        return sum(map(len, (self.service, self.token, self.digest, *(self.imported or ()))))


class ChannelRequest(QueryOptions, frozen=True, gc=False):
    """Changes the subscriptions of a channel. In a poll, `min_query_index` counts the polls from 1."""

    datacenter: str = ""
    channel: str = ""
    """A random secret that the client chooses. The first poll opens the channel."""
    subscribe: list[ViewRequest] | None = None
    unsubscribe: list[Int64] | None = None
    prefers_leader: bool = False
    is_idle: bool | UnsetType = UNSET
    """True asks for `IDLE_HEARTBEAT_S` from the next poll on."""
    heartbeat_ns: Int64 | UnsetType = UNSET
    """Asks for heartbeats that are at least this far apart, up to `HEARTBEAT_S_MAX`."""


class ViewOp(IntEnum):
    """What an event does to a view."""

    REFUSED = 0
    """The subscription has ended. An ordinary RPC reports the reason."""
    SNAPSHOT = 1
    DELTA = 2
    """It is also the first event, without rows, if the client's digest was current."""


class ViewEvent(GoStruct, frozen=True, gc=False):
    """The next event of one subscription."""

    id: Int64 = 0
    op: ViewOp = ViewOp.REFUSED
    index: Int64 = 0
    upserts: list[Raw] | None = None
    """Each is an encoded `CheckServiceNode`."""
    deletes: list[list[str]] | None = None
    """Each is a node's name and a service's ID."""
    is_filtered: bool = False
    """True if ACLs hide some of the instances now."""


class ChannelEvents(GoStruct, frozen=True, gc=False):
    """The response to a poll. Without events, it is a heartbeat."""

    is_open: bool = False
    """False if this server does not know the channel, or if a response was lost."""
    events: list[ViewEvent] | None = None
    current_ns: Int64 = 0
    """The client has all changes up to this time after the poll's arrival. A backlog makes it negative."""
    heartbeat_ns: Int64 = 0
    """The next poll waits for at most this time."""
    known_leader: bool = False
    last_contact_ns: Int64 = 0
    leader: str = ""
    """The leader's node, if the poll `prefers_leader`."""


def digest_of(rows: Iterable[bytes | Raw]) -> str:
    """Returns a hash of encoded rows. Unlike an index, it also identifies them after a restore."""
    return hashlib.sha256(b"".join(rows)).hexdigest()[:32]
