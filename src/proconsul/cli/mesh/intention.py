"""The `intention` commands: which services may connect."""

import json
from datetime import UTC, datetime
from itertools import batched, chain
from typing import Any

from proconsul.cli import arrival
from proconsul.cli.check_and_set import check_and_set
from proconsul.cli.command import (
    JSON_FLAG,
    NAMESPACED_FLAGS,
    columnize,
    command,
    connect,
    err,
    out,
    pairs,
)
from proconsul.cli.mesh import entry_sources
from proconsul.cli.mesh.disconnect import followed_scope, request_disconnect
from proconsul.cli.mesh.intention_names import (
    Finder,
    destination_of,
    needs_entry,
    parse_sides,
    refuse_mistakes,
    shown,
    source_of,
)
from proconsul.cli.mesh.primary import in_primary
from proconsul.cli.mesh.review import DRY_RUN, review
from proconsul.client import ApiCall, ApiError, Client, calls
from proconsul.client.call import required
from proconsul.client.models import Intention
from proconsul.config.goflags import Parsed, bool_flag, strings_flag
from proconsul.domain.mesh.destination_names import SCOPE_PREFIXES, scope_of
from proconsul.domain.mesh.source_names import DATACENTER_PREFIXES, with_datacenter
from proconsul.runtime import text_file
from proconsul.util import json_text
from proconsul.util.command_errors import CommandError, error_prefix, file_errors
from proconsul.util.gocase import go_lower


def _describe(intention: Intention) -> str:
    sides = f"{shown(source_of(intention))} => {shown(destination_of(intention))}"
    return f"{sides} ({_action(intention)})"


def _action(intention: Intention) -> str:
    if count := len(intention.permissions):
        return "1 permission" if count == 1 else f"{count} permissions"
    return intention.action


def _sites(intention: Intention) -> str:
    """Returns the datacenters in which the intention applies to calls."""
    return (
        (", ".join(intention.covered_datacenters) or "no datacenter")
        if scope_of(intention)
        else "all"
    )


def _read(client: Client, located: Intention) -> Intention:
    """Reads an intention by its ID, or by its names. Since Consul 1.9, some have no ID."""
    if located.id:
        return client.execute(required(calls.intention.get_by_id(located.id)))
    call = calls.intention.get(source=source_of(located), destination=destination_of(located))
    return client.execute(required(call))


@command(
    bool_flag("allow", "Allow the connection (default)."),
    bool_flag("deny", "Deny the connection."),
    bool_flag("file", "The arguments are files with intentions as JSON."),
    bool_flag("replace", "Replace an intention between the same services."),
    strings_flag("meta", "Metadata as key=value. May be repeated."),
    DRY_RUN,
    arrival.WAIT_FLAG,
    *NAMESPACED_FLAGS,
    usage="[options] SRC DST [SRC DST]...\n[options] -file FILE...",
)
def create(parsed: Parsed) -> int:
    """Allows or denies connections from the service SRC to the service DST. Either may
    be * for all services. A service of a cluster peer is written as peer:PEER/SRC.
    A service of one datacenter is dc:DATACENTER/SRC, and of any branch branches:SRC.
    Only these two forms let a branch call other datacenters. DST is that service in all
    datacenters, unless it is written as dc:DATACENTER/DST or group:GROUP/DST.
    The servers review the change, and say what it opens and closes.

    $ proconsul intention create web db
    $ proconsul intention create peer:acme/web db
    $ proconsul intention create dc:shop7/till orders
    $ proconsul intention create branches:till orders
    $ proconsul intention create dc:main/contractor dc:factory1/plc
    $ proconsul intention create technician group:eu/ssh
    $ proconsul intention create -deny '*' db
    $ proconsul intention create -file one.json two.json
    """
    if parsed["allow"] and parsed["deny"]:
        raise CommandError("Only one of -allow or -deny may be specified.")
    wanted = _from_files(parsed.args) if parsed["file"] else _from_args(parsed)
    client = connect(parsed)
    op = "upsert" if parsed["replace"] else "create"
    with error_prefix(f"Error creating intention {json.dumps(_describe(wanted[0]))}"):
        reviewed = review(client, [{"Op": op, "Intention": row.raw | {"ID": ""}} for row in wanted])
    if parsed["dry-run"]:
        return reviewed.end_dry_run(parsed)
    if len(wanted) > 1 and not parsed["file"]:  # Consul writes the files before a refused one.
        with error_prefix("Error: No intention was created"):
            reviewed.refuse()
    for intention in wanted:
        if parsed["replace"] and not needs_entry(intention) and _replaced(client, intention):
            continue
        with error_prefix(f"Error creating intention {json.dumps(_describe(intention))}"):
            if needs_entry(intention):
                entry_sources.add(in_primary(client), intention, may_replace=parsed["replace"])
            else:
                client.intention.create(body=intention)
        out(f"Created: {_describe(intention)}")
    reviewed.show()
    return arrival.await_on_request(parsed, client, arrival.INTENTIONS)


