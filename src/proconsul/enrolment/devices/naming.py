"""Names the machines that serve a site's devices, by `machines grant -devices` or by their invitation.

Only the centre does, so a thief in a branch cannot choose the networks of a successor.

See docs/design/branches.md.
"""

import logging
from collections.abc import Collection, Iterable, Iterator
from copy import replace
from itertools import filterfalse

from proconsul.compat.capabilities import Capability
from proconsul.domain.enrolment.invitations import Invitation, Predecessor
from proconsul.domain.errors import GrantRefusedError
from proconsul.domain.federation.device_grants import DeviceGrant
from proconsul.domain.federation.ended_grants import grants_of
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_datacenter
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.federation.row_maps import lookup
from proconsul.domain.federation.served_devices import named_machines, networks_of
from proconsul.domain.mesh.config_entries.devices import DevicesConfigEntry
from proconsul.domain.mesh.device_networks import parse_networks
from proconsul.server import device_removals
from proconsul.server.acl.other_sites import OtherSites
from proconsul.server.context import ServerContext

log = logging.getLogger("proconsul.enrolment")


def check_centre(context: ServerContext) -> None:
    """Raises `GrantRefusedError` in a branch."""
    if context.is_branch:
        raise GrantRefusedError(
            "only the centre says which machines serve devices: run this in"
            f" {context.config.identity.primary_datacenter}"
        )


def check_branch(context: ServerContext, others: OtherSites, site: str) -> None:
    """Raises `GrantRefusedError` if a branch has stated an older release, which could not store the row.

    One that has stated none is accepted, since it may be new, or away.
    """
    is_known = context.membership.roles.is_branch(site) and others.has_stated(site, Capability.NONE)
    if is_known and not others.has_stated(site, Capability.DEVICES):
        raise GrantRefusedError(
            f"the servers of {site} know no declared devices: first upgrade them"
        )


def checked_networks(context: ServerContext, texts: Collection[str]) -> tuple[str, ...]:
    """Returns the networks with which a machine can be named now. Raises `GrantRefusedError`."""
    check_centre(context)
    if refusal := context.raft_servers().refusal(Capability.DEVICES, "knows no declared devices"):
        raise GrantRefusedError(refusal.reason)
    outdated = context.replicas.datacenters_without(Capability.DEVICES)
    if members := list(filterfalse(context.membership.roles.is_branch, outdated)):
        raise GrantRefusedError(
            "declared devices need this release in all full members: first upgrade the servers of"
            f" {', '.join(members)}"
        )
    try:
        networks = parse_networks(texts)
    except ValueError as error:
        raise GrantRefusedError(str(error)) from None
    if not networks:
        raise GrantRefusedError("name the networks of the devices, such as 192.168.1.0/24")
    return networks


async def assign(context: ServerContext, machine: ListedMachine, networks: tuple[str, ...]) -> None:
    """Replaces a machine's networks, on the leader, and withdraws the devices that it loses by that."""
    site = machine.datacenter
    name = f"{site}/{machine.node}"
    async with device_removals.exclusively(context, site):
        record = context.membership.refresh()
        earlier = record.device_grants.get(name)
        if earlier is None or earlier.enrolment_id != machine.enrolment_id:
            await _bar(context, machine, _withdrawn_earlier(record, machine))
        version_ns = max(context.unix_ns(), earlier.version_ns + 1 if earlier else 0)
        await context.membership.commit(
            DeviceGrant(
                site, machine.node, machine.enrolment_id, version_ns, networks, machine.incarnation
            )
        )
        await device_removals.end_devices(context, machine, _lost(record, machine, networks))
    await device_removals.follow_entry(context, site, is_written=False)
    log.info("set the networks of devices: machine=%s networks=%s", name, ",".join(networks))


def _lost(record: Membership, machine: ListedMachine, networks: tuple[str, ...]) -> set[str]:
    """Returns the devices that a machine loses by these networks.

    A repeated withdrawal names all devices without a grant, because the first one may have been interrupted.
    """
    row = record.site_devices.get(machine.datacenter)
    places = row.places if row else {}
    if not (networks or networks_of(record, machine)):
        return places.keys() - record.granted(machine.datacenter).get(machine.enrolment_id, ())
    served = device_removals.names_within(places, networks_of(record, machine))
    return served - device_removals.names_within(places, networks)


