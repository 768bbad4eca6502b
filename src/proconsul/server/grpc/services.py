"""The gRPC methods of the server port. This module is imported when the first such connection arrives."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import Any

from proconsul.domain import errors
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import encode
from proconsul.domain.operator.types import TransferLeaderRequest
from proconsul.domain.options import QueryMeta, QueryOptions
from proconsul.net.stream import PushStream
from proconsul.rpc import methods
from proconsul.rpc.admission import decode_response
from proconsul.rpc.blocking import AHEAD_S, wait_s
from proconsul.rpc.grpc.session import GrpcCall, GrpcError, GrpcSession, Status
from proconsul.rpc.grpc.transfer import TOKEN, TRANSFER_LEADER
from proconsul.rpc.limits import SharedLimits
from proconsul.rpc.server.listener import StreamSlot
from proconsul.rpc.server.session import Dispatch
from proconsul.rpc.table import Method
from proconsul.runtime.clients import BusyError
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.server.grpc import messages
from proconsul.server.grpc.sources import local_events, remote_events
from proconsul.server.routes import ServerRoutes
from proconsul.server.streaming.publisher import Event, EventPublisher
from proconsul.util.errors import ProconsulError, WireError
from proconsul.util.goduration import parse_duration_ns
from proconsul.wire.protobuf import ProtoReader, field

SUBSCRIBE = "/subscribe.StateChangeSubscription/Subscribe"
PEERING = "/hashicorp.consul.internal.peering.PeeringService/"

_PEERING_READS: dict[str, tuple[Callable[[Authorizer, str], bool], bytes]] = {
    "PeeringRead": (lambda authorizer, _: authorizer.peering_read(), b""),
    "PeeringList": (lambda authorizer, _: authorizer.peering_read(), field(2, 1)),
    "TrustBundleRead": (lambda authorizer, _: authorizer.service_write_any(), field(1, 1)),
    "TrustBundleListByService": (
        lambda authorizer, service: authorizer.service_write(service),
        field(1, 1),
    ),
}
"""The ACL check of each method, and its empty response with the index where Consul 1.14 expects it."""


class GrpcServices:
    """Subscriptions, the transfer of leadership, and the reads about peers for which proxies wait."""

    def __init__(
        self,
        context: ServerContext,
        routes: ServerRoutes,
        publisher: EventPublisher,
        dispatch: Dispatch,
    ) -> None:
        self._context, self._routes = context, routes
        self._publisher, self._dispatch = publisher, dispatch
        self._handlers: dict[str, Callable[[GrpcCall, bytes], Awaitable[None]]] = {
            SUBSCRIBE: self._subscribe,
            TRANSFER_LEADER: self._transfer_leader,
            **{PEERING + name: partial(self._read_peering, name) for name in _PEERING_READS},
        }

    async def serve(
        self, stream: PushStream, limits: SharedLimits, stream_slot: StreamSlot
    ) -> None:
        """Serves one connection until it ends. Raises `StreamError`."""
        await GrpcSession(stream, self._handle, limits, stream_slot).serve()

    async def _handle(self, call: GrpcCall) -> None:
        path = call.metadata.get(":path", "")
        if path not in self._handlers:
            hint = ": use WAN federation instead of cluster peering" if PEERING in path else ""
            raise GrpcError(Status.UNIMPLEMENTED, f"proconsul does not implement {path}{hint}")
        try:
            if path != TRANSFER_LEADER:
                read = Method(path, QueryOptions, QueryMeta)
                self._routes.request_limits.admit(read, call.peer.address)
            await self._audited(path, call, await call.request())
        except (BusyError, errors.RetryElsewhereError) as error:
            raise GrpcError(Status.RESOURCE_EXHAUSTED, str(error)) from error
        except WireError as error:
            raise GrpcError(Status.INVALID_ARGUMENT, str(error)) from error

    async def _audited(self, path: str, call: GrpcCall, body: bytes) -> None:
        """Runs a method, and records a denied read. A transfer of leadership is recorded as an RPC."""
        try:
            await self._handlers[path](call, body)
        except ProconsulError as error:
            if (audit := self._context.audit) is not None and path != TRANSFER_LEADER:
                subject, token = None, call.metadata.get(TOKEN, "")
                if path == SUBSCRIBE:
                    subject, token, *_ = messages.decode_request(body)
                audit.grpc_failed(path, call.peer, token, subject.name if subject else "", error)
            raise

    async def _subscribe(self, call: GrpcCall, body: bytes) -> None:
        subject, token, index, datacenter = messages.decode_request(body)
        reset = [messages.NEW_SNAPSHOT] if index else []
        if subject is None:
            await self._authorizer(token)
            await call.send([*reset, messages.end_of_snapshot(1)])
            await asyncio.Event().wait()
            return
        if datacenter in {"", self._context.datacenter}:
            events = local_events(self._publisher, subject, token, index)
        else:
            events = remote_events(partial(self._rpc, call), subject, token, datacenter)
        try:
            async with aclosing(events):
                async for event in events:
                    previous, index = index, _index_after(index, event)
                    steps = messages.encode_event(subject, event, previous, index)
                    first = reset if event.is_snapshot else []
                    await call.send(first + await run_steps(steps, internal=True))
        except errors.AccessDeniedError as error:
            # After any other status, the client would keep serving its rows to the revoked token.
            if index:
                raise GrpcError(Status.ABORTED, str(error)) from error
            raise

    async def _read_peering(self, name: str, call: GrpcCall, body: bytes) -> None:
        """Answers a blocking query whose result is always empty, at index 1."""
        is_allowed, response = _PEERING_READS[name]
        authorizer = await self._authorizer(call.metadata.get(TOKEN, ""))
        if not is_allowed(authorizer, ProtoReader(body).string(1)):
            raise errors.PermissionDeniedError
        try:
            index = int(call.metadata.get("min-query-index", "0"))
            wait_ns = parse_duration_ns(call.metadata.get("max-query-time", "0s"))
        except ValueError as error:
            raise WireError("invalid min-query-index or max-query-time") from error
        context = self._context
        if index:
            limit_s = wait_s(wait_ns, context.blocking_limits, context.rng)
            await asyncio.sleep(limit_s if index == 1 else min(limit_s, AHEAD_S))
        call.response_metadata = {"index": "1", "knownleader": str(context.contact()[0]).lower()}
        await call.send([response])

    async def _transfer_leader(self, call: GrpcCall, body: bytes) -> None:
        request = TransferLeaderRequest(
            token=call.metadata.get(TOKEN, ""),
            datacenter=self._context.datacenter,
            id=ProtoReader(body).string(1),
        )
        response = await self._rpc(call, methods.OPERATOR_TRANSFER_LEADER, request)
        await call.send([field(1, response.success)])

    async def _authorizer(self, token: str) -> Authorizer:
        return self._routes.resolve_token(token) or await self._routes.resolve_token_later(token)

    async def _rpc(self, call: GrpcCall, method: Method, request: Any) -> Any:
        """Makes an RPC as if the peer had sent it, so that it counts towards the peer's limits."""
        parts = await self._dispatch(method.name, encode(request), call.peer)
        return await decode_response(method, b"".join(parts))


def _index_after(previous: int, event: Event) -> int:
    """Returns the client's next index. Only a higher one wakes its blocking queries and its proxies.

    A restore or new permissions change rows without raising their index. Both use up an index of Raft, so
    the index that is counted up here cannot belong to a later write.
    """
    if event.is_snapshot:
        return max(event.index, 1)
    return max(event.index, previous + bool(event.upserts or event.deletes))
