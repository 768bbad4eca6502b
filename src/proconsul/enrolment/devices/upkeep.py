"""Keeps the membership record's rows about devices current, whatever has changed an entry or a grant.

A deletion, a restore or a promotion can remove devices without a write of their entry.
"""

import asyncio
from copy import replace

from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.federation.device_grants import WITHDRAWN_MAX, DeviceGrant
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_enrolment
from proconsul.domain.federation.row_maps import lookup
from proconsul.domain.federation.ssh_grants import Dated
from proconsul.domain.mesh.config_entries.devices import DevicesConfigEntry
from proconsul.rpc.blocking import next_change
from proconsul.server.context import ServerContext
from proconsul.server.device_removals import follow_entry

PAUSE_S = 0.2


async def keep_rows(context: ServerContext) -> None:
    """A routine of the primary's leader."""
    seen: dict[str, object] = {}
    while True:
        entries = context.store.config_entries
        watches = (
            entries.all_of_type(DevicesConfigEntry).watch,
            context.store.metadata.version().watch,
        )
        record = context.membership.refresh()
        for site in sorted({row.datacenter for row in record.device_grants.values()}):
            sources = entries.devices(site), record.site_devices.get(site)
            if seen.get(site) != sources:
                await follow_entry(context, site, is_written=False)
                seen[site] = sources
        for row in record.device_grants.values():
            if (names := _withdrawn(context, record, row)) != row.withdrawn.value:
                at_ns = max(context.unix_ns(), row.withdrawn.at_ns + 1)
                await context.membership.commit(replace(row, withdrawn=Dated(at_ns, names)))
        await next_change(watches)
        await asyncio.sleep(PAUSE_S)


def _withdrawn(context: ServerContext, record: Membership, row: DeviceGrant) -> tuple[str, ...]:
    """Returns the names that an operator has withdrawn from a row's machine. Declared ones fit first."""
    machines = lookup(record.machines, by_enrolment, row.enrolment_id)
    machine = next((each for each in machines if each.datacenter == row.datacenter), None)
    if machine is None:
        return row.withdrawn.value
    grants: dict[str, Grant] = {}
    # The scope is that of the machine's own incarnation, since its site may have been removed.
    owners = {row.enrolment_id, record.scope_of(machine) + row.enrolment_id}
    for grant in lookup(record.grants, by_enrolment, *sorted(owners)):
        grants[grant.service] = grant.merged(grants.get(grant.service, grant))
    names = {name for name, grant in grants.items() if grant.is_barred}
    if not record.is_active(machine):  # Pruning drops its grants before its row.
        names.update(row.withdrawn.value)
    if len(names) > WITHDRAWN_MAX:
        declared = context.store.config_entries.devices(row.datacenter).names
        names = set(sorted(names, key=lambda name: (name not in declared, name))[:WITHDRAWN_MAX])
    return tuple(sorted(names))
