"""`operator autopilot state` and `operator usage instances`."""

from __future__ import annotations

import json
import re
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
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.util.command_errors import CommandError, error_prefix

_OF_CLUSTER = ("Healthy", "FailureTolerance", "OptimisticFailureTolerance", "Leader")
_OF_SERVER = (
    "Name", "Address", "Version", "Status", "NodeType", "NodeStatus", "Healthy", "LastContact", "LastTerm",
    "LastIndex",
)  # fmt: skip


@command(FORMAT_FLAG, *API_FLAGS)
def show_state(parsed: Parsed) -> None:
    """Shows the health of each server, and how many of them may fail.

    $ proconsul operator autopilot state
    """
    as_json = wants_json(parsed)
    with error_prefix("Error querying Autopilot state"):
        state = connect(parsed).get("/v1/operator/autopilot/state")
    if as_json:
        out(json.dumps(state, indent=4))
        return
    lines = [_line(state, key, 30) for key in _OF_CLUSTER]
    lines += ["Voters:", *(f"   {voter}" for voter in state["Voters"]), "Servers:"]
    for server_id, server in sorted(state["Servers"].items()):
        lines += [f"   {server_id}", *(f"      {_line(server, key, 17)}" for key in _OF_SERVER)]
    out("\n".join(lines))


def _line(row: dict[str, Any], key: str, width: int) -> str:
    label = re.sub(r"\B(?=[A-Z])", " ", key) + ":"
    value = row[key]
    return f"{label:{width}}{json.dumps(value) if isinstance(value, bool) else value}"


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
    query = {"global": "true"} if parsed["all-datacenters"] else {}
    with error_prefix("Error fetching usage information"):
        usage = connect(parsed).get("/v1/operator/usage", query)["Usage"]
    if not parsed["connect"]:
        services = [
            (dc, row["Services"], row["BillableServiceInstances"]) for dc, row in usage.items()
        ]
        out(f"Billable Service Instances Total: {sum(row[-1] for row in services)}")
        out("".join(f"{dc} Billable Service Instances: {count}\n" for dc, _, count in services))
        _table("Billable Services", ("Services", "Service instances"), services)
        _table("Nodes", ("Count",), [(dc, row["Nodes"]) for dc, row in usage.items()])
    if not parsed["billable"]:
        kinds = [
            (dc, *kind)
            for dc, row in usage.items()
            for kind in row["ConnectServiceInstances"].items()
        ]
        _table("Connect Services", ("Type", "Service instances"), kinds)


def _table(title: str, columns: tuple[str, ...], rows: list[Any]) -> None:
    total = ("Total", *[""] * (len(columns) - 1), sum(row[-1] for row in rows))
    cells = [list(map(str, row)) for row in (("Datacenter", *columns), *rows, total)]
    out(f"{title}\n{columnize(cells)}\n")
