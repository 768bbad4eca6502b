"""`catalog datacenters`, `catalog nodes` and `catalog services`."""

from __future__ import annotations

from typing import Any

from proconsul.cli.command import (
    API_FLAGS,
    NAMESPACED_FLAGS,
    columnize,
    command,
    connect,
    err,
    load_data,
    out,
    pairs,
)
from proconsul.cli.tokens import lacks_token
from proconsul.client.errors import TOKEN_MISSING
from proconsul.config.goflags import Parsed, bool_flag, string_flag, strings_flag
from proconsul.util.command_errors import CommandError, error_prefix

_META = strings_flag("node-meta", "Only nodes with this `key=value`. May be given several times.")


def _no_arguments(parsed: Parsed) -> None:
    if parsed.args:
        raise CommandError(f"Too many arguments (expected 0, got {len(parsed.args)})")


def _query(parsed: Parsed, *names: str) -> dict[str, Any]:
    query: dict[str, Any] = {name: parsed[name] for name in names if parsed[name]}
    if parsed["node-meta"]:
        meta = pairs(parsed["node-meta"], "node-meta")
        query["node-meta"] = [f"{key}:{value}" for key, value in meta.items()]
    return query


@command(*API_FLAGS)
def datacenters(parsed: Parsed) -> None:
    """Lists all datacenters, the nearest first.

    $ proconsul catalog datacenters
    """
    _no_arguments(parsed)
    with error_prefix("Error listing datacenters"):
        found = connect(parsed).get("/v1/catalog/datacenters")
    for datacenter in found:
        out(datacenter)


@command(
    bool_flag("detailed", "Show addresses and metadata, too."),
    string_flag("filter", "Filter to use with the request."),
    string_flag("near", "Sort by the distance from this node. _agent is the agent's own node."),
    _META,
    string_flag("service", "Only nodes that provide this service."),
    *API_FLAGS,
)
def list_nodes(parsed: Parsed) -> None:
    """Lists the nodes of a datacenter, by default the agent's own.

    $ proconsul catalog nodes -datacenter=dc2
    $ proconsul catalog nodes -service=web -near=_agent
    """
    _no_arguments(parsed)
    query = _query(parsed, "near")
    if parsed["filter"]:
        query["filter"] = load_data(parsed["filter"]).decode()
    service = parsed["service"]
    path = f"/v1/catalog/service/{service}" if service else "/v1/catalog/nodes"
    what = "nodes for service" if service else "nodes"
    with error_prefix(f"Error listing {what}"):
        nodes = connect(parsed).get(path, query) or []
    if not nodes:
        _explain_nothing(parsed, "nodes")
        return
    head = ["Node", "ID", "Address", "DC"]
    if parsed["detailed"]:
        meta_key = "NodeMeta" if service else "Meta"
        rows = [[*head, "TaggedAddresses", "Meta"]]
        rows += [
            [n["Node"], n["ID"], n["Address"], n["Datacenter"],
             _key_values(n.get("TaggedAddresses")), _key_values(n.get(meta_key))]
            for n in nodes
        ]  # fmt: skip
    else:
        rows = [head]
        rows += [
            [n["Node"], n["ID"].partition("-")[0], n["Address"], n["Datacenter"]] for n in nodes
        ]
    out(columnize(rows))


def _key_values(values: dict[str, str] | None) -> str:
    return ", ".join(f"{k}={v}" for k, v in sorted((values or {}).items()))


@command(
    string_flag("node", "Only services of this node (id or name)."),
    _META,
    bool_flag("tags", "Show the tags beside each service."),
    *NAMESPACED_FLAGS,
)
def list_services(parsed: Parsed) -> None:
    """Lists the services of a datacenter, by default the agent's own.

    $ proconsul catalog services -tags
    $ proconsul catalog services -node=n1
    """
    _no_arguments(parsed)
    client = connect(parsed)
    node = parsed["node"]
    query = _query(parsed)
    services: dict[str, list[str]] = {}
    what = "services for node" if node else "services"
    with error_prefix(f"Error listing {what}"):
        if node:
            response = client.get(f"/v1/catalog/node/{node}", query)
            for service in ((response or {}).get("Services") or {}).values():
                services.setdefault(service["Service"], []).extend(service["Tags"] or ())
        else:
            services = client.get("/v1/catalog/services", query) or {}
    if not services:
        _explain_nothing(parsed, "services")
        return
    width = max(map(len, services)) + 6
    lines = [
        f"{name:<{width}}{','.join(sorted(tags or ()))}" if parsed["tags"] else name
        for name, tags in sorted(services.items())
    ]
    text = "\n".join(lines)
    out(text.strip() if parsed["tags"] else text)


def _explain_nothing(parsed: Parsed, what: str) -> None:
    unmatched = f"No {what} match the given query - try expanding your search."
    err(TOKEN_MISSING if lacks_token(connect(parsed)) else unmatched)
