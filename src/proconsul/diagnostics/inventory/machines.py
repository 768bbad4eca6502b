"""Adds to the list of machines what the gossip of each datacenter knows of them. Nothing is stored."""

from collections.abc import Mapping
from copy import replace

from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.domain.federation import machines as m
from proconsul.domain.federation.history import LastKnown
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.runtime.workers import compute


async def with_contacts(client: InventoryClient, listed: m.MachineList) -> m.MachineList:
    """Returns the list with a contact for each active machine. Raises `ProconsulError` or `OSError`.

    It asks one server per datacenter, concurrently. Silent datacenters delay it by the timeout of one ping.
    """

    async def fetch(datacenter: str) -> m.MachineContacts:
        request = DCSpecificRequest(datacenter=datacenter)
        response = await client.optional("contacts", methods.MACHINES_CONTACTS, request)
        return response or m.MachineContacts()

    if not listed.machines:
        return listed
    responses = await client.everywhere(fetch)
    responses |= dict.fromkeys(client.unasked, m.MachineContacts())
    return await compute(_merge, listed, responses, client.known)


def _merge(
    listed: m.MachineList,
    responses: Mapping[str, m.MachineContacts | None],
    known: LastKnown,
) -> m.MachineList:
    def contact_of(machine: m.MachineSummary) -> m.MachineContact | None:
        if machine.state != m.ACTIVE:
            return None  # The member with its name may be its successor.
        if (response := responses.get(machine.datacenter)) is None:
            seen = m.format_seconds(int(known.last_seen.get(machine.datacenter, 0)))
            is_away = machine.datacenter in known.often_offline
            status = m.DATACENTER_OFFLINE if is_away else m.DATACENTER_UNREACHABLE
            return m.MachineContact(status, last_seen=seen)
        return response.by_node.get(machine.node, m.MachineContact(m.NOT_CHECKED))

    machines = (replace(machine, contact=contact_of(machine)) for machine in listed.machines)
    return replace(listed, machines=tuple(machines))
