"""The records and requests by which a former primary's deletions outlast a forced promotion.

Consul has none of them. The records are portable, because a server that ignores them only turns a deletion
into a conflict.
"""

from collections.abc import Iterable, Iterator, Set
from copy import replace
from typing import Annotated

from msgspec import UNSET

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.base import GoStruct, Int64, Uint64
from proconsul.domain.federation.roles import Roles
from proconsul.domain.fields import Later
from proconsul.domain.mesh.config_entries.devices import Device
from proconsul.domain.mesh.config_entries.kinds import (
    DatacenterGroupConfigEntry,
    DevicesConfigEntry,
)
from proconsul.domain.mesh.intentions.types import WILDCARD, Intention
from proconsul.domain.options import QueryOptions, WriteRequest
from proconsul.domain.system_metadata import Record
from proconsul.util.gocase import go_lower

PAGE_CHANGES = 50
PAGES = 100
"""The journal is a ring of pages, so that a change rewrites only one of them."""
PROMOTIONS_MAX = 16


class AccessKey(GoStruct, frozen=True, gc=False):
    """Names a global token, or one source of a destination's intentions. Names are in lower case.

    With `device`, it names the `ports` of that declared device of `datacenter` at `address`.
    Otherwise it names the member `destination_datacenter` of the group `destination_group`.
    """

    accessor_id: str = ""
    destination: str = ""
    source: str = ""
    peer: str = ""
    datacenter: str = ""
    destination_datacenter: Annotated[Later[str], Capability.DESTINATION_SITES] = UNSET
    destination_group: Annotated[Later[str], Capability.DESTINATION_SITES] = UNSET
    device: Annotated[Later[str], Capability.DEVICES] = UNSET
    address: Annotated[Later[str], Capability.DEVICES] = UNSET
    ports: Annotated[Later[str], Capability.DEVICES] = UNSET
    """Single ones, separated by commas."""

    @property
    def is_member(self) -> bool:
        """True if it names a member of a group."""
        return not (self.accessor_id or self.destination or self.device)

    @staticmethod
    def of(row: ACLToken | Intention) -> AccessKey:
        if isinstance(row, ACLToken):
            return AccessKey(go_lower(row.accessor_id))
        return AccessKey(
            destination=go_lower(row.destination_name),
            source=go_lower(row.source_name),
            peer=row.source_peer or "",
            datacenter=row.source_datacenter or "",
            destination_datacenter=row.destination_datacenter or UNSET,
            destination_group=row.destination_group or UNSET,
        )


class AccessChange(GoStruct, frozen=True, gc=False):
    """One entry of a primary's journal."""

    key: AccessKey = AccessKey()
    is_deletion: bool = False
    """True if the thing is gone. A denial in the place of an allowing source counts too."""
    created_ns: Int64 = 0
    """When the deleted row was created, or 0 if it does not say."""
    epoch: Uint64 = 0
    generation: Uint64 = 0
    """The cluster's generation. A cluster that was rebuilt from a snapshot lacks the end of its journal."""


class JournalPage(GoStruct, frozen=True):
    """Consecutive changes. The ID of its record is `number % PAGES`."""

    number: Uint64 = 0
    changes: tuple[AccessChange, ...] = ()


class PromotionIndex(GoStruct, frozen=True, gc=False):
    """This datacenter's Raft index when it made a forced promotion, or began to follow one."""

    epoch: Uint64 = 0
    index: Uint64 = 0


class DeletionsRequest(WriteRequest, frozen=True):
    """A former primary asks the present one to repeat these deletions."""

    datacenter: str = ""
    deletions: tuple[AccessChange, ...] = ()


class InheritedKeysRequest(QueryOptions, frozen=True):
    """Asks which of these shared keys the primary has had since the end of an earlier epoch."""

    datacenter: str = ""
    epoch: Uint64 = 0
    keys: tuple[str, ...] = ()


JOURNAL = Record("access-journal", JournalPage, is_portable=True)
PROMOTION_INDEXES = Record("promotion-indexes", list[PromotionIndex], is_portable=True)
"""The last `PROMOTIONS_MAX`, sorted by epoch. A snapshot from before a promotion lacks its index, so the rows
that such a snapshot brings back never count as unchanged."""


def is_handed_over(roles: Roles, primary: str, epoch: int) -> bool:
    """Returns True if a planned promotion has ended a primary's epoch, so that no write was lost."""
    ends = (row for row in roles.history if (row.previous, row.epoch) == (primary, epoch + 1))
    return any(not row.forced for row in ends)


def members_of(group: DatacenterGroupConfigEntry | None) -> set[AccessKey]:
    """Returns the keys of the datacenters that a group has by name."""
    if group is None:
        return set()
    names = set(group.named_datacenters()) - {WILDCARD}
    return {AccessKey(destination_datacenter=name, destination_group=group.name) for name in names}


def missing_ports(entry: DevicesConfigEntry, other: DevicesConfigEntry) -> Iterator[AccessKey]:
    """Yields a key for each device of `entry` with ports that `other` lacks at the same address."""
    others = {(row.name, row.address): row.port_list.singles() for row in other.devices or ()}
    for device in entry.devices or ():
        kept = others.get((device.name, device.address), ())
        if ports := [port for port in device.port_list.singles() if port not in kept]:
            yield _ports_key(entry, device, ",".join(ports))


def without_ports(entry: DevicesConfigEntry, keys: Set[AccessKey]) -> DevicesConfigEntry:
    """Returns the entry without the single ports in `keys`. A device goes with its last port."""
    devices = []
    names = {key.device for key in keys}
    for device in entry.devices or ():
        if device.name not in names:
            devices.append(device)
            continue
        singles = device.port_list.singles()
        if ports := [port for port in singles if _ports_key(entry, device, port) not in keys]:
            devices.append(device if ports == singles else device.with_ports(ports))
    return replace(entry, devices=devices or None)


def _ports_key(entry: DevicesConfigEntry, device: Device, ports: str) -> AccessKey:
    return AccessKey(datacenter=entry.name, device=device.name, address=device.address, ports=ports)


def with_single_ports(changes: Iterable[AccessChange]) -> Iterator[AccessChange]:
    """Yields the changes, with one for each port of a device. The journal has them together."""
    for change in changes:
        if ports := change.key.ports:
            yield from (
                replace(change, key=replace(change.key, ports=port)) for port in ports.split(",")
            )
        else:
            yield change


def has_allow_action(source: Intention) -> bool:
    """Returns True if a source or one of its permissions says `allow`. The default policy does not count."""
    return any(row.action == "allow" for row in source.permissions or (source,))


def created_ns(row: ACLToken | Intention) -> int:
    """Returns the Unix time of a row's creation, or 0 for a source that was written with its entry."""
    return max(row.created_ns if isinstance(row, ACLToken) else row.created_at_ns, 0)
