"""Serf on top of memberlist, without I/O. `Serf` is the machine; the rest are its inputs and outputs."""

from proconsul.gossip.core.serf.config import SerfConfig, SerfError
from proconsul.gossip.core.serf.coordinate import VivaldiCoordinate
from proconsul.gossip.core.serf.events import (
    MemberEvent,
    MemberEventKind,
    QueryDone,
    QueryEvent,
    QueryReply,
    SnapshotAppend,
    UserEvent,
)
from proconsul.gossip.core.serf.machine import Output, Serf
from proconsul.gossip.core.serf.member import Member, MemberStatus
from proconsul.gossip.core.serf.node import SerfState
from proconsul.gossip.core.serf.queries import QueryParams
from proconsul.gossip.core.serf.snapshot import SerfSnapshot

__all__ = [
    "Member",
    "MemberEvent",
    "MemberEventKind",
    "MemberStatus",
    "Output",
    "QueryDone",
    "QueryEvent",
    "QueryParams",
    "QueryReply",
    "Serf",
    "SerfConfig",
    "SerfError",
    "SerfSnapshot",
    "SerfState",
    "SnapshotAppend",
    "UserEvent",
    "VivaldiCoordinate",
]  # fmt: skip
