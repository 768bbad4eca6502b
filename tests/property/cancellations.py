"""Cancels the callers of all writes in a simulated federation, each time at a later `await` of the handler.

The real caller still gets the handler's result, so that a scenario continues and can check the effect.
"""

import asyncio
import copy
import types
from collections import Counter
from collections.abc import Coroutine, Generator
from contextvars import ContextVar
from typing import Any

import pytest

from proconsul.interfaces.http.api import HttpApi
from proconsul.net.http import Response
from proconsul.net.http.protocol import HttpConnection
from proconsul.rpc.serve import LocalCalls

type Work = Coroutine[Any, Any, Any]
_VARIANTS = "op", "operation", "dry_run", "undo", "withdraw"
"""Requests that differ in one of these fields take different paths through their handler."""
_call: ContextVar[tuple[asyncio.Task[Any], asyncio.Future[Any]]] = ContextVar("call")
"""The task that stands for the caller, and the outcome of its handler."""


class Canceller:
    """Observes RPCs by the name of their method, and the agent's own writes by their route."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.cancelled = Counter[tuple[Any, ...]]()
        """For each variant of a write, at how many of its first awaits a successful call was cancelled."""
        self.succeeded: set[str] = set()
        self.interrupted: list[str] = []
        self._observe_rpcs(patch)
        self._observe_http(patch)

    def _observe_rpcs(self, patch: pytest.MonkeyPatch) -> None:
        serve = LocalCalls.serve
        handle = LocalCalls.handle

        def observed(endpoint: Any, request: Any) -> Any:
            variant = endpoint.method.name, *(getattr(request, name, "") for name in _VARIANTS)
            wrapped = copy.copy(endpoint)
            wrapped.handler = lambda *args: self._handle(variant, endpoint.handler(*args))
            return wrapped

        def observed_serve(local: LocalCalls, endpoint: Any, request: Any, source: Any) -> Work:
            if endpoint.method.is_read:
                return serve(local, endpoint, request, source)
            return _as_caller(serve(local, observed(endpoint, request), request, source))

        def observed_handle(local: LocalCalls, endpoint: Any, request: Any, call: Any) -> Work:
            """The requests of branches do not pass `serve`."""
            if endpoint.method.is_read or not call.branch:
                return handle(local, endpoint, request, call)
            return _as_caller(handle(local, observed(endpoint, request), request, call))

        patch.setattr(LocalCalls, "serve", observed_serve)
        patch.setattr(LocalCalls, "handle", observed_handle)

    def _observe_http(self, patch: pytest.MonkeyPatch) -> None:
        send = HttpConnection._finish
        handle = HttpApi._finish_later

        def observed_send(connection: HttpConnection, result: Any, request: Any) -> Work:
            is_observed = request.method == "PUT" and not isinstance(result, Response)
            return send(connection, _as_caller(result) if is_observed else result, request)

        def observed_handle(api: HttpApi, result: Any, request: Any, route: Any, at: float) -> Work:
            work = handle(api, result, request, route, at)
            is_local = request.method == "PUT" and route.pattern.startswith("/v1/agent/")
            return self._handle((route.pattern,), work) if is_local else work

        patch.setattr(HttpConnection, "_finish", observed_send)
        patch.setattr(HttpApi, "_finish_later", observed_handle)

    async def _handle(self, variant: tuple[Any, ...], handler: Work) -> Any:
        caller, outcome = _call.get()
        point = self.cancelled[variant]
        try:
            result = await _cancelling(handler, caller, point)
        except asyncio.CancelledError:
            # This handler ends with its commit, so the scenario checks its effect instead.
            if variant[0] == "KVS.Apply":
                self.cancelled[variant] = point + 1
                outcome.set_result(True)
                raise
            self.interrupted.append(f"{variant[0]} at await {point}")
            outcome.set_result(TimeoutError("the write was interrupted"))
            raise
        except Exception as error:
            outcome.set_result(error)
            raise
        outcome.set_result(result)
        if not (isinstance(result, Response) and result.status != 200):
            self.succeeded.add(variant[0])
            if caller.cancelling():
                self.cancelled[variant] = max(self.cancelled[variant], point + 1)
        return result


async def _as_caller(dispatch: Work) -> Any:
    """Runs `dispatch` in a task. If that is cancelled, returns or raises what the handler does."""
    outcome = asyncio.Future[Any]()

    async def call() -> Any:
        _call.set((caller, outcome))
        return await dispatch

    caller = asyncio.ensure_future(call())
    await asyncio.wait([caller])
    if not caller.cancelled():
        return caller.result()
    if isinstance(result := await asyncio.shield(outcome), Exception):
        raise result
    return result


@types.coroutine
def _cancelling(handler: Work, caller: asyncio.Task[Any], point: int) -> Generator[Any, None, Any]:
    """Runs `handler`, and cancels `caller` when it suspends after `point` earlier suspensions."""
    error: BaseException | None = None
    while True:
        try:
            awaited = handler.send(None) if error is None else handler.throw(error)
        except StopIteration as done:
            return done.value
        if point == 0:
            caller.cancel()
        point -= 1
        try:
            error = yield awaited
        except BaseException as thrown:  # noqa: BLE001 - it is thrown into the handler
            error = thrown
