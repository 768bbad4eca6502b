"""The blocking indexes of services (`agent/consul/state/catalog_oss.go`).

Besides the indexes of the tables, each service name and each service kind has one. It rises with everything
that a health query shows: the service, its checks, its node and the node's checks. When the last instance of
a service is deleted, its index is deleted too, and `service_last_extinction` takes its place.
"""

import re
from collections.abc import Iterable, Iterator

from proconsul.state.tables import CHECKS, EXTINCTION, NODE_EXTINCTION, NODES, SERVICES, Tables
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import go_lower

_LOCAL_PEER = "~"
_OF_PEER = re.compile(r"peer\.([^:]+):(.*)", re.DOTALL)
"""Since 1.13, Consul puts the peer before the indexes of each catalog. We do so only in snapshots."""
_UNUSED = ("node.", NODE_EXTINCTION, "kind_service_names.", "mesh-topology")
"""Consul's indexes that we do not maintain. No command reads them."""


def restore_indexes(tx: Transaction, rows: dict[str, int]) -> None:
    """Gives each catalog its part of a snapshot's index table. Our keys are those of Consul 1.8."""
    plain: dict[str, int] = {}
    of_peers: dict[str, dict[str, int]] = {}
    for key, index in rows.items():
        if match := _OF_PEER.fullmatch(key):
            of_peers.setdefault(match[1], {})[match[2]] = index
        else:
            plain[key] = index
    # A plain key may be a stale one, or repeat the index of a peer.
    repeated = {item for own in of_peers.values() for item in own.items()}
    of_peers[""] = dict(sorted(plain.items() - repeated)) | of_peers.pop(_LOCAL_PEER, {})
    for peer, own in of_peers.items():
        tx.for_peer(peer).t.index.update(
            row for row in own.items() if not row[0].startswith(_UNUSED)
        )


def for_snapshot(t: Tables, rows: dict[str, int]) -> Iterator[tuple[str, int]]:
    """Returns the index table as Consul reads it. `rows` are the local indexes. Later writes do not show."""
    catalogs = [(peer, of.index.copy(), of.node_keys.part()) for peer, of in t.imported.items()]
    if not t.rules.prefixes_indexes_by_peer:
        return _with_peers(rows.copy(), catalogs)
    return _with_peers({}, [(_LOCAL_PEER, rows, t.node_keys.part()), *catalogs])


def _with_peers(
    plain: dict[str, int], catalogs: Iterable[tuple[str, dict[str, int], Iterable[str]]]
) -> Iterator[tuple[str, int]]:
    """Each node gets the index of all nodes, so that none falls. Consul derives the other unused ones."""
    for peer, rows, nodes in catalogs:
        prefix = f"peer.{peer}:"
        for key, index in sorted(rows.items()):
            has_moved = key == EXTINCTION or key.startswith("service.")
            if not has_moved:
                plain[key] = max(index, plain.get(key, 0))
            if has_moved or key in (NODES, SERVICES, CHECKS) or key.startswith("service_kind."):
                yield prefix + key, index
        if NODES in rows:
            yield prefix + NODE_EXTINCTION, rows[NODES]
            yield from ((f"{prefix}node.{node}", rows[NODES]) for node in nodes)
    yield from sorted(plain.items())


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
