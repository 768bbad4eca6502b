"""Says which devices of a write no machine may serve, and which devices and ports it removes.

It asks no site, so it knows nothing of a machine's own bounds. `machines devices` shows those.
"""

from collections.abc import Iterator

from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.served_devices import named_machines, serving_problem
from proconsul.domain.mesh.config_entries.devices import DevicesConfigEntry
from proconsul.domain.review.types import CHANGES, UNMATCHED, Remark
from proconsul.util.listing import some_names


def unserved_remarks(record: Membership, entry: DevicesConfigEntry) -> Iterator[Remark]:
    """Yields a warning for each device that no machine may serve, or one for all."""
    site = entry.name
    machines = named_machines(record, site)
    if entry.devices and not machines:
        grant = f"proconsul machines grant -devices NETWORK {site}/NODE"
        text = f"No machine of {site} is named to serve its devices: run `{grant}`."
        yield Remark(UNMATCHED, text, is_warning=True)
        return
    for device in entry.devices or ():
        problems = [
            f"{machine.node}: {problem.reason}"
            for machine in machines
            if (problem := serving_problem(record, machine, device))
        ]
        if len(problems) == len(machines):
            text = f"No machine of {site} may serve {device.name} ({'; '.join(problems)})."
            yield Remark(UNMATCHED, text, is_warning=True)


def removal_remarks(stored: DevicesConfigEntry, entry: DevicesConfigEntry) -> Iterator[Remark]:
    """A write replaces the whole entry, so a file with only the new device removes all others."""
    kept = {device.name: set(device.port_list.singles()) for device in entry.devices or ()}
    lost = [device.name for device in stored.devices or () if device.name not in kept]
    lost += (
        f"{device.name}/{port}"
        for device in stored.devices or ()
        if device.name in kept
        for port in device.port_list.singles()
        if port not in kept[device.name]
    )
    if lost:
        yield Remark(CHANGES, f"{stored.name} loses {some_names(lost)}. Open calls to them end.")
