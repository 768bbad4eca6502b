"""A member of the cluster, as Serf's users see it."""

from collections.abc import Mapping
from enum import IntEnum
from typing import override

import msgspec


class MemberStatus(IntEnum):
    """The status of a member. The values are those in Serf's messages."""

    NONE = 0
    ALIVE = 1
    LEAVING = 2
    LEFT = 3
    FAILED = 4

    @override
    def __str__(self) -> str:
        return self.name.lower()


class Member(msgspec.Struct, frozen=True):
    """A read-only view of a member. `address` is its gossip address.

    `protocol_*` are memberlist's versions, and `delegate_*` are Serf's.
    """

    name: str
    address: tuple[str, int]
    tags: Mapping[str, str]
    status: MemberStatus
    protocol_min: int = 1
    protocol_max: int = 5
    protocol_cur: int = 2
    delegate_min: int = 2
    delegate_max: int = 5
    delegate_cur: int = 4
