"""Removes the exports and intentions of a peer, or reports them.

Both refer to the peer by name, so they outlive the peering. Exports belong to one datacenter, and so do the
intentions that name it. Other intentions and `PeerThroughMeshGateways` apply to the whole federation, and
stay while another datacenter needs them.
"""

import shlex
from contextlib import suppress
from http import HTTPStatus

from proconsul.cli.command import err, out
from proconsul.cli.mesh import entry_sources
from proconsul.cli.mesh.intention_names import destination_of, source_of
from proconsul.cli.mesh.primary import in_primary
from proconsul.cli.peering import exports, gateways
from proconsul.client import ApiError, Client, calls
from proconsul.client.models import Intention
from proconsul.domain.errors import PeeringDisabledError, PermissionDeniedError
from proconsul.domain.mesh.destination_names import scope_of
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.gocase import go_lower

_ENDED = ("DELETING", "TERMINATED")


def unexport(client: Client, service: str, peer: str) -> bool:
    """Withdraws an export, and deletes the intentions that simply allow the peer to call the service.

    Returns True if it has deleted any. Raises `CommandError`. A repetition completes an attempt that has
    failed halfway.
    """
    entry = exports.read(client)
    names = exports.names_for(entry, peer)
    if service != "*" and "*" in names:
        raise CommandError(
            f"all services are exported to {peer}: export those that it needs by name, and then"
            " unexport '*'"
        )
    if spellings := [name for name in names if go_lower(name) == go_lower(service)]:
        exports.remove(entry, spellings, peer)
        exports.write(client, entry)
        out(f"Unexported: {service} from {peer}")
    primary = in_primary(client)
    here = exports.datacenter_of(client)
    allowing = [
        intention
        for intention in entry_sources.of_peer(primary.intention.list(), peer)
        if go_lower(intention.destination_name) == go_lower(service)
        and intention.action == "allow"
        and scope_of(intention).datacenter in ("", here)
    ]
    if not (allowing or spellings):
        raise CommandError("it is not exported: see `proconsul services exported-services`")
    own = [row for row in allowing if scope_of(row).datacenter]
    own_users = [here] if service == "*" and exports.names_for(entry, peer) else []
    _delete_unless_used(primary, own, own_users)
    shared = [row for row in allowing if not scope_of(row).datacenter]
    users = _exporters(client, service, peer) if shared else []
    _delete_unless_used(primary, shared, users)
    return bool(own and not own_users) or bool(shared and not users)


def purge(client: Client, peer: str) -> None:
    """Removes all that was configured for a deleted peering. It can be repeated. Raises `CommandError`."""
    entry = exports.read(client)
    if names := exports.names_for(entry, peer):
        exports.remove(entry, names, peer)
        exports.write(client, entry)
        out(f"Unexported: {', '.join(names)} from {peer}")
    primary = in_primary(client)
    listing = primary.send(calls.intention.list())
    intentions = entry_sources.of_peer(listing.result(), peer)
    here = exports.datacenter_of(client)
    own = [row for row in intentions if scope_of(row).datacenter == here and row.action == "allow"]
    _delete_unless_used(primary, own, [])
    intentions = [row for row in intentions if row not in own]
    has_setting = gateways.is_set_by_flag(primary)
    peers = _peers_by_datacenter(client) if intentions or has_setting else {}
    _delete_unless_used(primary, intentions, [name for name in peers if peer in peers[name]])
    if has_setting and not any(peers.values()):
        # The peer learns of the deletion through the gateways.
        gateways.wait_until(lambda: not client.peering.get(peer), "the peering was not deleted")
        gateways.turn_off(primary)
        out("Turned off: PeerThroughMeshGateways, because no peering is left")
    if listing.headers.get("x-consul-results-filtered-by-acls") == "true":
        raise CommandError(
            'some intentions are hidden from this token: repeat this with intentions = "write" for'
            " all services"
        )


def is_new(client: Client, peer: str) -> bool:
    """Returns True unless the datacenter is known to have a live peering with this name."""
    with suppress(CommandError):
        peering = client.peering.get(peer)
        return peering is None or peering.state in _ENDED
    return True


def note_grants(client: Client, peer: str, headline: str) -> None:
    """Lists a peer's exports and allowing intentions on standard error, as far as the token reads them."""
    grants: list[str] = []
    with suppress(CommandError):
        grants += [
            f"the export of {name}" for name in exports.names_for(exports.read(client), peer)
        ]
    with suppress(CommandError):
        for intention in entry_sources.of_peer(client.intention.list(), peer):
            if intention.action == "allow" or intention.permissions:
                grants.append(f"the intention {_sides(intention)}")
    if not grants:
        return
    arguments = ["proconsul", "peering", "delete", "-purge", "-name", peer]
    if client.settings.datacenter:
        arguments += ["-datacenter", client.settings.datacenter]
    err("\n  ".join([headline, *grants]))
    err(f"To remove them with the peering, run `{shlex.join(arguments)}`.")


def _sides(intention: Intention) -> str:
    return f"{source_of(intention)} => {destination_of(intention)}"


def _delete_unless_used(primary: Client, intentions: list[Intention], users: list[str]) -> None:
    """Deletes intentions. `users` are the datacenters that still need them."""
    for intention in intentions:
        if users:
            out(f"Kept: {_sides(intention)}, which is still used in {', '.join(users)}")
            continue
        with error_prefix(f"cannot delete the intention {_sides(intention)}"):
            entry_sources.remove(primary, intention)
        out(f"Deleted: {_sides(intention)}")


def _exporters(client: Client, service: str, peer: str) -> list[str]:
    """Returns the datacenters that export this service to a live peer of this name, or for `*`, any."""
    found = []
    for datacenter, peers in _peers_by_datacenter(client).items():
        if peer in peers:
            names = exports.names_for(exports.read(client.using(datacenter=datacenter)), peer)
            if any("*" in (name, service) or go_lower(name) == go_lower(service) for name in names):
                found.append(datacenter)
    return found


def _datacenters(client: Client) -> list[str]:
    """Returns all datacenters. After a restart, a server's catalog lacks those that are offline."""
    try:
        states = client.federation.states()
    except PermissionDeniedError:
        raise CommandError(
            "the peer's intentions stay, because this token cannot list the datacenters that may"
            ' still use them: repeat this with operator = "read"'
        ) from None
    return sorted({*client.catalog.datacenters(), *(state.datacenter for state in states)})


def _peers_by_datacenter(client: Client) -> dict[str, set[str]]:
    """Returns the names of all live peerings. Raises `CommandError` if a datacenter does not respond."""
    peers = {}
    for datacenter in _datacenters(client):
        try:
            peerings = client.peering.list(dc=datacenter)
        except PeeringDisabledError:
            continue
        except ApiError as error:
            if error.status == HTTPStatus.NOT_IMPLEMENTED:
                continue
            raise CommandError(
                f"the peer's intentions stay, because {datacenter} may still use them: {error}\n"
                "Repeat this command later, or use `proconsul intention delete`."
            ) from None
        peers[datacenter] = {each.name for each in peerings if each.state not in _ENDED}
    return peers
