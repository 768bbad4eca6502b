"""Changes a datacenter's config entry `exported-services`, with check-and-set."""

from collections.abc import Collection

from proconsul.client import Client
from proconsul.client.models import ExportedService, ExportedServicesConfigEntry, ServiceConsumer
from proconsul.util.command_errors import CommandError, error_prefix


def read(client: Client) -> ExportedServicesConfigEntry:
    """Returns the entry, or an empty one. Raises `CommandError`."""
    entry = ExportedServicesConfigEntry(kind="exported-services", name="default")
    with error_prefix("Error reading config entry exported-services/default"):
        entry.raw.update(client.config.get(entry.kind, entry.name) or {})
    return entry


def datacenter_of(client: Client) -> str:
    """Returns the datacenter whose exports the client changes. It needs no permission."""
    return client.settings.datacenter or client.catalog.datacenters()[0]  # The nearest is its own.


def write(client: Client, entry: ExportedServicesConfigEntry) -> None:
    """Stores a changed entry, or deletes it if it is empty. Raises `CommandError`."""
    with error_prefix("Error writing config entry"):
        if entry.services or entry.meta:
            is_done = client.config.put(entry, cas=entry.modify_index)
        else:
            is_done = client.config.delete_with_cas(entry.kind, entry.name, entry.modify_index)
    if not is_done:
        raise CommandError("Config entry was changed during update. Please try again")


def names_for(entry: ExportedServicesConfigEntry, peer: str) -> list[str]:
    """Returns the services that are exported to a peer. They may include `*`."""
    return [
        service.name
        for service in entry.services
        if any(consumer.peer == peer for consumer in service.consumers)
    ]


def add(entry: ExportedServicesConfigEntry, name: str, peers: list[str]) -> None:
    """Adds the peers that are not yet consumers of a service."""
    service = next((each for each in entry.services if each.name == name), None)
    if service is None:
        service = ExportedService(name=name)
        entry.services.append(service)
    for peer in peers:
        if all(consumer.peer != peer for consumer in service.consumers):
            service.consumers.append(ServiceConsumer(peer=peer))


def remove(entry: ExportedServicesConfigEntry, names: Collection[str], peer: str) -> None:
    """Removes a peer from the consumers of these services, and each service with its last one."""
    for service in entry.services:
        if service.name in names:
            service.consumers = [each for each in service.consumers if each.peer != peer]
    entry.services = [service for service in entry.services if service.consumers]
