"""The `intention` commands: which services may connect."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from proconsul.cli.command import NAMESPACED_FLAGS, columnize, command, connect, err, out, pairs
from proconsul.cli.mesh.disconnect import note_spared, request_disconnect
from proconsul.cli.peering import sources as peer_sources
from proconsul.client import ApiError, Client
from proconsul.config.goflags import Parsed, bool_flag, strings_flag
from proconsul.domain.peering.report_names import split_imported_name
from proconsul.util.command_errors import CommandError, error_prefix, file_errors

_PATH = "/v1/connect/intentions"
_DEFAULT_NAMESPACE = re.compile(r"^(peer:[^/]+/)?default/")


def _part(row: dict[str, Any], side: str) -> str:
    """Returns the name of a side, with its peer, and with its namespace unless that is the default one."""
    namespace = row.get(f"{side}NS") or ""
    name = row.get(f"{side}Name") or ""
    peer = f"peer:{row[f'{side}Peer']}/" if row.get(f"{side}Peer") else ""
    return peer + (f"{namespace}/{name}" if namespace not in ("", "default") else name)


def _describe(row: dict[str, Any]) -> str:
    return f"{_part(row, 'Source')} => {_part(row, 'Destination')} ({_action(row)})"


def _action(row: dict[str, Any]) -> str:
    if count := len(row.get("Permissions") or ()):
        return "1 permission" if count == 1 else f"{count} permissions"
    return str(row.get("Action", ""))


def _target(text: str, side: str) -> tuple[str, str]:
    """Returns namespace and name of `[namespace/]name`."""
    namespace, slash, name = text.partition("/")
    if "/" in name:
        raise CommandError(f"Error: Invalid intention {side}: target can contain at most one '/'")
    return (namespace, name) if slash else ("", text)


def _split_peer(text: str) -> tuple[str, str]:
    """Returns the peer, which may be empty, and the rest of `[peer:PEER/][namespace/]name`."""
    if not text.startswith("peer:"):
        return "", text
    peer, _, rest = text.removeprefix("peer:").partition("/")
    if not (peer and rest):
        raise CommandError(f"Error: {json.dumps(text)} must look like peer:PEER/SERVICE")
    return peer, rest


def _sides(source: str, destination: str) -> dict[str, Any]:
    """Returns the fields of an intention that name its services."""
    peer, source = _split_peer(source)
    keys = "SourceNS", "SourceName", "DestinationNS", "DestinationName"
    names = *_target(source, "source"), *_target(destination, "destination")
    return dict(zip(keys, names, strict=True)) | ({"SourcePeer": peer} if peer else {})


class Finder:
    """Finds intentions by their names in the list of all, since the API has no request for that."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._all: list[dict[str, Any]] | None = None

    def find(self, source: str, to: str) -> dict[str, Any] | None:
        wanted = _DEFAULT_NAMESPACE.sub(r"\1", source), to.removeprefix("default/")
        if self._all is None:
            self._all = self._client.get(_PATH) or []
        for row in self._all:
            if (_part(row, "Source"), _part(row, "Destination")) == wanted:
                return row
        return None

    def locate(self, args: list[str]) -> tuple[str, dict[str, str]]:
        """Returns the path and query of the intention with this ID, or between these two services."""
        if len(args) == 1:
            return f"{_PATH}/{args[0]}", {}
        if len(args) != 2:
            raise CommandError("Error: command requires exactly 1 or 2 arguments")
        with error_prefix("Error"):
            found = self.find(*args)
        if found is None:
            source, to = map(json.dumps, args)
            raise CommandError(
                f"Error: Intention with source {source} and destination {to} not found."
            )
        return _location(found)


def _location(row: dict[str, Any]) -> tuple[str, dict[str, str]]:
    """Servers of Consul 1.9 and later have intentions without an ID."""
    if row.get("ID"):
        return f"{_PATH}/{row['ID']}", {}
    return f"{_PATH}/exact", {
        "source": _part(row, "Source"),
        "destination": _part(row, "Destination"),
    }


