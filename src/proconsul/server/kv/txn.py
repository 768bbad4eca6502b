"""`Txn.*` (agent/consul/txn_endpoint.go): operations on keys, nodes, services and checks.

Writes to the catalog get the same checks and defaults as registrations.
"""

from collections.abc import Iterable
from contextlib import nullcontext
from itertools import accumulate

from msgspec.structs import replace

from proconsul.acl.filtering import AclFilter
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import is_byte_field, is_nil
from proconsul.domain.catalog.bounds import excess_in_checks, excess_in_node
from proconsul.domain.errors import DomainError
from proconsul.domain.kv import types as kv
from proconsul.domain.kv.txn import (
    TXN_OPS_MAX,
    TxnError,
    TxnKVOp,
    TxnOp,
    TxnReadRequest,
    TxnReadResponse,
    TxnRequest,
    TxnResponse,
    TxnResult,
    verb_problems,
    writes,
)
from proconsul.domain.log.messages import MessageType
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.server.catalog.endpoints import check_node, refuse_surplus_gateway
from proconsul.server.catalog.registration import (
    prepared_service,
    refuse_incomplete_session_check,
    refuse_repeated_tags,
)
from proconsul.server.context import ServerContext
from proconsul.server.kv.hidden_keys import HiddenKeys
from proconsul.server.kv.leader import LockDelays
from proconsul.server.kv.moved_locks import is_delayed
from proconsul.server.kv.shares import needs_fence, refuse_copy
from proconsul.server.kv.txn_permissions import GET, TxnPermissions
from proconsul.server.reads import RequestError, refuse, with_meta
from proconsul.state.txn import Results, TreeResult, TxnOutcome
from proconsul.util.goquote import go_quote
from proconsul.util.steps import Steps, filter_rows, map_rows

TREES_KEYS_MAX = 200_000
"""The most keys that several `get-tree` operations of a transaction may return. One alone has no limit."""
REPEATED_BYTES_MAX = 64 << 20
"""The limit for the values that a transaction returns more than once."""
_WRITES = "cannot write in a read-only transaction"
_VERBS_WITHOUT_RESULT = {kv.KV_DELETE, kv.KV_DELETE_CAS, kv.KV_DELETE_TREE, kv.KV_CHECK_NOT_EXISTS}
"""Nodes, services and checks have the same verbs for deletion as keys."""


