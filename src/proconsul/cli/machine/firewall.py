"""`services firewall`: restores the rules for local users, and says who may call each service."""

from proconsul.cli.command import JSON_FLAG, command, out_result
from proconsul.cli.machine.support import machine_errors
from proconsul.config.goflags import Parsed
from proconsul.host.firewall import agent_ports, chains
from proconsul.host.installed import Installed, checked_folder
from proconsul.host.services import callers, definition
from proconsul.host.ssh_accounts.ports import reserve_ports
from proconsul.util.command_errors import UsageError


@command(JSON_FLAG, usage="[options]")
def restore(parsed: Parsed) -> None:
    """Restores the rules of iptables that keep other local users from the ports of
    added services, their upstreams and people's SSH accounts, and from posing as the
    stopped agent. It lists who may call. The units of the agent and of each sidecar
    run it when they start. Run it as root, after you have reloaded your own firewall.

    $ proconsul services firewall
    """
    if parsed.args:
        raise UsageError("This command takes no arguments")
    with machine_errors("Error restoring the rules of the firewall"):
        folder = checked_folder(None)
        callers.enforce(folder)  # This comes first, because it needs no valid configuration.
        machine = Installed.load(None)
        if machine.has_units:
            chains.install(agent_ports.CHAIN, agent_ports.rules_for(machine.config.addresses))
        reserve_ports()
        allowed = {row.id: callers.read(folder, row.id) for row in definition.read_all(folder)}
    rows = [
        {"ID": name, "Everybody": row.is_everybody, "Users": row.names}
        for name, row in allowed.items()
    ]
    lines = [f"{name}: {row.describe()} may call it" for name, row in allowed.items()]
    out_result(parsed, rows, "\n".join(lines) or "No service was added to this machine")
