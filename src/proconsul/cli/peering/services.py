"""The `services` commands that share services with peers (Consul's command/services/export)."""

import re
from contextlib import suppress

from proconsul.cli import arrival
from proconsul.cli.command import (
    FORMAT_FLAG,
    JSON_FLAG,
    NAMESPACE_FLAG,
    command,
    connect,
    err,
    out,
    wants_json,
)
from proconsul.cli.mesh import entry_sources
from proconsul.cli.mesh.intention_names import destination_of, source_of
from proconsul.cli.mesh.primary import in_primary
from proconsul.cli.peering import exports, removal
from proconsul.cli.peering.commands import FLAGS, compact_json, required
from proconsul.cli.reports import table
from proconsul.client import ApiError, Client
from proconsul.client.access import access_in
from proconsul.client.models import Intention
from proconsul.config.goflags import Parsed, string_flag, strings_flag
from proconsul.domain.federation.remedies import command_word
from proconsul.domain.mesh.call.access import CallAccess
from proconsul.domain.mesh.destination_names import SCOPE_PREFIXES
from proconsul.domain.mesh.report_names import split_imported_name
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.unsupported import PARTITIONS

_FILTER_FLAG = string_flag("filter", "Shows only the services that match this expression.")
_PEERS_FLAG = string_flag(
    "consumer-peers", "(Required) The names of the peers, separated by commas."
)


@command(
    string_flag("name", "(Required) The service to export, or * for all."),
    _PEERS_FLAG,
    strings_flag(
        "allow",
        "Services of those peers that may call it in this datacenter, separated by commas, or * for"
        " all. May be repeated.",
    ),
    string_flag("consumer-partitions", "Needs Consul Enterprise."),
    arrival.WAIT_FLAG,
    NAMESPACE_FLAG,
    *FLAGS,
    usage="[options] -name SERVICE -consumer-peers PEERS",
)
def export(flags: Parsed) -> int:
    """Lets peers discover a service, by adding it to the config entry exported-services. To call
    it, their services also need intentions, which -allow adds. `services unexport` undoes both.

    $ proconsul services export -name web -consumer-peers acme
    $ proconsul services export -name api -consumer-peers acme -allow web,billing
    """
    name = required(flags, "name")
    if flags["consumer-partitions"]:
        raise CommandError(f"{PARTITIONS}: use -consumer-peers")
    peers = _peers(flags)
    callers = _callers(flags)
    client = connect(flags)
    entry = exports.read(client)
    if callers:  # first, so that a token that cannot write intentions exposes nothing
        _allow(client, name, peers, callers)
    exports.add(entry, name, peers)
    exports.write(client, entry)
    out(f'Successfully exported service "{name}" to cluster peers "{flags["consumer-peers"]}"')
    with suppress(ApiError):  # the token need not read peerings
        for peer in sorted(set(peers) - {peering.name for peering in client.peering.list()}):
            err(f"Warning: There is no peering {peer} yet: see `proconsul peering list`.")
    return arrival.await_on_request(flags, client, arrival.INTENTIONS if callers else None)


def _peers(flags: Parsed) -> list[str]:
    if not all(peers := required(flags, "consumer-peers").split(",")):
        raise CommandError('Invalid peer ""')
    for peer in peers:
        if peer != peer.lower():  # Its intentions would match, but not its exports.
            raise CommandError(f'Invalid peer "{peer}": write "{peer.lower()}", in lower case')
    return list(dict.fromkeys(peers))


def _callers(flags: Parsed) -> list[str]:
    callers = [name for names in flags["allow"] for name in names.split(",")]
    for name in callers:
        if not re.fullmatch(r"\*|[^\s*/]+", name) or split_imported_name(name)[1]:
            raise CommandError(
                f'Invalid caller "{name}": -allow takes the name that a service has at the peer,'
                " such as web, or * for all"
            )
    return list(dict.fromkeys(callers))


def _called_datacenter(client: Client) -> str:
    """Returns the datacenter to which the intentions are limited, or "" if there is no other."""
    here = exports.datacenter_of(client)
    with suppress(ApiError):  # Consul lacks this route.
        rule = client.intention.narrowest(source="*", destination=f"dc:{here}/*")
        if rule.destination.startswith(SCOPE_PREFIXES):
            return here
    if len(client.catalog.datacenters()) == 1:
        return ""
    raise CommandError(
        f"-allow cannot be limited to {here} while this agent or a full member runs Consul."
        " Upgrade it, or export without -allow, and allow the callers in all datacenters with"
        " `proconsul intention create peer:PEER/CALLER SERVICE`"
    )


def _allow(client: Client, service: str, peers: list[str], callers: list[str]) -> None:
    """Writes the intentions for the client's datacenter, and warns if other services may call too."""
    intentions = [
        Intention(source_peer=peer, source_name=caller, destination_name=service, action="allow")
        for peer in peers
        for caller in callers
    ]
    primary = in_primary(client)
    with error_prefix(f"Error allowing calls to {service}"):
        if datacenter := _called_datacenter(client):
            for intention in intentions:
                intention.destination_datacenter = datacenter
        entry_sources.allow(primary, intentions)
    called = destination_of(intentions[0])
    for intention in intentions:
        out(f"Allowed: {source_of(intention)} => {called}")
    if "*" in callers:
        return
    for peer in peers:
        others = f"peer:{peer}/*"
        with suppress(ApiError):  # Consul cannot check a peer's service
            result = primary.intention.check(source=others, destination=called, requests=True)
            if access_in(result) is not CallAccess.DENIED:
                err(
                    f"Warning: The other services of {peer} may call it too. To prevent that, run"
                    " `proconsul intention create -replace -deny"
                    f" {command_word(others)} {command_word(called)}`."
                )


@command(
    string_flag("name", "(Required) The service, or * if it was exported by that name."),
    _PEERS_FLAG,
    arrival.WAIT_FLAG,
    JSON_FLAG,
    *FLAGS,
    usage="[options] -name SERVICE -consumer-peers PEERS",
)
def unexport(flags: Parsed) -> int:
    """Withdraws a service from peers. It also deletes the intentions that allow them to call it
    here, and those for all datacenters unless another still exports it to them. Denials and
    HTTP permissions stay.

    $ proconsul services unexport -name api -consumer-peers acme
    """
    name = required(flags, "name")
    peers = _peers(flags)
    client = connect(flags)
    failures = []
    kind = None
    for peer in peers:
        try:
            if removal.unexport(client, name, peer):
                kind = arrival.INTENTIONS
        except CommandError as error:  # the other peers must lose their access nevertheless
            failures.append(f"Error withdrawing {name} from {peer}: {error}")
    if failures:
        raise CommandError("\n".join(failures))
    return arrival.conclude(flags, client, kind, {"Service": name, "Peers": peers})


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
