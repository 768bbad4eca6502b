"""The row of the membership record with a person's SSH access (docs/design/certificates.md).

The record is never rewound, so no restore brings back a replaced key. Each setting has its own time, and the
later one wins. Suppose that the primary replaces her key and is lost, and its successor extends her expiry
before it learns of that. Both changes then survive, whereas the later whole row would have the old key.

The times are the primary's, and a change is dated after all that it knows of her. No branch gets these rows.
They are never pruned.
"""

from typing import Annotated, NamedTuple

from msgspec import Struct

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.ssh_access import SshAccess


class Dated[T](NamedTuple):
    """A setting, and when it was last given, in Unix nanoseconds."""

    at_ns: int
    value: T

    def __bool__(self) -> bool:
        """A setting that was never given is empty."""
        return self.at_ns != 0


class SshGrant(Struct, frozen=True):
    """It counts if it has keys, and no operator has removed her since they were given."""

    name: Annotated[str, Capability.SSH_ENTRANCE] = ""
    keys: Annotated[Dated[tuple[str, ...]], Capability.SSH_ENTRANCE] = Dated(0, ())
    identity: Annotated[Dated[str], Capability.SSH_ENTRANCE] = Dated(0, "")
    expires_s: Annotated[Dated[int], Capability.SSH_ENTRANCE] = Dated(0, 0)
    auth_method: Annotated[Dated[str], Capability.SSH_ENTRANCE] = Dated(0, "")

    @property
    def id(self) -> str:
        return self.name

    @property
    def times_ns(self) -> tuple[int, ...]:
        return self.keys.at_ns, self.identity.at_ns, self.expires_s.at_ns, self.auth_method.at_ns

    @property
    def access(self) -> SshAccess:
        """The settings without their times."""
        return SshAccess(
            name=self.name,
            keys=self.keys.value,
            identity=self.identity.value,
            expires_s=self.expires_s.value,
            auth_method=self.auth_method.value,
        )

    def merged(self, other: SshGrant) -> SshGrant:
        """Returns the later value of each setting."""
        return SshGrant(
            name=self.name,
            keys=max(self.keys, other.keys),
            identity=max(self.identity, other.identity),
            expires_s=max(self.expires_s, other.expires_s),
            auth_method=max(self.auth_method, other.auth_method),
        )
