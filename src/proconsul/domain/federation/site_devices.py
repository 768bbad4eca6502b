"""The row of the membership record that bounds a site's `devices` entry.

A config entry goes back with a restore, or with the promotion of a datacenter that has missed a write. The
record never does. So the primary copies the names, addresses and ports of each write into this row, and a
machine serves only what both the entry and the row have:

    the row              the entry            the machine serves
    plc at .20:502       plc at .20:502,80    the port 502
    plc at .20:502       plc at .20:80,502    nothing, because 502 would become the first port
    plc at .30:502       plc at .20:502       nothing
    is missing           plc at .20:502       the port 502

Only an operator's write adds to the row. A list of the removed ports would grow with every change.
`server.device_removals` writes the row, for each site that has ever had a named machine.

See docs/design/branches.md.
"""

from collections import Counter
from copy import replace
from typing import Annotated, NamedTuple

from msgspec import Struct, field

from proconsul.compat.capabilities import Capability
from proconsul.domain.mesh.config_entries.devices import DEVICES_MAX, Device, DevicesConfigEntry
from proconsul.domain.mesh.device_ports import UDP_SUFFIX, PortList
from proconsul.domain.mesh.service_options import name_problem


class DevicePlace(NamedTuple):
    """The address and the ports of a device."""

    address: str
    ports: str
    """A `PortList`, or "" if all its ports were taken away."""

    @classmethod
    def of(cls, device: Device) -> DevicePlace:
        return cls(device.address, str(device.port_list))

    def singles(self) -> list[str]:
        return PortList.parse(self.ports.split(",")).singles() if self.ports else []

    def within(self, other: DevicePlace | None) -> DevicePlace:
        """Returns this place with only the ports that the other has at the same address."""
        if self == other:
            return self
        allowed = other.singles() if other and other.address == self.address else ()
        ports = [port for port in self.singles() if port in allowed]
        return DevicePlace(self.address, str(PortList.parse(ports)) if ports else "")


def places_of(entry: DevicesConfigEntry) -> dict[str, DevicePlace]:
    """Returns the places of an entry's devices, sorted by name."""
    return dict(sorted((row.name, DevicePlace.of(row)) for row in entry.devices or ()))


class SiteDevices(Struct, frozen=True):
    """The devices that a site may serve.

    The row is never pruned, so it also binds the successor of a removed site. Its maps have sorted keys.
    """

    datacenter: str
    version_ns: Annotated[int, Capability.DEVICES] = 0
    """The primary's Unix time of the last write. Any other change adds 1, so a later write still wins."""
    places: dict[str, DevicePlace] = field(default_factory=dict)
    cutoffs: dict[str, int] = field(default_factory=dict)
    """How often a machine has lost each name, which ends the connections to it. `*` stands for any."""

    @property
    def id(self) -> str:
        return self.datacenter

    @property
    def is_valid(self) -> bool:
        """True if it can be used and stored. The caller checks the size of its numbers."""
        try:
            for place in self.places.values():
                place.singles()
        except ValueError:
            return False
        return (
            len(self.places) <= DEVICES_MAX
            and all(list(keys) == sorted(keys) for keys in (self.places, self.cutoffs))
            and not any(map(name_problem, self.places))
        )

    def merged(self, other: SiteDevices) -> SiteDevices:
        """Returns the later places, and the greater of each count."""
        later = max(self, other, key=lambda row: (row.version_ns, list(row.places.items())))
        cutoffs = Counter(self.cutoffs) | Counter(other.cutoffs)
        return replace(later, cutoffs=dict(sorted(cutoffs.items())))

    def within(self, places: dict[str, DevicePlace]) -> dict[str, DevicePlace]:
        """Returns this row's places, without the devices and the ports that `places` lacks."""
        own = self.places.items()
        return {name: place.within(places[name]) for name, place in own if name in places}

    def permitted(self, device: Device) -> Device | None:
        """Returns an entry's device without the ports that were taken away, or None if none is left.

        Without its first TCP port, it keeps only those of UDP. Otherwise, a further port would get the
        callers that name no port, and those that HTTP rules restrict to the first one.
        """
        place = DevicePlace.of(device)
        left = place.within(self.places.get(device.name))
        if left == place:
            return device
        ports = left.singles()
        if place.singles()[0] not in ports:
            ports = [port for port in ports if port.endswith(UDP_SUFFIX)]
        return device.with_ports(ports) if ports else None