class Txn:
    """Transactions: either all operations happen, or none."""

    def __init__(self, context: ServerContext, lock_delays: LockDelays) -> None:
        self._context = context
        self._lock_delays = lock_delays

    async def apply(self, request: TxnRequest, call: Call) -> TxnResponse:
        ops = _bounded(request.ops)
        written = ((op.kv.verb, op.kv.dir_ent.key) for op in ops if op.kv and writes(op))
        is_fenced = needs_fence(self._context, written)
        # The slot is released before the results are filtered, because filtering may take long.
        async with (
            self._context.shared_writes.admit() if is_fenced else nullcontext(),
            self._context.write_slot(_value_bytes(request)),
        ):
            if not call.authorizer.is_unrestricted():
                await self._context.settled(MessageType.TXN, request)
            prepared, errors = self._prepared(ops, call.authorizer)
            if errors:
                return TxnResponse(None, errors)
            outcome = await self._execute(request, prepared)
        if outcome.errors:
            return TxnResponse(None, _numbered(outcome.errors, prepared))
        allowed = _allowed(
            _for_caller(outcome.results, prepared.values()), call.authorizer, "is done, but "
        )
        return TxnResponse(await run_steps(allowed))

    async def _execute(self, request: TxnRequest, prepared: dict[int, TxnOp]) -> TxnOutcome:
        """Executes the prepared operations. It does not suspend before it proposes them."""
        self._check_trees(prepared.values())
        ops = _for_state(prepared.values())
        if not any(map(_changes, ops)):  # anybody may send this, so it must not reach the log
            await self._context.consistent_read()
            return self._context.store.read_transaction(ops)
        outcome = await self._context.apply(MessageType.TXN, replace(request, ops=ops))
        if not isinstance(outcome, TxnOutcome):
            raise RequestError(f"unexpected return type {type(outcome).__name__}")
        return outcome

    def _prepared(
        self, ops: list[TxnOp], authorizer: Authorizer
    ) -> tuple[dict[int, TxnOp], list[TxnError]]:
        """Returns the operations to execute, by their place in the request, and the errors of the others."""
        prepared: dict[int, TxnOp] = {}
        errors: list[TxnError] = []
        permissions = TxnPermissions(authorizer, self._context)
        for at, given in enumerate(ops):
            try:
                op = self._checked(given)
                if permissions.keeps(op):
                    self._check_state(op)
                    prepared[at] = op
            except DomainError as error:
                errors.append(TxnError(at, str(error)))
        return prepared, errors

    @staticmethod
    def _checked(op: TxnOp) -> TxnOp:
        """Returns the operation with the defaults of a registration. Raises `RequestError`."""
        if not is_nil(op.intention):
            # Leaders write intentions to Raft directly. Consul accepts them here without checking any
            # permissions.
            raise RequestError("intentions cannot be changed in a transaction")
        peers = (
            op.node and op.node.node.peer_name,
            op.service and op.service.service.peer_name,
            op.check and op.check.check.peer_name,
        )
        if any(peers):  # the permissions are those for our own rows
            raise RequestError(
                "a transaction cannot name rows with a PeerName: read them with ?peer="
            )
        if op.kv is not None:
            _check_kv(op.kv)
        elif op.node is not None and op.node.verb != GET:
            node = op.node.node
            check_node(node.node, node.id)
            refuse(excess_in_node(node))
        elif op.service is not None and op.service.verb != GET:
            service = prepared_service(op.service.service)
            return replace(op, service=replace(op.service, service=service))
        elif op.check is not None and op.check.verb != GET:
            check = op.check.check
            check = replace(check, check_id=check.check_id or check.name)
            refuse(excess_in_checks([check]))
            if not op.check.verb.startswith("delete"):
                refuse_incomplete_session_check(check)
            return replace(op, check=replace(op.check, check=check))
        return op

    def _check_trees(self, ops: Iterable[TxnOp]) -> None:
        """Limits the results. Otherwise 128 copies of the whole store could fill the memory."""
        keys = self._context.store.tables.kvs
        trees = [op.kv.dir_ent.key for op in ops if op.kv and op.kv.verb == kv.KV_GET_TREE]
        if len(trees) > 1 and any(
            total > TREES_KEYS_MAX for total in accumulate(map(keys.count, trees))
        ):
            raise RequestError(
                f"the trees of the transaction have more than {TREES_KEYS_MAX} keys: read them one by one"
            )

    def _check_state(self, op: TxnOp) -> None:
        """Raises `DomainError` for an unknown verb, a copied key, a lock delay, and rows beyond limits."""
        for problem in verb_problems(op):
            raise RequestError(problem)
        store = self._context.store
        if op.kv is not None and writes(op):
            refuse_copy(self._context, op.kv.verb, op.kv.dir_ent.key)
        if op.check is not None and op.check.verb in {"set", "cas"}:
            refuse_repeated_tags(store.tables, op.check.check.node, None, [op.check.check])
        if op.service is not None and op.service.verb in {"set", "cas"}:
            refuse_surplus_gateway(op.service.node, op.service.service, store.catalog)
            refuse_repeated_tags(store.tables, op.service.node, op.service.service, ())
        if op.kv is None or op.kv.verb != kv.KV_LOCK:
            return
        key = op.kv.dir_ent.key
        if self._lock_delays.holds(key) or is_delayed(self._context, key, op.kv.dir_ent.session):
            raise RequestError(f"failed to lock key {go_quote(key)} due to lock delay")

    async def read(self, request: TxnReadRequest, call: Call) -> TxnReadResponse:
        ops = _bounded(request.ops)
        if request.require_consistent:
            await self._context.consistent_read()
        response = with_meta(self._context, TxnReadResponse())
        prepared, errors = self._prepared(ops, call.authorizer)
        errors += [TxnError(at, _WRITES) for at, op in enumerate(ops) if writes(op)]
        if errors:
            return replace(response, errors=errors)
        self._check_trees(prepared.values())
        results, errors = self._context.store.read_transaction(_for_state(prepared.values()))
        if errors:
            return replace(response, errors=_numbered(errors, prepared))
        allowed = _allowed(_for_caller(results, prepared.values()), call.authorizer)
        acl = AclFilter(call.authorizer, request.token)
        if acl.reports:
            await run_steps(self._note_hidden(ops, prepared, acl))
        return replace(response, results=await run_steps(allowed), is_filtered=acl.is_filtered)

    def _note_hidden(
        self, ops: list[TxnOp], prepared: dict[int, TxnOp], acl: AclFilter
    ) -> Steps[None]:
        """Notes whether the read of a row was left out, or a tree has hidden keys."""
        store = self._context.store
        for at, op in enumerate(ops):
            if op.kv is None or op.kv.verb != kv.KV_GET_TREE:
                acl.note(at in prepared)
                continue
            hidden = HiddenKeys(store, op.kv.dir_ent.key, acl)
            if at in prepared:
                yield from filter_rows(store.tables.kvs.part(op.kv.dir_ent.key), hidden.shows)
            hidden.note()

    def endpoints(self) -> list[Endpoint]:
        """All of `Txn`."""
        apply = self._context.writers.with_limit(self.apply, _may_be_long)
        return [
            Endpoint(methods.TXN_APPLY, Cost.WRITE, apply),
            Endpoint(methods.TXN_READ, Cost.ROWS, self.read),
        ]


def _for_state(ops: Iterable[TxnOp]) -> list[TxnOp]:
    """Returns the operations for the state machine."""
    return [step for op in ops for step in _steps(op)]


