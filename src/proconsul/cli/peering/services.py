"""The `services` commands that share services with peers (Consul's command/services/export)."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from proconsul.cli.command import (
    FORMAT_FLAG,
    NAMESPACE_FLAG,
    command,
    connect,
    out,
    wants_json,
)
from proconsul.cli.peering.commands import FLAGS, compact_json, required
from proconsul.cli.reports import table
from proconsul.config.goflags import Parsed, string_flag
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.unsupported import PARTITIONS

_ENTRY = {"Kind": "exported-services", "Name": "default"}
_FILTER_FLAG = string_flag("filter", "Shows only the services that match this expression.")


@command(
    string_flag("name", "(Required) The service to export, or * for all."),
    string_flag("consumer-peers", "(Required) The names of the peers, separated by commas."),
    string_flag("consumer-partitions", "Needs Consul Enterprise."),
    NAMESPACE_FLAG,
    *FLAGS,
    usage="[options] -name SERVICE -consumer-peers PEERS",
)
def export(flags: Parsed) -> None:
    """Lets peers discover a service, by adding it to the config entry exported-services. To call
    it, their services also need an intention. Use `proconsul config write` to withdraw it.

    $ proconsul services export -name web -consumer-peers acme
    """
    name = required(flags, "name")
    if flags["consumer-partitions"]:
        raise CommandError(f"{PARTITIONS}: use -consumer-peers")
    if not all(peers := required(flags, "consumer-peers").split(",")):
        raise CommandError('Invalid peer ""')
    client = connect(flags)
    with error_prefix("Error reading config entry exported-services/default"):
        entry = _ENTRY | (client.get_or_none("/v1/config/exported-services/default") or {})
    with error_prefix("Error writing config entry"):
        changed = entry | {"Services": _with_consumers(entry, name, peers)}
        written = client.put_json("/v1/config", changed, {"cas": entry.get("ModifyIndex", 0)})
    if not json.loads(written):
        raise CommandError("Config entry was changed during update. Please try again")
    out(f'Successfully exported service "{name}" to cluster peers "{flags["consumer-peers"]}"')


def _with_consumers(entry: dict[str, Any], name: str, peers: list[str]) -> list[dict[str, Any]]:
    services: list[dict[str, Any]] = entry.get("Services") or []
    if (service := next((each for each in services if each["Name"] == name), None)) is None:
        services.append(service := {"Name": name, "Consumers": []})
    known = {consumer.get("Peer") for consumer in service["Consumers"]}
    service["Consumers"] += [{"Peer": peer} for peer in dict.fromkeys(peers) if peer not in known]
    return services


@command(_FILTER_FLAG, FORMAT_FLAG, *FLAGS)
def exported(flags: Parsed) -> None:
    """Lists the exported services, with the peers that may see them.

    $ proconsul services exported-services
    $ proconsul services exported-services -filter 'acme in Consumers.Peers'
    """
    _show(flags, "exported", "Consumer Peers", lambda row: row["Consumers"].get("Peers", []))


@command(_FILTER_FLAG, FORMAT_FLAG, *FLAGS)
def imported(flags: Parsed) -> None:
    """Lists the services that peers have exported to this datacenter.

    $ proconsul services imported-services
    $ proconsul services imported-services -filter 'SourcePeer == acme'
    """
    _show(flags, "imported", "Source Peer", lambda row: [row["SourcePeer"]])


def _show(flags: Parsed, kind: str, title: str, peers: Callable[[Any], list[str]]) -> None:
    is_json = wants_json(flags)
    query = {"filter": flags["filter"]} if flags["filter"] else {}
    with error_prefix(f"Error reading {kind} services"):
        rows = connect(flags).get(f"/v1/{kind}-services", query)
    lines = table(["Service", title], ([row["Service"], ", ".join(peers(row))] for row in rows))
    out(compact_json(rows) if is_json else next(lines, f"No {kind} services found"))
