"""Chooses, sorts and joins the rows of nodes for `catalog_queries`, in steps.

These functions know nothing of indexes and watches.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import groupby
from operator import itemgetter
from typing import TypeVar

from proconsul.domain.catalog import (
    CheckServiceNode,
    HealthCheck,
    Node,
    NodeInfo,
    NodeService,
    ServiceNode,
    Weights,
)
from proconsul.state.tables import InstanceKey, NodeRows
from proconsul.util.gocase import go_lower
from proconsul.util.steps import (
    ROWS_PER_STEP,
    SORTED_AT_ONCE,
    Steps,
    chosen_by_cost,
    mapped,
    ordered,
)
from proconsul.util.untracked import untracked

T = TypeVar("T")


def has_meta(meta: dict[str, str] | None, wanted: dict[str, str] | None) -> bool:
    """Returns True if `meta` contains all pairs of `wanted`."""
    if not wanted:
        return True
    return meta is not None and wanted.items() <= meta.items()


def tags_cost(tags: list[str] | None) -> int:
    """Returns the `Effort` of comparing an instance's tags in any case of letters."""
    return 2 * len(tags) + sum(map(len, tags)) // 8 if tags else 0


def with_tags(
    rows: list[T], tags_of: Callable[[T], list[str] | None], wanted: frozenset[str]
) -> Steps[list[T]]:
    """Returns the rows that have all `wanted` tags, which are in lower case."""
    return chosen_by_cost(
        rows,
        lambda row: wanted.issubset(map(go_lower, tags_of(row) or ())),
        lambda row: tags_cost(tags_of(row)),
    )


def present(rows: NodeRows | None) -> NodeRows:
    """Returns the rows of a node that existed when the query began."""
    if rows is None:
        raise AssertionError("a node of this moment is missing")
    return rows


def with_meta(
    keys: list[str], rows_of: Callable[[str], NodeRows | None], wanted: dict[str, str] | None
) -> Steps[list[str]]:
    """Returns the keys of the nodes whose metadata contains `wanted`."""
    if not wanted:
        return keys
    return (
        yield from chosen_by_cost(
            keys,
            lambda key: has_meta(present(rows_of(key))[0].meta, wanted),
            lambda _key: 2 * len(wanted),
        )
    )


def in_order(rows: dict[str, T]) -> Steps[list[T]]:
    """Returns the rows of one node, as they are at the first step, in the order of their keys."""
    if len(rows) <= ROWS_PER_STEP:  # sorting this few keys is fast even if they are long
        return [rows[key] for key in sorted(rows)]
    rows = dict(rows)
    return (yield from mapped((yield from ordered(list(rows))), rows.__getitem__))


def node_info(rows: NodeRows) -> Steps[NodeInfo]:
    """Returns a node with its services and checks, as they are at the first step."""
    node, services, checks, _ = rows
    if len(services) > ROWS_PER_STEP:
        checks = dict(checks)  # they may change while the services are sorted
    return NodeInfo(
        node.id,
        node.node,
        node.address,
        node.tagged_addresses,
        node.meta,
        (yield from in_order(services)) or None,
        (yield from in_order(checks)) or None,
    )


def instances_of(rows: NodeRows, keys: list[str]) -> Steps[list[CheckServiceNode]]:
    """Returns instances of one node, each with the node's checks followed by its own."""
    node, services, checks, made = rows
    missing = {key: services[key] for key in keys if key not in made}
    if missing:
        by_service: dict[str, list[HealthCheck]] = {"": []}
        for count, check in enumerate((yield from in_order(checks)), start=1):
            by_service.setdefault(go_lower(check.service_id), []).append(check)
            if count % ROWS_PER_STEP == 0:
                yield
        for count, (key, service) in enumerate(missing.items(), start=1):
            own = by_service[""] + by_service.get(key, [])
            made[key] = CheckServiceNode(node, service, own or None)
            if count % ROWS_PER_STEP == 0 or len(own) > SORTED_AT_ONCE:
                yield
    return [made[key] for key in keys]


def by_node(
    groups: Iterable[list[InstanceKey]],
    rows_of: Callable[[str], NodeRows | None],
    make: Callable[[NodeRows, list[str]], Steps[list[T]]],
) -> Steps[list[T]]:
    """Calls `make` for each node with the keys of its instances, and joins the results, group by group.

    `make` must take what it needs from the rows in its first step, because they may change afterwards.
    """
    found: list[T] = untracked([])
    for group in groups:
        keys = yield from ordered(group)
        made = 0
        for node_key, of_node in groupby(keys, key=itemgetter(0)):
            services = [key for _, key in of_node]
            found += yield from make(present(rows_of(node_key)), services)
            made += len(services)
            if made >= ROWS_PER_STEP:
                made = 0
                yield
    return found


def service_node(node: Node, service: NodeService) -> ServiceNode:
    """Returns an instance together with its node's data, flat."""
    return ServiceNode(
        node.id,
        node.node,
        node.address,
        node.datacenter,
        node.tagged_addresses,
        node.meta,
        service.kind,
        service.id,
        service.service,
        service.tags or [],
        service.address,
        service.tagged_addresses or None,
        service.weights or Weights(),
        service.meta or {},
        service.port,
        service.enable_tag_override,
        service.proxy,
        service.connect,
        service.create_index,
        service.modify_index,
    )
