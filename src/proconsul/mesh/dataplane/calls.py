"""Gives the public gRPC methods the limits, the audit log and the errors that they would have over HTTP."""

import time
from collections import Counter
from collections.abc import Hashable
from functools import partial

from proconsul.acl.resolver import TokenResolver
from proconsul.audit import outcomes
from proconsul.audit.calls import RpcAudit
from proconsul.audit.log import AuditEvent
from proconsul.domain import errors
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.options import QueryMeta, QueryOptions
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.errors import TransportError
from proconsul.rpc.grpc.call import GrpcCall, GrpcError, Status
from proconsul.rpc.grpc.service import GrpcMethod
from proconsul.rpc.table import Method
from proconsul.runtime.clients import BusyError, caller, client, counted
from proconsul.server.context import ServerContext
from proconsul.server.routes import ServerRoutes
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.errors import ProconsulError

CALLS_OF_CLIENT = 200
"""The calls in flight from one address, or with one valid token from one address. Without ACLs, pods behind
one address cannot be told apart, so each proxy in the catalog adds one."""
_STATUSES: dict[Status, tuple[type[ProconsulError], ...]] = {
    Status.UNAUTHENTICATED: (errors.AclNotFoundError, errors.RootDeniedError),
    Status.PERMISSION_DENIED: (errors.PermissionDeniedError,),
    Status.FAILED_PRECONDITION: (errors.DisabledError,),
    Status.RESOURCE_EXHAUSTED: (
        errors.RateExceededError, errors.RateLimitedError, errors.RetryElsewhereError, errors.OverloadedError,
    ),
    Status.UNAVAILABLE: (
        errors.NoLeaderError, errors.NoPathToDatacenterError, errors.DatacenterNotAvailableError,
        errors.RetryLaterError, errors.CaNotReadyError, errors.OutcomeUnknownError, TransportError,
    ),
}  # fmt: skip


def grpc_error(error: ProconsulError, otherwise: Status) -> ProconsulError:
    """Returns the error with the status by which Consul's clients decide whether and where to retry."""
    statuses = (status for status, classes in _STATUSES.items() if isinstance(error, classes))
    status = next(statuses, otherwise)
    return error if status is Status.UNKNOWN else GrpcError(status, str(error))


class PublicCalls:
    """The calls of one server. `rpc` is the function that HTTP uses, which counts against the rate limits."""

    def __init__(
        self,
        context: ServerContext,
        routes: ServerRoutes,
        tokens: TokenResolver,
        rpc: RpcCaller,
        audit: RpcAudit | None,
    ) -> None:
        self.context = context
        self.tokens = tokens
        self._routes = routes
        self._rpc = rpc
        self._audit = audit
        self._in_flight = Counter[Hashable]()

    def guard(self, method: GrpcMethod) -> GrpcMethod:
        """Returns the method with limits and audit."""
        return GrpcMethod(method.path, partial(self._handle, method))

    async def authorizer(self, call: GrpcCall) -> Authorizer:
        """Returns the caller's permissions. Raises `DomainError`, also before this server has its state."""
        if not self._routes.heard_from_leader() or self.context.is_empty:
            raise errors.NoLeaderError
        return self.tokens.known(call.token) or await self.tokens.resolve(call.token)

    async def authenticate(self, call: GrpcCall) -> Authorizer:
        """Does the same as `authorizer`, but with ACLs it requires a token that is known to exist."""
        if self.tokens.enabled and call.token in ("", ANONYMOUS_SECRET):
            raise errors.AclNotFoundError(
                "an ACL token must be provided in the metadata x-consul-token"
            )
        authorizer = await self.authorizer(call)
        if self.tokens.is_down_policy(authorizer):
            raise errors.NoPathToDatacenterError("the token cannot be checked without the primary")
        return authorizer

    async def rpc[RequestT, ResponseT](
        self, call: GrpcCall, method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT:
        """Makes an RPC for the caller, and records it. Raises `ProconsulError`."""
        if (audit := self._audit) is None:
            return await self._rpc(method, request)
        event = AuditEvent("RPCEvent", time.time_ns(), is_routine=method.is_routine)
        audit.note_request(event, method, request)
        try:
            response = await self._rpc(method, request)
            audit.note_response(event, method, request, response)
            return response
        except BaseException as error:
            event.outcome = outcomes.of_error(error)
            raise
        finally:
            if event.is_wanted:
                audit.record(event, call.path, call.peer)

    async def _handle(self, method: GrpcMethod, call: GrpcCall) -> None:
        host = call.peer.address[0]
        acls = self.tokens.enabled
        # An invented token must not make a new client.
        token = call.token if acls and self.tokens.accessor(call.token) else ""
        client.set(caller(host, token, acls=acls))
        limit = CALLS_OF_CLIENT + (0 if acls else self.context.store.catalog.count_proxies())
        if self._in_flight[host, token] >= limit:
            raise BusyError(f"{host} has {limit} gRPC calls in flight")
        try:
            if not method.wraps_rpc:
                read = Method(call.path, QueryOptions, QueryMeta)
                self._routes.request_limits.admit(read, call.peer.address)
            with counted(self._in_flight, (host, token)):
                await method.handle(call)
        except ProconsulError as error:
            if self._audit is not None and not method.wraps_rpc:
                self._audit.grpc_failed(call.path, call.peer, call.token, call.subject, error)
            raise grpc_error(error, Status.UNKNOWN) from None
