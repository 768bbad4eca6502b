"""Changes at an API gateway cost no call, on old connections or new ones.

Clients speak HTTP/1, HTTP/2, gRPC, WebSockets and TCP over TLS, and never retry.

See docs/design/envoy.md, docs/design/calls.md.
"""

import asyncio
import ssl
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import partial
from pathlib import Path

import pytest

from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import Worlds
from tests.e2e.calls import wire
from tests.e2e.calls.clients import HOST, Client, Exchange
from tests.e2e.calls.config_changes import PREPARATIONS
from tests.e2e.calls.edge_changes import EDGE_BASELINE, EDGE_CHANGES, PORTS
from tests.e2e.edge_site import EdgeSite, running_edge
from tests.e2e.mesh_cases import has_endpoints

pytestmark = [pytest.mark.peer, pytest.mark.nightly]
PROTOCOLS = {"db": "tcp", "api": "http", "canary": "http", "rpc": "grpc"}
REQUEST = wire.message(1, 0, "fast")


class TlsClient(Client):
    def __init__(self, edge: EdgeSite, service: str, alpn: str | None = None) -> None:
        super().__init__("", PORTS[service], asyncio.create_task)
        self._address = edge.address
        self._alpn = alpn
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.load_verify_locations(edge.authority.ca_file)
        self._context.set_alpn_protocols([alpn] if alpn else [])

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        assert not self._writers, "the gateway has ended the first connection"
        reader, writer = await asyncio.open_connection(
            self._address, self._port, ssl=self._context, server_hostname=HOST
        )
        self._writers.append(writer)
        assert writer.get_extra_info("ssl_object").selected_alpn_protocol() == self._alpn
        return reader, writer


@pytest.fixture(scope="module")
def edge(worlds: Worlds, tmp_path_factory: pytest.TempPathFactory) -> Iterator[EdgeSite]:
    folder = tmp_path_factory.mktemp("edge")
    with running_edge(worlds, folder) as edge:
        ports = {name: edge.mesh.port() for name in PROTOCOLS}
        local = edge.mesh.world.network.ports(edge.host).envoy_admin[0]
        argv = [sys.executable, "-m", "tests.e2e.calls.application", "v1", str(folder / "ledger")]
        argv += (f"{name}:{PROTOCOLS[name]}:{port}:{local}" for name, port in ports.items())
        edge.mesh.world.run(edge.host, "all", argv, {"PYTHONPATH": str(Path(__file__).parents[2])})
        for name, port in ports.items():
            edge.backend(name, PROTOCOLS[name], Port=port)
        edge.certificate("first", HOST)
        edge.certificate("second", HOST)
        edge.file_certificate("files", HOST)
        kind, name, provider = PREPARATIONS["service-intentions"][0]
        for key, fields in {(kind, name): provider, **EDGE_BASELINE}.items():
            edge.configure(*key, **fields)
        until(lambda: edge.mesh.primary.get("/v1/health/state/critical"), accept=equals([]))
        until(
            lambda: len(edge.mesh.primary.get("/v1/health/connect/canary", passing=1)),
            accept=equals(1),
        )
        for name in PORTS:
            has_endpoints(edge.admin, name, 1)
        yield edge


@asynccontextmanager
async def connections(edge: EdgeSite) -> AsyncIterator[list[Exchange]]:
    """Opens a connection for each protocol. The first is for TCP."""
    async with AsyncExitStack() as stack:

        def client(service: str, alpn: str | None = None) -> TlsClient:
            return stack.enter_context(closing(TlsClient(edge, service, alpn)))

        yield [
            await stack.enter_async_context(client("db").tcp()),
            await stack.enter_async_context(client("api").websocket()),
            await stack.enter_async_context(client("rpc").websocket()),
            await stack.enter_async_context(client("rpc", "h2").grpc_stream()),
            partial(client("api", "http/1.1").http1, "fast"),
            partial(client("rpc", "h2").http2, "fast"),
            partial(client("rpc", "h2").grpc, "fast"),
        ]


async def call_all(exchanges: list[Exchange]) -> None:
    for exchange in exchanges:
        assert await exchange(REQUEST) == wire.message(1, "v1")


def changes(edge: EdgeSite) -> Iterator[Callable[[], object]]:
    """Yields the changes of each kind, and then its return to the baseline."""
    yield partial(edge.certificate, "first", HOST)
    yield partial(edge.certificate, "first", HOST, "more.example")
    for kind, of_kind in EDGE_CHANGES.items():
        for change in of_kind:
            for name in change.names:
                yield partial(edge.configure, kind, name, **change.fields)
        for name in sorted({name for change in of_kind for name in change.names}):
            if fields := EDGE_BASELINE.get((kind, name)):
                yield partial(edge.configure, kind, name, **fields)
            else:
                yield partial(edge.delete, kind, name)
    yield partial(edge.delete, "inline-certificate", "second")


async def test_no_change_costs_a_call_and_a_removed_tcp_route_cuts_only_its_own(
    edge: EdgeSite,
) -> None:
    async def apply_changes() -> None:
        for change in changes(edge):
            await asyncio.to_thread(change)
            await asyncio.sleep(0.5)

    async with connections(edge) as old:
        changing = asyncio.create_task(apply_changes())
        while not changing.done():
            await call_all(old)
            async with connections(edge) as new:
                await call_all(new)
        await changing
        assert set(edge.admin.stats("update_rejected").values()) == {0}

        # This takes a whole drain time, in which the changes above would have closed the others.
        edge.delete("tcp-route", "db")
        with pytest.raises(wire.BROKEN):
            await call_until_cut(old[0])
        await call_all(old[1:])


async def call_until_cut(exchange: Exchange) -> None:
    for _ in range(300):
        await exchange(REQUEST)
        await asyncio.sleep(0.2)
