"""Keeps the virtual IP of a vanished service from going to another one, whose calls would be misdirected.

The FSM has to follow Consul, which remembers one free address and allocates it next. So the leader
puts an ordinary transaction before the command that would take it. Servers of every version apply that alike.
"""

import asyncio
import uuid
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

from proconsul.domain.catalog import types as c
from proconsul.domain.kv.txn import TxnNodeOp, TxnOp, TxnRequest, TxnServiceOp
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.kinds import DELETE, DELETE_CAS, ConfigEntry
from proconsul.domain.mesh.gateways import services_behind
from proconsul.state.store import Store
from proconsul.state.virtual_ips import holds_address
from proconsul.util.gocase import go_lower

PLACEHOLDER = "proconsul-virtual-ip-reservation"
_ENTRIES = frozenset({MessageType.CONFIG_ENTRY, MessageType.SERVICE_INTENTIONS})
ADDRESS_COMMANDS = _ENTRIES | {
    MessageType.REGISTER, MessageType.DEREGISTER, MessageType.TXN, MessageType.ENTRY_TRANSACTION,
    MessageType.BATCH,
}  # fmt: skip
"""The commands of our leaders that may allocate or release addresses."""


class FreedAddresses:
    """Proposes the `ADDRESS_COMMANDS` of a datacenter that allocates virtual IPs."""

    def __init__(self, store: Store, propose: Callable[[bytes], Awaitable[object]]) -> None:
        self._store = store
        self._propose = propose
        self._deletions = 0
        """The commands in flight that may release an address."""

    async def propose(self, type_: MessageType, request: Any, data: bytes) -> object:
        """Returns the result of the command `data`, which encodes `request`. Raises Raft's errors."""
        must_retire = self._takes_freed_address(type_, request)
        deletes = _deletes(type_, request)
        self._deletions += deletes
        try:
            if not must_retire:
                return await self._propose(data)
            # Both are proposed together, so that no deletion comes between them in the log.
            _, result = await asyncio.gather(self._propose(_retirement()), self._propose(data))  # noqa: TID251 - a scope would log Raft's errors
            return result
        finally:
            self._deletions -= deletes

    def _takes_freed_address(self, type_: MessageType, request: Any) -> bool:
        t = self._store.tables
        owner = t.former_owners.get(False, ("", ""))
        is_placeholder = not owner[0] and owner[1].startswith(PLACEHOLDER)
        is_freed = False in t.free_virtual_ips and not is_placeholder
        if not (is_freed or self._deletions):
            return False
        needing = self._needing_addresses(type_, request)
        new = {(go_lower(peer), go_lower(name)) for peer, name in needing if name}
        new = {key for key in new if key not in t.virtual_ips}
        return bool(new if self._deletions else new - {owner})

    def _needing_addresses(self, type_: MessageType, request: Any) -> Iterator[tuple[str, str]]:
        """Yields the peer and the name of each service that must have an address after the command."""
        services: list[c.NodeService] = []
        if type_ in _ENTRIES and request.op not in (DELETE, DELETE_CAS):
            yield from (("", name) for name in _names_in(request.entry))
        elif type_ is MessageType.REGISTER and request.service:
            services = [request.service]
        elif type_ is MessageType.TXN:
            services = [op.service.service for op in request.ops or () if op.service]
        for service in services:
            yield service.peer_name or "", c.mesh_name(service)
            if entry := self._store.tables.config_entries.get(
                entry_key(service.kind, service.service)
            ):
                yield from (("", name) for name in _names_in(entry))


def _names_in(entry: ConfigEntry) -> list[str]:
    if entry.KIND == c.TERMINATING_GATEWAY:
        return [link.service.name for link in services_behind(entry)]
    return [entry.name] if holds_address(entry) else []


def _deletes(type_: MessageType, request: Any) -> bool:
    if type_ in _ENTRIES:
        return request.op in (DELETE, DELETE_CAS) or request.entry.KIND == c.TERMINATING_GATEWAY
    if type_ is MessageType.TXN:
        parts = (op.service or op.node for op in request.ops or ())
        return any(part.verb.startswith("delete") for part in parts if part)
    # Our commands for several entries may release an address, but never take a free one.
    return type_ in (MessageType.DEREGISTER, MessageType.ENTRY_TRANSACTION, MessageType.BATCH)


def _retirement() -> bytes:
    """Returns a command that replaces the free address by one that was never used, and leaves no rows.

    The first placeholder takes the free address, and the second a new one, which is released last.
    """
    node = c.Node(node=f"{PLACEHOLDER}-{uuid.uuid4()}")
    sidecars = [
        c.NodeService(c.CONNECT_PROXY, name, name, proxy=c.ConnectProxyConfig(name))
        for name in (f"{node.node}-1", f"{node.node}-2")
    ]
    ops = [
        TxnOp(service=TxnServiceOp(verb, node.node, sidecar))
        for verb in ("set", "delete")
        for sidecar in sidecars
    ]
    ops = [TxnOp(node=TxnNodeOp("set", node)), *ops, TxnOp(node=TxnNodeOp("delete", node))]
    return encode_command(MessageType.TXN, TxnRequest(ops=ops))
