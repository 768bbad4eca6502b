"""The row of the membership record that names a machine to serve its site's devices.

Only full members write it, and no restore undoes a change. It is kept under the machine's name, and never
pruned, so that an invitation can say what a removed site's machine had. It counts only for one enrolment.

See docs/design/branches.md.
"""

from copy import replace
from typing import Annotated

from msgspec import Struct

from proconsul.compat.capabilities import Capability
from proconsul.domain.federation.ssh_grants import Dated

WITHDRAWN_MAX = 512


class DeviceGrant(Struct, frozen=True):
    """The networks within which one enrolment serves the devices of its datacenter's entry."""

    datacenter: str
    node: str
    enrolment_id: str
    version_ns: int
    """The primary's Unix time of the change. It grows with each change, even if the clock goes back."""
    networks: Annotated[tuple[str, ...], Capability.DEVICES] = ()
    """A result of `parse_networks`. It is empty after a withdrawal."""
    incarnation: Annotated[int, Capability.DEVICES] = 0
    """That of the machine's datacenter."""
    withdrawn: Annotated[Dated[tuple[str, ...]], Capability.DEVICES] = Dated(0, ())
    """The names that an operator has withdrawn from it. They outlast its grants, for its successors."""

    @property
    def id(self) -> str:
        return f"{self.datacenter}/{self.node}"

    def merged(self, other: DeviceGrant) -> DeviceGrant:
        """Returns the later naming, with the later list of withdrawn names."""
        later = max(
            self,
            other,
            key=lambda row: (row.version_ns, row.enrolment_id, row.networks, row.incarnation),
        )
        return replace(later, withdrawn=max(self.withdrawn, other.withdrawn))
