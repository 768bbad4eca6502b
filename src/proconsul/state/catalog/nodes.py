"""Writes and deletes nodes, and applies whole registrations."""

import re
from collections.abc import Collection

from msgspec.structs import replace

from proconsul.domain.catalog.definitions import with_stored_sidecar
from proconsul.domain.catalog.types import (
    CRITICAL,
    SERF_CHECK_ID,
    Node,
    RegisterRequest,
)
from proconsul.domain.catalog.validate import wrong_uuid
from proconsul.state import sessions
from proconsul.state.catalog.checks import delete_check, ensure_check
from proconsul.state.catalog.indexes import (
    raise_services_of_node,
)
from proconsul.state.catalog.services import delete_services, ensure_service, is_unchanged
from proconsul.state.errors import StateError
from proconsul.state.keys import require_key, same_node_name
from proconsul.state.tables import (
    COORDINATES,
    NODE_EXTINCTION,
    NODES,
    Tables,
)
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import equal_fold, go_lower
from proconsul.util.refusal import Refusal


def ensure_registration(tx: Transaction, request: RegisterRequest) -> None:
    """Registers a node with its service and checks. Rows that stay the same are not written."""
    # A snapshot joins the rows of several commands, which may spell their peer differently.
    spelling = go_lower if tx.preserve else str
    for row in (request.service, request.check, *(request.checks or ())):
        if row and row.peer_name and spelling(row.peer_name) != spelling(request.peer_name or ""):
            raise StateError(
                "Cannot register services and checks for multiple peer names in one request"
            )
    if peer := request.peer_name:
        tx = tx.for_peer(peer)
        request = replace(
            request,
            service=request.service and replace(request.service, peer_name=peer),
            check=request.check and replace(request.check, peer_name=peer),
            checks=[replace(check, peer_name=peer) for check in request.checks or ()],
        )
    existing = tx.t.nodes.get(go_lower(request.node))
    if request.changes_node(existing):
        node = request.as_node()
        if not tx.preserve:
            node = replace(node, create_index=0, modify_index=0)
        try:
            ensure_node(tx, node)
        except StateError as error:
            raise StateError(f"failed inserting node: {error}") from error
    if request.service is not None:
        current = tx.t.service(request.node, request.service.id)
        if current is None or not is_unchanged(tx.t, current, with_stored_sidecar(request.service)):
            try:
                ensure_service(tx, request.node, request.service)
            except StateError as error:
                raise StateError(f"failed inserting service: {error}") from error
    for check in ([request.check] if request.check else []) + (request.checks or []):
        # Older snapshots may spell the name in two ways, because the node was registered in both.
        if not same_node_name(tx.t, check.node, request.node) and not (
            tx.preserve and go_lower(check.node) == go_lower(request.node)
        ):
            raise StateError(f'check node "{check.node}" does not match node "{request.node}"')
        try:
            ensure_check(tx, check)
        except StateError as error:
            raise StateError(f'failed inserting check: {error} on node "{check.node}"') from error


def ensure_node(tx: Transaction, node: Node) -> None:
    """Insert or update; a known ID under a new name renames the node.

    Raises `StateError` if the name belongs to another, healthy node.
    """
    t = tx.t
    existing: Node | None = None
    if node.id:
        if (existing := node_by_id(t, node.id)) is not None:
            if not same_node_name(t, existing.node, node.node):
                reason = _name_conflict(tx, node, clash_without_id=False)
                if reason:
                    raise StateError(
                        f'Error while renaming Node ID: "{node.id}" ({node.address}): {reason}'
                    )
                delete_node(tx, existing.node)
        else:
            reason = _name_conflict(tx, node, clash_without_id=True)
            if reason:
                raise StateError(f'Error while renaming Node ID: "{node.id}": {reason}')
    key = go_lower(node.node)
    require_key(key, "node")
    if existing is None:
        existing = t.nodes.get(key)
    if existing is not None:
        is_same_name = same_node_name(t, node.node, existing.node)
        compared = (
            replace(node, node=existing.node, peer_name=existing.peer_name)
            if is_same_name
            else node
        )
        if compared.is_same(existing):
            return
        if t.rules.ignores_locality_changes and replace(
            compared, locality=existing.locality
        ).is_same(existing):
            node = replace(existing, locality=node.locality)  # Consul drops this change
        else:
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
    tx.reindex(t.node_meta, key, _meta_pairs(stored), _meta_pairs(node))
    tx.put(t.nodes, key, node)
    tx.bump(NODES)
    tx.touch(NODES, ("node", key))
    raise_services_of_node(tx, key)


def _meta_pairs(node: Node | None) -> Collection[tuple[str, str]]:
    return node.meta.items() if node and node.meta else ()


def node_by_id(t: Tables, node_id: str) -> Node | None:
    """Returns the node with this ID. Raises `StateError` if it is not a UUID.

    By the rules of Consul 1.16, the first bytes of an ID are enough.
    """
    if problem := wrong_uuid(node_id):
        digits = node_id.lower().replace("-", "", 4)
        if t.rules.finds_nodes_by_id_prefix and re.fullmatch("([0-9a-f]{2})*", digits):
            found = (key for key in t.node_ids if key.replace("-", "").startswith(digits))
            return t.nodes.get(t.node_ids.get(min(found, default=""), ""))
        raise StateError(f"node lookup by ID failed, wrong UUID: {problem} for '{node_id}'")
    return t.nodes.get(t.node_ids.get(go_lower(node_id), ""))


def _name_conflict(tx: Transaction, node: Node, *, clash_without_id: bool) -> Refusal | None:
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
            return Refusal(
                f"Node name {node.node} is reserved by node {other.id} with name {other.node}"
                f" ({other.address})"
            )
    return None


def delete_node(tx: Transaction, name: str) -> None:
    """Remove a node with its services, checks, coordinates and sessions."""
    t = tx.t
    key = go_lower(name)
    node = t.nodes.get(key)
    if node is None:
        return
    for check_id in list(t.checks.get(key, ())):
        delete_check(tx, key, check_id)
    # The order decides the free virtual IP.
    delete_services(tx, key, sorted(t.services.get(key, ())))
    if key in t.coordinates:
        tx.remove(t.coordinates, key)
        tx.bump(COORDINATES)
        tx.touch(COORDINATES, ("coordinate", key))
    t.node_changes(key)
    tx.remove_sorted(t.node_keys, key)
    tx.reindex(t.node_meta, key, _meta_pairs(node), ())
    tx.remove(t.nodes, key)
    if node.id and t.node_ids.get(go_lower(node.id)) == key:
        tx.remove(t.node_ids, go_lower(node.id))
    tx.bump(NODES)
    tx.touch(NODES, ("node", key))
    tx.raise_local(NODE_EXTINCTION)
    sessions.delete_of_node(tx, key)
