"""The command with which a secondary applies several replicated changes at once.

It encloses ordinary commands. Config entries in it are not checked against each other, because the primary
has had them together.
"""

from __future__ import annotations

from msgspec import Raw

from proconsul.domain.base import GoStruct, Uint64
from proconsul.domain.log.messages import MessageType

PART_BYTES = 512 << 10
"""The size of the parts in which a large command of ours enters the log. It is that of Consul's chunks."""
BATCHED_TYPES = frozenset({
    MessageType.CONFIG_ENTRY, MessageType.INTENTION, MessageType.CONNECT_CA,
    MessageType.ACL_POLICY_SET, MessageType.ACL_POLICY_DELETE, MessageType.ACL_ROLE_SET,
    MessageType.ACL_ROLE_DELETE, MessageType.ACL_TOKEN_SET, MessageType.ACL_TOKEN_DELETE,
})  # fmt: skip
"""The commands that a batch may enclose. `CONNECT_CA` carries portable records."""


class BatchPart(GoStruct, frozen=True, gc=False):
    """One entry of the log. Nothing is applied before the last part."""

    operation: Uint64 = 0
    """It is random, and the same in all parts."""
    sequence: Uint64 = 0
    count: Uint64 = 1
    needs: Uint64 = 0
    """The bits of the capabilities that the enclosed rows need."""
    commands: list[Raw] | None = None
    """Byte fields, each with a command's type and request."""
