"""`services list`."""

import shlex
from collections.abc import Iterator

from proconsul.agent.tokens import AgentTokenKind
from proconsul.cli.command import JSON_FLAG, command, out_result
from proconsul.cli.machine.support import DIR_FLAG, directory_of, machine_errors
from proconsul.cli.reports import table
from proconsul.config.goflags import Parsed
from proconsul.domain.mesh.shared_envoy import SHARED_ID
from proconsul.host.installed import Installed
from proconsul.host.services import callers, declared, sidecar
from proconsul.host.services.listing import (
    InstanceOrigin,
    InstanceState,
    ListedInstance,
    list_instances,
)
from proconsul.util.command_errors import UsageError
from proconsul.util.listing import some_names
from proconsul.util.printable import plain_text, printable


@command(DIR_FLAG, JSON_FLAG, usage="[options]")
def run(parsed: Parsed) -> None:
    """Lists what this machine serves: the devices that are declared for it, the services from
    "proconsul services add", and all other registrations of its agent. Run it as root.

    $ proconsul services list
    """
    if parsed.args:
        raise UsageError("This command takes no arguments")
    with machine_errors("Error listing the services"):
        machine = Installed.load(directory_of(parsed))
        agent = machine.agent(AgentTokenKind.DNS).agent
        instances = list(list_instances(agent.services(), agent.checks().values()))
        adopted = sorted(declared.read_state(machine).adopted)
        locked_out = list(lost_users(machine, adopted))
    lines = [*table(["ID", "Origin", "Address", "State", "Reason"], map(_cells, instances))]
    if not instances:
        lines = ["This machine serves nothing"]
    if not machine.has_units and any(row.origin is InstanceOrigin.DECLARED for row in instances):
        envoy = shlex.join(sidecar.command(machine, SHARED_ID))
        lines.append(f"Declared devices need this command to keep running: {envoy}")
    if adopted:
        remove = machine.command("services remove ID")
        note = f"The entry has adopted {some_names(adopted)}. {remove} deletes the unused files"
        lines.append(printable(note))
    lines += map(printable, locked_out)
    rows = [
        {
            "ID": row.id,
            "Name": row.name,
            "Origin": row.origin,
            "Address": row.address,
            "State": row.state,
            "Reason": row.reason,
        }
        for row in instances
    ]
    out_result(parsed, rows, "\n".join(lines))


def lost_users(machine: Installed, adopted: list[str]) -> Iterator[str]:
    """The firewall admits no login user to a declared device. Under -dir, there is no firewall."""
    for name in adopted if machine.directory is None else ():
        allowed = callers.read(machine.folder, name)
        if allowed.is_everybody or allowed.names:
            yield (
                f"{name} has lost its -allow-user. Before the adoption, {allowed.describe()} could call it"
                " directly, and now no login user may"
            )


def _cells(row: ListedInstance) -> list[str]:
    label = row.name if row.state is InstanceState.NOT_SERVED else row.id
    return [label, row.origin, row.address, row.state, plain_text(row.reason)]