def _withdrawn_earlier(record: Membership, machine: ListedMachine) -> set[str]:
    """Returns the names that were withdrawn from the last named machine with this name.

    Without one, it may succeed any machine that its site had before a removal.
    """
    rows = lookup(record.device_grants, by_datacenter, machine.datacenter)
    namesakes = [row for row in rows if row.node == machine.node]
    earlier = namesakes or [row for row in rows if row.incarnation < machine.incarnation]
    return {name for row in earlier for name in row.withdrawn.value}


async def _bar(context: ServerContext, machine: ListedMachine, names: Iterable[str]) -> None:
    """Withdraws those of a predecessor's names that the machine has never been granted."""
    record = context.membership.current
    grants = (record.grant(machine.enrolment_id, name, machine.datacenter) for name in names)
    withdrawn = [replace(row, changes=2) for row in sorted(grants) if not row.changes]
    await context.membership.commit(*withdrawn, about=machine.datacenter)


def declared_elsewhere(
    context: ServerContext, site: str, machine: ListedMachine | None
) -> dict[str, str]:
    """Returns the names that a site's machine cannot be granted, each with a site that declares it.

    In a full member, the application and the device would have one identity. A machine that serves a device
    itself may be granted its name, which ends a withdrawal.
    """
    record = context.membership.current
    entries = context.store.config_entries
    if record.roles.is_branch(site):
        return {}
    own = entries.devices(site).names if machine and networks_of(record, machine) else set()
    declared = entries.all_of_type(DevicesConfigEntry).value
    return {name: entry.name for entry in declared for name in entry.names - own}


def refuse_declared(names: Collection[str], declared: dict[str, str]) -> None:
    """Raises `GrantRefusedError` if a name is in a result of `declared_elsewhere`."""
    for name in sorted(declared.keys() & names):
        raise GrantRefusedError(
            f"{name} is a device of {declared[name]}, which could then call as this service: choose"
            " another name. If this is a device too, declare it in its own site's devices entry"
        )


def invited_networks(record: Membership, invitation: Invitation) -> tuple[str, ...]:
    """Returns the networks that a machine gets if it joins now.

    These are the invitation's own, or else those of the machine that it replaces, unless they were withdrawn
    since. If that machine is pruned, so are its withdrawn names, and nothing is passed on.
    """
    former = invitation.replaces
    if invitation.device_networks or former is None or not _listed(record, former):
        return invitation.device_networks
    present = record.device_grants.get(f"{former.datacenter}/{former.node}")
    return tuple(row for row in former.device_networks if present and row in present.networks)


async def redeem(context: ServerContext, invitation: Invitation, machine: ListedMachine) -> None:
    """Names a machine as its invitation says. Repeating a join undoes no later change."""
    record = context.membership.refresh()
    networks = invited_networks(record, invitation)
    present = record.device_grants.get(f"{machine.datacenter}/{machine.node}")
    if not (networks or present) or (present and present.enrolment_id == machine.enrolment_id):
        return
    # Without networks it gets the withdrawals too, because the centre may name it later.
    former = invitation.replaces and _listed(record, invitation.replaces)
    grants = grants_of(record, former) if former else ()
    await _bar(context, machine, (row.service for row in grants if row.is_barred))
    if networks:
        await assign(context, machine, networks)


def _listed(record: Membership, former: Predecessor) -> ListedMachine | None:
    return record.machine(former.datacenter, former.node, former.key_id)


def unserved_warnings(context: ServerContext, invitation: Invitation) -> Iterator[str]:
    """Yields a warning if a site's devices would stay without a machine, as after its removal."""
    record = context.membership.current
    site = invitation.datacenter
    has_devices = bool(context.store.config_entries.devices(site).devices)
    replaced = invitation.replaces.node if invitation.replaces else ""
    remaining = [row for row in named_machines(record, site) if row.node != replaced]
    if has_devices and not (remaining or invited_networks(record, invitation)):
        earlier = lookup(record.device_grants, by_datacenter, site)
        networks = ",".join(sorted({network for row in earlier for network in row.networks}))
        yield (
            f"No machine will serve the declared devices of {site}. At the centre, invite one with"
            f" `-devices {networks or 'NETWORK'}`, or use `proconsul machines grant -devices` later."
        )
