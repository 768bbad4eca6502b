"""The command with which a secondary applies several replicated changes at once.

It encloses ordinary commands. Config entries in it are not checked against each other, because the primary
has had them together.
"""

from typing import Annotated, Self

from msgspec import UNSET, Raw, UnsetType

from proconsul.compat.capabilities import Capability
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
_IN_INTEGER = (1 << 64) - 1


class BatchPart(GoStruct, frozen=True, gc=False):
    """One entry of the log. Nothing is applied before the last part."""

    operation: Uint64 = 0
    """It is random, and the same in all parts."""
    sequence: Uint64 = 0
    count: Uint64 = 1
    needs: Uint64 = 0
    """The bits of the capabilities that the enclosed rows need, as far as they fit."""
    later_needs: Annotated[list[str] | UnsetType, Capability.CHECKOUTS] = UNSET
    """The names of the others, of which `CHECKOUTS` is the first."""
    commands: list[Raw] | None = None
    """Byte fields, each with a command's type and request."""

    @classmethod
    def of(cls, commands: list[Raw], needs: Capability) -> Self:
        """Returns a part without its number, for rows that need these capabilities."""
        later = Capability(needs.value & ~_IN_INTEGER).names
        return cls(needs=needs.value & _IN_INTEGER, later_needs=later or UNSET, commands=commands)

    @property
    def capabilities(self) -> Capability:
        """All that the enclosed rows need."""
        later = sum(Capability[name].value for name in self.later_needs or ())
        return Capability(self.needs | later)
