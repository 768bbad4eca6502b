"""Transactions over KV, nodes, services and checks (`agent/consul/state/txn.go`).

Operations are applied in order; if any fails, none stays and every failure is reported. There is one
exception: once the index of a `cas` on a node or check fits, Consul ignores a failure of the write itself and
commits the rest. Every replica has to do the same, so our leader adds an operation that fails in that case.
"""

from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from proconsul.domain.base import NIL
from proconsul.domain.catalog.types import CONSUL_SERVICE, HealthCheck, Node, NodeService
from proconsul.domain.kv import types as domain
from proconsul.domain.kv.txn import (
    TxnCheckOp,
    TxnError,
    TxnKVOp,
    TxnNodeOp,
    TxnOp,
    TxnResult,
    TxnServiceOp,
    writes,
)
from proconsul.domain.kv.types import DirEntry
from proconsul.state import intentions, kv, sessions, shared_keys
from proconsul.state.catalog import checks, nodes, services
from proconsul.state.errors import StateError
from proconsul.state.sorted_rows import SortedRows
from proconsul.state.tables import Tables
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import go_lower


def missing_node(name: str) -> str:
    """Returns the error of a `get` if there is no such node."""
    return f'node "{name}" doesn\'t exist'


def missing_service(node: str, service_id: str) -> str:
    """Returns the error of a `get` if the node has no such service."""
    return f'service "{service_id}" on node "{node}" doesn\'t exist'


def missing_check(check: HealthCheck) -> str:
    """Returns the error of a `get` if the node has no such check."""
    return f'check "{check.check_id}" on node "{check.node}" doesn\'t exist'


class TreeResult(NamedTuple):
    """The result of `get-tree`, as the keys were when the operation read them.

    They are looked up only if somebody wants them: servers apply transactions whose results nobody
    waits for, and one may ask for the whole store 128 times.
    """

    rows: SortedRows[DirEntry]


type Results = list[TxnResult | TreeResult]


class TxnOutcome(NamedTuple):
    """What a transaction gives."""

    results: Results
    errors: list[TxnError]


def apply(tx: Transaction, ops: list[TxnOp]) -> TxnOutcome:
    """Apply to `tx`, which the caller must roll back if there are errors."""
    results: Results = []
    errors: list[TxnError] = []
    for at, op in enumerate(ops):
        try:
            results += _dispatch(tx, op)
        except StateError as error:
            errors.append(TxnError(at, str(error)))
    return TxnOutcome([], errors) if errors else TxnOutcome(results, [])


def _dispatch(tx: Transaction, op: TxnOp) -> Results:
    if not all(_names(op)) and tx.t.rules.validates_keys_on_lookup:
        raise StateError("failed lookup: index error: object is missing a value for this index")
    if op.kv is not None:
        if tx.t.shared_prefixes and writes(op):
            shared_keys.refuse_write_to_copy(tx.t, op.kv.verb, op.kv.dir_ent.key)
        return _kv(tx, op.kv)
    if bytes(op.intention) != bytes(NIL):
        intentions.change_row(tx, bytes(op.intention))
        return []
    if op.node is not None:
        return _node(tx.for_peer(op.node.node.peer_name), op.node)
    if op.service is not None:
        return _service(tx.for_peer(op.service.service.peer_name), op.service)
    if op.check is not None:
        return _check(tx.for_peer(op.check.check.peer_name), op.check)
    if op.session is not None:
        if op.session.verb != "delete":
            raise StateError(f'failed to delete session: unknown Session verb "{op.session.verb}"')
        checks.fail_session_checks(tx, [sessions.delete_alone(tx, op.session.session.id)])
        return []
    raise StateError("no operation specified")


def _names(op: TxnOp) -> tuple[str, ...]:
    """Returns the names that Consul 1.16 cannot look up if they are empty."""
    if op.kv is not None:
        is_tree = op.kv.verb in (domain.KV_GET_TREE, domain.KV_DELETE_TREE)
        return () if is_tree else (op.kv.dir_ent.key,)
    if op.check is not None and op.node is None and op.service is None:
        return op.check.check.node, op.check.check.check_id
    return ()


def _kv(tx: Transaction, op: TxnKVOp) -> Results:
    entry = op.dir_ent
    key = op.dir_ent.key
    row: DirEntry | None = tx.t.kvs.get(key)
    match op.verb:
        case domain.KV_SET:
            row = kv.set_entry(tx, entry)
        case domain.KV_DELETE:
            kv.delete(tx, key)
            return []
        case domain.KV_DELETE_CAS:
            if not kv.delete_cas(tx, key, entry.modify_index):
                raise StateError(f'failed to delete key "{key}", index is stale')
            return []
        case domain.KV_DELETE_TREE:
            kv.delete_tree(tx, key)
            return []
        case domain.KV_CAS:
            row = kv.set_cas(tx, entry)
            if row is None:
                raise StateError(f'failed to set key "{key}", index is stale')
        case domain.KV_LOCK:
            row = kv.lock(tx, entry)
            if row is None:
                raise StateError(f'failed to lock key "{key}", lock is already held')
        case domain.KV_UNLOCK:
            row = kv.unlock(tx, entry)
            if row is None:
                raise StateError(
                    f'failed to unlock key "{key}", lock isn\'t held, or is held by another session'
                )
        case domain.KV_GET:
            if row is None:
                raise StateError(f'key "{key}" doesn\'t exist')
            return [TxnResult(kv=row)]
        case domain.KV_GET_OR_EMPTY if _knows_get_or_empty(tx.t):
            return [TxnResult(kv=row or replace(entry, raw_value=NIL))]
        case domain.KV_GET_TREE:
            return [TreeResult(tx.t.kvs.part(key))]
        case domain.KV_CHECK_SESSION:
            row = _expect(row, "session", key)
            if row.session != entry.session:
                raise StateError(
                    f'failed session check for key "{key}", current session "{row.session}"'
                    f' != "{entry.session}"'
                )
        case domain.KV_CHECK_INDEX:
            row = _expect(row, "index", key)
            if row.modify_index != entry.modify_index:
                raise StateError(
                    f'failed index check for key "{key}", current modify index'
                    f" {row.modify_index} != {entry.modify_index}"
                )
        case domain.KV_CHECK_NOT_EXISTS:
            if row is not None:
                raise StateError(f'key "{key}" exists')
            return []
        case _:
            raise StateError(f'unknown KV verb "{op.verb}"')
    return [TxnResult(kv=replace(row, raw_value=NIL))]


