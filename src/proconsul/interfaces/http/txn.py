"""Transactions: several operations, of which all succeed or none (`agent/txn_endpoint.go`).

A transaction that only reads is not written to the log, and any server may answer it.
"""

from functools import cache, partial
from typing import Any

from msgspec.structs import replace

from proconsul.domain.api.json_decode import decode_struct
from proconsul.domain.base import GoStruct, Uint64, raw_bytes
from proconsul.domain.catalog.addresses import service_address_problem
from proconsul.domain.catalog.bounds import ROW_BYTES_MAX
from proconsul.domain.catalog.types import HealthCheck, Node, NodeService, Weights
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.errors import OutcomeUnknownError
from proconsul.domain.fields import Tag, tagged
from proconsul.domain.golang.parse import GoDecodeError, parse_as
from proconsul.domain.kv.txn import (
    TXN_OPS_MAX,
    TxnCheckOp,
    TxnKVOp,
    TxnNodeOp,
    TxnOp,
    TxnReadRequest,
    TxnReadResponse,
    TxnRequest,
    TxnResponse,
    TxnResult,
    TxnServiceOp,
    writes,
)
from proconsul.domain.kv.types import DirEntry
from proconsul.interfaces.http.api import HttpApi, complete
from proconsul.interfaces.http.errors import HttpError, decode_errors
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.kv import entry_size, entry_view
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.responses import contact_head, filtered_head, meta_view
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.runtime.clients import BusyError
from proconsul.util import gobase64
from proconsul.util.goquote import go_quote

_LIMIT_HELP = "See https://www.consul.io/docs/agent/options.html#txn_max_req_len."


class KVTxnOp(GoStruct, frozen=True, gc=False):
    """An operation on a key in the form that clients send. `value` is base64."""

    verb: str = ""
    key: str = ""
    value: str | None = None
    flags: Uint64 = 0
    index: Uint64 = 0
    session: str = ""


class NodeTxnOp(GoStruct, frozen=True, gc=False):
    verb: str = ""
    node: Node = Node()


class ServiceTxnOp(GoStruct, frozen=True, gc=False):
    verb: str = ""
    node: str = ""
    service: NodeService = NodeService()


class CheckTxnOp(GoStruct, frozen=True, gc=False):
    verb: str = ""
    check: HealthCheck = HealthCheck()


class ApiTxnOp(GoStruct, frozen=True, gc=False):
    """One operation. Only its first member that is set counts."""

    kv: KVTxnOp | None = None
    node: NodeTxnOp | None = None
    service: ServiceTxnOp | None = None
    check: CheckTxnOp | None = None


async def txn(api: HttpApi, req: ApiRequest) -> Response:
    """Applies a list of up to 128 operations atomically."""
    ops, writing = await _operations(api, req)
    if writing:
        request = TxnRequest(datacenter=api.datacenter(req), ops=ops, token=api.token(req))
        out = await api.agent.rpc(methods.TXN_APPLY, request)
        try:
            return await complete(api.json(req, _view(out), status=409 if out.errors else 200))
        except BusyError as error:  # the client must not simply repeat the transaction
            raise OutcomeUnknownError(str(error)) from error
    read = TxnReadRequest(ops=ops, **query_options(req, api.config))
    found = await api.agent.rpc(methods.TXN_READ, read)
    view = _view(found) | meta_view(found)
    head = contact_head(found.known_leader, found.last_contact_ns)
    head += filtered_head(bool(found.is_filtered))
    return api.json(req, view, head, status=409 if found.errors else 200)


async def _operations(api: HttpApi, req: ApiRequest) -> tuple[list[TxnOp] | None, int]:
    """Returns the operations in the form that servers take, and how many of them write.

    Raises `HttpError`.
    """
    limit = api.config.limits.value_bytes_max
    body = req.request.body
    if len(body) > limit:
        raise HttpError(
            413,
            f"Request body({len(body)} bytes) too large, max size: {limit} bytes. {_LIMIT_HELP}",
            b"Connection: close\r\n",
        )
    with decode_errors("Failed to parse body"):
        ops = await api.decode(partial(_decode, api), body)
    return ops or None, sum(map(writes, ops))


def _decode(api: HttpApi, body: bytes) -> list[TxnOp]:
    given = parse_as(body, list, "api.TxnOps")
    if len(given) > TXN_OPS_MAX:
        raise HttpError(
            413, f"Transaction contains too many operations ({len(given)} > {TXN_OPS_MAX})"
        )
    decoded = [decode_struct(item, ApiTxnOp) for item in given]
    ops = [_operation(api, item) for item in decoded]
    return [op for op in ops if op is not None]


def _operation(api: HttpApi, given: ApiTxnOp) -> TxnOp | None:
    if given.kv is not None:
        return TxnOp(kv=_kv(api, given.kv))
    if given.node is not None:
        node = given.node.node
        datacenter = node.datacenter or api.config.datacenter
        node = replace(_without_ignored(node), datacenter=datacenter)
        return TxnOp(node=TxnNodeOp(given.node.verb, node))
    if given.service is not None:
        service = _without_ignored(given.service.service)
        if given.service.verb in ("set", "cas") and (problem := service_address_problem(service)):
            raise HttpError(400, problem.reason)
        service = replace(service, weights=service.weights or Weights(0, 0))
        return TxnOp(service=TxnServiceOp(given.service.verb, given.service.node, service))
    if given.check is not None:
        check = _without_ignored(given.check.check)
        return TxnOp(check=TxnCheckOp(given.check.verb, check))
    return None


def _without_ignored[Row: (Node, NodeService, HealthCheck)](row: Row) -> Row:
    """Resets the fields that Consul does not copy from a client's operation."""
    struct: type = type(row)
    return replace(row, **_ignored_defaults(struct), create_index=0)


@cache
def _ignored_defaults(struct: type) -> dict[str, Any]:
    return {field.name: field.default for field in tagged(struct, Tag.NO_TXN)}


def _kv(api: HttpApi, given: KVTxnOp) -> TxnKVOp:
    try:
        value = None if given.value is None else gobase64.decode(given.value)
    except ValueError as error:
        raise GoDecodeError(str(error)) from None
    limit = api.config.limits.kv_max_value_size
    if value is not None and len(value) > limit:
        raise HttpError(
            413, f"Value for key {go_quote(given.key)} is too large ({len(value)} > {limit} bytes)"
        )
    entry = DirEntry(
        key=given.key,
        raw_value=raw_bytes(value),
        flags=given.flags,
        session=given.session,
        modify_index=given.index,
    )
    return TxnKVOp(given.verb, entry)


def _view(out: TxnResponse | TxnReadResponse) -> dict[str, Any]:
    results = out.results
    errors = out.errors
    return {
        "Results": None if results is None else Rows(results, _result, _size),
        "Errors": None
        if not errors
        else [{"OpIndex": error.op_index, "What": error.what} for error in errors],
    }


def _size(result: TxnResult) -> int:
    """Rows of the catalog are not measured, so they count as large."""
    return entry_size(result.kv) if result.kv else ROW_BYTES_MAX


def _result(result: TxnResult) -> dict[str, Any]:
    if result.kv is not None:
        return {"KV": entry_view(result.kv)}
    if result.node is not None:
        return {"Node": json_struct(result.node)}
    if result.service is not None:
        return {"Service": json_struct(result.service, nulls=True)}
    return {"Check": json_struct(result.check, nulls=True)} if result.check is not None else {}
