"""The `peering` commands (Consul's command/peering). Unlike Consul's, they take `-datacenter`."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

from proconsul.cli.command import (
    CLIENT_FLAGS,
    DATACENTER_FLAG,
    FORMAT_FLAG,
    columnize,
    command,
    connect,
    load_data,
    out,
    pairs,
    wants_json,
)
from proconsul.config.goflags import Parsed, string_flag, strings_flag
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.printable import printable

FLAGS = (*CLIENT_FLAGS, DATACENTER_FLAG)
_NAME_FLAG = string_flag("name", "(Required) The name by which this datacenter knows the peer.")
_META_FLAG = strings_flag("meta", "A label of the peering, as key=value. May be repeated.")


@command(
    _NAME_FLAG,
    _META_FLAG,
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
    """
    name = required(flags, "name")
    is_json = wants_json(flags)
    external = flags["server-external-addresses"]
    body = {
        "PeerName": name,
        "Meta": pairs(flags["meta"], "meta"),
        "ServerExternalAddresses": external.split(",") if external else None,
    }
    with error_prefix(f"Error generating peering token for {name}"):
        response = json.loads(connect(flags).post("/v1/peering/token", json.dumps(body).encode()))
    out(compact_json(response) if is_json else response["PeeringToken"])


@command(
    _NAME_FLAG,
    _META_FLAG,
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
    token = load_data(required(flags, "peering-token")).decode(errors="replace").strip()
    body = {"PeerName": name, "PeeringToken": token, "Meta": pairs(flags["meta"], "meta")}
    try:
        connect(flags).post("/v1/peering/establish", json.dumps(body).encode())
    except CommandError as error:  # a leader of Consul passes on the peer's message as it is
        lines = map(printable, f"Error establishing peering for {name}: {error}".split("\n"))
        raise CommandError("\n".join(lines)) from None
    out(f"Successfully established peering connection with {name}")


@command(FORMAT_FLAG, *FLAGS)
def list_all(flags: Parsed) -> None:
    """Lists the peerings of a datacenter, with their state.

    $ proconsul peering list
    """
    is_json = wants_json(flags)
    with error_prefix("Error listing peerings"):
        peerings = connect(flags).get("/v1/peerings")
    if is_json or not peerings:
        out(compact_json(peerings) if is_json else "There are no peering connections.")
        return
    rows = [
        [row["Name"], row["State"], *_counts(row), printable(",".join(_labels(row)))]
        for row in peerings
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
    names = _fetch(flags)["StreamStatus"]["ExportedServices"] or []
    out(compact_json(names) if is_json else "\n".join(map(printable, names)))


@command(_NAME_FLAG, *FLAGS, usage="[options] -name NAME")
def delete(flags: Parsed) -> None:
    """Deletes a peering, and ends the peer's access. The peering has the state DELETING until all
    imported data is removed.

    $ proconsul peering delete -name acme
    """
    name = required(flags, "name")
    with error_prefix(f"Error deleting peering for {name}"):
        connect(flags).delete(f"/v1/peering/{name}")
    out(f"Successfully submitted peering connection, {name}, for deletion")


def required(flags: Parsed, name: str) -> str:
    """Returns the value of a flag. Raises `CommandError` if it is empty."""
    if not flags[name]:
        raise CommandError(f"Missing the required -{name} flag")
    return str(flags[name])


def compact_json(document: object) -> str:
    """Returns one line of ASCII, in which control characters are escaped."""
    return json.dumps(document, separators=(",", ":"))


def _fetch(flags: Parsed) -> Any:
    name = required(flags, "name")
    with error_prefix("Error reading peering"):
        peering = connect(flags).get_or_none(f"/v1/peering/{name}")
    if peering is None:
        raise CommandError(f"No peering with name {name} found.")
    return peering


def _describe(peering: dict[str, Any]) -> Iterator[str]:
    for key in ("Name", "ID", "DeletedAt", "State"):
        if key in peering:
            yield f"{key + ':':<14}{re.sub(r'[.][0-9]+Z$', 'Z', peering[key])}"
    yield from _section("Meta:", _labels(peering))
    yield ""
    yield f"Peer ID:               {peering.get('PeerID', '')}"
    yield f"Peer Server Name:      {peering.get('PeerServerName', '')}"
    yield f"Peer CA Pems:          {len(peering.get('PeerCAPems', ()))}"
    yield from _section("Peer Server Addresses:", peering.get("PeerServerAddresses", []))
    imported, exported = _counts(peering)
    yield from ("", f"Imported Services: {imported}", f"Exported Services: {exported}", "")
    for event in ("Heartbeat", "Send", "Receive"):
        time = peering["StreamStatus"][f"Last{event}"] or "<nil>"
        yield f"{f'Last {event}:':<19}{time.replace('T', ' ').replace('Z', ' +0000 UTC')}"
    yield ""
    yield from (f"{kind} Index: {peering[f'{kind}Index']}" for kind in ("Create", "Modify"))
    yield ""


def _section(title: str, items: list[str]) -> list[str]:
    return [title, *(f"    {item}" for item in items)] if items else []


def _labels(peering: dict[str, Any]) -> list[str]:
    return [f"{key}={value}" for key, value in peering.get("Meta", {}).items()]


def _counts(peering: dict[str, Any]) -> list[str]:
    status = peering["StreamStatus"]
    return [str(len(status[key] or ())) for key in ("ImportedServices", "ExportedServices")]