@command(
    bool_flag("allow", "Allow the connection (default)."),
    bool_flag("deny", "Deny the connection."),
    bool_flag("file", "The arguments are files with intentions as JSON."),
    bool_flag("replace", "Replace an intention between the same services."),
    strings_flag("meta", "Metadata as key=value. May be repeated."),
    *NAMESPACED_FLAGS,
    usage="[options] SRC DST\n[options] -file FILE...",
)
def create(parsed: Parsed) -> None:
    """Allows or denies connections from the service SRC to the service DST. Either may
    be * for all services. A service of a cluster peer is written as peer:PEER/SRC.

    $ proconsul intention create web db
    $ proconsul intention create peer:acme/web db
    $ proconsul intention create -deny '*' db
    $ proconsul intention create -file one.json two.json
    """
    if parsed["allow"] and parsed["deny"]:
        raise CommandError("Only one of -allow or -deny may be specified.")
    wanted = _from_files(parsed.args) if parsed["file"] else [_from_args(parsed)]
    client = connect(parsed)
    finder = Finder(client)
    for row in wanted:
        if parsed["replace"] and not row.get("SourcePeer") and _replaced(client, finder, row):
            continue
        with error_prefix(f"Error creating intention {json.dumps(_describe(row))}"):
            if row.get("SourcePeer"):
                peer_sources.add(client, row, may_replace=parsed["replace"])
            else:
                client.post(_PATH, json.dumps(row).encode())
        out(f"Created: {_describe(row)}")
    for row in wanted:
        if _action(row) != "allow":
            note_spared([_part(row, "Source")], _part(row, "Destination"))


def _from_args(parsed: Parsed) -> dict[str, Any]:
    if len(parsed.args) != 2:
        raise CommandError("Error: Must specify two arguments: source and destination")
    _refuse_report_names(*parsed.args)
    return _sides(*parsed.args) | {
        "SourceType": "consul",
        "Action": "deny" if parsed["deny"] else "allow",
        "Meta": pairs(parsed["meta"], "meta") or None,
    }


def _refuse_report_names(source: str, destination: str) -> None:
    """The API would store `web.shop.peer` as the name of a service of ours."""
    name, peer = split_imported_name(source)
    if peer:
        raise CommandError(f"Error: Write a service of a peer as peer:{peer}/{name}.")
    if peer := split_imported_name(destination)[1] or _split_peer(destination)[0]:
        raise CommandError(f"Error: Only the intentions of {peer} decide who calls {destination}.")


def _from_files(paths: list[str]) -> list[dict[str, Any]]:
    found = []
    for path in paths:
        with (
            error_prefix(f"Error: {path}", ValueError),
            file_errors("Error", path),
            open(path, encoding="utf-8") as file,
        ):
            value = json.load(file)
        if not isinstance(value, dict):
            raise CommandError(f"Error: {path} does not hold an intention")
        found.append(value)
    return found


def _replaced(client: Client, finder: Finder, row: dict[str, Any]) -> bool:
    """Updates the intention between the same services. Returns False if there is none."""
    source, to = (json.dumps(_part(row, side)) for side in ("Source", "Destination"))
    with error_prefix(
        f"Error looking up intention for replacement with source {source} and destination {to}"
    ):
        old = finder.find(_part(row, "Source"), _part(row, "Destination"))
    if old is None:
        return False
    with error_prefix(f"Error replacing intention with source {source} and destination {to}"):
        path, query = _location(old)
        client.put_json(path, row, query)
    return True


@command(*NAMESPACED_FLAGS, usage="[options] SRC DST\n[options] ID")
def get(parsed: Parsed) -> None:
    """Shows one intention.

    $ proconsul intention get web db
    $ proconsul intention get peer:acme/web db
    """
    client = connect(parsed)
    location = Finder(client).locate(parsed.args)
    try:
        row = client.get(*location)
    except ApiError as error:
        # Consul's client has another text for this request only.
        text = f"Unexpected response {error.status}: {error.body}" if error.status else error
        raise CommandError(f"Error reading the intention: {text}") from None
    except CommandError as error:
        raise CommandError(f"Error reading the intention: {error}") from None
    rows = [
        ["Source:", _part(row, "Source")],
        ["Destination:", _part(row, "Destination")],
        ["Action:", _action(row)],
        ["ID:", row.get("ID", "")],
    ]
    if row.get("Description"):
        rows.append(["Description:", row["Description"]])
    rows += [[f"Meta[{key}]:", value] for key, value in sorted((row.get("Meta") or {}).items())]
    if not row.get("CreatedAt", "0001-").startswith("0001-"):  # sources of entries have no time
        rows.append(["Created At:", _local(row["CreatedAt"])])
    out(columnize(rows))


def _local(text: str) -> str:
    """Returns an RFC 3339 time in Go's RFC 850 form and the local time zone."""
    whole = text.partition(".")[0].removesuffix("Z")
    moment = datetime.fromisoformat(whole).replace(tzinfo=UTC).astimezone()
    return moment.strftime("%A, %d-%b-%y %H:%M:%S %Z")


