"""The records with which a datacenter finds its survivors after it was set up from a snapshot.

See docs/design/consensus.md.
"""

from typing import override

from msgspec import Struct

from proconsul.domain.base import GoStruct
from proconsul.domain.system_metadata import Record


class Recovery(Struct, frozen=True):
    """What `setup -from-snapshot` has left to the servers. A leader deletes it once all is done."""

    awaited: tuple[str, ...]
    """The datacenters whose copy of the membership record has not been merged yet."""
    missing: dict[str, str]
    """By node: the last address of each agent that gossip has not found yet."""
    started_ns: int
    """The Unix time of the recovery, or 0 once it is confirmed."""

    @property
    def is_confirmed(self) -> bool:
        """True once the datacenters from before the recovery have responded, or are no longer expected."""
        return not self.started_ns


class RecordGap(Struct, frozen=True):
    """Whether the membership record may lack datacenters, because a primary was recovered."""

    generation: int = 0
    """That of the last recovery that a leader has noted."""
    since_s: int = 0
    """The Unix time of the earliest recovery that no full member has made up for, or 0 if there is none."""
    invitations: tuple[str, ...] = ()
    """The IDs of the founding invitations from before the recovery, whose uses may be missing."""

    @property
    def is_open(self) -> bool:
        """True while an unknown datacenter may exist."""
        return bool(self.since_s)


class GossipKeys(GoStruct, frozen=True):
    """A keyring. It is secret, and therefore not a part of the membership record."""

    keys: tuple[str, ...] = ()
    """In base64. The first one encrypts."""
    since_ns: int = 0
    """When the first key was put into use; 0 if it was made up for lack of a known one."""
    is_current: bool = False
    """In a response: True if the server gossips with its leader."""

    @override
    def __repr__(self) -> str:
        return f"GossipKeys(since_ns={self.since_ns})"


RECOVERY = Record("recovery", Recovery)
RECORD_GAP = Record("record-gap", RecordGap)
GOSSIP_KEYS = Record("gossip-keys", GossipKeys)
