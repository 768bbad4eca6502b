"""`services firewall`: installs the firewall's rules, and says who may call each service."""

from collections.abc import Callable
from functools import partial
from pathlib import Path

from proconsul.cli.command import JSON_FLAG, command, out_result
from proconsul.cli.machine.support import machine_errors
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.host import system as host
from proconsul.host.firewall import tables, watcher
from proconsul.util.command_errors import CommandError, UsageError
from proconsul.util.errors import ProconsulError
lazy from proconsul.host.firewall import agent_ports, gateway_limit
lazy from proconsul.host.installed import Installed, checked_folder
lazy from proconsul.host.services import callers, definition, enforcement, shared_envoy
lazy from proconsul.host.ssh_accounts import ending


@command(
    bool_flag("watch", "Keep running, and restore the rules whenever other software changes them."),
    JSON_FLAG,
    usage="[options]",
)
def restore(parsed: Parsed) -> None:
    """Installs our tables in nftables, and lists who may call each added service. They keep
    other local users from the ports of services, devices and upstreams, and from posing
    as the stopped agent. They also let one address hold at most half of a gateway's
    connections. The command also locks any Unix accounts that `people add` has once made
    for sshd, and starts the shared Envoy for declared devices. Our units run it by themselves,
    and the unit proconsul-firewall restores the rules after a flush, usually within a second.
    Run it as root, for example after you have installed nftables.

    $ proconsul services firewall

    Without systemd, run it at each boot before the sidecars, and keep this running:

    $ proconsul services firewall -watch
    """
    if parsed.args:
        raise UsageError("This command takes no arguments")
    with machine_errors("Error installing the rules of the firewall"):
        if parsed["watch"]:
            watcher.watch()
        folder = checked_folder(None)
        _install_all(folder)
        allowed = {row.id: callers.read(folder, row.id) for row in definition.read_all(folder)}
    rows = [
        {"ID": name, "Everybody": row.is_everybody, "Users": row.names}
        for name, row in allowed.items()
    ]
    lines = [f"{name}: {row.describe()} may call it" for name, row in allowed.items()]
    out_result(parsed, rows, "\n".join(lines) or "No service was added to this machine")


def _install_all(folder: Path) -> None:
    """Tries every step before it raises. The first two need no valid configuration.

    The old accounts are locked here, because an upgrade by pip or uv runs no other command as root.
    """
    steps: list[Callable[[], None]] = [partial(enforcement.enforce, folder), ending.lock_all]
    if host.runs_systemd():
        steps += [
            lambda: tables.install(agent_ports.table_for(Installed.load(None).config.addresses)),
            lambda: shared_envoy.follow_devices(Installed.load(None)),
            lambda: gateway_limit.enforce(Installed.load(None)),
        ]
    reasons = []
    for step in steps:
        try:
            step()
        except (CommandError, ProconsulError, OSError) as error:
            reasons.append(tables.reason_of(error))
    if reasons:
        raise CommandError("; ".join(dict.fromkeys(reasons)))
