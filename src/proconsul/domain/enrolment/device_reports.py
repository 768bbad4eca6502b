"""What operators see of a site's declared devices. `enrolment.devices.status` computes it."""

from enum import StrEnum
from typing import Any

from msgspec import field

from proconsul.domain.base import GoStruct
from proconsul.domain.options import QueryOptions


class DeviceState(StrEnum):
    """Of a device with several machines, the first state in this order counts."""

    SERVED = "served"
    DOWN = "down"
    """A machine serves it, but it fails its check."""
    UNKNOWN = "unknown"
    NOT_SERVED = "not served"


class DeviceStatus(GoStruct, frozen=True):
    """One declared device."""

    name: str
    address: str
    ports: str
    state: DeviceState
    nodes: tuple[str, ...] = ()
    """The machines that serve it, whether or not it is down."""
    reason: str = ""
    """What each machine lacks, or how the check fails there."""


class AddedDevice(GoStruct, frozen=True):
    """A device that one machine has from `services add -external`, in the form of an entry."""

    node: str
    device: dict[str, Any]
    """Its fields as an entry spells them."""
    obstacle: str = ""
    """Why an entry cannot adopt it as it is."""
    lost: tuple[str, ...] = ()
    """The flags whose values it loses by an adoption."""


class DeviceReport(GoStruct, frozen=True):
    """The declared devices of one site."""

    datacenter: str
    devices: tuple[DeviceStatus, ...] = ()
    networks: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """By the name of each machine that is named to serve them."""
    sites: tuple[str, ...] = ()
    """All datacenters for which devices are declared."""
    added: tuple[AddedDevice, ...] = ()
    """What the site's machines serve without the entry."""


class DeviceReportQuery(QueryOptions, frozen=True):
    """Asks about `site`. Without one, it is the asked datacenter, or else the first that has devices."""

    datacenter: str = ""
    site: str = ""
