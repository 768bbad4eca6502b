"""Transactions (`agent/structs/txn.go`). Each operation has exactly one of its fields set."""

from collections.abc import Collection, Iterator

from msgspec import Raw

from proconsul.domain.base import NIL, GoStruct, Int64, is_nil
from proconsul.domain.catalog.types import HealthCheck, Node, NodeService
from proconsul.domain.kv.session import Session
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.options import QueryMeta, QueryOptions, WriteRequest

TXN_OPS_MAX = 128
_KV_WRITES = frozenset({"set", "delete", "delete-cas", "delete-tree", "cas", "lock", "unlock"})
_KV_VERBS = _KV_WRITES | {
    "get", "get-or-empty", "get-tree", "check-session", "check-index", "check-not-exists",
}  # fmt: skip
_CATALOG_VERBS = frozenset({"get", "set", "cas", "delete", "delete-cas"})


class TxnKVOp(GoStruct, frozen=True, gc=False):
    verb: str = ""
    dir_ent: DirEntry = DirEntry()


class TxnNodeOp(GoStruct, frozen=True, gc=False):
    verb: str = ""
    node: Node = Node()


class TxnServiceOp(GoStruct, frozen=True, gc=False):
    verb: str = ""
    node: str = ""
    service: NodeService = NodeService()


class TxnCheckOp(GoStruct, frozen=True, gc=False):
    verb: str = ""
    check: HealthCheck = HealthCheck()


class TxnSessionOp(GoStruct, frozen=True, gc=False):
    verb: str = ""
    session: Session = Session()


class TxnOp(GoStruct, frozen=True, gc=False):
    kv: TxnKVOp | None = None
    intention: Raw = NIL
    """The request of an intention. Consul's leaders write it when they replicate from the primary."""
    node: TxnNodeOp | None = None
    service: TxnServiceOp | None = None
    check: TxnCheckOp | None = None
    session: TxnSessionOp | None = None


_VERBS_OF_PARTS: dict[type, tuple[str, Collection[str]]] = {
    TxnKVOp: ("KV", _KV_VERBS),
    TxnNodeOp: ("Node", _CATALOG_VERBS),
    TxnServiceOp: ("Service", _CATALOG_VERBS),
    TxnCheckOp: ("Check", _CATALOG_VERBS),
    TxnSessionOp: ("Session", frozenset({"delete"})),
}


def writes(op: TxnOp) -> bool:
    """Returns True if the operation changes anything, so that it needs a Raft entry.

    For an unknown verb on keys, it returns False, because the read refuses it, as in Consul.
    """
    if op.kv is not None:
        return op.kv.verb in _KV_WRITES
    part = op.node or op.service or op.check
    return part is None or part.verb != "get"


def verb_problems(op: TxnOp) -> Iterator[str]:
    """Yields an error for an empty operation, and for each unknown verb.

    Such an operation must not reach the log. Consul 2.0.4 takes it for one of a later release, and stops.
    """
    parts: tuple[TxnKVOp | TxnNodeOp | TxnServiceOp | TxnCheckOp | TxnSessionOp | None, ...]
    parts = op.kv, op.node, op.service, op.check, op.session
    if not any(parts) and is_nil(op.intention):
        yield "no operation specified"
    for part in parts:
        if part is None:
            continue
        name, verbs = _VERBS_OF_PARTS[type(part)]
        if part.verb not in verbs:
            yield f'unknown {name} verb "{part.verb}"'


class TxnRequest(WriteRequest, frozen=True, gc=False):
    datacenter: str = ""
    ops: list[TxnOp] | None = None


class TxnReadRequest(QueryOptions, frozen=True, gc=False):
    datacenter: str = ""
    ops: list[TxnOp] | None = None


class TxnError(GoStruct, frozen=True, gc=False):
    """`op_index` is the position in the request, beginning with 0."""

    op_index: Int64 = 0
    what: str = ""


class TxnResult(GoStruct, frozen=True, gc=False):
    kv: DirEntry | None = None
    node: Node | None = None
    service: NodeService | None = None
    check: HealthCheck | None = None


class TxnResponse(GoStruct, frozen=True, gc=False):
    results: list[TxnResult] | None = None
    errors: list[TxnError] | None = None


class TxnReadResponse(QueryMeta, frozen=True, gc=False):
    results: list[TxnResult] | None = None
    errors: list[TxnError] | None = None
