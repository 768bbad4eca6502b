"""The synchronous client. Commands use it, so it imports everything that is optional on first use."""

import time
from collections.abc import Generator
from contextlib import AbstractContextManager, closing, suppress
from typing import IO, Any, Self, Unpack

from proconsul.client.api import ApiGroups
from proconsul.client.call import ApiCall, ApiResponse
from proconsul.client.errors import ClientClosedError, NoResponseError
from proconsul.client.settings import (
    ConnectionSettings,
    Overrides,
    RequestSettings,
    resolve_settings,
)
from proconsul.client.transport.messages import PreparedCall
from proconsul.client.transport.sync import SyncTransport
lazy from proconsul.client.recipes.lock import Contender, HeldLock, LockOptions
lazy from proconsul.client.recipes.lock_layouts import MutexLayout, layout_below
lazy from proconsul.client.recipes.registration import Registrant, RegistrationOptions
lazy from proconsul.client.recipes.sync import changes, holding, registered
lazy from proconsul.client.recipes.watch import ErrorHandler, Watcher


class Client(ApiGroups["Client"]):
    """A client for an agent of proconsul or Consul. Threads may share it. Its methods raise `ApiError`.

    `address` is "host:port", or a URL with the scheme http, https or unix. Settings that are not given
    come from Consul's environment variables, unless `address` is a complete `ConnectionSettings`.
    """

    def __init__(
        self, address: str | ConnectionSettings | None = None, **overrides: Unpack[Overrides]
    ) -> None:
        self.settings = resolve_settings(address, overrides)
        self._transport = SyncTransport(keep_alive=self.settings.keep_alive)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections. Calls in flight raise `ClientClosedError`, and watches end."""
        self._transport.pool.close()

    def using(self, **changes: Unpack[RequestSettings]) -> Self:
        """Returns a client that shares our connections, but has another token or datacenter, for example."""
        client = type(self)(self.settings.for_requests(changes))
        client._transport = self._transport  # noqa: SLF001 - it is of the same class
        return client

    def execute[T](self, call: ApiCall[T]) -> T:
        """Sends a call, and returns its result."""
        return self.send(call).result()

    def send[T](self, call: ApiCall[T], *, into: IO[bytes] | None = None) -> ApiResponse[T]:
        """Sends a call, and returns the response with its index and headers. `into` takes a large body."""
        with closing(self._transport.exchange(PreparedCall(call, self.settings))) as parts:
            response: ApiResponse[T] = next(parts)
            if into is None:
                response.body = b"".join(parts)
            else:
                for chunk in parts:
                    into.write(chunk)
        return response

    def lines(self, call: ApiCall[Any]) -> Generator[str]:
        """Yields the lines of an endless response as they arrive, until the connection ends."""
        request = PreparedCall(call, self.settings, is_endless=True)
        with closing(self._transport.exchange(request)) as parts:
            next(parts)
            rest = b""
            with suppress(NoResponseError, ClientClosedError):
                for chunk in parts:
                    *lines, rest = (rest + chunk).split(b"\n")
                    for line in lines:
                        yield line.decode(errors="replace")
            if rest:
                yield rest.decode(errors="replace")

    def watch[T](self, call: ApiCall[T], *, on_error: ErrorHandler | None = None) -> Generator[T]:
        """Yields the result of a read such as `calls.kv.get("a")`, and then each result that differs.

        Outages are logged and retried with backoff. Permanent errors, such as a denial, are raised.
        With `on_error`, that function gets every error instead, and the watch continues unless it raises.
        """
        return changes(self, Watcher(call, time.monotonic, on_error))

    def lock(
        self,
        prefix: str,
        *,
        limit: int = 1,
        value: bytes | str = b"",
        **options: Unpack[LockOptions],
    ) -> AbstractContextManager[HeldLock]:
        """Holds the lock of `consul lock -n=limit prefix` during a block. Raises `LockTimeoutError`.

        If the lock is lost, its event `lost` is set, and the end of the block raises `LockLostError`.
        """
        return holding(
            self, Contender(layout_below(prefix, limit, value), time.monotonic, **options)
        )

    def leadership(
        self, key: str, candidate: str, **options: Unpack[LockOptions]
    ) -> AbstractContextManager[HeldLock]:
        """Waits until `candidate` is elected, and resigns after the block. `kv.leader` names the leader.

        If the leadership is lost, its event `lost` is set, and the end of the block raises `LockLostError`.
        """
        return holding(self, Contender(MutexLayout(key, candidate), time.monotonic, **options))

    def registration(
        self, name: str, **options: Unpack[RegistrationOptions]
    ) -> AbstractContextManager[str]:
        """Registers a service during a block, which gets its ID, and keeps a TTL check of it alive."""
        return registered(self, Registrant(name, self.settings.address, **options))
