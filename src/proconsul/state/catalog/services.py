"""Writes and deletes instances of services, and maintains the secondary indexes that find them."""

import sys
from collections.abc import Iterable
from operator import attrgetter

from msgspec.structs import replace

from proconsul.domain.base import deep_equal
from proconsul.domain.catalog.compact import compact_service
from proconsul.domain.catalog.definitions import with_stored_sidecar
from proconsul.domain.catalog.types import DEFAULT_WEIGHTS, NodeService, connect_target, mesh_name
from proconsul.domain.catalog.validate import check_service_meta
from proconsul.domain.mesh.config_entries.kinds import ConfigEntry
from proconsul.domain.mesh.gateways import services_behind
from proconsul.domain.mesh.virtual_ips import GATEWAY_TAG
from proconsul.state import gateways, virtual_ips
from proconsul.state.catalog.checks import delete_checks_of_instance
from proconsul.state.catalog.indexes import raise_service, service_index
from proconsul.state.catalog.likeness import likeness
from proconsul.state.errors import MISSING_NODE, StateError
from proconsul.state.keys import require_key, same_node_name
from proconsul.state.tables import (
    CHECKS,
    EXTINCTION,
    NO_SERVICE,
    NODES,
    SERVICES,
    VIRTUAL_IPS,
    InstanceKey,
    Tables,
)
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import go_lower

_INDEXED_TAGS_MAX = 32
"""An instance with more tags is examined by every query for a tag. Each indexed tag costs a kilobyte."""
_linked_fields = attrgetter(
    "service", "tags", "address", "tagged_addresses", "kind", "proxy.destination_service_name",
    "connect.native",
)  # fmt: skip
"""Returns everything that `_link_service` reads from an instance."""


def ensure_service(tx: Transaction, node: str, service: NodeService) -> None:
    """Insert or update an instance. Raises `StateError` if its node is missing."""
    reason = check_service_meta(service.kind, service.meta)
    if reason:
        raise StateError(
            f"Invalid Service Meta for node {node} and serviceID {service.id}: {reason}"
        )
    if go_lower(node) not in tx.t.nodes:
        raise StateError(MISSING_NODE)
    if not (tx.preserve or tx.t.rules.validates_keys_on_lookup):
        require_key(service.id, "service")
    gateways.service_written(tx, service)
    weights = service.weights
    row = replace(
        with_stored_sidecar(virtual_ips.with_tags(tx, service)),
        weights=weights if weights is not None and weights.is_valid() else DEFAULT_WEIGHTS,
        locally_registered_as_sidecar=False,
    )
    key = (go_lower(node), go_lower(service.id))
    existing = tx.t.service(*key)
    if existing is None:
        if not tx.preserve:
            row = replace(row, create_index=tx.index, modify_index=tx.index)
    else:
        is_same_node = same_node_name(tx.t, node, _node_spelling(tx.t, key))
        if is_same_node and is_unchanged(tx.t, existing, row):
            return
        keeps_index = tx.preserve or (is_same_node and _consul_misses(tx.t, existing, row))
        row = replace(
            row,
            create_index=existing.create_index,
            modify_index=existing.modify_index if keeps_index else tx.index,
        )
    _put(tx, node, row)


def is_unchanged(t: Tables, old: NodeService, new: NodeService) -> bool:
    """Returns True if a write would change nothing. Consul 1.16 tells nil from empty in its later fields."""
    return old.is_same(new) and deep_equal(
        [old.proxy, old.connect], [new.proxy, new.connect], is_exact=t.rules.tells_nil_from_empty
    )


def _consul_misses(t: Tables, old: NodeService, new: NodeService) -> bool:
    """Returns True for a change that Consul 1.16 drops. We store it under the same modify index."""
    return t.rules.ignores_locality_changes and is_unchanged(
        t, old, replace(new, socket_path=old.socket_path, locality=old.locality)
    )


def _node_spelling(t: Tables, key: InstanceKey) -> str:
    return t.node_spellings.get(key[0], {}).get(key[1], key[0])


