"""`rtt`: estimates the round trip time between two nodes from coordinates (`command/rtt`)."""

from collections.abc import Iterable

from proconsul.cli.command import CLIENT_FLAGS, command, connect, out
from proconsul.client import Client
from proconsul.client.models import Coordinate
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
from proconsul.util.gocase import equal_fold
from proconsul.util.goquote import go_quote
lazy from proconsul.gossip.core.serf.coordinate import VivaldiCoordinate

type Pair = tuple[Coordinate | None, Coordinate | None]


@command(
    bool_flag("wan", "Use the servers' coordinates in the WAN pool."),
    *CLIENT_FLAGS,
    usage="[options] node1 [node2]",
)
def run(parsed: Parsed) -> None:
    """Estimates the round trip time between two nodes. Without a second node it is the
    time between the node and the agent.

    $ proconsul rtt n1 n2

    Between servers of different datacenters:

    $ proconsul rtt -wan s1.dc1 s1.dc2
    """
    nodes = list(parsed.args)
    if not 1 <= len(nodes) <= 2:
        raise UsageError("One or two node names must be specified")
    client = connect(parsed)
    wan = parsed["wan"]
    if len(nodes) == 1:
        with error_prefix("Unable to look up agent info"):
            config = client.agent.info().config
        own = config.node_name
        nodes.append(f"{own}.{config.datacenter}" if wan else own)
    if wan and any(node.count(".") != 1 for node in nodes):
        raise CommandError("Node names must be specified as <node name>.<datacenter> with -wan")
    with error_prefix("Error getting coordinates"):
        pair = _wan(client, nodes) if wan else _lan(client, nodes)
    for node, coordinate in zip(nodes, pair, strict=True):
        if coordinate is None:
            raise CommandError(f"Could not find a coordinate for node {go_quote(node)}")
    source = "WAN" if wan else "LAN"
    out(
        f"Estimated {nodes[0]} <-> {nodes[1]} rtt: {_distance_ms(filter(None, pair)):.3f} ms "
        f"(using {source} coordinates)"
    )


def _wan(client: Client, nodes: list[str]) -> Pair:
    """Returns the coordinates of both nodes in a common area. Those of different areas do not compare."""
    wanted = [tuple(node.split(".")) for node in nodes]
    areas: dict[str, dict[tuple[str, str], Coordinate | None]] = {}
    for datacenter in client.coordinate.datacenters():
        area = areas.setdefault(datacenter.area_id, {})
        for entry in datacenter.coordinates:
            area[entry.node.lower(), datacenter.datacenter] = entry.coord
    for area in areas.values():
        first, second = (area.get((node.lower(), dc)) for node, dc in wanted)
        if first is not None and second is not None:
            return first, second
    return None, None


def _lan(client: Client, nodes: list[str]) -> Pair:
    """Returns the coordinates of both nodes in a common segment. A client agent is in only one."""
    sets: list[dict[str, Coordinate | None]] = [{}, {}]
    for entry in client.coordinate.nodes():
        for node, found in zip(nodes, sets, strict=True):
            if equal_fold(entry.node, node):
                found[entry.segment] = entry.coord
    first, second = sets
    segment = next(iter(first), "") if len(first) == 1 else ""
    if len(second) == 1:
        segment = next(iter(second))
    return first.get(segment), second.get(segment)


def _distance_ms(views: Iterable[Coordinate]) -> float:
    first, second = (
        VivaldiCoordinate(tuple(view.vec), view.error, view.adjustment, view.height)
        for view in views
    )
    return int(first.distance_to(second) * 1e9) / 1e6  # like Go, which has whole nanoseconds
