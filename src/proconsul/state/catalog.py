"""Writes to nodes, services and checks (`agent/consul/state/catalog.go`, `catalog_oss.go`).

Index semantics: besides the tables' indexes there is one per service name and one per service
kind, raised by whatever shows in a health query for it (the service, its checks, its node and
the node's checks). They are what blocking queries wait on. When the last instance of a service
goes, its index goes too, and `service_last_extinction` takes its place.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from itertools import islice
from operator import attrgetter

from msgspec.structs import replace

from proconsul.domain.catalog import (
    CRITICAL,
    DEFAULT_WEIGHTS,
    SERF_CHECK_ID,
    TYPICAL,
    HealthCheck,
    Node,
    NodeService,
    RegisterRequest,
    connect_target,
)
from proconsul.domain.definitions import with_stored_sidecar
from proconsul.domain.validate import check_service_meta, wrong_uuid
from proconsul.state import gateways, sessions
from proconsul.state.errors import MISSING_NODE, MISSING_SERVICE, StateError
from proconsul.state.keys import require_key
from proconsul.state.tables import (
    CHECKS,
    COORDINATES,
    EXTINCTION,
    NO_SERVICE,
    NODE_EXTINCTION,
    NODES,
    SERVICES,
    InstanceKey,
    Tables,
)
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import equal_fold, go_lower
from proconsul.util.steps import ROWS_PER_STEP, Steps

_INDEXED_TAGS_MAX = 32
"""An instance with more tags is examined by every query for a tag. Each indexed tag costs a kilobyte."""
_CHECK_EFFORT = 16
"""The microseconds that a check costs in addition to its changes."""
_linked_fields = attrgetter(
    "service", "tags", "address", "tagged_addresses", "kind", "proxy.destination_service_name",
    "connect.native",
)  # fmt: skip
"""Returns everything that `_link_service` reads from an instance."""


def service_index(name: str) -> str:
    """The index table's key of a service name."""
    return f"service.{go_lower(name)}"


def kind_index(kind: str) -> str:
    """The index table's key of a service kind."""
    return f"service_kind.{go_lower(kind) or 'typical'}"


def ensure_registration(tx: Transaction, request: RegisterRequest) -> Steps[None]:
    """Registers a node with its service and checks. Rows that stay the same are not written."""
    existing = tx.t.nodes.get(go_lower(request.node))
    if request.changes_node(existing):
        node = request.as_node()
        if not tx.preserve:
            node = replace(node, create_index=0, modify_index=0)
        try:
            yield from ensure_node(tx, node)
        except StateError as error:
            raise StateError(f"failed inserting node: {error}") from error
    if request.service is not None:
        current = get_service(tx.t, request.node, request.service.id)
        if current is None or not current.is_same(with_stored_sidecar(request.service)):
            try:
                yield from ensure_service(tx, request.node, request.service)
            except StateError as error:
                raise StateError(f"failed inserting service: {error}") from error
    for check in ([request.check] if request.check else []) + (request.checks or []):
        # Older snapshots may spell the name in two ways, because the node was registered in both.
        if check.node != request.node and not (
            tx.preserve and go_lower(check.node) == go_lower(request.node)
        ):
            raise StateError(f'check node "{check.node}" does not match node "{request.node}"')
        try:
            yield from ensure_check(tx, check)
        except StateError as error:
            raise StateError(f'failed inserting check: {error} on node "{check.node}"') from error
        if tx.is_due(_CHECK_EFFORT):
            yield


# --- nodes


