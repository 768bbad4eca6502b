"""Checks what a branch has returned, before this server or its agents act on it.

A branch may lie about itself. It must not speak for other datacenters, or for the caller's token or servers.
"""

from collections.abc import Iterator
from typing import Any, cast

from msgspec import Raw
from msgspec.structs import replace

from proconsul.domain import error_decoder, errors
from proconsul.domain.base import SelfMarshalled, decode, encode
from proconsul.domain.catalog import subscriptions as s
from proconsul.domain.catalog import types as c
from proconsul.domain.diagnosis.edge_summary import EdgeSummary
from proconsul.domain.operator.types import Usage
from proconsul.domain.options import CatalogMeta, QueryMeta
from proconsul.domain.queries import types as q
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.rpc.to_branch.reports import checked_report
from proconsul.util.errors import ProconsulError, RemoteError, WireError
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote
from proconsul.wire.msgpack_depth import count_values

RESPONSE_BYTES_MAX = 8 << 20
"""The limit for a branch's response, including the fields that are left out."""
WRAPPED_BYTES_MAX = 1 << 20
"""The limit for config entries, whose values are wrapped in bytes and so are not counted."""
INDEX_MAX = 1 << 53
"""Clients in JavaScript cannot repeat a higher index."""
ERROR_CHARS_MAX = 1024

_HARMLESS = (
    errors.PermissionDeniedError, errors.UnknownMethodError, errors.UnknownServerError,
    errors.QueryNotFoundError, errors.IntentionNotFoundError, errors.UnknownServiceError,
    errors.UnknownCheckError, errors.UnknownKindError, errors.InvalidUuidError,
    errors.ConnectDisabledError, errors.PeeringDisabledError, errors.PeeringTokenRefusedError,
    errors.OutcomeUnknownError, errors.CannotReportError,
    error_decoder.UndecidedError, error_decoder.TransactionDoneError,
)  # fmt: skip
"""These errors affect only the request that got them."""


class BranchResponseError(RemoteError):
    """A branch has returned something that is not accepted."""

    def __init__(self, branch: str, reason: object) -> None:
        shown = go_quote(_shortened(str(reason)))
        super().__init__(f"the response of the branch {branch} was refused: {shown}")


def checked_error(message: str, branch: str) -> ProconsulError:
    """Returns the error of a branch in a form that no agent mistakes for one of its own servers.

    "ACL not found" would make clients drop their token, and "No cluster leader" makes agents change servers.
    Such messages are quoted, because `domain.error_decoder` ignores quoted text.
    """
    message = _shortened(message)
    error = error_decoder.remote_error(message)
    if message.isprintable() and error_decoder.is_only(message, _HARMLESS):
        return error
    quoted = f"the branch {branch} responded {go_quote(message)}"
    if isinstance(error, errors.AclNotFoundError):
        hint = "use a global token, and if it is new, wait until the branch has copied it"
        return error_decoder.remote_error(str(errors.PermissionDeniedError(f"{quoted}: {hint}")))
    if isinstance(error, errors.OutcomeUnknownError | error_decoder.UndecidedError):
        return error_decoder.remote_error(str(errors.OutcomeUnknownError(quoted)))
    if isinstance(error, errors.DeposedError) and error.is_bare:
        return errors.DeposedInBranchError(quoted)
    if isinstance(error, errors.NoLeaderError):
        return errors.LeaderlessBranchError(quoted)
    return RemoteError(quoted)


def checked_response(method: Method, request: Any, body: bytes, branch: str) -> bytes:
    """Returns the response encoded anew, with only the fields that we know. It may run on a thread.

    Raises `BranchResponseError`.
    """
    type_ = cast("type[Any]", method.response)
    is_wrapped = isinstance(type_, type) and issubclass(type_, SelfMarshalled)
    try:
        require_size(len(body), WRAPPED_BYTES_MAX if is_wrapped else RESPONSE_BYTES_MAX)
        count_values(body)
        response = checked_report(method, decode(body, type_), branch)
        body = encode(_confined(method, request, response, branch))
        require_size(len(body), RESPONSE_BYTES_MAX)  # the fields that were left out count, too
    except ProconsulError as error:
        raise BranchResponseError(branch, error) from None
    return body


