"""`maint`: the maintenance mode of the agent's node or of one of its services (`command/maint`)."""

from proconsul.cli.command import CLIENT_FLAGS, command, connect, node_name, out
from proconsul.cli.machine.support import (
    DIR_FLAG,
    addresses_own_machine,
    directory_of,
    machine_errors,
)
from proconsul.client import Client
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.goquote import go_quote
lazy from proconsul.host.installed import Installed
lazy from proconsul.host.services.proxies import maintenance_client


@command(
    bool_flag("enable", "Begin."),
    bool_flag("disable", "End."),
    string_flag("reason", "Why, for others to read."),
    string_flag("service", "ID of one service. Without it, the whole node is meant."),
    DIR_FLAG,
    *CLIENT_FLAGS,
)
def run(parsed: Parsed) -> int:
    """Takes the agent's node, or one of its services, out of service: DNS and health
    queries leave it out until maintenance ends, even if the agent is restarted.
    After "proconsul setup", root needs no token to end it.

    $ proconsul maint -enable -reason "new disk"
    $ proconsul maint -disable
    $ proconsul maint -enable -service web-1

    Without options it lists what is in maintenance:

    $ proconsul maint
    """
    enable = parsed["enable"]
    disable = parsed["disable"]
    service = parsed["service"]
    if enable and disable:
        raise CommandError("Only one of -enable or -disable may be provided")
    if not enable and parsed["reason"]:
        raise CommandError("Reason may only be provided with -enable")
    if not enable and not disable and service:
        raise CommandError("Service requires either -enable or -disable")
    client = _connect(parsed)
    if not enable and not disable:
        return _list(client)
    what = "service" if service else "node"
    doing = "enabling" if enable else "disabling"
    with error_prefix(f"Error {doing} {what} maintenance"):
        if service:
            client.agent.service_maintenance(service, enable=enable, reason=parsed["reason"])
        else:
            client.agent.maintenance(enable=enable, reason=parsed["reason"])
    suffix = f" for {go_quote(service)}" if service else ""
    out(f"{what.title()} maintenance is now {'enabled' if enable else 'disabled'}{suffix}")
    return 0


def _connect(parsed: Parsed) -> Client:
    client = connect(parsed, as_root=False)
    if parsed["dir"] and not (
        parsed["disable"] and parsed.given.keys() <= {"dir", "disable", "service"}
    ):
        raise CommandError("-dir needs -disable, and supplies the agent's address and the token")
    has_token = client.settings.token and not parsed["dir"]
    if has_token or not (parsed["disable"] and addresses_own_machine(parsed, client.settings)):
        return client
    with machine_errors("Error reading this machine"):
        return maintenance_client(Installed.load(directory_of(parsed)), parsed["service"])


def _list(client: Client) -> int:
    node = node_name(client)
    with error_prefix("Error getting checks"):
        checks = client.agent.checks()
    for check in checks.values():
        if check.check_id == "_node_maintenance":
            out(f"Node:\n  Name:   {node}\n  Reason: {check.notes}\n")
        elif check.check_id.startswith("_service_maintenance:"):
            out(f"Service:\n  ID:     {check.service_id}\n  Reason: {check.notes}\n")
    return 0
