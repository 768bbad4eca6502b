"""Holds back writes to the data that the primary owns, while it hands its role over."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from proconsul.domain.errors import DomainError
from proconsul.domain.federation.promotion import HANDOVER, Handover
from proconsul.rpc.blocking import next_change
from proconsul.rpc.gate import enforce
from proconsul.rpc.methods.streams import SHARED_WRITE
from proconsul.rpc.policy import CallSender, CallStage, ServerCondition, Wait
from proconsul.rpc.table import Call, Endpoint, Routing
lazy from proconsul.server.context import ServerContext


def open_handover(context: ServerContext) -> Handover | None:
    """Returns the handover in progress. A later epoch ends it, whichever datacenter won."""
    epoch = context.membership.refresh().roles.latest.epoch
    handover = context.store.metadata.find(HANDOVER)
    is_open = handover and not handover.error and handover.epoch > epoch
    return handover if is_open and context.config.identity.is_primary else None


class WriteFence:
    """Counts the shared writes in flight on the leader, so that a handover can wait for them."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._in_flight: set[asyncio.Event] = set()
        self._pause = asyncio.Lock()

    @asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Surrounds a short change of the leader's own, during which no shared write is in flight.

        Raises `TimeoutError` if earlier writes last longer than `rpc_hold_timeout`.
        """
        async with self._pause:
            async with asyncio.timeout(self._context.config.performance.rpc_hold_timeout_s):
                await self.drain()
            yield

    @asynccontextmanager
    async def admit(self) -> AsyncIterator[None]:
        """Surrounds a write. Check the datacenter's role inside, since it may change during the wait.

        Raises `DomainError` if a handover lasts longer than `rpc_hold_timeout`.
        """
        context = self._context
        clock = asyncio.get_running_loop().time
        deadline = clock() + context.config.performance.rpc_hold_timeout_s
        while (wait := self._decide()) or self._pause.locked():
            if not wait:
                async with self._pause:
                    if not self._decide():
                        break
                continue
            if wait.timeout_error and clock() >= deadline:
                raise wait.timeout_error
            await next_change((context.store.metadata.get(HANDOVER).watch,), deadline - clock())
        self._in_flight.add(ended := asyncio.Event())
        try:
            yield
        finally:
            self._in_flight.remove(ended)
            ended.set()

    def _decide(self) -> Wait | None:
        """Asks the policy here, because no handover may begin between its decision and the count."""
        handover = open_handover(self._context)
        state = ServerCondition(next_primary=handover.target if handover else "")
        return enforce(SHARED_WRITE, CallSender(is_this_process=True), state, CallStage.SHARE)

    async def drain(self) -> None:
        """Returns once all writes that were admitted before the call are applied, or have failed."""
        for ended in list(self._in_flight):
            await ended.wait()
        await self._context.barrier()  # a cancelled request may have left its command in the log

    def guard(self, endpoint: Endpoint) -> Endpoint:
        """Makes an endpoint obey the fence, if its method is fenced."""
        method = endpoint.method
        handler = endpoint.handler

        async def guarded(request: Any, call: Call) -> Any:
            if method.is_local(request):
                return await handler(request, call)
            async with self.admit():
                if not self._has_moved(endpoint, request):
                    return await handler(request, call)
            if call.branch:  # the new primary would take the request for ours
                raise DomainError("nothing was written, because the primary has changed: try again")
            return await self._context.call(method, request)

        if method.is_fenced:
            endpoint.handler = guarded
        return endpoint

    def _has_moved(self, endpoint: Endpoint, request: Any) -> bool:
        """Returns True if the request was routed here as to the primary, which this no longer is."""
        if self._context.config.identity.is_primary:
            return False
        routed = endpoint.prepare(request) if endpoint.prepare else request
        is_elsewhere = routed.datacenter not in ("", self._context.datacenter)
        return is_elsewhere or endpoint.method.route is Routing.PRIMARY
