"""The `peering` commands (Consul's command/peering). Unlike Consul's, they take `-datacenter`."""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from proconsul.cli import arrival
from proconsul.cli.command import (
    CLIENT_FLAGS,
    DATACENTER_FLAG,
    FORMAT_FLAG,
    columnize,
    command,
    connect,
    load_text,
    out,
    pairs,
    wants_json,
)
from proconsul.cli.peering import gateways, removal
from proconsul.client import Client, calls
from proconsul.client.model import to_json
from proconsul.client.models import Peering, StreamStatus
from proconsul.config.goflags import Parsed, bool_flag, string_flag, strings_flag
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.printable import printable

FLAGS = (*CLIENT_FLAGS, DATACENTER_FLAG)
_NAME_FLAG = string_flag("name", "(Required) The name by which this datacenter knows the peer.")
_META_FLAG = strings_flag("meta", "A label of the peering, as key=value. May be repeated.")
_GATEWAYS_FLAG = bool_flag(
    "through-gateways",
    "Connect the servers through the mesh gateways, so that only their port must be open. This sets"
    " PeerThroughMeshGateways in the config entry mesh, which applies to all peerings of the"
    " federation.",
)


@command(
    _NAME_FLAG,
    _META_FLAG,
    _GATEWAYS_FLAG,
    string_flag(
        "server-external-addresses",
        "Addresses as host:port, separated by commas, that the peer dials in place of those of our"
        " servers or mesh gateways. Use it for a load balancer.",
    ),
    FORMAT_FLAG,
    *FLAGS,
    usage="[options] -name NAME",
)
def generate_token(flags: Parsed) -> None:
    """Prints a token with which another cluster can become a peer. The token is a secret, and
    works once. A new one revokes an unused one, and does not interrupt the peering.

    $ proconsul peering generate-token -name acme
    $ proconsul peering generate-token -name acme -through-gateways
    """
    name = required(flags, "name")
    is_json = wants_json(flags)
    external = flags["server-external-addresses"]
    call = calls.peering.generate_token(
        peer_name=name,
        meta=pairs(flags["meta"], "meta"),
        server_external_addresses=external.split(",") if external else None,
    )
    with (
        error_prefix(f"Error generating peering token for {name}"),
        _peering(flags, name) as client,
    ):
        response = client.execute(call)
    out(compact_json(response) if is_json else response.peering_token)


@command(
    _NAME_FLAG,
    _META_FLAG,
    _GATEWAYS_FLAG,
    string_flag(
        "peering-token",
        "(Required) The token from the peer. With @FILE or -, it is read from a file or from"
        " standard input, where other users cannot see it.",
    ),
    *FLAGS,
    usage="[options] -name NAME -peering-token TOKEN",
)
def establish(flags: Parsed) -> None:
    """Connects to the cluster that has generated a token. With the name of an existing peering, it
    replaces the secret and the roots of that peering.

    $ proconsul peering establish -name acme -peering-token @acme.token
    """
    name = required(flags, "name")
    token = "".join(load_text(required(flags, "peering-token")).split())
    meta = pairs(flags["meta"], "meta")
    try:
        with _peering(flags, name) as client:
            client.peering.establish(peer_name=name, peering_token=token, meta=meta)
    except CommandError as error:  # a leader of Consul passes on the peer's message as it is
        lines = map(printable, f"Error establishing peering for {name}: {error}".split("\n"))
        raise CommandError("\n".join(lines)) from None
    out(f"Successfully established peering connection with {name}")


@contextmanager
def _peering(flags: Parsed, name: str) -> Iterator[Client]:
    """Yields the client that creates or renews a peering, and then reports what a new one inherits."""
    client = connect(flags)
    is_new = removal.is_new(client, name)
    with gateways.turned_on(client) if flags["through-gateways"] else nullcontext():
        yield client
    if is_new:
        headline = f"Warning: These were written for the name {name}, and apply to the new peer:"
        removal.note_grants(client, name, headline)


@command(FORMAT_FLAG, *FLAGS)
def list_all(flags: Parsed) -> None:
    """Lists the peerings of a datacenter, with their state.

    $ proconsul peering list
    """
    is_json = wants_json(flags)
    with error_prefix("Error listing peerings"):
        peerings = connect(flags).peering.list()
    if is_json or not peerings:
        out(compact_json(peerings) if is_json else "There are no peering connections.")
        return
    rows = [
        [peering.name, peering.state, *_counts(peering), printable(",".join(_labels(peering)))]
        for peering in peerings
    ]
    out(columnize([["Name", "State", "Imported Svcs", "Exported Svcs", "Meta"], *rows]))


