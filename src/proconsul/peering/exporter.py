"""Decides what one stream sends to its peer (`peerstream/subscription_manager.go`). Loads protobuf.

There is no queue of messages. The exporter notes which resources may have changed, and encodes each from the
current state when the stream can take it. So a peer that does not read costs one mark for each resource.

A peer gets the health of a service as one check, and our gateways in place of its proxies. Imported services
are never exported again.
"""

import asyncio
import hashlib
import logging
from collections.abc import Awaitable, Callable, Iterable

from proconsul.domain.catalog import types as c
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.peering import resources as r
from proconsul.domain.peering import service_names as names
from proconsul.domain.peering.instances import as_sidecars, shared_instance
from proconsul.domain.peering.protobuf import encode_stored, to_message
from proconsul.domain.peering.types import Peering, TrustBundle
from proconsul.peering.addresses import advertised_addresses
from proconsul.proto import valid_utf8
from proconsul.proto.peer_resources_pb2 import ExportedService, Instance, Names
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.state.exports import ExportedChain
from proconsul.state.tables import CONFIG_ENTRIES
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps, map_rows, run_to_completion
from proconsul.util.throttle import LogDeduplicator

_log = logging.getLogger("proconsul.peering")

type Send = Callable[[str, str, bytes], Awaitable[None]]
"""Sends (resource URL, resource ID, payload), and waits while the peer does not read."""
type _Resource = tuple[str, str]
type _Export = tuple[str, ExportedChain | None]
"""A service's name as the peer sees it, and its chain if it is in the mesh."""

BATCH_WINDOW_S = 0.05
"""Changes are collected for this long, so that a busy catalog costs a bounded share of the leader's time."""
_LIST = (r.SERVICE_LIST_URL, "exported-service-list")
_BUNDLE = (r.TRUST_BUNDLE_URL, "roots")
_ADDRESSES = (r.SERVER_ADDRESSES_URL, "server-addrs")
_ITEM_OVERHEAD_BYTES = 5


