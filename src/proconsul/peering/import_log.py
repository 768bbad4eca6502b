"""Writes the rows of one peer to the log: at a limited rate, and only while its peering is unchanged."""

import asyncio
import uuid
from collections.abc import Callable, Iterable, Iterator

from proconsul.domain.base import GoStruct, encode
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import DomainError
from proconsul.domain.kv.txn import TXN_OPS_MAX, TxnNodeOp, TxnOp, TxnRequest, TxnServiceOp
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh import virtual_ips as v
from proconsul.domain.peering import resources as r
from proconsul.domain.peering.instances import shared_service
from proconsul.domain.peering.types import NameRequest, Peering
from proconsul.peering.import_plan import Change, node_deletion
from proconsul.server.context import ServerContext
from proconsul.state import virtual_ips
from proconsul.state.tables import Tables
from proconsul.util.gocase import go_lower

BATCH_BYTES = 32 << 10
"""A transaction is closed when it reaches this size."""
_VISIT_BYTES = 4
_PLACEHOLDER = "proconsul-virtual-ip-release"


class ImportLog:
    """The writes for one peering, one at a time. All methods raise `DomainError` and Raft's errors.

    Each write waits before it is proposed, and there is no allowance for bursts. So a peer gains nothing
    by opening a new stream, and a new leader needs no record of earlier writes.
    """

    def __init__(
        self, context: ServerContext, peering: Peering, *, has_ended: bool = False
    ) -> None:
        self._context = context
        self._peering = peering
        self._has_ended = has_ended
        self._key = go_lower(peering.name)
        self._empty = Tables(is_imported=True)

    @property
    def catalog(self) -> Tables:
        """The peer's rows as they are now."""
        return self._context.store.tables.imported.get(self._key, self._empty)

    async def settle(self) -> Peering:
        """Returns the peering once no write to it or to its catalog is in flight."""
        await self._context.settled(MessageType.PEERING_DELETE, NameRequest(self._peering.name))
        row = self._context.store.tables.peerings.get(self._key)
        if row is None or row.id != self._peering.id or row.has_ended != self._has_ended:
            raise DomainError("the peering was deleted or replaced")
        return row

    async def write(
        self,
        type_: MessageType,
        command: GoStruct | Callable[[Peering], GoStruct],
        size_bytes: int = 0,
    ) -> object:
        """Commits a command, which may be built from the current peering, and returns the result."""
        await asyncio.sleep(max(1 / r.WRITES_PER_S, size_bytes / r.WRITTEN_BYTES_PER_S))
        peering = await self.settle()
        request = command(peering) if callable(command) else command
        return await self._context.apply(type_, request, peer=self._peering.name)

    async def commit(self, changes: Iterable[Change]) -> None:
        """Commits changes in order. Each one is atomic."""
        ops: list[TxnOp] = []
        size_bytes = 0
        for change in changes:
            if size_bytes >= BATCH_BYTES or len(ops) + len(change) > TXN_OPS_MAX:
                await self._transact(ops, size_bytes)
                ops = []
                size_bytes = 0
            ops += change
            size_bytes += sum(len(encode(op)) for op in change)
        await self._transact(ops, size_bytes)

    async def _transact(self, ops: list[TxnOp], size_bytes: int) -> None:
        if not ops:
            return
        t = self._context.store.tables
        names = {c.mesh_name(op.service.service) for op in ops if op.service} - {""}
        if any(virtual_ips.find(t, name, self._key) is None for name in names):
            await asyncio.sleep(_allocation_delay_s(t))
        # The state machine visits all instances of a node if that changes, or loses one of them.
        nodes = {op.node.node.node for op in ops if op.node}
        nodes |= {op.service.node for op in ops if op.service and op.service.verb == "delete"}
        visited = sum(len(self.catalog.services.get(go_lower(node), ())) for node in nodes)
        size_bytes += _VISIT_BYTES * visited
        request = TxnRequest(datacenter=self._context.datacenter, ops=ops)
        outcome = await self.write(MessageType.TXN, request, size_bytes)
        if errors := getattr(outcome, "errors", None):
            raise DomainError(f"the catalog refuses an instance: {errors[0].what[:200]!a}")

    async def repair_virtual_ips(self, names: Iterable[str] | None = None) -> None:
        """Allocates the missing virtual IPs of these services, by default of all, and releases unused ones.

        Consul's state machine allocates the address for a sidecar, but releases it with the last ordinary
        instance of the service. Replicas must do the same, so the leader corrects that afterwards.
        """
        if names is None:
            owners = self._context.store.tables.virtual_ips
            names = {*self.catalog.connect_names, *(name for of, name in owners if of == self._key)}
        await self.commit(change for name in sorted(names) for change in self._repairs(name))

    def _repairs(self, name: str) -> Iterator[Change]:
        t = self._context.store.tables
        catalog = self.catalog
        key = go_lower(name)
        if not t.rules.allocates_virtual_ips or "\0" in key:
            return
        row = virtual_ips.find(t, key, self._key)
        for node, service_id in list(catalog.connect_names.get(key, ())):
            sidecar = catalog.services[node][service_id]
            tag = (sidecar.tagged_addresses or {}).get(v.TAG)
            if row is None or tag is None or tag.address != row.address_in(t.virtual_network):
                op = TxnServiceOp("set", catalog.nodes[node].node, shared_service(sidecar))
                yield [TxnOp(service=op)]
        is_used = key in catalog.connect_names or key in catalog.service_names
        if row is not None and not is_used and not virtual_ips.is_held(t, key):
            yield _release(key, self._peering.name)


def _release(service: str, peer: str) -> Change:
    """Returns operations that register an ordinary instance and delete it, which releases its address."""
    node = c.Node(node=f"{_PLACEHOLDER}-{uuid.uuid4()}", peer_name=peer)
    instance = c.NodeService(id=service, service=service, peer_name=peer)
    return [
        TxnOp(node=TxnNodeOp("set", node)),
        TxnOp(service=TxnServiceOp("set", node.node, instance)),
        node_deletion(node.node, peer),
    ]


def _allocation_delay_s(t: Tables) -> float:
    """Returns how long a peer waits for a new virtual IP. Raises `DomainError` if half of them are gone.

    Released addresses are not used again, so a peer could exhaust them by renaming its services. The delay
    grows with the number of lost addresses, up to a second. At that rate, half of them last for a year.
    """
    counter = t.free_virtual_ips.get(True)
    taken = v.offset_of(counter.raw_ip) if counter else 0
    is_crowded = len(t.virtual_ips) >= t.virtual_network.num_addresses // 2
    if is_crowded or taken > v.DEFAULT_NETWORK.num_addresses // 2:
        raise DomainError("no virtual IP is left for imported services")
    return min(1.0, max(taken - len(t.virtual_ips), 0) / 65536)
