"""The blocking indexes of services (`agent/consul/state/catalog_oss.go`).

Besides the indexes of the tables, each service name and each service kind has one. It rises with everything
that a health query shows: the service, its checks, its node and the node's checks. When the last instance of
a service is deleted, its index is deleted too, and `service_last_extinction` takes its place.
"""

from __future__ import annotations

from proconsul.state.transaction import Transaction
from proconsul.util.gocase import go_lower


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