def _knows_get_or_empty(t: Tables) -> bool:
    """Only leaders of Consul write this verb, and 1.8 then fails the transaction.

    Vault uses it, often with the mesh off, so that Consul sets no flag. But later leaders also differ in how
    they register servers.
    """
    servers = (t.services[node][key] for node, key in t.service_names.get(CONSUL_SERVICE, ()))
    return t.rules.has_get_or_empty or any("read_replica" in (row.meta or ()) for row in servers)


def _expect(row: DirEntry | None, what: str, key: str) -> DirEntry:
    if row is None:
        raise StateError(f'failed to check {what}, key "{key}" doesn\'t exist')
    return row


def _cas(existing: Node | NodeService | HealthCheck | None, wanted: int, name: str) -> None:
    """Consul's rule: 0 wants the row missing, anything else that modify index."""
    if wanted != (existing.modify_index if existing else 0):
        raise StateError(f"failed to set {name}, index is stale")


def _node(tx: Transaction, op: TxnNodeOp) -> Results:
    wanted = op.node

    def current() -> Node | None:
        if wanted.id:
            return nodes.node_by_id(tx.t, wanted.id)
        return tx.t.nodes.get(go_lower(wanted.node))

    match op.verb:
        case "get":
            if current() is None:
                raise StateError(missing_node(wanted.node))
        case "set":
            nodes.ensure_node(tx, wanted)
        case "cas":
            existing = tx.t.nodes.get(go_lower(wanted.node))
            _cas(existing, wanted.modify_index, f'node "{wanted.node}"')
            with suppress(StateError):
                nodes.ensure_node(tx, wanted)
        case "delete":
            nodes.delete_node(tx, wanted.node)
            return []
        case "delete-cas":
            existing = tx.t.nodes.get(go_lower(wanted.node))
            if existing is None or existing.modify_index != wanted.modify_index:
                raise StateError(f'failed to delete node "{wanted.node}", index is stale')
            nodes.delete_node(tx, wanted.node)
            return []
        case _:
            raise StateError(f'unknown Node verb "{op.verb}"')
    return [TxnResult(node=row)] if (row := current()) else []


def _service(tx: Transaction, op: TxnServiceOp) -> Results:
    wanted = op.service
    node = op.node
    existing = tx.t.service(node, wanted.id)
    name = f'service "{wanted.id}" on node "{node}"'
    match op.verb:
        case "get":
            if existing is None:
                raise StateError(missing_service(node, wanted.id))
        case "set":
            services.ensure_service(tx, node, wanted)
        case "cas":
            _cas(existing, wanted.modify_index, name)
            services.ensure_service(tx, node, wanted)
        case "delete":
            services.delete_services(tx, node, [wanted.id])
            return []
        case "delete-cas":
            if existing is None or existing.modify_index != wanted.modify_index:
                raise StateError(f"failed to delete {name}, index is stale")
            services.delete_services(tx, node, [wanted.id])
            return []
        case _:
            raise StateError(f'unknown Service verb "{op.verb}"')
    row = tx.t.service(node, wanted.id)
    return [TxnResult(service=row)] if row else []


def _check(tx: Transaction, op: TxnCheckOp) -> Results:
    wanted: HealthCheck = op.check
    existing = tx.t.check(wanted.node, wanted.check_id)
    name = f'check "{wanted.check_id}" on node "{wanted.node}"'
    match op.verb:
        case "get":
            if existing is None:
                raise StateError(missing_check(wanted))
        case "set":
            checks.ensure_check(tx, wanted)
        case "cas":
            _cas(existing, wanted.modify_index, name)
            with suppress(StateError):
                checks.ensure_check(tx, wanted)
        case "delete":
            checks.delete_check(tx, wanted.node, wanted.check_id)
            return []
        case "delete-cas":
            if existing is None or existing.modify_index != wanted.modify_index:
                raise StateError(f"failed to delete {name}, index is stale")
            checks.delete_check(tx, wanted.node, wanted.check_id)
            return []
        case _:
            raise StateError(f'unknown Check verb "{op.verb}"')
    row = tx.t.check(wanted.node, wanted.check_id)
    return [TxnResult(check=row)] if row else []
