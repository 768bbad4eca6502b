"""`catalog datacenters`, `catalog nodes` and `catalog services`."""

from proconsul.cli.command import (
    API_FLAGS,
    NAMESPACED_FLAGS,
    columnize,
    command,
    connect,
    err,
    load_text,
    out,
    pairs,
)
from proconsul.cli.tokens import lacks_token
from proconsul.client import Client, calls, models
from proconsul.client.call import ApiCall
from proconsul.client.errors import TOKEN_MISSING
from proconsul.config.goflags import Parsed, bool_flag, string_flag, strings_flag
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.listing import some_names
from proconsul.util.printable import printable

_META = strings_flag("node-meta", "Only nodes with this `key=value`. May be given several times.")


def _no_arguments(parsed: Parsed) -> None:
    if parsed.args:
        raise CommandError(f"Too many arguments (expected 0, got {len(parsed.args)})")


def _node_meta(parsed: Parsed) -> list[str]:
    return [f"{key}:{value}" for key, value in pairs(parsed["node-meta"], "node-meta").items()]


def _read[T](client: Client, call: ApiCall[T]) -> T:
    """Returns the result, and warns if a group of datacenters has nothing current from some members."""
    response = client.send(call)
    result = response.result()
    if missing := response.headers.get("x-proconsul-missing-datacenters"):
        err(
            f"Warning: there is no current response from {printable(some_names(missing.split(',')))},"
            " so rows may be old or missing. To see why, give such a member with -datacenter."
        )
    return result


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
    """Lists the nodes of a datacenter or of a group, by default the agent's datacenter.

    $ proconsul catalog nodes -datacenter=dc2
    $ proconsul catalog nodes -service=web -near=_agent
    """
    _no_arguments(parsed)
    meta = _node_meta(parsed)
    near = parsed["near"]
    expression = load_text(parsed["filter"])
    service = parsed["service"]
    nodes: list[models.Node] | list[models.ServiceNode]
    what = "nodes for service" if service else "nodes"
    with error_prefix(f"Error listing {what}"):
        client = connect(parsed)
        if service:
            call = calls.catalog.service(service, near=near, node_meta=meta, filter=expression)
            nodes = _read(client, call)
        else:
            nodes = _read(client, calls.catalog.nodes(near=near, node_meta=meta, filter=expression))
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
    """Lists the services of a datacenter or of a group, by default the agent's datacenter.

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
            found = _read(client, calls.catalog.node(node))
            for service in found.services.values() if found else ():
                services.setdefault(service.service, []).extend(service.tags)
        else:
            services = _read(client, calls.catalog.services(node_meta=meta))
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
