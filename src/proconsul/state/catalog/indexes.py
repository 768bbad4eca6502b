"""The blocking indexes of services (`agent/consul/state/catalog_oss.go`).

Besides the indexes of the tables, each service name and each service kind has one. It rises with everything
that a health query shows: the service, its checks, its node and the node's checks. When the last instance of
a service is deleted, its index is deleted too, and `service_last_extinction` takes its place.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from proconsul.state.tables import CHECKS, EXTINCTION, NODE_EXTINCTION, NODES, SERVICES
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import go_lower

LOCAL_PEER = "peer.~:"
"""Since 1.13, Consul puts this before the indexes of its own catalog. We do so only in snapshots."""
_UNUSED = ("node.", NODE_EXTINCTION, "kind_service_names.", "mesh-topology")
"""Consul's indexes that we do not maintain. No command reads them."""


def from_snapshot(rows: dict[str, int]) -> dict[str, int]:
    """Returns the index table of a snapshot under our keys, which are those of Consul 1.8."""
    keys = sorted(
        rows, key=lambda key: key.startswith(LOCAL_PEER)
    )  # a plain key may be a stale one
    renamed = {key.removeprefix(LOCAL_PEER): rows[key] for key in keys}
    return {key: index for key, index in renamed.items() if not key.startswith(_UNUSED)}


def for_current_snapshot(rows: dict[str, int], nodes: Iterable[str]) -> Iterator[tuple[str, int]]:
    """Yields the index table as Consul 1.16 reads it.

    Each node gets the index of all nodes, so that none falls. Consul derives the other unused ones itself.
    """
    for key, index in sorted(rows.items()):
        has_moved = key == EXTINCTION or key.startswith("service.")
        if not has_moved:
            yield key, index
        if has_moved or key in (NODES, SERVICES, CHECKS) or key.startswith("service_kind."):
            yield LOCAL_PEER + key, index
    if NODES in rows:
        yield LOCAL_PEER + NODE_EXTINCTION, rows[NODES]
        yield from ((f"{LOCAL_PEER}node.{node}", rows[NODES]) for node in nodes)


def service_index(name: str) -> str:
    """The index table's key of a service name."""
    return f"service.{go_lower(name)}"


def kind_index(kind: str) -> str:
    """The index table's key of a service kind."""
    return f"service_kind.{go_lower(kind) or 'typical'}"


def raise_service(tx: Transaction, name: str, kind: str, index: int) -> None:
    """Raises the indexes of a service's name and kind, and fires their watches."""
    tx.raise_to(service_index(name), index)
    tx.raise_to(kind_index(kind), index)
    tx.touch(("service", go_lower(name)), ("kind", kind))


def raise_services_of_node(tx: Transaction, key: str) -> None:
    """Raises the indexes of all services of a node, at most once in a command.

    A command may write thousands of checks of a node with thousands of services. Services that it writes
    later raise their own indexes.
    """
    raised = ("raised-services", key)
    if raised in tx.touched:
        return
    tx.touch(raised)
    for name, kind in {(row.service, row.kind) for row in tx.t.services.get(key, {}).values()}:
        raise_service(tx, name, kind, tx.index)