def _steps(op: TxnOp) -> list[TxnOp]:
    """Returns operations that have the intended effect in the state machines of all releases and of Consul.

    `get-or-empty` becomes `get-tree`, which does not fail for a missing key either. A server of Consul 1.8
    would roll back a transaction with the later verb, while the others commit it.

    A `set` follows the `cas` of a node or check. If the index matches, state machines ignore a failure of
    that write. The `set` then fails the transaction, and otherwise changes nothing.
    """
    if op.kv is not None:
        is_replaced = op.kv.verb == kv.KV_GET_OR_EMPTY
        return [TxnOp(kv=replace(op.kv, verb=kv.KV_GET_TREE)) if is_replaced else op]
    if op.node and op.node.verb == "cas":
        return [op, TxnOp(node=replace(op.node, verb="set"))]
    if not (op.node or op.service) and op.check and op.check.verb == "cas":
        return [op, TxnOp(check=replace(op.check, verb="set"))]
    return [op]


def _for_caller(results: Results, ops: Iterable[TxnOp]) -> Results:
    """Returns the results of the requested operations, given those of their `_steps`."""
    at = 0
    reduced: Results = []
    for op in filter(_has_result, ops):
        result = results[at]
        at += len(_steps(op))
        if op.kv and op.kv.verb == kv.KV_GET_OR_EMPTY:
            assert isinstance(result, TreeResult)
            key = op.kv.dir_ent.key
            result = TxnResult(kv=result.rows.get(key) or kv.DirEntry(key=key))
        elif isinstance(result, TxnResult) and result.service:
            result = TxnResult(service=result.service.with_default_port())
        reduced.append(result)
    return reduced


def _has_result(op: TxnOp) -> bool:
    """Returns True if the operation has one result when it succeeds. The others have none."""
    part = op.kv or op.node or op.service or op.check
    return part is not None and part.verb not in _VERBS_WITHOUT_RESULT


def _may_be_long(request: TxnRequest) -> bool:
    """Returns True if an operation may change any number of rows."""
    return any(op.kv is None or op.kv.verb == kv.KV_DELETE_TREE for op in request.ops or ())


def _value_bytes(request: TxnRequest) -> int:
    return sum(len(op.kv.dir_ent.raw_value) for op in request.ops or () if op.kv is not None)


def _bounded(ops: list[TxnOp] | None) -> list[TxnOp]:
    if ops is not None and len(ops) > TXN_OPS_MAX:
        raise RequestError(f"Transaction contains too many operations ({len(ops)} > {TXN_OPS_MAX})")
    return ops or []


def _changes(op: TxnOp) -> bool:
    """Returns True for a write. An empty operation does not count, although `Txn.Read` refuses it."""
    return writes(op) and any((op.kv, op.node, op.service, op.check, op.session))


def _numbered(errors: list[TxnError], prepared: dict[int, TxnOp]) -> list[TxnError]:
    """Returns the first error of each operation, with the place that it had in the request."""
    places = [at for at, op in prepared.items() for _ in _steps(op)]
    first: dict[int, TxnError] = {}
    for error in errors:
        first.setdefault(at := places[error.op_index], replace(error, op_index=at))
    return list(first.values())


def _check_kv(op: TxnKVOp) -> None:
    if not is_byte_field(op.dir_ent.raw_value):
        raise RequestError(kv.VALUE_NO_BYTES)
    if not op.dir_ent.key and op.verb != kv.KV_DELETE_TREE:
        raise RequestError("Must provide key")


def _allowed(results: Results, authorizer: Authorizer, done: str = "") -> Steps[list[TxnResult]]:
    """Returns the results that the caller may see. In an error, `done` says that writes were applied."""
    shown: list[TxnResult] = []
    for result in results:
        if isinstance(result, TreeResult):
            found = yield from map_rows(result.rows.values(), lambda row: TxnResult(kv=row))
            shown += yield from filter_rows(found, lambda row: _shown(row, authorizer))
        elif _shown(result, authorizer):
            shown.append(result)
    if len(results) > 1 and _repeated_bytes(shown) > REPEATED_BYTES_MAX:
        raise RequestError(
            f"the transaction {done}reads more than {REPEATED_BYTES_MAX} bytes of values twice: "
            "read each key once"
        )
    return shown


def _repeated_bytes(results: list[TxnResult]) -> int:
    keys: set[str] = set()
    repeated = 0
    for result in results:
        if (entry := result.kv) is not None:
            repeated += len(entry.key) + len(entry.raw_value) if entry.key in keys else 0
            keys.add(entry.key)
    return repeated


def _shown(result: TxnResult, authorizer: Authorizer) -> bool:
    if result.kv is not None:
        return authorizer.key_read(result.kv.key)
    if result.node is not None:
        return authorizer.node_read(result.node.node)
    if result.service is not None:
        return authorizer.service_read(result.service.service)
    if result.check is None:
        return True
    if result.check.service_name:
        return authorizer.service_read(result.check.service_name)
    return authorizer.node_read(result.check.node)
