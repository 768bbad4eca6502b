"""`?near`: sorts rows by the estimated round trip from a node (agent/consul/rtt.go)."""

import math
from collections.abc import Callable
from operator import attrgetter

from proconsul.domain import options as o
from proconsul.domain.catalog.coordinate import Coordinate
from proconsul.gossip.core.serf.coordinate import VivaldiCoordinate
from proconsul.server.context import ServerContext
from proconsul.state.store import Store

_NODE = attrgetter("node")


def near[T](
    context: ServerContext,
    request: o.DCSpecificRequest | o.ServiceSpecificRequest | o.ChecksInStateRequest,
    rows: list[T],
    node_of: Callable[[T], str] = _NODE,
) -> list[T]:
    """Returns the rows in the order that the source of a query asks for, if it is in this datacenter.

    A peer's nodes have no coordinates, even if they have the names of ours.
    """
    source = request.source
    if not source.node or source.datacenter != context.datacenter or request.peer_name:
        return rows
    return nearest_first(context.store, source.node, rows, node_of)


def nearest_first[T](
    store: Store, node: str, rows: list[T], node_of: Callable[[T], str]
) -> list[T]:
    """Sorts rows by their distance from `node`. Rows without a coordinate come last."""
    own = store.coordinates.set_of(node)
    if not own:
        return rows
    names = set(map(node_of, rows))
    distances = {name: _distance_s(own, store.coordinates.set_of(name)) for name in names}
    return sorted(rows, key=lambda row: distances[node_of(row)])


def _distance_s(one: dict[str, Coordinate], two: dict[str, Coordinate]) -> float:
    """Compares coordinates of a segment that has both nodes. A client is in one segment, a server in all."""
    segment = next(iter(one)) if len(one) == 1 else ""
    if len(two) == 1:
        segment = next(iter(two))
    a = one.get(segment)
    b = two.get(segment)
    if a is None or b is None or len(a.vec or ()) != len(b.vec or ()):
        return math.inf
    return _position(a).distance_to(_position(b))


def _position(coord: Coordinate) -> VivaldiCoordinate:
    return VivaldiCoordinate(tuple(coord.vec or ()), coord.error, coord.adjustment, coord.height)
