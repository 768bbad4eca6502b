"""The command `intention check`."""

from proconsul.cli.command import (
    NAMESPACED_FLAGS,
    command,
    connect,
    err,
    out,
)
from proconsul.cli.mesh.intention_names import parse_sides, refuse_mistakes
from proconsul.client import calls
from proconsul.client.access import access_in
from proconsul.config.goflags import Parsed, bool_flag, uint_flag
from proconsul.domain.mesh.call.call_access import CallAccess
from proconsul.util.command_errors import CommandError

_TEXTS = {
    CallAccess.ALLOWED: "Allowed",
    CallAccess.DENIED: "Denied",
    CallAccess.DEPENDS: "Depends on the request",
}


@command(
    uint_flag("port", "The port of DST, if that is a device. Default: the first."),
    bool_flag("udp", "-port is one of UDP."),
    *NAMESPACED_FLAGS,
    usage="[options] SRC DST",
)
def check(parsed: Parsed) -> int:
    """Says whether SRC may connect to DST. The exit status is 0 if it may, 1 if not or if
    that depends on the HTTP request, and 2 if the command failed. A service is in this
    datacenter unless it names another. A branch can tell only for its own services.

    $ proconsul intention check web db
    $ proconsul intention check peer:acme/web db
    $ proconsul intention check dc:shop7/till dc:dc1/orders
    $ proconsul intention check -port 5900 admin dc:shop7/hmi
    """
    if len(parsed.args) != 2:
        err("Error: command requires exactly two arguments: src and dst")
        return 2
    source, destination = parsed.args
    port = parsed["port"] if "port" in parsed.given else None
    if parsed["udp"] and not port:
        err("Error: -udp needs -port")
        return 2
    call = calls.intention.check(
        source=source,
        destination=destination,
        source_type="consul",
        requests=True,
        port=port,
        udp=parsed["udp"],
    )
    try:
        client = connect(parsed)
        if destination.startswith("peer:") or not set(".@").isdisjoint(source + destination):
            refuse_mistakes(client, parse_sides(source, destination))
        result = client.execute(call)
        if port and result.port != port:
            raise CommandError("this agent cannot check a port: upgrade it")
        access = access_in(result)
    except CommandError as error:
        err(f"Error checking the connection: {error}")
        return 2
    out(_TEXTS[access])
    return 0 if access is CallAccess.ALLOWED else 1
