"""A made-up kind of proxy with every type of resource, over gRPC, by a client that acts as Envoy does."""

import asyncio
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import pytest

from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.errors import UnknownProxyError
from proconsul.mesh.envoy.resources import CLUSTER, ENDPOINT, LISTENER, ROUTE, SECRET, ResourceSet
from proconsul.mesh.xds import subscriptions
from tests.support.certs import TestAuthority
from tests.support.made_up_proxy import NAME, https_proxy
from tests.unit.mesh.xds.test_xds_server import request, serving

REFERS_TO = {CLUSTER: (ENDPOINT,), LISTENER: (SECRET, ROUTE)}
"""What Envoy asks for by name, when it has got something that refers to it."""
type Push = tuple[str, list[str], list[str]]
"""A type, names of new or changed resources, and names of removed ones."""


class Client:
    """Accepts everything, asks for what it refers to, and drops that with the last reference."""

    def __init__(self, call: Any) -> None:
        self._call = call
        self._requested: set[tuple[str, str]] = set()

    async def start(self) -> None:
        await self._call.write(request(CLUSTER, proxy_id="web"))
        await self._call.write(request(LISTENER))

    async def pushes(self, count: int) -> list[Push]:
        """Takes the next responses."""
        return [await self._next() for _ in range(count)]

    async def _next(self) -> Push:
        response = await self._call.read()
        kind = response.type_url
        gone = list(response.removed_resources)
        names = [resource.name for resource in response.resources]
        await self._call.write(request(kind, response_nonce=response.nonce))
        for referred in REFERS_TO.get(kind, ()):
            new = [name for name in names if (referred, name) not in self._requested]
            self._requested |= {(referred, name) for name in new}
            changes = {"resource_names_subscribe": new, "resource_names_unsubscribe": gone}
            if new or gone:
                await self._call.write(request(referred, **changes))
        return kind, names, gone


async def test_destinations_come_before_what_leads_there_and_go_after_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subscriptions, "ENTRANCE_WAIT_S_MAX", 60.0)  # on a busy machine, too
    files = TestAuthority(tmp_path).issue("web", ["web.example"])
    renewed = TestAuthority(tmp_path).issue("renewed", ["web.example"])
    targets: asyncio.Queue[ResourceSet] = asyncio.Queue()

    async def watch(
        proxy_id: str, _token: str, _domain: str, _node: str, _envoy: object
    ) -> AsyncGenerator[ResourceSet]:
        if not proxy_id:
            raise UnknownProxyError("no proxy has the empty id")
        while True:
            yield await targets.get()

    async with serving(watch) as (_, dial):
        client = Client(dial())
        await client.start()
        targets.put_nowait(https_proxy(("::1", 1), "a", ClusterEndpoint("::1", 2), files))
        assert await client.pushes(5) == [
            (CLUSTER, ["a"], []),
            (ENDPOINT, ["a"], []),
            (LISTENER, [NAME], []),
            (SECRET, [NAME], []),
            (ROUTE, [NAME], []),
        ]
        targets.put_nowait(https_proxy(("::1", 3), "b", ClusterEndpoint("::1", 4), renewed))
        assert await client.pushes(6) == [
            (CLUSTER, ["b"], []),
            (SECRET, [NAME], []),
            (ENDPOINT, ["b"], []),
            (LISTENER, [NAME], []),
            (ROUTE, [NAME], []),
            (CLUSTER, [], ["a"]),
        ]
        targets.put_nowait(ResourceSet())
        assert await client.pushes(2) == [(LISTENER, [], [NAME]), (CLUSTER, [], ["b"])]
