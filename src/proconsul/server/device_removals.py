"""Records in the membership record that a machine has lost declared devices, so that the loss lasts.

The leader of the primary compares a site's entry with its `SiteDevices`, and for each named machine:

    the device                      its certificates    a left-behind grant    open connections to it
    is no longer served there       are withdrawn       is withdrawn           are closed by the callers
    has lost a port or its address  stay                is withdrawn           are closed by the machine

An adoption leaves behind the grant, the token and the file of `services add -external`. They would bring the
device back after a downgrade, or after the loss of the agent's state. Withdrawing that grant also excludes
the device's present certificate, which the machine then renews.

A cutoff of a grant would also close the connections of all callers that a wildcard allows, and those that
leave a branch. So only a device that an intention names as its source gets one.

See docs/design/branches.md.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager
from copy import replace

from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_datacenter
from proconsul.domain.federation.membership_rows import ListedMachine, Revocation
from proconsul.domain.federation.row_maps import lookup
from proconsul.domain.federation.served_devices import named_machines, networks_of
from proconsul.domain.federation.site_devices import DevicePlace, SiteDevices, places_of
from proconsul.domain.mesh.config_entries.devices import DEVICES_MAX
from proconsul.domain.mesh.device_networks import address_problem
from proconsul.domain.mesh.intentions.types import WILDCARD
from proconsul.server.context import ServerContext
from proconsul.util.address import is_ip

CUTOFF_NAMES_MAX = 4 * DEVICES_MAX
"""If a site has lost more different names, the loss of a new one ends all connections to that site."""


def exclusively(context: ServerContext, site: str) -> AbstractAsyncContextManager[None]:
    """Returns the lock for all rows about a site's devices."""
    return context.exclusively(f"devices of {site}")


async def follow_entry(context: ServerContext, site: str, *, is_written: bool) -> None:
    """Takes away what a site's entry lacks. Raises Raft's errors, and a repeated call finishes the work.

    `is_written` means that an operator has just asked for this entry, so it may also give access.
    """
    is_named = lookup(context.membership.refresh().device_grants, by_datacenter, site)
    if not (is_named and context.config.identity.is_primary):
        return
    async with exclusively(context, site):
        record = context.membership.refresh()
        declared = places_of(context.store.config_entries.devices(site))
        if (earlier := record.site_devices.get(site)) is None:
            version_ns = context.unix_ns() if is_written else 1
            await context.membership.commit(SiteDevices(site, version_ns, declared))
            return
        places = declared if is_written else earlier.within(declared)
        # A first write after a promotion has to outrank the removals that have not arrived yet.
        is_first = is_written and earlier.version_ns <= record.roles.latest.at_ns
        if places != earlier.places or is_first:
            version_ns = max(earlier.version_ns + 1, context.unix_ns() if is_written else 0)
            later = replace(earlier, version_ns=version_ns, places=places)
            await _replace_places(context, earlier, later, declared)


async def _replace_places(
    context: ServerContext,
    earlier: SiteDevices,
    later: SiteDevices,
    declared: Mapping[str, DevicePlace],
) -> None:
    """Stores `later` in two steps, and withdraws what the machines lose by it.

    The first step takes the ports away before the withdrawals, or a machine could renew a withdrawn
    certificate. Only the second one drops the removed names, so that the next leader finds unfinished work.
    """
    record = context.membership.current
    gone = earlier.places.keys() - later.places.keys()
    reduced = gone | {
        name for name, old in earlier.places.items() if old.within(later.places.get(name)) != old
    }
    lost = set[str]()
    withdrawals: list[Grant | Revocation] = []
    for machine in named_machines(record, earlier.datacenter):
        networks = networks_of(record, machine)
        concerned = reduced & names_within(earlier.places, networks)
        ended = concerned - names_within(declared, networks)
        granted = {name for name in concerned if _grant(record, machine, name).is_active}
        withdrawals += _withdrawals(context, machine, ended | granted, cut=ended)
        lost |= ended
    if withdrawals:
        pending = {name: earlier.places[name].within(later.places.get(name)) for name in reduced}
        first = replace(later, places=earlier.places | pending)
        await context.membership.commit(first, *withdrawals, about=earlier.datacenter)
        later = replace(later, version_ns=later.version_ns + 1)
    await context.membership.commit(_with_cutoffs(later, lost))


async def end_devices(
    context: ServerContext, machine: ListedMachine, names: Collection[str]
) -> None:
    """Withdraws the devices that a machine can no longer serve. The caller holds the site's lock."""
    site = machine.datacenter
    await context.membership.commit(*_withdrawals(context, machine, names, cut=names), about=site)
    if names and (row := context.membership.current.site_devices.get(site)):
        await context.membership.commit(_with_cutoffs(row, names))


def names_within(places: Mapping[str, DevicePlace], networks: Collection[str]) -> set[str]:
    """Returns the devices for which a machine with these networks gets certificates."""
    return {
        name
        for name, (address, _) in places.items()
        if networks and not (is_ip(address) and address_problem(address, networks))
    }


def _withdrawals(
    context: ServerContext, machine: ListedMachine, names: Iterable[str], *, cut: Collection[str]
) -> Iterator[Grant | Revocation]:
    """Yields the withdrawals of these names, and the revocations of their tokens.

    Those in `cut` also lose their own open calls. A name stays granted if the machine has added an
    application under it, as a branch may.
    """
    record = context.membership.current
    now_s = context.unix_ns() // 10**9
    declarations = record.declarations.get(machine.id)
    added = declarations.services if declarations else ()
    applications = {row.name for row in added if not row.external_host or row.id != row.name}
    grants = [_grant(record, machine, name) for name in sorted(names)]
    grants = [row for row in grants if not (row.is_active and row.service in applications)]
    callers = context.store.tables.intention_sources
    for grant in grants:
        cuts = grant.service in cut and bool(callers.get(grant.service))
        yield grant.removed(now_s, cuts=cuts)
    yield from context.membership.ledger.withdrawn(machine, {row.service for row in grants}, now_s)


def _grant(record: Membership, machine: ListedMachine, name: str) -> Grant:
    return record.grant(machine.enrolment_id, name, machine.datacenter)


def _with_cutoffs(row: SiteDevices, names: Iterable[str]) -> SiteDevices:
    cutoffs = Counter(row.cutoffs)
    for name in sorted(names):
        cutoffs[name if name in cutoffs or len(cutoffs) < CUTOFF_NAMES_MAX else WILDCARD] += 1
    return replace(row, cutoffs=dict(sorted(cutoffs.items())))