def retag_gateway(tx: Transaction, old: ConfigEntry | None, new: ConfigEntry) -> None:
    """Gives a terminating gateway's instances the virtual IPs of its new entry, and releases the others."""
    t = tx.t
    tags = virtual_ips.gateway_tags(tx, new)
    instances = list(t.service_names.get(go_lower(new.name), ()))
    for key in instances:
        row = t.services[key[0]][key[1]]
        tagged = (row.tagged_addresses or {}).items()
        wanted = {tag: to for tag, to in tagged if not tag.startswith(GATEWAY_TAG)} | tags
        # Consul's copy of the row has nil for empty addresses, and empty tags and metadata for nil.
        if wanted != (row.tagged_addresses or None):
            row = replace(row, tags=row.tags or [], meta=row.meta or {}, tagged_addresses=wanted)
            _put(tx, _node_spelling(t, key), replace(row, modify_index=tx.index))
    for link in services_behind(old) if old else ():
        name = link.service.name
        is_linked = (go_lower(new.name), go_lower(name), 0) in t.gateway_services
        is_served = go_lower(name) in t.connect_names or (is_linked and instances)
        if GATEWAY_TAG + name not in tags and not is_served:
            virtual_ips.release(tx, name, former_gateway=new.name)


def retag_all(tx: Transaction) -> None:
    """Moves the virtual IPs of all instances, including imported ones, into the present range."""
    for part in map(tx.for_peer, ("", *tx.t.imported)):
        keys = [(node, key) for node, rows in part.t.services.items() for key in rows]
        for key in keys:
            row = part.t.services[key[0]][key[1]]
            if (moved := virtual_ips.with_moved_tags(tx.t, row)) != row:
                _put(part, _node_spelling(part.t, key), replace(moved, modify_index=tx.index))


def _put(tx: Transaction, node: str, row: NodeService) -> None:
    """Inserts or replaces an instance that has its indexes."""
    key = (go_lower(node), go_lower(row.id))
    existing = tx.t.service(*key)
    is_linked = False
    if existing is not None:
        if not (is_linked := _linked_fields(existing) == _linked_fields(row)):
            _unlink_service(tx, key, existing)
        if (existing.service, existing.kind) != (row.service, row.kind):
            tx.raise_local(("service", go_lower(existing.service)), ("kind", existing.kind))
            _note_extinct_spelling(tx, existing.service)
    tx.reindex(tx.t.service_upstreams, key, _upstreams(existing), _upstreams(row))
    before = [] if existing is None else [likeness(existing)]
    tx.reindex(tx.t.alike_instances, key, before, [likeness(row)])
    tx.t.node_changes(key[0])
    tx.put(tx.group(tx.t.services, key[0]), key[1], compact_service(row))
    if node == key[0]:
        tx.ungroup(tx.t.node_spellings, *key)
    else:
        tx.put(tx.group(tx.t.node_spellings, key[0]), key[1], node)
    if not is_linked:
        has_new_name = existing is None or existing.service != row.service
        if has_new_name and not _has_spelling(tx.t, row.service):
            tx.touch(("service", NO_SERVICE))
        _link_service(tx, key, row)
    if target := connect_target(row):
        tx.touch(("connect", target))
    tx.raise_to(SERVICES, row.modify_index) if tx.preserve else tx.bump(SERVICES)
    tx.touch(SERVICES, ("node-services", key[0]), ("instance", *key))
    raise_service(tx, row.service, row.kind, row.modify_index if tx.preserve else tx.index)
    if tx.t.rules.services_raise_node_index:
        tx.raise_to(NODES, tx.index)


