"""Chooses, sorts and joins the rows of nodes for the queries of the catalog.

These functions know nothing of indexes and watches.
"""

import heapq
from collections import defaultdict
from collections.abc import Callable, Iterable

from proconsul.domain.catalog.matching import has_meta
from proconsul.domain.catalog.types import (
    CheckServiceNode,
    HealthCheck,
    Node,
    NodeInfo,
    NodeService,
)
from proconsul.state.tables import InstanceKey, NodeRows, Tables
from proconsul.util.gocase import go_lower
from proconsul.util.steps import ROWS_PER_STEP, Steps, map_rows

_JOINED_MAX = 2048
"""How many instances of one node are joined in a step. Each may repeat thousands of the node's checks."""
TAGS_SORTED_MAX = 50_000
"""`sorted` holds the GIL, so sorting the millions of tags that one service can have would also stop Raft."""


def tags_by_service(
    instances: Iterable[tuple[str, Iterable[str] | None]],
) -> Steps[dict[str, list[str]]]:
    """Returns the union of the tags for each name among (name, tags). Names and tags are sorted."""
    unique = defaultdict[str, set[str]](set)
    for count, (name, tags) in enumerate(instances, start=1):
        unique[name].update(tags or ())
        if count % ROWS_PER_STEP == 0:
            yield
    found = {}
    count = 0
    for name in sorted(unique):
        union = list(unique.pop(name))
        if len(union) <= TAGS_SORTED_MAX:
            found[name] = sorted(union)
        else:
            runs = []
            for start in range(0, len(union), TAGS_SORTED_MAX):
                runs.append(sorted(union[start : start + TAGS_SORTED_MAX]))
                yield
            found[name] = yield from map_rows(heapq.merge(*runs), str)
        if (count := count + 1 + len(union)) >= ROWS_PER_STEP:
            count = 0
            yield
    return found


def in_order[T](rows: dict[str, T]) -> list[T]:
    """Returns the rows in the order of their keys."""
    return [rows[key] for key in sorted(rows)]


def nodes_with(t: Tables, meta: dict[str, str] | None) -> Iterable[str]:
    """Returns the sorted keys of the nodes whose metadata contains `meta`."""
    if not meta:
        return t.node_keys
    fewest = min((t.node_meta.get(pair, ()) for pair in meta.items()), key=len)
    if len(meta) == 1:
        return sorted(fewest)
    return sorted(key for key in fewest if has_meta(t.nodes[key].meta, meta))


def checks_at(
    t: Tables, keys: Iterable[InstanceKey], node_meta: dict[str, str] | None
) -> list[HealthCheck]:
    """Returns those of these checks whose node has the metadata, sorted."""
    if node_meta:
        keys = [at for at in keys if has_meta(t.nodes[at[0]].meta, node_meta)]
    return [t.checks[node][key] for node, key in sorted(keys)]


def node_info(
    node: Node, services: dict[str, NodeService], checks: dict[str, HealthCheck]
) -> NodeInfo:
    """Returns a node with its services and checks."""
    return NodeInfo(
        node.id,
        node.node,
        node.address,
        node.tagged_addresses,
        node.meta,
        [row.with_default_port() for row in in_order(services)] or None,
        in_order(checks) or None,
        node.peer_name,
    )


def instances_of(rows: NodeRows, keys: list[str]) -> list[CheckServiceNode]:
    """Returns instances of one node, each with the node's checks followed by its own."""
    node, services, checks, cached = rows
    if missing := [key for key in keys if key not in cached]:
        by_service: dict[str, list[HealthCheck]] = {"": []}
        for check in in_order(checks):
            by_service.setdefault(go_lower(check.service_id), []).append(check)
        for key in missing:
            joined = by_service[""] + by_service[key] if key in by_service else by_service[""]
            cached[key] = CheckServiceNode(node, services[key].with_default_port(), joined or None)
    return [cached[key] for key in keys]


def by_node[T](
    t: Tables, groups: list[list[InstanceKey]], make: Callable[[NodeRows, list[str]], list[T]]
) -> Steps[list[T]]:
    """Calls `make` for each node with the IDs of its instances, and joins the results, group by group.

    The rows come from a read snapshot, which is taken at the first step.
    """
    snapshot = t.node_snapshots.take()
    found: list[T] = []
    count = 0
    for group in groups:
        ids_by_node = defaultdict[str, list[str]](list)
        for node, service_id in group:
            ids_by_node[node].append(service_id)
        for node in sorted(ids_by_node):
            ids = sorted(ids_by_node[node])
            for start in range(0, len(ids), _JOINED_MAX):
                found += make(snapshot[node], ids[start : start + _JOINED_MAX])
                if (count := count + len(ids)) >= ROWS_PER_STEP:
                    count = 0
                    yield
    return found
