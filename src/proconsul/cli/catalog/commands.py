"""`catalog datacenters`, `catalog nodes` and `catalog services`."""

from __future__ import annotations

from collections.abc import Sequence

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
from proconsul.client import models
from proconsul.client.errors import TOKEN_MISSING
from proconsul.config.goflags import Parsed, bool_flag, string_flag, strings_flag
from proconsul.util.command_errors import CommandError, error_prefix

_META = strings_flag("node-meta", "Only nodes with this `key=value`. May be given several times.")


def _no_arguments(parsed: Parsed) -> None:
    if parsed.args:
        raise CommandError(f"Too many arguments (expected 0, got {len(parsed.args)})")


def _node_meta(parsed: Parsed) -> list[str]:
    return [f"{key}:{value}" for key, value in pairs(parsed["node-meta"], "node-meta").items()]


@command(*API_FLAGS)
def datacenters(parsed: Parsed) -> None:
    """Lists all datacenters, the nearest first.

    $ proconsul catalog datacenters
    """
    _no_arguments(parsed)
    with error_prefix("Error listing datacenters"):
        found = connect(parsed).catalog.datacenters()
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
    meta = _node_meta(parsed)
    near = parsed["near"]
    expression = load_data(parsed["filter"]).decode() if parsed["filter"] else ""
    service = parsed["service"]
    nodes: Sequence[models.Node | models.ServiceNode]
    what = "nodes for service" if service else "nodes"
    with error_prefix(f"Error listing {what}"):
        catalog = connect(parsed).catalog
        if service:
            nodes = catalog.service(service, near=near, node_meta=meta, filter=expression)
        else:
            nodes = catalog.nodes(near=near, node_meta=meta, filter=expression)
    if not nodes:
        _explain_nothing(parsed, "nodes")
        return
    head = ["Node", "ID", "Address", "DC"]
    if parsed["detailed"]:
        rows = [[*head, "TaggedAddresses", "Meta"], *map(_detailed, nodes)]
    else:
        rows = [head]
        rows += [[n.node, n.id.partition("-")[0], n.address, n.datacenter] for n in nodes]
    out(columnize(rows))


def _detailed(node: models.Node | models.ServiceNode) -> list[str]:
    meta = node.meta if isinstance(node, models.Node) else node.node_meta
    maps = [_key_values(node.tagged_addresses), _key_values(meta)]
    return [node.node, node.id, node.address, node.datacenter, *maps]


def _key_values(values: dict[str, str]) -> str:
    return ", ".join(f"{k}={v}" for k, v in sorted(values.items()))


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
    meta = _node_meta(parsed)
    services: dict[str, list[str]] = {}
    what = "services for node" if node else "services"
    with error_prefix(f"Error listing {what}"):
        if node:
            found = client.catalog.node(node)
            for service in found.services.values() if found else ():
                services.setdefault(service.service, []).extend(service.tags)
        else:
            services = client.catalog.services(node_meta=meta)
    if not services:
        _explain_nothing(parsed, "services")
        return
    width = max(map(len, services)) + 6
    lines = [
        f"{name:<{width}}{','.join(sorted(tags))}" if parsed["tags"] else name
        for name, tags in sorted(services.items())
    ]
    text = "\n".join(lines)
    out(text.strip() if parsed["tags"] else text)


def _explain_nothing(parsed: Parsed, what: str) -> None:
    unmatched = f"No {what} match the given query - try expanding your search."
    err(TOKEN_MISSING if lacks_token(connect(parsed)) else unmatched)
