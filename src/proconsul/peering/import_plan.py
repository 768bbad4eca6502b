"""Computes the operations that update an imported service to the version that the peer has sent.

The peer can end its stream after any operation, so the limits must hold after each, and not just at the end.
"""

from collections.abc import Iterable, Iterator
from copy import replace
from dataclasses import dataclass

from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.bounds import size_of
from proconsul.domain.kv.txn import TxnCheckOp, TxnNodeOp, TxnOp, TxnServiceOp
from proconsul.domain.peering import resources as r
from proconsul.domain.peering.instances import overall_check, shared_node, shared_service
from proconsul.state.tables import InstanceKey, Tables
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps, map_rows

type Change = list[TxnOp]
"""The operations for one instance, which belong in one transaction."""

type _Row = c.Node | c.NodeService | None

_ROW_BYTES = 1024
_ITEM_BYTES = 128
_INDEXED_ITEM_BYTES = 640
_ID_COPIES = 4
"""An instance's check and the keys of both repeat its ID."""
_CHAR_BYTES = 4
"""One emoji makes Python use this many bytes for each character of a string."""


@dataclass
class ImportUsage:
    """The size of a peer's catalog, in the units of its limits."""

    instances: int = 0
    memory_bytes: int = 0


def measure(catalog: Tables) -> Steps[ImportUsage]:
    """Returns the usage of a peer's catalog, which must not change meanwhile."""
    services = [row for of_node in catalog.services.values() for row in of_node.values()]
    rows: list[_Row] = [*catalog.nodes.values(), *services]
    sizes = yield from map_rows(rows, _memory_bytes)
    return ImportUsage(len(services), sum(sizes))


def _memory_bytes(row: _Row) -> int:
    """Estimates the memory of a row and its index entries. A service includes its check."""
    if row is None:
        return 0
    if isinstance(row, c.Node):
        shared: c.Node | c.NodeService = shared_node(row)
        fixed = _ROW_BYTES
    else:
        shared = shared_service(row)
        indexed = len(shared.tags or ()) + len(shared.tagged_addresses or ())
        fixed = 2 * _ROW_BYTES + _INDEXED_ITEM_BYTES * indexed
        fixed += _ID_COPIES * len(row.id) * (1 if row.id.isascii() else _CHAR_BYTES)
    size = size_of(shared)
    return fixed + _CHAR_BYTES * size.chars + _ITEM_BYTES * size.values


