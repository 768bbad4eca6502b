"""Decides which declared devices a machine serves. The rules take values and change nothing.

A site's `devices` entry says what there is, and a `DeviceGrant` says who may serve it. The site's own servers
combine the two at each request, so a device has no grant or token of its own. The machine's agent token may
register a device on its own node, and get its certificates, while none of these holds:

    the machine is not named, or is no longer active
    the name was withdrawn from the machine, which no entry undoes
    the name is a person's identity
    the address is an IP address outside the machine's networks, or for UDP the broadcast address of one
    the site's `SiteDevices` lacks the device, because the entry is older than its removal

See docs/design/branches.md.
"""

from collections.abc import Callable, Iterable, Iterator, Set

from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_enrolment
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.federation.row_maps import lookup
from proconsul.domain.mesh.config_entries.devices import Device
from proconsul.domain.mesh.device_networks import address_problem, broadcast_problem
from proconsul.util.address import is_ip
from proconsul.util.refusal import Refusal


def networks_of(record: Membership, machine: ListedMachine) -> tuple[str, ...]:
    """Returns the networks for which an active machine is named, or none."""
    grant = record.device_grants.get(f"{machine.datacenter}/{machine.node}")
    is_named = grant and grant.enrolment_id == machine.enrolment_id and record.is_active(machine)
    return grant.networks if grant and is_named else ()


def named_machines(record: Membership, site: str) -> list[ListedMachine]:
    """Returns the machines that serve a site's devices, sorted, with one row for each."""
    named = {row.node: row for row in record.members(site) if networks_of(record, row)}
    return list(named.values())


def serving_problem(record: Membership, machine: ListedMachine, device: Device) -> Refusal | None:
    """Returns why a machine may not serve a device of its own site's entry, or None."""
    if not (networks := networks_of(record, machine)):
        return Refusal("it is not named to serve devices")
    if record.grant(machine.enrolment_id, device.name, machine.datacenter).is_barred:
        name = f"{machine.datacenter}/{machine.node}"
        return Refusal(
            f"the name is withdrawn until `proconsul machines grant {name} {device.name}`"
        )
    if device.name in record.personal.names:
        return Refusal(f"{device.name} is a person's identity")
    if not is_ip(device.address):
        return None
    broadcast = broadcast_problem(device.address, networks) if device.port_list.udp else None
    return address_problem(device.address, networks) or broadcast


def permitted(record: Membership, site: str, device: Device) -> Device | None:
    """Returns a stored entry's device without the ports that were taken away, or None if none is left."""
    row = record.site_devices.get(site)
    return row.permitted(device) if row else device


def served_by(
    record: Membership, machine: ListedMachine, devices: Iterable[Device]
) -> Iterator[Device]:
    """Yields those devices of its site's stored entry that a machine may serve, with their ports."""
    for device in devices:
        left = permitted(record, machine.datacenter, device)
        if left and not serving_problem(record, machine, left):
            yield left


def application_holder(
    record: Membership, names: Set[str], declared_in: Callable[[str], Set[str]]
) -> tuple[str, ListedMachine] | None:
    """Returns one of the names that a full member has granted to an application, with its machine.

    A grant is a device's if its machine has added the name only with `-external`. The same holds for an
    unused grant of a named machine whose own site declares the name, since an adoption leaves those behind.
    """
    grants = sorted(row for row in record.grants.values() if row.is_active and row.service in names)
    for grant in grants:
        for machine in lookup(record.machines, by_enrolment, grant.enrolment_id):
            if record.roles.is_branch(machine.datacenter) or not record.is_active(machine):
                continue
            declarations = record.declarations.get(machine.id)
            services = declarations.services if declarations else ()
            hosts = [row.external_host for row in services if row.name == grant.service]
            is_declared = grant.service in declared_in(machine.datacenter)
            is_left_behind = is_declared and networks_of(record, machine)
            if not all(hosts) or not (hosts or is_left_behind):
                return grant.service, machine
    return None