class Exporter:
    """The resources of one stream. It sends each once after the subscription, and again when it changes."""

    def __init__(self, context: ServerContext, peering: Peering) -> None:
        self._store = context.store
        self._datacenter = context.datacenter
        self._peering = peering
        self._subscribed: set[str] = set()
        self._wake = asyncio.Event()
        self._exports: dict[str, _Export] = {}
        """By the name in lower case."""
        self._gateways: list[c.CheckServiceNode] = []
        self._version = self._entries_index = -1
        """The store's version and the index of its config entries at the last refresh."""
        self._trust_domain = ""
        self._outdated: dict[_Resource, None] = {}
        """The services that may differ from what was sent, oldest first."""
        self._sent: dict[_Resource, bytes] = {}
        """The digest of each resource that the peer has."""
        self._is_list_outdated = True
        self._warnings = LogDeduplicator()
        self.truncated: set[str] = set()
        """The services of which the peer gets only a part, because they exceed one message."""

    @property
    def exported(self) -> list[str]:
        """The sorted names of the exported services."""
        return sorted(name for name, _ in self._exports.values())

    def subscribe(self, resource_url: str) -> None:
        """Starts to send a type of resource. Unknown types and repeated calls are ignored."""
        known = {r.SERVICE_URL, _LIST[0], _BUNDLE[0], _ADDRESSES[0]}
        if resource_url in known - self._subscribed:
            self._subscribed.add(resource_url)
            self._wake.set()

    async def run(self, send: Send) -> None:
        """Sends the resources until it is cancelled. Raises the errors of `send`."""
        while True:
            self._wake.clear()
            watch = self._store.exports.watch()
            await self._send_changes(send)
            watch.add(self._wake.set)
            try:
                await self._wake.wait()
            finally:
                watch.cancel(self._wake.set)
            await asyncio.sleep(BATCH_WINDOW_S)

    async def _send_changes(self, send: Send) -> None:
        """The list precedes each service, so that a withdrawal never waits for a backlog of services."""
        version = None
        while self._is_current_peering():
            if version != self._store.version:
                version = self._store.version
                await run_steps(self._refresh(), internal=True)
                await self._send_small_resources(send)
            if not self._outdated or r.SERVICE_URL not in self._subscribed:
                return
            del self._outdated[resource := next(iter(self._outdated))]
            payload = await run_steps(self._encode_service(resource[1]), internal=True)
            if version == self._store.version or self._is_exported(resource[1]):
                await self._offer(send, resource, payload)
            else:
                self._outdated[resource] = None  # the next refresh decides about it

    def _is_exported(self, resource_id: str) -> bool:
        only = {go_lower(resource_id.removesuffix(c.SIDECAR_SUFFIX))}
        query = self._store.exports.to_peer(self._peering.name, self._datacenter, only)
        return self._is_current_peering() and bool(run_to_completion(query).value.names)

    def _is_current_peering(self) -> bool:
        row = self._store.peerings.get(self._peering.name).value
        return row is not None and row.id == self._peering.id and row.is_live

    def _refresh(self) -> Steps[None]:
        """Marks the services that have changed. Only a new config entry makes it look at all of them."""
        store = self._store
        entries_index = self._store.tables.max_index(CONFIG_ENTRIES)
        changed = store.changed_since(self._version, "service", "connect", "gateways-of")
        only = changed if entries_index == self._entries_index else None
        self._version = store.version
        self._entries_index = entries_index
        have_sidecars_changed = self._refresh_gateways()
        found = yield from store.exports.to_peer(self._peering.name, self._datacenter, only)
        exports = {
            go_lower(name): (name, found.value.chains.get(name))
            for name in found.value.names
            if not go_lower(name).endswith(c.SIDECAR_SUFFIX)
        }
        for key in sorted({*exports, *(self._exports if only is None else only)}):
            if exports.get(key) != self._exports.get(key):
                self._replace(key, exports.get(key))
            elif key in exports and (changed is None or key in changed):
                self._outdated[r.SERVICE_URL, exports[key][0]] = None
        for name, chain in self._exports.values() if have_sidecars_changed else ():
            if chain is not None:
                self._outdated[r.SERVICE_URL, name + c.SIDECAR_SUFFIX] = None

    def _refresh_gateways(self) -> bool:
        """Returns True if the peer would see a difference in the sidecars of all services."""
        before = self._gateways, self._trust_domain
        self._gateways = list(map(shared_instance, self._store.catalog.mesh_gateways().value))
        self._trust_domain = self._store.connect.trust_domain
        return before != (self._gateways, self._trust_domain)

    def _replace(self, key: str, export: _Export | None) -> None:
        old = self._exports.pop(key, None)
        if old is not None and (export is None or export[0] != old[0]):
            for resource in _resources_of(old[0]):  # the peer deletes what the list lacks
                self._outdated.pop(resource, None)
                self._sent.pop(resource, None)
                self.truncated.discard(resource[1])
        if export is not None:
            self._exports[key] = export
            self._outdated |= dict.fromkeys(_resources_of(export[0]))
        self._is_list_outdated = True

    async def _send_small_resources(self, send: Send) -> None:
        if self._is_list_outdated and _LIST[0] in self._subscribed:
            self._is_list_outdated = False
            # Repeated strings and repeated bytes have the same encoding.
            listed = (valid_utf8(name).encode() for name in self.exported)
            await self._offer(send, _LIST, self._join("the list of services", listed))
        roots = [root.root_cert for root in self._store.connect.roots().value]
        if roots and self._trust_domain and _BUNDLE[0] in self._subscribed:
            bundle = TrustBundle(self._trust_domain, root_pems=roots, exported_partition="default")
            await self._offer(send, _BUNDLE, encode_stored(bundle))
        is_wanted = _ADDRESSES[0] in self._subscribed and not self._peering.is_dialer
        if is_wanted and (addresses := advertised_addresses(self._store).value):
            listing = Names(names=map(valid_utf8, addresses))
            await self._offer(send, _ADDRESSES, listing.SerializeToString())

    async def _offer(self, send: Send, resource: _Resource, payload: bytes) -> None:
        digest = hashlib.blake2b(payload, digest_size=16).digest()
        if self._sent.get(resource) != digest:
            self._sent[resource] = digest
            await send(resource[0], valid_utf8(resource[1]), payload)

    def _encode_service(self, name: str) -> Steps[bytes]:
        service = name.removesuffix(c.SIDECAR_SUFFIX)
        if service == name:
            found = yield from self._store.catalog.check_service_nodes(name)
            rows = [row for row in found.value if row.service.kind == c.TYPICAL]
        elif (chain := self._exports[go_lower(service)][1]) and self._trust_domain:
            rows = as_sidecars(self._gateways, service, self._peer_meta(service, chain))
        else:
            rows = []
        encoded = yield from map_rows(sorted(rows, key=lambda row: row.is_critical), _encode)
        if sum(map(len, encoded)) + _ITEM_OVERHEAD_BYTES * len(encoded) > r.RESOURCE_BYTES_MAX:
            self.truncated.add(name)
        else:
            self.truncated.discard(name)
        return self._join(f"the service {name!r}", encoded)

    def _peer_meta(self, service: str, chain: ExportedChain) -> c.PeerMeta:
        """For TCP, the gateway passes TLS through, so the caller sees the certificate of a target."""
        domain = self._trust_domain
        datacenter = self._datacenter
        targets = () if chain.protocol in HTTP_PROTOCOLS else chain.targets
        identities = [
            names.service_identity(service, datacenter, domain),
            names.gateway_identity(datacenter, domain),
            *(names.service_identity(*target, domain) for target in targets),
        ]
        sni = names.exported_sni(service, self._peering.name, domain)
        return c.PeerMeta([sni], list(dict.fromkeys(identities)), chain.protocol)

    def _join(self, what: str, items: Iterable[bytes]) -> bytes:
        """Returns a message with the items that fit. A larger one would end the stream for all services."""
        kept: list[bytes] = []
        left_bytes = r.RESOURCE_BYTES_MAX
        omitted = 0
        for item in items:
            if len(item) + _ITEM_OVERHEAD_BYTES <= left_bytes:
                kept.append(item)
                left_bytes -= len(item) + _ITEM_OVERHEAD_BYTES
            else:
                omitted += 1
        if omitted and self._warnings.should_log(what, asyncio.get_running_loop().time()):
            _log.warning(
                "the peer %s does not get %d items of %s, which is larger than %d bytes: split it",
                self._peering.name, omitted, what, r.RESOURCE_BYTES_MAX,
            )  # fmt: skip
        return ExportedService(instances=kept).SerializeToString()


def _resources_of(name: str) -> tuple[_Resource, _Resource]:
    """A service outside the mesh has an empty list of sidecars, which replaces that of an earlier stream."""
    return (r.SERVICE_URL, name), (r.SERVICE_URL, name + c.SIDECAR_SUFFIX)


def _encode(row: c.CheckServiceNode) -> bytes:
    return to_message(shared_instance(row), Instance).SerializeToString(deterministic=True)