class ImportPlan:
    """The changes for one service. It updates `usage` as if they were applied."""

    def __init__(
        self, catalog: Tables, peer: str, name: str, usage: ImportUsage, bytes_max: int
    ) -> None:
        self._bytes_max = bytes_max
        self._catalog = catalog
        self._peer = peer
        self._key = go_lower(name)
        self._usage = usage
        self.changes: list[Change] = []
        self.displaced: set[str] = set()
        """Other services that lose an instance, because this one now has its node and ID."""
        self.refused = 0
        """The number of instances that exceed a limit."""
        self._nodes: dict[str, c.Node | None] = {}
        """The nodes as they will be. The first instance on a node decides its fields."""
        self._node_ids: set[str] = set()
        self._added: dict[str, int] = {}
        """By node: how many instances it gains."""
        self._checks: dict[InstanceKey, list[c.HealthCheck]] = {}

    def replace_instances(self, rows: Iterable[c.CheckServiceNode]) -> Steps[None]:
        """Plans the changes. Additions come first if they fit, so that callers always find an instance."""
        for node, check_id in self._catalog.check_services.get(self._key, ()):
            check = self._catalog.checks[node][check_id]
            self._checks.setdefault((node, go_lower(check.service_id)), []).append(check)
        wanted = {(go_lower(row.node.node), go_lower(row.service.id)): row for row in rows}
        gone = [key for key in self._catalog.service_names.get(self._key, ()) if key not in wanted]
        fits = yield from map_rows(wanted.items(), lambda item: self._put(*item))
        yield from map_rows(gone, self._remove)
        deferred = [item for item, is_put in zip(wanted.items(), fits, strict=True) if not is_put]
        fits = yield from map_rows(deferred, lambda item: self._put(*item))
        self.refused = fits.count(False)

    def _put(self, key: InstanceKey, row: c.CheckServiceNode) -> bool:
        """Adds the change that writes an instance, if it differs. Returns False if it exceeds a limit."""
        old_node = self._node(key[0])
        old = self._catalog.service(*key)
        node = self._nodes.get(key[0]) or self._adapted(row.node, old_node)
        ops = [] if old_node and node.is_same(old_node) else [TxnOp(node=TxnNodeOp("set", node))]
        ops += self._instance_ops(key, replace(row, node=node), old)
        if ops and not self._reserve((old_node, old), (node, row.service)):
            return False
        if old is None:
            self._added[key[0]] = self._added.get(key[0], 0) + 1
        elif go_lower(old.service) != self._key:
            self.displaced.add(old.service)
        self._nodes[key[0]] = node
        self._node_ids.add(node.id)
        self.changes += [ops] if ops else []
        return True

    def _node(self, key: str) -> c.Node | None:
        return self._nodes.get(key, self._catalog.nodes.get(key))

    def _adapted(self, node: c.Node, old: c.Node | None) -> c.Node:
        """Keeps the stored spelling, and drops an ID that is taken: its node would be deleted."""
        holder = self._catalog.node_ids.get(node.id, go_lower(node.node))
        is_taken = holder != go_lower(node.node) or node.id in self._node_ids
        return replace(node, node=(old or node).node, id="" if is_taken else node.id)

    def _instance_ops(
        self, key: InstanceKey, row: c.CheckServiceNode, old: c.NodeService | None
    ) -> Iterator[TxnOp]:
        service = row.service
        check = overall_check(row)
        checks = self._checks.get(key, [])
        # A renamed instance would leave the index of its former name behind.
        if old is not None and (old.service, old.id) != (service.service, service.id):
            yield service_deletion(row.node.node, old.id, self._peer)
            old = None
            checks = []
        if old is None or not shared_service(old).is_same(service):
            yield TxnOp(service=TxnServiceOp("set", row.node.node, service))
        for stored in checks:
            if check is None or stored.check_id != check.check_id:
                yield TxnOp(check=TxnCheckOp("delete", replace(stored, service_tags=None)))
        # The state machine copies the tags of the service to the check when that is written.
        if check and not any(map(replace(check, service_tags=service.tags).is_same, checks)):
            yield TxnOp(check=TxnCheckOp("set", check))

    def _reserve(self, old: tuple[_Row, _Row], new: tuple[_Row, _Row]) -> bool:
        """Counts the change of a node and an instance. Returns False if it would exceed a limit."""
        usage = self._usage
        is_new = old[1] is None
        growth = sum(map(_memory_bytes, new)) - sum(map(_memory_bytes, old))
        if is_new and usage.instances >= r.INSTANCES_MAX:
            return False
        if growth > 0 and usage.memory_bytes + growth > self._bytes_max:
            return False
        usage.instances += is_new
        usage.memory_bytes += growth
        return True

    def _remove(self, key: InstanceKey) -> None:
        """Adds the change that deletes an instance, and its node if no other service is left there."""
        services = self._catalog.services[key[0]]
        node = self._node(key[0])
        name = self._catalog.nodes[key[0]].node
        self._added[key[0]] = self._added.get(key[0], 0) - 1
        self._usage.instances -= 1
        self._usage.memory_bytes -= _memory_bytes(services[key[1]])
        if len(services) + self._added[key[0]]:
            self.changes.append([service_deletion(name, services[key[1]].id, self._peer)])
        else:
            self._nodes[key[0]] = None
            self._usage.memory_bytes -= _memory_bytes(node)
            self.changes.append([node_deletion(name, self._peer)])


def service_deletion(node: str, service_id: str, peer: str) -> TxnOp:
    """Returns the operation that deletes a peer's instance with its checks."""
    return TxnOp(service=TxnServiceOp("delete", node, c.NodeService(id=service_id, peer_name=peer)))


def node_deletion(name: str, peer: str) -> TxnOp:
    """Returns the operation that deletes a peer's node with all its instances."""
    return TxnOp(node=TxnNodeOp("delete", c.Node(node=name, peer_name=peer)))
