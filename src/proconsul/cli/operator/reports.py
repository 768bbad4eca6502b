"""`operator autopilot state` and `operator usage instances`."""

import json
from typing import Any

from proconsul.cli.command import (
    API_FLAGS,
    FORMAT_FLAG,
    columnize,
    command,
    connect,
    out,
    wants_json,
)
from proconsul.client import models
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.util.command_errors import CommandError, error_prefix


@command(FORMAT_FLAG, *API_FLAGS)
def show_state(parsed: Parsed) -> None:
    """Shows the health of each server, and how many of them may fail.

    $ proconsul operator autopilot state
    """
    as_json = wants_json(parsed)
    with error_prefix("Error querying Autopilot state"):
        state = connect(parsed).operator.autopilot_state()
    if as_json:
        out(json.dumps(state.raw, indent=4))
        return
    cluster = {
        "Healthy": state.healthy,
        "Failure Tolerance": state.failure_tolerance,
        "Optimistic Failure Tolerance": state.optimistic_failure_tolerance,
        "Leader": state.leader,
    }
    lines = [_line(label, value, 30) for label, value in cluster.items()]
    lines += ["Voters:", *(f"   {voter}" for voter in state.voters)]
    if state.read_replicas:
        lines += ["Read Replicas:", *(f"   {replica}" for replica in state.read_replicas)]
    lines.append("Servers:")
    for server_id, server in sorted(state.servers.items()):
        lines += [f"   {server_id}", *_server_lines(server)]
    out("\n".join(lines))


def _server_lines(server: models.AutopilotServerState) -> list[str]:
    values = {
        "Name": server.name,
        "Address": server.address,
        "Version": server.version,
        "Status": server.status,
        "Node Type": server.node_type,
        "Node Status": server.node_status,
        "Healthy": server.healthy,
        "Last Contact": server.last_contact,
        "Last Term": server.last_term,
        "Last Index": server.last_index,
    }
    return [f"      {_line(label, value, 17)}" for label, value in values.items()]


def _line(label: str, value: object, width: int) -> str:
    return f"{label + ':':{width}}{json.dumps(value) if isinstance(value, bool) else value}"


@command(
    bool_flag("all-datacenters", "Count in all datacenters."),
    bool_flag("billable", "Leave out the counts of the mesh."),
    bool_flag("connect", "Show only the counts of the mesh."),
    *API_FLAGS,
)
def instances(parsed: Parsed) -> None:
    """Counts nodes, services and their instances. As in Consul, instances other than
    servers, proxies and gateways are called billable.

    $ proconsul operator usage instances -all-datacenters
    """
    if parsed["billable"] and parsed["connect"]:
        raise CommandError("Cannot specify both -billable and -connect flags")
    with error_prefix("Error fetching usage information"):
        usage = connect(parsed).operator.usage(global_=parsed["all-datacenters"]).usage
    if not parsed["connect"]:
        services = [(dc, row.services, row.billable_service_instances) for dc, row in usage.items()]
        out(f"Billable Service Instances Total: {sum(row[-1] for row in services)}")
        out("".join(f"{dc} Billable Service Instances: {count}\n" for dc, _, count in services))
        _table("Billable Services", ("Services", "Service instances"), services)
        _table("Nodes", ("Count",), [(dc, row.nodes) for dc, row in usage.items()])
    if not parsed["billable"]:
        kinds = [
            (dc, *kind)
            for dc, row in usage.items()
            for kind in row.connect_service_instances.items()
        ]
        _table("Connect Services", ("Type", "Service instances"), kinds)


def _table(title: str, columns: tuple[str, ...], rows: list[Any]) -> None:
    total = ("Total", *[""] * (len(columns) - 1), sum(row[-1] for row in rows))
    cells = [list(map(str, row)) for row in (("Datacenter", *columns), *rows, total)]
    out(f"{title}\n{columnize(cells)}\n")