def _from_args(parsed: Parsed) -> list[Intention]:
    if not parsed.args or len(parsed.args) % 2:
        raise CommandError("Error: Must specify two arguments: source and destination")
    found = []
    for sides in batched(parsed.args, 2, strict=True):
        intention = parse_sides(*sides)
        intention.source_type = "consul"
        intention.action = "deny" if parsed["deny"] else "allow"
        if meta := pairs(parsed["meta"], "meta"):
            intention.meta = meta
        found.append(intention)
    return found


def _from_files(paths: list[str]) -> list[Intention]:
    if not paths:
        raise CommandError("Error: Must specify at least one file")
    found = []
    for path in paths:
        with error_prefix(f"Error: {path}", ValueError), file_errors("Error", path):
            value = json_text.parse(text_file.read(path))
        if not isinstance(value, dict):
            raise CommandError(f"Error: {path} does not hold an intention")
        found.append(Intention.from_raw(value))
    return found


def _replaced(client: Client, intention: Intention) -> bool:
    """Updates the intention between the same services. Returns False if there is none."""
    source = source_of(intention)
    destination = destination_of(intention)
    sides = f"with source {json.dumps(source)} and destination {json.dumps(destination)}"
    primary = in_primary(client)

    def find() -> Intention | None:
        with error_prefix(f"Error looking up intention for replacement {sides}"):
            return Finder(primary).find(source, destination)

    def prepare() -> ApiCall[Any]:
        if (old := find()) and old.id:
            return calls.intention.update_by_id(old.id, cas=old.modify_index, body=intention)
        return calls.intention.put(source=source, destination=destination, body=intention)

    if find() is None:
        return False
    check_and_set(client, prepare, f"Error replacing intention {sides}")
    return True


@command(*NAMESPACED_FLAGS, usage="[options] SRC DST\n[options] ID")
def get(parsed: Parsed) -> None:
    """Shows one intention.

    $ proconsul intention get web db
    $ proconsul intention get peer:acme/web db
    $ proconsul intention get technician group:eu/ssh
    """
    client = connect(parsed)
    located = Finder(client).locate(parsed.args)
    try:
        intention = _read(client, located)
    except ApiError as error:
        # Consul's client has another text for this request only.
        text = f"Unexpected response {error.status}: {error.body}" if error.status else error
        raise CommandError(f"Error reading the intention: {text}") from None
    except CommandError as error:
        raise CommandError(f"Error reading the intention: {error}") from None
    rows = [
        ["Source:", shown(source_of(intention))],
        ["Destination:", shown(destination_of(intention))],
        ["Action:", _action(intention)],
        ["ID:", intention.id],
    ]
    if scope_of(intention):
        rows.append(["Sites:", _sites(intention)])
    if intention.description:
        rows.append(["Description:", intention.description])
    rows += [[f"Meta[{key}]:", value] for key, value in sorted(intention.meta.items())]
    # The sources of config entries have no time.
    if intention.created_at and not intention.created_at.startswith("0001-"):
        rows.append(["Created At:", _local(intention.created_at)])
    out(columnize(rows))


def _local(text: str) -> str:
    """Returns an RFC 3339 time in Go's RFC 850 form and the local time zone."""
    whole = text.partition(".")[0].removesuffix("Z")
    moment = datetime.fromisoformat(whole).replace(tzinfo=UTC).astimezone()
    return moment.strftime("%A, %d-%b-%y %H:%M:%S %Z")


