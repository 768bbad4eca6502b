"""The identities of people that only an intention with their name admits (docs/design/certificates.md).

They are one row of the membership record, so neither a restore nor a promotion lets `*` admit them again. No
branch's view has the row, and no branch can report it. A branch copies it from the primary's anchors.
"""

from collections.abc import Iterable
from typing import Annotated

from msgspec import Struct

from proconsul.compat.capabilities import Capability
from proconsul.domain.system_metadata import Record

IDENTITIES_MAX = 1000
"""Each is an exception in the rules of every sidecar that admits `*`."""


class PersonalIdentities(Struct, frozen=True):
    """One copy of the row. The default has no identity."""

    changes: Annotated[tuple[tuple[str, int], ...], Capability.PERSONAL_IDENTITIES] = ()
    """How often each name was restricted or released, sorted. It is personal while the count is odd."""

    @property
    def names(self) -> tuple[str, ...]:
        """The names that are personal now."""
        return tuple(name for name, count in self.changes if count % 2)

    def switched(self, names: Iterable[str], *, is_personal: bool) -> PersonalIdentities:
        """Returns the row after these names were restricted, or released."""
        known = dict(self.changes)
        counts = ((name, known.get(name, 0)) for name in names)
        changed = tuple((name, count + 1) for name, count in counts if count % 2 != is_personal)
        return self.merged(PersonalIdentities(changed))

    def merged(self, other: PersonalIdentities) -> PersonalIdentities:
        """Returns the higher count for each name."""
        if not other.changes or other == self:
            return self
        highest = dict(sorted([*self.changes, *other.changes]))
        return PersonalIdentities(tuple(highest.items()))


PERSONAL_IDENTITIES = Record("personal-identities", PersonalIdentities)
