"""`event`: fires a user event (`command/event`)."""

from proconsul.cli.command import CLIENT_FLAGS, command, connect, node_name, out
from proconsul.config.goflags import Parsed, string_flag
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
lazy from proconsul.domain.golang.regexp import RegexpError, compile_regexp

FILTER_FLAGS = (
    string_flag("node", "Regular expression that the node's name has to match."),
    string_flag("service", "Regular expression that one of the node's services has to match."),
    string_flag("tag", "Regular expression that a tag of that service has to match."),
)


def check_filters(parsed: Parsed) -> dict[str, str]:
    """Returns the filters as query parameters. Raises `CommandError`."""
    for name in ("node", "service", "tag"):
        with error_prefix(f"Failed to compile {name} filter regexp", RegexpError):
            compile_regexp(parsed[name])
    if parsed["tag"] and not parsed["service"]:
        raise CommandError("Cannot provide tag filter without service filter.")
    return {name: parsed[name] for name in ("node", "service", "tag") if parsed[name]}


@command(
    string_flag("name", "Name of the event."),
    *FILTER_FLAGS,
    *CLIENT_FLAGS,
    usage="[options] [payload]",
)
def run(parsed: Parsed) -> None:
    """Sends an event to all agents of a datacenter, or to those that the options select.
    Agents react to it if a `proconsul watch -type=event` runs there. Events spread by
    gossip: they arrive within about a second, and are not confirmed.

    $ proconsul event -name=deploy 1.4.2
    $ proconsul event -name=restart -service=web
    """
    if not parsed["name"]:
        raise UsageError("Event name must be specified")
    filters = check_filters(parsed)
    if len(parsed.args) > 1:
        raise UsageError("Too many command line arguments.")
    client = connect(parsed)
    node_name(client)
    payload = parsed.args[0].encode("utf-8", "surrogateescape") if parsed.args else b""
    with error_prefix("Error firing event"):
        fired = client.event.fire(parsed["name"], payload, **filters)
    out(f"Event ID: {fired.id}")
