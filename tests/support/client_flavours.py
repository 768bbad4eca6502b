"""Lets one synchronous test drive both `Client` and `AsyncClient`."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from inspect import isasyncgen, iscoroutinefunction
from typing import Any

from anyio.from_thread import BlockingPortal, start_blocking_portal

from proconsul.client import AsyncClient, Client
from proconsul.client.api import ApiGroups

FLAVOURS = ("sync", "async")


class Blocking(ApiGroups[Client]):
    """An `AsyncClient` on the loop of another thread."""

    def __init__(self, client: AsyncClient, portal: BlockingPortal) -> None:
        self._client = client
        self._portal = portal

    def using(self, **changes: Any) -> Blocking:
        return Blocking(self._client.using(**changes), self._portal)

    def close(self) -> None:
        self._portal.call(self._client.aclose)

    def __getattr__(self, name: str) -> Any:
        return partial(self._call, getattr(self._client, name))

    def _call(self, method: Any, /, *args: Any, **options: Any) -> Any:
        if iscoroutinefunction(method):
            return self._portal.call(partial(method, *args, **options))
        if isasyncgen(result := method(*args, **options)):
            return self._iterate(result)
        return self._portal.wrap_async_context_manager(result)

    def _iterate(self, generator: Any) -> Iterator[Any]:
        async def advance() -> Any:
            return await anext(generator, self)

        while (item := self._portal.call(advance)) is not self:
            yield item


def open_client(
    flavour: str, address: str | None, **settings: Any
) -> AbstractContextManager[Client]:
    return Client(address, **settings) if flavour == "sync" else _blocking(address, **settings)


@contextmanager
def _blocking(address: str | None, **settings: Any) -> Iterator[Any]:
    with start_blocking_portal() as portal:
        client = Blocking(AsyncClient(address, **settings), portal)
        try:
            yield client
        finally:
            client.close()