def require_size(size: int, size_max: int) -> None:
    """Raises `WireError` if a response has more than `size_max` bytes."""
    if size > size_max:
        raise WireError(f"it exceeds {size_max >> 20} MiB: ask for less, or run this in the branch")


def _shortened(message: str) -> str:
    """Returns the beginning of a branch's error. It loses its backticks, which mark our commands."""
    return message[:ERROR_CHARS_MAX].replace("`", "'")


def _confined(method: Method, request: Any, response: Any, branch: str) -> Any:
    if isinstance(response, s.ChannelEvents):
        heartbeat_ns = min(max(response.heartbeat_ns, 0), int(s.IDLE_HEARTBEAT_S * 1e9))
        events = [_event(event, branch) for event in response.events or ()]
        return replace(response, events=events, heartbeat_ns=heartbeat_ns, leader="")
    if isinstance(response, QueryMeta):
        # With index 0, a watch would not block. The text would become a header of HTTP.
        response = replace(response, index=_index(response.index), consistency_level="")
    if isinstance(response, CatalogMeta) and (
        response.is_of_group or getattr(response, "datacenters", None)
    ):
        raise WireError("it speaks for a group of datacenters")
    if isinstance(response, q.PreparedQueryExecuteResponse):
        response = _executed(request, response, branch)
    if isinstance(response, Usage) and set(response.usage or ()) - {branch}:
        raise WireError("it has the figures of another datacenter")
    if isinstance(response, EdgeSummary):
        return EdgeSummary()  # A branch has no edge, and could claim any host or fault.
    if not getattr(request, "peer_name", None):
        for node in _nodes(response):
            if not _is_own(node, branch):
                raise WireError(f"its node {node.node} claims another datacenter or a peer")
    if method in (methods.HEALTH_SERVICE_NODES, methods.CATALOG_SERVICE_NODES):
        is_by_name = request.service_name and not (request.connect or request.ingress)
        if is_by_name and _service_names(response) - {go_lower(request.service_name)}:
            raise WireError("it has instances of another service")
    return response


def _index(index: int) -> int:
    if not 0 <= index <= INDEX_MAX:
        raise WireError(f"its index {index} is out of range")
    return max(index, 1)


def _event(event: s.ViewEvent, branch: str) -> s.ViewEvent:
    """Ends a view with foreign rows. Its reader then makes an ordinary call, which may name a peer."""
    rows = [decode(row, c.CheckServiceNode) for row in event.upserts or ()]
    if all(_is_own(row.node, branch) for row in rows):
        upserts = [Raw(encode(row)) for row in rows]  # agents count the memory of a view by these
        return replace(event, index=_index(event.index), upserts=upserts)
    return s.ViewEvent(event.id, s.ViewOp.REFUSED)


def _executed(
    request: Any, response: q.PreparedQueryExecuteResponse, branch: str
) -> q.PreparedQueryExecuteResponse:
    if response.nodes and (response.datacenter != branch or response.peer_name):
        raise WireError("its query has failed over to another datacenter or a peer")
    if isinstance(request, q.PreparedQueryExecuteRemoteRequest):  # our own query decides the TTL
        response = replace(response, service=request.query.service.service, dns=request.query.dns)
    return replace(response, datacenter=branch)


def _is_own(node: c.Node | c.ServiceNode, branch: str) -> bool:
    return node.datacenter in ("", branch) and not node.peer_name


def _nodes(response: object) -> Iterator[c.Node | c.ServiceNode]:
    match response:
        case c.IndexedCheckServiceNodes() | q.PreparedQueryExecuteResponse():
            yield from (row.node for row in response.nodes or ())
        case c.IndexedNodes():
            yield from response.nodes or ()
        case c.IndexedServiceNodes():
            yield from response.service_nodes or ()
        case c.IndexedNodeServices() | c.IndexedNodeServiceList():
            if response.node_services and response.node_services.node:
                yield response.node_services.node
        case _:
            return


def _service_names(response: c.IndexedCheckServiceNodes | c.IndexedServiceNodes) -> set[str]:
    if isinstance(response, c.IndexedServiceNodes):
        return {go_lower(row.service_name) for row in response.service_nodes or ()}
    return {go_lower(row.service.service) for row in response.nodes or ()}