@command(_NAME_FLAG, FORMAT_FLAG, *FLAGS, usage="[options] -name NAME")
def read(flags: Parsed) -> None:
    """Shows a peering. If its state is FAILING, `proconsul federation status` says why.

    $ proconsul peering read -name acme
    """
    is_json = wants_json(flags)
    peering = _fetch(flags)
    out(compact_json(peering) if is_json else "\n".join(map(printable, _describe(peering))))


@command(_NAME_FLAG, FORMAT_FLAG, *FLAGS, usage="[options] -name NAME")
def exported_services(flags: Parsed) -> None:
    """Lists the services that the stream has sent to one peer.

    $ proconsul peering exported-services -name acme
    """
    is_json = wants_json(flags)
    names = _stream(_fetch(flags)).exported_services
    out(compact_json(names) if is_json else "\n".join(map(printable, names)))


@command(
    _NAME_FLAG,
    bool_flag(
        "purge",
        "Also remove the peer's exports, and its intentions unless another datacenter has a peer of"
        " this name. With the federation's last peering, undo -through-gateways. It also works after"
        " the peering is gone.",
    ),
    arrival.WAIT_FLAG,
    *FLAGS,
    usage="[options] -name NAME",
)
def delete(flags: Parsed) -> int:
    """Deletes a peering, and ends the peer's access. The peering has the state DELETING until all
    imported data is removed.

    $ proconsul peering delete -name acme
    $ proconsul peering delete -name acme -purge

    The other side shows the peering as TERMINATED until it deletes it too. If the servers were
    not connected, it does not learn of the deletion, so tell its operator. If one of your
    datacenters does not respond, or the token lacks operator = "read", -purge fails and keeps
    the intentions. The peer loses its access nevertheless, and you can purge later.
    """
    name = required(flags, "name")
    with error_prefix(f"Error deleting peering for {name}"):
        client = connect(flags)
        client.peering.delete(name)
    out(f"Successfully submitted peering connection, {name}, for deletion")
    peer = name.lower()  # the servers find a peering in any case of letters
    if flags["purge"]:
        with error_prefix(f"Error purging {peer}"):
            removal.purge(client, peer)
    else:
        headline = f"Note: These stay, and would apply to a new peer with the name {peer}:"
        removal.note_grants(client, peer, headline)
    return arrival.await_on_request(flags, client, arrival.ENTRIES if flags["purge"] else None)


def required(flags: Parsed, name: str) -> str:
    """Returns the value of a flag. Raises `CommandError` if it is empty."""
    if not flags[name]:
        raise CommandError(f"Missing the required -{name} flag")
    return str(flags[name])


def compact_json(document: object) -> str:
    """Returns one line of ASCII, in which control characters are escaped."""
    return json.dumps(to_json(document), separators=(",", ":"))


def _fetch(flags: Parsed) -> Peering:
    name = required(flags, "name")
    with error_prefix("Error reading peering"):
        peering = connect(flags).peering.get(name)
    if peering is None:
        raise CommandError(f"No peering with name {name} found.")
    return peering


def _describe(peering: Peering) -> Iterator[str]:
    yield f"Name:         {peering.name}"
    yield f"ID:           {peering.id}"
    if peering.deleted_at:
        yield f"DeletedAt:    {re.sub(r'[.][0-9]+Z$', 'Z', peering.deleted_at)}"
    yield f"State:        {peering.state}"
    yield from _section("Meta:", _labels(peering))
    yield ""
    yield f"Peer ID:               {peering.peer_id}"
    yield f"Peer Server Name:      {peering.peer_server_name}"
    yield f"Peer CA Pems:          {len(peering.peer_ca_pems)}"
    yield from _section("Peer Server Addresses:", peering.peer_server_addresses)
    imported, exported = _counts(peering)
    yield from ("", f"Imported Services: {imported}", f"Exported Services: {exported}", "")
    stream = _stream(peering)
    yield f"Last Heartbeat:    {_go_time(stream.last_heartbeat)}"
    yield f"Last Send:         {_go_time(stream.last_send)}"
    yield f"Last Receive:      {_go_time(stream.last_receive)}"
    yield ""
    yield f"Create Index: {peering.create_index}"
    yield f"Modify Index: {peering.modify_index}"
    yield ""


def _go_time(time: str | None) -> str:
    return time.replace("T", " ").replace("Z", " +0000 UTC") if time else "<nil>"


def _stream(peering: Peering) -> StreamStatus:
    return peering.stream_status or StreamStatus()


def _section(title: str, items: list[str]) -> list[str]:
    return [title, *(f"    {item}" for item in items)] if items else []


def _labels(peering: Peering) -> list[str]:
    return [f"{key}={value}" for key, value in peering.meta.items()]


def _counts(peering: Peering) -> list[str]:
    stream = _stream(peering)
    return [str(len(stream.imported_services)), str(len(stream.exported_services))]
