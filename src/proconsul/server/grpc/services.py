"""The gRPC methods of the server port. This module is imported when the first such connection arrives."""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from functools import partial
from typing import Any

from google.protobuf.message import Message

from proconsul.domain import errors
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import encode
from proconsul.domain.consul_gateways import GATEWAY_ENTRIES
from proconsul.domain.mesh.config_entries.kinds import SERVICE_INTENTIONS
from proconsul.domain.operator.types import TransferLeaderRequest
from proconsul.domain.options import QueryMeta, QueryOptions
from proconsul.net.stream import PushStream
from proconsul.proto import raft_pb2
from proconsul.proto.subscribe_pb2 import SubscribeRequest
from proconsul.rpc import methods
from proconsul.rpc.admission import decode_response
from proconsul.rpc.grpc.call import GrpcCall, GrpcError, Status
from proconsul.rpc.grpc.peering import peering_service
from proconsul.rpc.grpc.service import GrpcMethod, GrpcRouter, server_streaming, unary
from proconsul.rpc.grpc.session import GrpcSession
from proconsul.rpc.grpc.transfer import TRANSFER_LEADER
from proconsul.rpc.limits import SharedLimits
from proconsul.rpc.server.listener import StreamSlot
from proconsul.rpc.server.session import Dispatch
from proconsul.rpc.table import Method
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.server.grpc import messages
from proconsul.server.grpc.sources import local_events, remote_events
from proconsul.server.routes import ServerRoutes
from proconsul.server.streaming.publisher import Event, EventPublisher
from proconsul.util.errors import ProconsulError

SUBSCRIBE = "/subscribe.StateChangeSubscription/Subscribe"


class GrpcServices:
    """Subscriptions, the transfer of leadership, and the management of peerings."""

    def __init__(
        self,
        context: ServerContext,
        routes: ServerRoutes,
        publisher: EventPublisher,
        dispatch: Dispatch,
        feature_methods: Sequence[GrpcMethod] = (),
    ) -> None:
        self._context = context
        self._routes = routes
        self._publisher = publisher
        self._dispatch = dispatch
        served = [
            *feature_methods,
            server_streaming(SUBSCRIBE, SubscribeRequest, self._subscribe),
            unary(TRANSFER_LEADER, raft_pb2.TransferLeaderRequest, self._transfer, wraps_rpc=True),
            *peering_service(self._rpc),
        ]
        self._router = GrpcRouter(served, {}, self._admit, self._audit)

    async def serve(
        self, stream: PushStream, limits: SharedLimits, stream_slot: StreamSlot
    ) -> None:
        """Serves one connection until it ends. Raises `StreamError`."""
        await GrpcSession(stream, self._router.handle, limits, stream_slot).serve()

    def _admit(self, call: GrpcCall) -> None:
        read = Method(call.path, QueryOptions, QueryMeta)
        self._routes.request_limits.admit(read, call.peer.address)

    def _audit(self, call: GrpcCall, error: ProconsulError) -> None:
        if (audit := self._context.audit) is not None:
            audit.grpc_failed(call.path, call.peer, call.token, call.subject, error)

    async def _subscribe(
        self, call: GrpcCall, request: SubscribeRequest
    ) -> AsyncGenerator[list[bytes]]:
        subject = messages.subject_of(request)
        token = request.token
        index = request.index
        datacenter = request.datacenter
        call.token = token
        call.subject = subject.name if subject else ""
        reset = [messages.NEW_SNAPSHOT] if index else []
        if subject is None:
            await self._authorizer(token)
            yield [*reset, messages.end_of_snapshot(1)]
            await asyncio.Event().wait()
            return
        if subject.kind in (SERVICE_INTENTIONS, *GATEWAY_ENTRIES):
            reader = self._context.replicas.callers.agent_at(call.peer.address)
            subject = subject._replace(reader=reader)
        if datacenter in {"", self._context.datacenter}:
            events = local_events(self._publisher, subject, token, index)
        else:
            subject = subject._replace(is_of_group=bool(self._context.groups.find(datacenter)))
            events = remote_events(partial(self._rpc, call), subject, token, datacenter)
        try:
            async with aclosing(events):
                async for event in events:
                    previous, index = index, _index_after(index, event)
                    steps = messages.encode_event(subject, event, previous, index)
                    first = reset if event.is_snapshot else []
                    yield first + await run_steps(steps, internal=True)  # noqa: ASYNC119 - the caller closes it
        except errors.AccessDeniedError as error:
            # After any other status, the client would keep serving its rows to the revoked token.
            if index:
                raise GrpcError(Status.ABORTED, str(error)) from error
            raise

    async def _transfer(self, call: GrpcCall, target: raft_pb2.TransferLeaderRequest) -> Message:
        request = TransferLeaderRequest(
            token=call.token, datacenter=self._context.datacenter, id=target.id
        )
        response = await self._rpc(call, methods.OPERATOR_TRANSFER_LEADER, request)
        return raft_pb2.TransferLeaderResponse(success=response.success)

    async def _authorizer(self, token: str) -> Authorizer:
        return self._routes.resolve_token(token) or await self._routes.resolve_token_later(token)

    async def _rpc(self, call: GrpcCall, method: Method, request: Any) -> Any:
        """Makes an RPC as if the peer had sent it, so that it counts towards the peer's limits."""
        parts = await self._dispatch(method.name, encode(request), call.peer)
        return await decode_response(method, b"".join(parts), request)


def _index_after(previous: int, event: Event) -> int:
    """Returns the client's next index. Only a higher one wakes its blocking queries and its proxies.

    A restore or new permissions change rows without raising their index. Both use up an index of Raft, so
    the index that is counted up here cannot belong to a later write.
    """
    if event.is_snapshot:
        return max(event.index, 1)
    return max(event.index, previous + bool(event.upserts or event.deletes))
