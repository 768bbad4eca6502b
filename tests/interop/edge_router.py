"""A real Envoy with the routes and policies of an API gateway, in front of plain HTTP servers.

It has no agent and no sidecars, so that a test can try many configurations in a second.
"""

import asyncio
import contextlib
import json
import math
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

from envoy.config.route.v3.route_pb2 import RouteConfiguration
from envoy.extensions.filters.http.router.v3.router_pb2 import Router
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
)

from proconsul.dev.ports import free_port
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.clusters import new_cluster, with_endpoints
from proconsul.mesh.envoy.edge.policies import add_policies, policy_filters
from proconsul.mesh.envoy.edge.routes import virtual_hosts
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, Priority
from proconsul.mesh.envoy.listeners import Bind, network_filter, new_listener
from proconsul.mesh.envoy.resources import FROM_AGENT, ResourceSet, XdsResource, pack
from tests.interop.envoy_support import EnvoyProcess, HandSource, control_plane, running_envoy
from tests.support.control_plane import ControlPlane
from tests.support.edge_routes import SERVICES, Json, bind
from tests.support.waiting import until


@dataclass
class RoutedCall:
    """A response, and the request as a backend has seen it."""

    status: int
    response_headers: dict[str, str]
    service: str = ""
    target: str = ""
    headers: dict[str, str] = field(default_factory=dict)


class EdgeRouter:
    """Calls from one address use one connection, which must survive every change."""

    def __init__(self, source: HandSource, plane: ControlPlane, envoy: EnvoyProcess) -> None:
        self._source = source
        self._plane = plane
        self.envoy = envoy
        self._assembly = Assembly()
        self._version = 0
        self.port = free_port()
        self.fixed = [_listener(self.port)]
        self.connections: dict[str, HTTPConnection] = {}
        self.received: list[str] = []
        """The targets of all requests that have reached a backend."""

    async def configure(self, *entries: Json, may_reject: bool = False) -> tuple[str, ...]:
        """Replaces all entries, and waits until Envoy uses them. Returns the builder's problems."""
        listeners, inputs = bind(*entries)
        hosts = virtual_hosts(self._assembly, "routes", listeners, inputs)
        add_policies(self._assembly, listeners, inputs)
        resources = [*self.fixed, *self._assembly.resources]
        problems = self._assembly.finish().problems

        async def has_marker() -> bool:
            response = await self.call("/", {"host": f"v{self._version}"})
            assert response.status == 418 or may_reject or not self._plane.shared.refusals
            return response.status == 418

        # The fallbacks of filters follow the routes, so only a second version proves their arrival.
        for _ in range(2):
            self._version += 1
            routes = RouteConfiguration(name="routes", virtual_hosts=hosts)
            routes.virtual_hosts.add(name="marker", domains=[f"v{self._version}"]).routes.add(
                match={"prefix": "/"}, direct_response={"status": 418}
            )
            self._source.set("edge", ResourceSet.of([*resources, XdsResource.of("routes", routes)]))
            await self.envoy.ready()
            await until(has_marker, timeout_s=math.inf, interval_s=0.01)
        assert may_reject or not self._plane.shared.refusals
        return problems

    async def call(
        self,
        target: str,
        headers: Mapping[str, str] | None = None,
        method: str = "GET",
        client: str = "127.0.0.1",
    ) -> RoutedCall:
        def exchange() -> RoutedCall:
            if client not in self.connections:
                self.connections[client] = HTTPConnection("127.0.0.1", self.port, 60, (client, 0))
            connection = self.connections[client]
            connection.request(method, target, headers=headers or {})
            response = connection.getresponse()
            body = response.read()
            assert not response.will_close
            seen = json.loads(body) if body.startswith(b"{") else {}
            return RoutedCall(response.status, dict(response.getheaders()), **seen)

        return await asyncio.to_thread(exchange)

    async def serve(
        self, service: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Describes each request in its response. Headers choose the status, and delays in seconds."""
        with contextlib.suppress(OSError, asyncio.IncompleteReadError), contextlib.closing(writer):
            while True:
                first, *lines = (await reader.readuntil(b"\r\n\r\n"))[:-4].decode().splitlines()
                headers: dict[str, str] = {}
                for name, _, value in (line.partition(": ") for line in lines):
                    headers[name] = f"{headers[name]},{value}" if name in headers else value
                await reader.readexactly(int(headers.get("content-length", 0)))
                target = first.split()[1]
                self.received.append(target)
                body = json.dumps({"service": service, "target": target, "headers": headers})
                head = f"HTTP/1.1 {headers.get('status', 200)} X\r\nx-internal: 1\r\n"
                await asyncio.sleep(float(headers.get("delay-head", 0)))
                writer.write(f"{head}content-length: {len(body)}\r\n\r\n".encode())
                await asyncio.sleep(float(headers.get("delay-body", 0)))
                writer.write(body.encode())


def _listener(port: int) -> XdsResource:
    manager = HttpConnectionManager(
        stat_prefix="edge",
        rds={"route_config_name": "routes", "config_source": FROM_AGENT},
        use_remote_address={"value": True},
        http_filters=policy_filters(),
    )
    manager.http_filters.add(name="router", typed_config=pack(Router()))
    listener = new_listener(Bind("http", "127.0.0.1", port), "OUTBOUND")
    listener.filter_chains.add(filters=[network_filter("http_connection_manager", manager)])
    return XdsResource.of(listener.name, listener)


@contextlib.asynccontextmanager
async def edge_router(folder: Path) -> AsyncIterator[EdgeRouter]:
    source = HandSource()
    async with contextlib.AsyncExitStack() as stack:
        plane = await control_plane(source)
        stack.push_async_callback(plane.stop)
        envoy = await stack.enter_async_context(running_envoy("edge", plane.ports[0], folder))
        router = EdgeRouter(source, plane, envoy)
        for service in SERVICES:
            server = await asyncio.start_server(partial(router.serve, service), "127.0.0.1")
            stack.callback(server.close)
            endpoint = ClusterEndpoint(*server.sockets[0].getsockname())
            cluster = new_cluster(f"{service}.default.dc1.internal.test.consul", 30.0)
            router.fixed += with_endpoints(cluster, (Priority((endpoint,)),))
        try:
            yield router
        finally:
            for connection in router.connections.values():
                connection.close()