def delete_services(tx: Transaction, node: str, service_ids: Iterable[str]) -> None:
    """Removes instances of one node with their checks. Unknown IDs are ignored."""
    t = tx.t
    node = go_lower(node)
    affected: dict[tuple[str, str], None] = {}
    for service_id in map(go_lower, service_ids):
        if (row := t.services.get(node, {}).get(service_id)) is None:
            continue
        delete_checks_of_instance(tx, node, service_id)
        t.node_changes(node)
        tx.ungroup(t.services, node, service_id)
        tx.ungroup(t.node_spellings, node, service_id)
        _unlink_service(tx, (node, service_id), row)
        tx.reindex(t.service_upstreams, (node, service_id), _upstreams(row), ())
        tx.ungroup(t.alike_instances, likeness(row), (node, service_id))
        tx.touch(("instance", node, service_id))
        affected[row.service, row.kind] = None
        if t.rules.services_raise_node_index:
            tx.raise_to(NODES, tx.index)
        virtual_ips.release(tx, row.service, peer=row.peer_name or "")
        gateways.service_deleted(tx, row)
    for name, kind in affected:
        tx.bump(CHECKS)
        tx.bump(SERVICES)
        tx.touch(SERVICES, ("node-services", node))
        raise_service(tx, name, kind, tx.index)
        if go_lower(name) in t.service_names:
            _note_extinct_spelling(tx, name)
        else:
            tx.remove(t.index, service_index(name))
            tx.bump(EXTINCTION)


def _has_spelling(t: Tables, name: str) -> bool:
    """Returns True if an instance has exactly this name. Lookups ignore its case, but ACLs do not."""
    return name in t.service_names.get(go_lower(name), {}).values()


def _note_extinct_spelling(tx: Transaction, name: str) -> None:
    """Raises the index of missing and hidden services if no instance has exactly this name any more."""
    if not _has_spelling(tx.t, name):
        tx.raise_local(EXTINCTION)


def _tagged(service: NodeService) -> set[tuple[str, str | None]]:
    """Returns the instance's keys in `Tables.service_tags`."""
    name = go_lower(service.service)
    if len(service.tags or ()) > _INDEXED_TAGS_MAX:
        return {(name, None)}
    return {(name, go_lower(tag)) for tag in service.tags or ()}


def _upstreams(service: NodeService | None) -> list[str]:
    return [up.destination_name for up in service.proxy.upstreams or ()] if service else []


def own_addresses(service: NodeService) -> set[str]:
    """The instance's addresses, tagged ones too, without those of its node."""
    tagged = (service.tagged_addresses or {}).values()
    return {service.address, *(address.address for address in tagged)} - {""}


def _link_service(tx: Transaction, key: InstanceKey, row: NodeService) -> None:
    """Adds an instance to the tables in which queries look it up."""
    gateways.wake_wildcards(tx, row)
    name = sys.intern(row.service)  # queries compare the names of all instances
    tx.put(tx.group(tx.t.service_names, go_lower(row.service)), key, name)
    for tagged in _tagged(row):
        tx.put(tx.group(tx.t.service_tags, tagged), key, name)
    for address in own_addresses(row):
        tx.put(tx.group(tx.t.service_addresses, address), key, None)
    if row.kind:
        tx.put(tx.group(tx.t.service_kinds, row.kind), key, None)
    if target := connect_target(row):
        tx.put(tx.group(tx.t.connect_names, target), key, name)
        _note_respelling(tx, row)


def _unlink_service(tx: Transaction, key: InstanceKey, row: NodeService) -> None:
    tx.ungroup(tx.t.service_names, go_lower(row.service), key)
    for tagged in _tagged(row):
        tx.ungroup(tx.t.service_tags, tagged, key)
    for address in own_addresses(row):
        tx.ungroup(tx.t.service_addresses, address, key)
    tx.ungroup(tx.t.service_kinds, row.kind, key)
    target = connect_target(row)
    if target:
        tx.ungroup(tx.t.connect_names, target, key)
        tx.raise_local(("connect", target))
        _note_respelling(tx, row)
    gateways.wake_wildcards(tx, row)


def _note_respelling(tx: Transaction, row: NodeService) -> None:
    """Wakes the readers of virtual IPs if an instance spells its service differently than the address."""
    address = virtual_ips.find(tx.t, mesh_name(row))
    if address is not None and address.name != mesh_name(row):
        tx.raise_local(VIRTUAL_IPS)
