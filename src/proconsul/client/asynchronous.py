"""The client for asyncio. It has the methods of `Client`, and all of them can be cancelled."""

import asyncio
from collections.abc import AsyncGenerator, Mapping
from contextlib import AbstractAsyncContextManager, aclosing, suppress
from inspect import iscoroutinefunction
from time import monotonic  # for locks: the time of uvloop stands still while a task blocks it
from typing import IO, Any, Self, Unpack

from proconsul.client.api import ApiGroups
from proconsul.client.call import ApiCall, ApiResponse
from proconsul.client.errors import ClientClosedError, NoResponseError
from proconsul.client.recipes.asynchronous import changes, holding, now, registered
from proconsul.client.recipes.lock import Contender, HeldLock, LockOptions
from proconsul.client.recipes.lock_layouts import MutexLayout, layout_below
from proconsul.client.recipes.registration import Registrant, RegistrationOptions
from proconsul.client.recipes.watch import ErrorHandler, Watcher
from proconsul.client.settings import (
    ConnectionSettings,
    Overrides,
    RequestSettings,
    resolve_settings,
)
from proconsul.client.transport.asynchronous import AsyncTransport
from proconsul.client.transport.messages import PreparedCall


class AsyncClient(ApiGroups["AsyncClient"]):
    """A client for an agent of proconsul or Consul. Tasks may share it. Its methods raise `ApiError`.

    `address` is "host:port", or a URL with the scheme http, https or unix. Settings that are not given
    come from Consul's environment variables, unless `address` is a complete `ConnectionSettings`.
    """

    def __init__(
        self, address: str | ConnectionSettings | None = None, **overrides: Unpack[Overrides]
    ) -> None:
        self.settings = resolve_settings(address, overrides)
        self._transport = AsyncTransport()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Closes the connections. Calls in flight raise `ClientClosedError`, and watches end."""
        self._transport.pool.close()
        await asyncio.sleep(0)  # asyncio closes sockets in its next iteration

    def using(self, **changes: Unpack[RequestSettings]) -> Self:
        """Returns a client that shares our connections, but has another token or datacenter, for example."""
        client = type(self)(self.settings.for_requests(changes))
        client._transport = self._transport  # noqa: SLF001 - it is of the same class
        return client

    async def execute[T](self, call: ApiCall[T]) -> T:
        """Sends a call, and returns its result."""
        return (await self.send(call)).result()

    async def send[T](self, call: ApiCall[T], *, into: IO[bytes] | None = None) -> ApiResponse[T]:
        """Sends a call, and returns the response with its index and headers. `into` takes a large body."""
        async with aclosing(self._transport.exchange(PreparedCall(call, self.settings))) as parts:
            response: ApiResponse[T] = await anext(parts)
            if into is None:
                response.body = b"".join([chunk async for chunk in parts])
            else:
                async for chunk in parts:
                    into.write(chunk)
        return response

    async def lines(self, call: ApiCall[Any]) -> AsyncGenerator[str]:
        """Yields the lines of an endless response as they arrive, until the connection ends."""
        request = PreparedCall(call, self.settings, is_endless=True)
        async with aclosing(self._transport.exchange(request)) as parts:
            await anext(parts)
            rest = b""
            with suppress(NoResponseError, ClientClosedError):
                async for chunk in parts:
                    *lines, rest = (rest + chunk).split(b"\n")
                    for line in lines:
                        yield line.decode(errors="replace")  # noqa: ASYNC119 - closing never waits
            if rest:
                yield rest.decode(errors="replace")  # noqa: ASYNC119 - closing never waits

    def watch[T](
        self, call: ApiCall[T], *, on_error: ErrorHandler | None = None
    ) -> AsyncGenerator[T]:
        """Yields the result of a read such as `calls.kv.get("a")`, and then each result that differs.

        Outages are logged and retried with backoff. Permanent errors, such as a denial, are raised.
        With `on_error`, that function gets every error instead, and the watch continues unless it raises.
        """
        _refuse_async_callbacks({"on_error": on_error})
        return changes(self, Watcher(call, now, on_error))

    def lock(
        self,
        prefix: str,
        *,
        limit: int = 1,
        value: bytes | str = b"",
        **options: Unpack[LockOptions],
    ) -> AbstractAsyncContextManager[HeldLock]:
        """Holds the lock of `consul lock -n=limit prefix` during a block. Raises `LockTimeoutError`.

        If the lock is lost, the block is cancelled and raises `LockLostError`.
        """
        _refuse_async_callbacks(options)
        return holding(self, Contender(layout_below(prefix, limit, value), monotonic, **options))

    def leadership(
        self, key: str, candidate: str, **options: Unpack[LockOptions]
    ) -> AbstractAsyncContextManager[HeldLock]:
        """Waits until `candidate` is elected, and resigns after the block. `kv.leader` names the leader.

        If the leadership is lost, the block is cancelled and raises `LockLostError`.
        """
        _refuse_async_callbacks(options)
        return holding(self, Contender(MutexLayout(key, candidate), monotonic, **options))

    def registration(
        self, name: str, **options: Unpack[RegistrationOptions]
    ) -> AbstractAsyncContextManager[str]:
        """Registers a service during a block, which gets its ID, and keeps a TTL check of it alive."""
        _refuse_async_callbacks(options)
        return registered(self, Registrant(name, self.settings.address, **options))


def _refuse_async_callbacks(options: Mapping[str, object]) -> None:
    for name, value in options.items():
        if iscoroutinefunction(value):
            raise TypeError(f"{name} is never awaited: define it without `async`")