def ensure_node(tx: Transaction, node: Node) -> Steps[None]:
    """Insert or update; a known ID under a new name renames the node.

    Raises `StateError` if the name belongs to another, healthy node.
    """
    t = tx.t
    existing: Node | None = None
    if node.id:
        if (existing := node_by_id(t, node.id)) is not None:
            if existing.node != node.node:
                reason = _name_conflict(tx, node, clash_without_id=False)
                if reason:
                    raise StateError(
                        f'Error while renaming Node ID: "{node.id}" ({node.address}): {reason}'
                    )
                yield from delete_node(tx, existing.node)
        else:
            reason = _name_conflict(tx, node, clash_without_id=True)
            if reason:
                raise StateError(f'Error while renaming Node ID: "{node.id}": {reason}')
    key = go_lower(node.node)
    require_key(key, "node")
    if existing is None:
        existing = t.nodes.get(key)
    if existing is not None:
        if node.is_same(existing):
            return
        node = replace(node, create_index=existing.create_index, modify_index=tx.index)
    elif not tx.preserve or node.create_index == 0:
        node = replace(node, create_index=tx.index, modify_index=tx.index)
    stored = t.nodes.get(key)
    if stored is not None and stored.id and go_lower(stored.id) != go_lower(node.id):
        tx.remove(t.node_ids, go_lower(stored.id))
    if node.id:
        tx.put(t.node_ids, go_lower(node.id), key)
    t.node_changes(key)
    if stored is None:
        tx.put_sorted(t.node_keys, key, True)
    elif stored.node != node.node:  # ACLs may hide the new spelling
        tx.raise_local(NODE_EXTINCTION)
    tx.put(t.nodes, key, node)
    tx.bump(NODES)
    tx.touch(NODES, ("node", key))
    yield from _raise_services_of_node(tx, key)


def node_by_id(t: Tables, node_id: str) -> Node | None:
    """Returns the node with this ID. Raises `StateError` if it is not a UUID."""
    if problem := wrong_uuid(node_id):
        raise StateError(f"node lookup by ID failed, wrong UUID: {problem} for '{node_id}'")
    return t.nodes.get(t.node_ids.get(go_lower(node_id), ""))


def _name_conflict(tx: Transaction, node: Node, *, clash_without_id: bool) -> str | None:
    """Returns why `node` may not take its name. A failed or external node that has the name gives way."""
    t = tx.t
    # Only a name that is not ASCII can equal the name under another key.
    keys = [go_lower(node.node)] if node.node.isascii() or tx.preserve else t.nodes
    for key in keys:
        other = t.nodes.get(key)
        if other is None or other.id == node.id or not equal_fold(other.node, node.node):
            continue
        serf = t.checks.get(key, {}).get(SERF_CHECK_ID.lower())
        if serf is not None and serf.status != CRITICAL and (other.id or not clash_without_id):
            return (
                f"Node name {node.node} is reserved by node {other.id} with name {other.node}"
                f" ({other.address})"
            )
    return None


def delete_node(tx: Transaction, name: str) -> Steps[None]:
    """Remove a node with its services, checks, coordinates and sessions."""
    t, key = tx.t, go_lower(name)
    node = t.nodes.get(key)
    if node is None:
        return
    yield from _delete_checks_of(tx, key)
    yield from _delete_services_of(tx, key)
    if key in t.coordinates:
        tx.remove(t.coordinates, key)
        tx.bump(COORDINATES)
        tx.touch(COORDINATES, ("coordinate", key))
    t.node_changes(key)
    tx.remove_sorted(t.node_keys, key)
    tx.remove(t.nodes, key)
    if node.id and t.node_ids.get(go_lower(node.id)) == key:
        tx.remove(t.node_ids, go_lower(node.id))
    tx.bump(NODES)
    tx.touch(NODES, ("node", key))
    tx.raise_local(NODE_EXTINCTION)
    yield from sessions.delete_of_node(tx, key)


# --- services


def get_service(t: Tables, node: str, service_id: str) -> NodeService | None:
    return t.services.get(go_lower(node), {}).get(go_lower(service_id))


def ensure_service(tx: Transaction, node: str, service: NodeService) -> Steps[None]:
    """Insert or update an instance. Raises `StateError` if its node is missing."""
    reason = check_service_meta(service.kind, service.meta)
    if reason:
        raise StateError(
            f"Invalid Service Meta for node {node} and serviceID {service.id}: {reason}"
        )
    if go_lower(node) not in tx.t.nodes:
        raise StateError(MISSING_NODE)
    require_key(service.id, "service")
    yield from gateways.service_written(tx, service)
    weights = service.weights
    row = replace(
        with_stored_sidecar(service),
        weights=weights if weights is not None and weights.is_valid() else DEFAULT_WEIGHTS,
        locally_registered_as_sidecar=False,
    )
    key = (go_lower(node), go_lower(service.id))
    existing = get_service(tx.t, node, service.id)
    is_linked, effort = False, 0
    if existing is not None:
        if existing.is_same(row) and node == tx.t.node_spellings.get(key[0], {}).get(
            key[1], key[0]
        ):
            return
        row = replace(
            row,
            create_index=existing.create_index,
            modify_index=existing.modify_index if tx.preserve else tx.index,
        )
        if not (is_linked := _linked_fields(existing) == _linked_fields(row)):
            _unlink_service(tx, key, existing)
            effort = _unlinking_effort(existing)
        if (existing.service, existing.kind) != (row.service, row.kind):
            tx.raise_local(("service", go_lower(existing.service)), ("kind", existing.kind))
            _note_extinct_spelling(tx, existing.service)
    elif not tx.preserve:
        row = replace(row, create_index=tx.index, modify_index=tx.index)
    tx.t.node_changes(key[0])
    tx.put(tx.group(tx.t.services, key[0]), key[1], row)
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
    tx.touch(SERVICES, ("node-services", key[0]))
    _raise_service(tx, row, row.modify_index)
    if tx.is_due(effort):
        yield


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