@command(*NAMESPACED_FLAGS)
def list_all(parsed: Parsed) -> int:
    """Lists all intentions, including those in service-intentions entries. If a
    destination names a site or a group, a further column has the sites that each covers.
    The exit status is 2 if there are none.

    $ proconsul intention list
    """
    with error_prefix("Failed to retrieve the intentions list"):
        intentions = connect(parsed).intention.list()
    if not intentions:
        err("There are no intentions.")
        return 2  # as in Consul
    rows = [["ID", "Source", "Action", "Destination", "Precedence"]]
    for intention in intentions:
        source = shown(source_of(intention))
        destination = shown(destination_of(intention))
        rows.append(
            [intention.id, source, _action(intention), destination, str(intention.precedence)]
        )
    if any(map(scope_of, intentions)):
        sites = ["Sites", *map(_sites, intentions)]
        rows = [[*row, cell] for row, cell in zip(rows, sites, strict=True)]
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
    decides. For dc:DATACENTER/DST, it lists only those that apply there.

    $ proconsul intention match db
    $ proconsul intention match dc:factory1/plc
    $ proconsul intention match -source web
    $ proconsul intention match -source peer:acme/web
    $ proconsul intention match -source dc:shop7/till
    """
    if len(parsed.args) != 1:
        raise CommandError("Error: command requires exactly one argument: src or dst")
    if parsed["source"] and parsed["destination"]:
        raise CommandError("Error: only one of -source or -destination may be specified")
    name = parsed.args[0]
    by = "source" if parsed["source"] else "destination"
    sides = parse_sides(name, "*") if parsed["source"] and name.startswith("peer:") else None
    with error_prefix("Error matching the connection"):
        client = connect(parsed)
        if sides:  # the API matches only our own services
            of_peer = entry_sources.of_peer(client.intention.list(), sides.source_peer)
            names = ("*", go_lower(sides.source_name))
            matches = [each for each in of_peer if go_lower(each.source_name) in names]
        else:
            matches = client.intention.match(by=by, name=[name]).get(name) or []
            # A match has only those that one datacenter enforces, without their sites.
            listed = [] if parsed["source"] else client.intention.list()
            stored = [row for row in listed if row.destination_name in (name, "*")]
            if any(map(scope_of, stored)) and not name.startswith(SCOPE_PREFIXES):
                matches = stored
    for intention in matches:
        out(_describe(intention) + (f" in {_sites(intention)}" if scope_of(intention) else ""))


@command(DRY_RUN, arrival.WAIT_FLAG, *NAMESPACED_FLAGS, usage="[options] SRC DST\n[options] ID")
def delete(parsed: Parsed) -> int:
    """Deletes an intention.

    $ proconsul intention delete web db
    $ proconsul intention delete peer:acme/web db
    $ proconsul intention delete dc:main/contractor dc:factory1/plc
    """
    client = connect(parsed)
    primary = in_primary(client)
    args = parsed.args
    is_in_entry = len(args) == 2 and (
        args[0].startswith(("peer:", *DATACENTER_PREFIXES)) or args[1].startswith(SCOPE_PREFIXES)
    )
    finder = Finder(primary)
    intention = parse_sides(*args) if is_in_entry else _located(client, finder, args)
    named = {"ID": intention.id} if intention.id else intention.raw
    with error_prefix("Error deleting the intention"):
        reviewed = review(client, [{"Op": "delete", "Intention": named}])
    if parsed["dry-run"]:
        return reviewed.end_dry_run(parsed)
    if is_in_entry:
        with error_prefix("Error deleting the intention"):
            entry_sources.remove(primary, intention)
    else:
        finders = chain([finder], iter(lambda: Finder(primary), None))  # A retry reads again.
        check_and_set(
            client, lambda: _deletion(next(finders).locate(args)), "Error reading the intention"
        )
    out("Intention deleted.")
    reviewed.show()
    return arrival.await_on_request(parsed, client, arrival.INTENTIONS)


def _located(client: Client, finder: Finder, args: list[str]) -> Intention:
    """Finds an intention by its ID or its names. If there is none, a name may be the mistake."""
    try:
        return finder.locate(args)
    except CommandError:
        if len(args) == 2 and "." in "".join(args):
            refuse_mistakes(client, parse_sides(*args))
        raise


def _deletion(located: Intention) -> ApiCall[bool]:
    if located.id:  # Meanwhile, that ID may get another source.
        return calls.intention.delete_by_id(located.id, cas=located.modify_index or None)
    return calls.intention.delete(source=source_of(located), destination=destination_of(located))


@command(arrival.WAIT_FLAG, JSON_FLAG, *NAMESPACED_FLAGS, usage="[options] SRC DST")
def disconnect(parsed: Parsed) -> int:
    """Closes the open connections from SRC to DST, in all datacenters unless DST names one or
    a group. Connections of other callers to DST close too if Envoy cannot tell them apart.
    SRC and DST may be * for all
    services. As in a denial, SRC includes the callers in branches, but not those of peers.
    Allowed callers can connect again immediately, so deny SRC first. The command does not
    wait for the proxies. The token needs mesh = "write".

    $ proconsul intention disconnect web db
    $ proconsul intention disconnect 'peer:acme/*' db
    $ proconsul intention disconnect contractor dc:factory1/plc
    """
    if len(parsed.args) != 2:
        raise CommandError("Error: Must specify two arguments: source and destination")
    intention = parse_sides(*parsed.args)
    if {intention.source_namespace, intention.destination_namespace} - {"", "default", "*"}:
        raise CommandError("Error: Namespaces need Consul Enterprise.")
    names = intention.source_name, intention.destination_name
    if not all(name == "*" or (name and "*" not in name) for name in names):
        raise CommandError("Error: Give the whole name of a service, or * for all.")
    with error_prefix("Error requesting the disconnection"):
        place = intention.source_peer or with_datacenter(intention.source_datacenter, "")
        client = connect(parsed)
        refuse_mistakes(client, intention)
        if scope := scope_of(intention):
            scope = followed_scope(client, scope)
        request_disconnect(client, place, *names, scope)
    return arrival.conclude(
        parsed,
        client,
        arrival.ENTRIES,
        {"Source": parsed.args[0], "Destination": parsed.args[1]},
        f"Requested: the proxies of {parsed.args[1]} close the connections from {parsed.args[0]}"
        " as soon as they get this change.",
    )
