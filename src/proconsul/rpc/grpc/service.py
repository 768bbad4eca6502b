"""The interface of all gRPC services: a service is a list of methods, and a router serves them on a port.

A handler finds the token in `GrpcCall.token`, and checks permissions itself. It is cancelled when the caller
goes away, and fails by raising a `ProconsulError`. The router applies the port's rate limit and audit log.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from google.protobuf.message import Message

from proconsul.domain.errors import RetryElsewhereError
from proconsul.proto import parse
from proconsul.rpc.grpc.call import GrpcCall, GrpcError, Status
from proconsul.runtime.clients import BusyError
from proconsul.util.errors import ProconsulError, WireError


@dataclass(frozen=True, slots=True)
class GrpcMethod:
    """A bidirectional method, whose handler uses `receive` and `send`. The other kinds are built on it."""

    path: str
    handle: Callable[[GrpcCall], Awaitable[None]]
    wraps_rpc: bool = False
    """True if the handler only makes an RPC, which is counted and audited in its place."""


def unary[R: Message](
    path: str,
    request_type: type[R],
    respond: Callable[[GrpcCall, R], Awaitable[Message]],
    *,
    wraps_rpc: bool = False,
) -> GrpcMethod:
    """Returns a method with one request and one response."""

    async def handle(call: GrpcCall) -> None:
        response = await respond(call, parse(request_type, await call.request()))
        await call.send(response.SerializeToString())

    return GrpcMethod(path, handle, wraps_rpc)


def server_streaming[R: Message](
    path: str,
    request_type: type[R],
    respond: Callable[[GrpcCall, R], AsyncGenerator[Sequence[bytes]]],
) -> GrpcMethod:
    """Returns a method with one request. `respond` yields batches of encoded responses."""

    async def handle(call: GrpcCall) -> None:
        async with aclosing(respond(call, parse(request_type, await call.request()))) as batches:
            async for batch in batches:
                await call.send(*batch)
                del batch  # it may have megabytes, and the next one may never come

    return GrpcMethod(path, handle)


class GrpcRouter:
    """The methods of one port."""

    def __init__(
        self,
        methods: Iterable[GrpcMethod],
        missing: Mapping[str, str],
        admit: Callable[[GrpcCall], None] = lambda _: None,
        audit: Callable[[GrpcCall, ProconsulError], None] = lambda *_: None,
    ) -> None:
        """`missing` explains the methods that we lack, by the first matching prefix of their path.

        `admit` runs before a request is read, and raises to refuse it. `audit` gets the errors of handlers.
        """
        self._methods = {method.path: method for method in methods}
        self._missing = missing
        self._admit = admit
        self._audit = audit

    async def handle(self, call: GrpcCall) -> None:
        """Serves one call. Raises `GrpcError`, or another `ProconsulError` for the status `UNKNOWN`."""
        if (method := self._methods.get(call.path)) is None:
            reasons = (why for prefix, why in self._missing.items() if call.path.startswith(prefix))
            message = next(reasons, "proconsul does not implement {path}")
            raise GrpcError(Status.UNIMPLEMENTED, message.replace("{path}", call.path))
        try:
            await (method.handle(call) if method.wraps_rpc else self._guard(method, call))
        except (BusyError, RetryElsewhereError) as error:
            raise GrpcError(Status.RESOURCE_EXHAUSTED, str(error)) from error
        except WireError as error:
            raise GrpcError(Status.INVALID_ARGUMENT, str(error)) from error

    async def _guard(self, method: GrpcMethod, call: GrpcCall) -> None:
        self._admit(call)
        try:
            await method.handle(call)
        except ProconsulError as error:
            self._audit(call, error)
            raise