def _unlinking_effort(service: NodeService) -> int:
    """Returns the microseconds needed to find an instance's keys. `str.lower` is fast only for ASCII."""
    tags = service.tags or ()
    return len(tags) + len(service.tagged_addresses or ()) + sum(map(len, tags)) // 32


def own_addresses(service: NodeService) -> set[str]:
    """The instance's addresses, tagged ones too, without those of its node."""
    tagged = (service.tagged_addresses or {}).values()
    return {service.address, *(address.address for address in tagged)} - {""}


def _link_service(tx: Transaction, key: InstanceKey, row: NodeService) -> None:
    """Adds an instance to the tables in which queries look it up."""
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


def delete_service(tx: Transaction, node: str, service_id: str) -> Steps[None]:
    """Remove an instance and its checks."""
    t, key = tx.t, (go_lower(node), go_lower(service_id))
    row = get_service(t, node, service_id)
    if row is None:
        return
    for check_id in (yield from _checks_of_instance(tx, *key)):
        yield from delete_check(tx, node, check_id)
        if tx.is_due(_CHECK_EFFORT):
            yield
    tx.bump(CHECKS)
    t.node_changes(key[0])
    tx.ungroup(t.services, *key)
    tx.ungroup(t.node_spellings, *key)
    _unlink_service(tx, key, row)
    tx.bump(SERVICES)
    tx.raise_to(kind_index(row.kind), tx.index)
    name = go_lower(row.service)
    tx.touch(SERVICES, ("node-services", key[0]), ("service", name), ("kind", row.kind))
    if name in t.service_names:
        tx.raise_to(service_index(row.service), tx.index)
        _note_extinct_spelling(tx, row.service)
    else:
        yield from _extinct(tx, row.service)
    if tx.is_due(_unlinking_effort(row)):
        yield


def _checks_of_instance(tx: Transaction, node: str, service_id: str) -> Steps[list[str]]:
    """Returns the IDs of an instance's checks. This command may have deleted some already.

    A node may have thousands of checks, so they are searched once for all services that the command names.
    """
    found = tx.checks_by_service.get(node, {})
    if service_id not in found:
        found = tx.checks_by_service[node] = {key: [] for key in (service_id, *tx.service_ids)}
        checks = tx.t.checks.get(node, {}).values()
        for check in (yield from tx.chosen(checks, lambda row: go_lower(row.service_id) in found)):
            found[go_lower(check.service_id)].append(check.check_id)
    return found[service_id]