@command(*NAMESPACED_FLAGS)
def list_all(parsed: Parsed) -> int:
    """Lists all intentions, including those in service-intentions entries. The exit
    status is 2 if there are none.

    $ proconsul intention list
    """
    with error_prefix("Failed to retrieve the intentions list"):
        intentions = connect(parsed).get(_PATH)
    if not intentions:
        err("There are no intentions.")
        return 2  # as in Consul
    rows = [["ID", "Source", "Action", "Destination", "Precedence"]]
    for row in intentions:
        source = _part(row, "Source")
        destination = _part(row, "Destination")
        rows.append([row.get("ID", ""), source, _action(row), destination, str(row["Precedence"])])
    out(columnize(rows))
    return 0


@command(
    bool_flag("source", "The service is the source."),
    bool_flag("destination", "The service is the destination (default)."),
    *NAMESPACED_FLAGS,
    usage="[options] SRC|DST",
)
def match(parsed: Parsed) -> None:
    """Lists the intentions that concern a service. The first one that fits a connection
    decides.

    $ proconsul intention match db
    $ proconsul intention match -source web
    """
    if len(parsed.args) != 1:
        raise CommandError("Error: command requires exactly one argument: src or dst")
    if parsed["source"] and parsed["destination"]:
        raise CommandError("Error: only one of -source or -destination may be specified")
    name = parsed.args[0]
    by = "source" if parsed["source"] else "destination"
    with error_prefix("Error matching the connection"):
        matches = connect(parsed).get(f"{_PATH}/match", {"by": by, "name": name})
    for row in matches.get(name) or ():
        out(_describe(row))


@command(*NAMESPACED_FLAGS, usage="[options] SRC DST")
def check(parsed: Parsed) -> int:
    """Says whether SRC may connect to DST. The exit status is 0 if it may, 1 if not, and
    2 if the command failed.

    $ proconsul intention check web db
    """
    if len(parsed.args) != 2:
        err("Error: command requires exactly two arguments: src and dst")
        return 2
    query = {"source": parsed.args[0], "destination": parsed.args[1], "source-type": "consul"}
    try:
        allowed = connect(parsed).get(f"{_PATH}/check", query)["Allowed"]
    except CommandError as error:
        err(f"Error checking the connection: {error}")
        return 2
    out("Allowed" if allowed else "Denied")
    return 0 if allowed else 1


@command(*NAMESPACED_FLAGS, usage="[options] SRC DST\n[options] ID")
def delete(parsed: Parsed) -> None:
    """Deletes an intention.

    $ proconsul intention delete web db
    $ proconsul intention delete peer:acme/web db
    """
    client = connect(parsed)
    if len(parsed.args) == 2 and parsed.args[0].startswith("peer:"):
        row = _sides(*parsed.args)
        with error_prefix("Error deleting the intention"):
            peer_sources.remove(client, row)
    else:
        location = Finder(client).locate(parsed.args)
        row = {}
        with suppress(CommandError):  # the deletion reports its own errors
            row = client.get(*location)
        with error_prefix("Error reading the intention"):
            client.delete(*location)
    out("Intention deleted.")
    if row and _action(row) != "deny":
        note_spared([_part(row, "Source")], _part(row, "Destination"))


@command(*NAMESPACED_FLAGS, usage="[options] SRC DST")
def disconnect(parsed: Parsed) -> None:
    """Closes the open connections from SRC to DST in all datacenters. Connections of other
    callers to DST close too if Envoy cannot tell them apart. SRC and DST may be * for all
    services, which does not include those of peers. Allowed callers can connect again
    immediately, so deny SRC first. The token needs mesh = "write".

    $ proconsul intention disconnect web db
    $ proconsul intention disconnect 'peer:acme/*' db
    """
    if len(parsed.args) != 2:
        raise CommandError("Error: Must specify two arguments: source and destination")
    _refuse_report_names(*parsed.args)
    row = _sides(*parsed.args)
    if {row["SourceNS"], row["DestinationNS"]} - {"", "default", "*"}:
        raise CommandError("Error: Namespaces need Consul Enterprise.")
    names = row["SourceName"], row["DestinationName"]
    if not all(name == "*" or (name and "*" not in name) for name in names):
        raise CommandError("Error: Give the whole name of a service, or * for all.")
    with error_prefix("Error requesting the disconnection"):
        request_disconnect(connect(parsed), row.get("SourcePeer", ""), *names)
    out(
        f"Requested: the proxies of {parsed.args[1]} close the connections from {parsed.args[0]}"
        " as soon as they get this change."
    )
