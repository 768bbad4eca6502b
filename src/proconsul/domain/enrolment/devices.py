"""What a machine is told about its declared devices, and how it reports on them.

`domain.federation.served_devices` decides which ones it gets.
A machine refuses further devices by its own bounds. It reports through the catalog: a served device is an
instance with `DECLARED_META`, and a refused one has the ID `refusal_id` and a critical check with the reason.
"""

from proconsul.domain.mesh.config_entries.devices import Device
from proconsul.domain.mesh.service_options import MANAGED_BY_KEY
from proconsul.domain.options import QueryMeta, QueryOptions

DECLARED_META = {MANAGED_BY_KEY: "devices"}
"""The metadata of the registrations that follow from an entry."""


class AssignmentQuery(QueryOptions, frozen=True):
    """Asks what a machine has to serve. `token` is its agent token."""

    datacenter: str = ""


class DeviceAssignment(QueryMeta, frozen=True):
    """What one machine has to serve. Both fields are empty unless it is named."""

    networks: tuple[str, ...] = ()
    devices: tuple[Device, ...] = ()


def refusal_id(name: str) -> str:
    """Returns the ID of the instance by which a machine reports that it does not serve a device."""
    return f"{name}_not-served"