def _delete_services_of(tx: Transaction, key: str) -> Steps[None]:
    """Removes all instances of a node that is about to be deleted.

    There can be tens of thousands, and other writes wait meanwhile, so this is faster than `delete_service`
    for each.
    """
    t = tx.t
    rows = t.services.get(key)
    if not rows:
        return
    names: dict[str, list[InstanceKey]] = defaultdict(list)
    tags: dict[tuple[str, str | None], list[InstanceKey]] = defaultdict(list)
    addresses: dict[str, list[InstanceKey]] = defaultdict(list)
    kinds: dict[str, list[InstanceKey]] = defaultdict(list)
    targets: dict[str, list[InstanceKey]] = defaultdict(list)
    spellings: dict[str, str] = {}
    for service_id, row in rows.items():
        member, name = (key, service_id), go_lower(row.service)
        names[name].append(member)
        spellings[row.service] = name
        kinds[row.kind].append(member)
        for tagged in _tagged(row) if row.tags else ():
            tags[tagged].append(member)
        for address in own_addresses(row):
            addresses[address].append(member)
        if target := connect_target(row):
            targets[target].append(member)
        if tx.is_due(4 + _unlinking_effort(row)):
            yield
    t.node_changes(key)
    tx.raise_local(*(("connect", target) for target in targets))
    yield from tx.ungroup_all(t.service_names, names)
    yield from tx.ungroup_all(t.service_tags, tags)
    yield from tx.ungroup_all(t.service_addresses, addresses)
    for kind in kinds:
        tx.raise_to(kind_index(kind), tx.index)
        tx.touch(("kind", kind))
    kinds.pop(TYPICAL, None)
    yield from tx.ungroup_all(t.service_kinds, kinds)
    yield from tx.ungroup_all(t.connect_names, targets)
    tx.remove_group(t.services, key)
    if key in t.node_spellings:
        tx.remove_group(t.node_spellings, key)
    tx.bump(CHECKS)
    tx.bump(SERVICES)
    tx.touch(SERVICES, ("node-services", key))
    for spelling, name in spellings.items():
        tx.touch(("service", name))
        if name in t.service_names:
            tx.raise_to(service_index(name), tx.index)
            _note_extinct_spelling(tx, spelling)
        else:
            yield from _extinct(tx, name)
        if tx.is_due():
            yield


def _extinct(tx: Transaction, name: str) -> Steps[None]:
    """The last instance of a service is gone."""
    if service_index(name) in tx.t.index:
        tx.remove(tx.t.index, service_index(name))
    tx.bump(EXTINCTION)
    yield from gateways.service_vanished(tx, name)


def _raise_service(tx: Transaction, row: NodeService, index: int | None = None) -> None:
    _raise(tx, row.service, row.kind, tx.index if index is None else index)


def _raise(tx: Transaction, name: str, kind: str, index: int) -> None:
    tx.raise_to(service_index(name), index)
    tx.raise_to(kind_index(kind), index)
    tx.touch(("service", go_lower(name)), ("kind", kind))


