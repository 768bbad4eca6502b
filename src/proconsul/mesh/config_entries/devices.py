"""Refuses a `devices` entry that would give a machine the identity of a person or of an application.

Only new names are checked, so that nothing blocks the removal of a device. `enrolment.devices.naming` refuses
the other order.
"""

from proconsul.domain.acl.ready_roles import identity_of
from proconsul.domain.enrolment.grants import check_grantable
from proconsul.domain.federation.removed_people import all_ssh_access
from proconsul.domain.federation.served_devices import application_holder
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.state.table import ROLES
from proconsul.util.gocase import go_lower


def check_device_names(context: ServerContext, entry: c.ConfigEntry) -> None:
    """Raises `DomainError` if the entry adds a device whose name is taken."""
    if not isinstance(entry, c.DevicesConfigEntry):
        return
    record = context.membership.refresh()
    added = entry.names - context.store.config_entries.devices(entry.name).names
    check_grantable(added)
    roles = ROLES.rows(context.store.tables).values()
    identities = {
        *record.personal.names,
        *(access.identity for access in all_ssh_access(record)),
        *(identity_of(go_lower(role.name)) for role in roles),
    }
    for name in sorted(added & identities):
        raise RequestError(
            f"{name} is an identity of people, see `proconsul people list`: give the device another name"
        )

    def declared_in(site: str) -> set[str]:
        return (entry if site == entry.name else context.store.config_entries.devices(site)).names

    if found := application_holder(record, added, declared_in):
        name, machine = found
        raise RequestError(
            f"{name} is granted to an application on {machine.datacenter}/{machine.node}, and the device"
            " could call as that service: give it another name"
        )
