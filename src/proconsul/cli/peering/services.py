"""The `services` commands that share services with peers (Consul's command/services/export)."""

from __future__ import annotations

from proconsul.cli.command import (
    FORMAT_FLAG,
    NAMESPACE_FLAG,
    command,
    connect,
    out,
    wants_json,
)
from proconsul.cli.peering.commands import FLAGS, compact_json, required
from proconsul.cli.reports import table
from proconsul.client.models import ExportedService, ExportedServicesConfigEntry, ServiceConsumer
from proconsul.config.goflags import Parsed, string_flag
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.unsupported import PARTITIONS

_FILTER_FLAG = string_flag("filter", "Shows only the services that match this expression.")


@command(
    string_flag("name", "(Required) The service to export, or * for all."),
    string_flag("consumer-peers", "(Required) The names of the peers, separated by commas."),
    string_flag("consumer-partitions", "Needs Consul Enterprise."),
    NAMESPACE_FLAG,
    *FLAGS,
    usage="[options] -name SERVICE -consumer-peers PEERS",
)
def export(flags: Parsed) -> None:
    """Lets peers discover a service, by adding it to the config entry exported-services. To call
    it, their services also need an intention. Use `proconsul config write` to withdraw it.

    $ proconsul services export -name web -consumer-peers acme
    """
    name = required(flags, "name")
    if flags["consumer-partitions"]:
        raise CommandError(f"{PARTITIONS}: use -consumer-peers")
    if not all(peers := required(flags, "consumer-peers").split(",")):
        raise CommandError('Invalid peer ""')
    client = connect(flags)
    entry = ExportedServicesConfigEntry(kind="exported-services", name="default")
    with error_prefix("Error reading config entry exported-services/default"):
        entry.raw.update(client.config.get(entry.kind, entry.name) or {})
    _add_consumers(entry, name, peers)
    with error_prefix("Error writing config entry"):
        is_written = client.config.put(entry, cas=entry.modify_index)
    if not is_written:
        raise CommandError("Config entry was changed during update. Please try again")
    out(f'Successfully exported service "{name}" to cluster peers "{flags["consumer-peers"]}"')


def _add_consumers(entry: ExportedServicesConfigEntry, name: str, peers: list[str]) -> None:
    service = next((each for each in entry.services if each.name == name), None)
    if service is None:
        service = ExportedService(name=name)
        entry.services.append(service)
    for peer in peers:
        if all(consumer.peer != peer for consumer in service.consumers):
            service.consumers.append(ServiceConsumer(peer=peer))


@command(_FILTER_FLAG, FORMAT_FLAG, *FLAGS)
def exported(flags: Parsed) -> None:
    """Lists the exported services, with the peers that may see them.

    $ proconsul services exported-services
    $ proconsul services exported-services -filter 'acme in Consumers.Peers'
    """
    is_json = wants_json(flags)
    with error_prefix("Error reading exported services"):
        services = connect(flags).peering.exported_services(filter=flags["filter"])
    rows = [[each.service, ", ".join(each.consumers.peers)] for each in services]
    text = next(table(["Service", "Consumer Peers"], rows), "No exported services found")
    out(compact_json(services) if is_json else text)


@command(_FILTER_FLAG, FORMAT_FLAG, *FLAGS)
def imported(flags: Parsed) -> None:
    """Lists the services that peers have exported to this datacenter.

    $ proconsul services imported-services
    $ proconsul services imported-services -filter 'SourcePeer == acme'
    """
    is_json = wants_json(flags)
    with error_prefix("Error reading imported services"):
        services = connect(flags).peering.imported_services(filter=flags["filter"])
    rows = [[each.service, each.source_peer] for each in services]
    text = next(table(["Service", "Source Peer"], rows), "No imported services found")
    out(compact_json(services) if is_json else text)