def _raise_services_of_node(tx: Transaction, key: str) -> Steps[None]:
    """Raises the indexes of all services of a node, at most once in a command.

    A command may write thousands of checks of a node with thousands of services. Services that it writes
    later raise their own indexes.
    """
    raised = ("raised-services", key)
    if raised in tx.touched:
        return
    tx.touch(raised)
    left, done = iter(tx.t.services.get(key, {}).values()), set[tuple[str, str]]()
    while batch := {(row.service, row.kind) for row in islice(left, ROWS_PER_STEP)}:
        batch -= done  # often the same for thousands
        for name, kind in batch:
            _raise(tx, name, kind, tx.index)
        done |= batch
        if tx.is_due(ROWS_PER_STEP // 4 + 2 * len(batch)):
            yield


# --- checks


def get_check(t: Tables, node: str, check_id: str) -> HealthCheck | None:
    return t.checks.get(go_lower(node), {}).get(go_lower(check_id))


def ensure_check(tx: Transaction, check: HealthCheck) -> Steps[None]:
    """Insert or update. A critical one invalidates the sessions that depend on it.

    Raises `StateError` if its node or service is missing.
    """
    t, node = tx.t, go_lower(check.node)
    existing = get_check(t, check.node, check.check_id)
    if existing is not None:
        check = replace(
            check, create_index=existing.create_index, modify_index=existing.modify_index
        )
    elif not tx.preserve:
        check = replace(check, create_index=tx.index)
    if not check.status:
        check = replace(check, status=CRITICAL)
    if node not in t.nodes:
        raise StateError(MISSING_NODE)
    service = None
    if check.service_id:
        service = get_service(t, check.node, check.service_id)
        if service is None:
            raise StateError(MISSING_SERVICE)
        check = replace(check, service_name=service.service, service_tags=service.tags)
    modified = existing is None or not existing.is_same(check)
    if modified:
        if service is not None:
            _raise_service(tx, service)
        else:
            yield from _raise_services_of_node(tx, node)
        if not tx.preserve:
            check = replace(check, modify_index=tx.index)
    if (
        existing is not None
        and existing != check
        and (not modified or existing.service_id != check.service_id)
    ):
        _raise_former_services(tx, existing)
    if not tx.preserve:  # a backup of an earlier version may have such a check
        require_key(check.check_id, "check")
    if check.status == CRITICAL and t.check_sessions:
        yield from sessions.delete_of_check(tx, node, check.check_id)
    if existing is not None:
        _unlink_check(tx, existing)
    key = (node, go_lower(check.check_id))
    t.node_changes(node)
    tx.checks_by_service.pop(node, None)
    tx.put(tx.group(t.checks, node), key[1], check)
    if check.service_name:
        tx.put(tx.group(t.check_services, go_lower(check.service_name)), key, None)
        if existing is None or existing.service_name != check.service_name:
            tx.touch(("check-service", NO_SERVICE))
    tx.bump(CHECKS)
    if existing != check:
        tx.touch(CHECKS, ("node-checks", node), ("check-service", go_lower(check.service_name)))
    if (effort := _extra_effort(check)) and tx.is_due(effort):
        yield


def _raise_former_services(tx: Transaction, check: HealthCheck) -> None:
    """Raises the local indexes of the services that showed this version of a check.

    Consul raises none if the check moves to another service, or if only its type changes.
    """
    own = get_service(tx.t, check.node, check.service_id)
    raised = ("raised-former-services", go_lower(check.node), own and own.id)
    if raised in tx.touched:  # a command may write thousands of checks of a large node
        return
    tx.touch(raised)
    for row in [own] if own else tx.t.services.get(go_lower(check.node), {}).values():
        tx.raise_local(("service", go_lower(row.service)), ("kind", row.kind))


def _extra_effort(check: HealthCheck) -> int:
    """Returns the microseconds needed to compare many tags, and to look up names that are not ASCII."""
    names = f"{check.node}{check.check_id}{check.service_id}{check.service_name}"
    return len(check.service_tags or ()) // 8 + (0 if names.isascii() else len(names) // 8)


def _unlink_check(tx: Transaction, check: HealthCheck) -> None:
    if check.service_name:
        key = (go_lower(check.node), go_lower(check.check_id))
        tx.ungroup(tx.t.check_services, go_lower(check.service_name), key)
        tx.touch(("check-service", go_lower(check.service_name)))


def delete_check(tx: Transaction, node: str, check_id: str) -> Steps[None]:
    """Remove a check and the sessions that depend on it."""
    key = go_lower(node)
    existing = get_check(tx.t, node, check_id)
    if existing is None:
        return
    if existing.service_id:
        service = get_service(tx.t, node, existing.service_id)
        if service is not None:
            _raise_service_of_check(tx, existing, service)
    else:
        yield from _raise_services_of_node(tx, key)
        tx.bump(SERVICES)
    _unlink_check(tx, existing)
    tx.t.node_changes(key)
    tx.ungroup(tx.t.checks, key, go_lower(existing.check_id))
    tx.bump(CHECKS)
    tx.touch(CHECKS, ("node-checks", key))
    yield from sessions.delete_of_check(tx, key, check_id)
    if (effort := _extra_effort(existing)) and tx.is_due(effort):
        yield


def _raise_service_of_check(tx: Transaction, check: HealthCheck, service: NodeService) -> None:
    """Consul raises the index of the name in the check, even if the instance has been renamed since."""
    if check.service_name != service.service:
        tx.raise_to(kind_index(service.kind), tx.index)
        tx.raise_local(("service", go_lower(service.service)), ("kind", service.kind))
    if go_lower(check.service_name) in tx.t.service_names:
        _raise(tx, check.service_name, service.kind, tx.index)


def _delete_checks_of(tx: Transaction, key: str) -> Steps[None]:
    """Removes all checks of a node that is about to be deleted with its services and sessions."""
    t = tx.t
    checks = t.checks.get(key)
    if not checks:
        return
    of_services: dict[str, list[InstanceKey]] = defaultdict(list)
    has_node_check = False
    for check_id, check in checks.items():
        if check.service_name:
            of_services[go_lower(check.service_name)].append((key, check_id))
        if not check.service_id:
            has_node_check = True
        elif (
            service := get_service(t, key, check.service_id)
        ) and service.service != check.service_name:
            _raise_service_of_check(tx, check, service)
        if tx.is_due(1 + len(check.service_name) // 32):
            yield
    tx.touched.update(("check-service", name) for name in of_services)
    t.node_changes(key)
    yield from tx.ungroup_all(t.check_services, of_services)
    tx.remove_group(t.checks, key)
    tx.bump(CHECKS)
    if has_node_check:
        tx.bump(SERVICES)
    tx.touch(CHECKS, ("node-checks", key))
