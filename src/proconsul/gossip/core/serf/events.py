"""The outputs of the Serf machine, in addition to memberlist's."""

from enum import Enum

import msgspec

from proconsul.gossip.core.serf.member import Member


class MemberEventKind(Enum):
    """What happened to members. The values are Serf's names."""

    JOIN = "member-join"
    LEAVE = "member-leave"
    FAILED = "member-failed"
    UPDATE = "member-update"
    REAP = "member-reap"


class MemberEvent(msgspec.Struct, frozen=True):
    """Members joined, left, failed, changed, or were forgotten."""

    kind: MemberEventKind
    members: tuple[Member, ...]


class UserEvent(msgspec.Struct, frozen=True):
    """A user event. Delivered at most once per (ltime, name, payload)."""

    ltime: int
    name: str
    payload: bytes
    coalesce: bool


class QueryEvent(msgspec.Struct, frozen=True):
    """A query to this node. Answer it with `Serf.respond` before `deadline`."""

    ltime: int
    id: int
    name: str
    payload: bytes
    source: str
    address: tuple[str, int]
    relay_factor: int
    deadline: float


class QueryReply(msgspec.Struct, frozen=True):
    """A response to this node's query `id`. With `ack`, it only confirms that the query arrived."""

    id: int
    sender: str
    payload: bytes
    ack: bool


class QueryDone(msgspec.Struct, frozen=True):
    """The query `id` has timed out, so no more replies follow."""

    id: int


class SnapshotAppend(msgspec.Struct, frozen=True):
    """Lines to append to the snapshot file in this order, without line ends.

    `durable` requires an fsync, because the node is leaving.
    """

    lines: tuple[str, ...]
    durable: bool


class KeysChanged(msgspec.Struct, frozen=True):
    """A key query has changed the keyring. The driver saves it, and then answers with a `KeyResponse`."""

    query: QueryEvent


type SerfOutput = (
    MemberEvent | UserEvent | QueryEvent | QueryReply | QueryDone | SnapshotAppend | KeysChanged
)
