"""The limits for the number and the age of a gateway's connections, made small, in a real Envoy."""

import asyncio
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
)
from h2.connection import H2Connection
from hyperframe.frame import DataFrame, SettingsFrame

from proconsul.domain.mesh.config_entries.gateway_policy import GatewayPolicyConfigEntry
from proconsul.mesh.envoy import http, profile
from proconsul.mesh.envoy.edge import clients
from proconsul.mesh.envoy.edge.listeners import CLIENT_BUFFER_BYTES
from proconsul.mesh.envoy.resources import XdsResource, edit_configs
from proconsul.mesh.envoy_process import bootstrap
from tests.interop import envoy_support
from tests.interop.edge_router import EdgeRouter, edge_router
from tests.support.edge_routes import route, rule

pytestmark = [pytest.mark.peer, pytest.mark.nightly]
REQUEST = b"GET / HTTP/1.1\r\nHost: a\r\ndelay-body: %d\r\n\r\n"


async def test_a_flood_of_connections_spares_open_ones_and_the_admin_port(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bootstrap, "CONNECTIONS_MAX", 8)
    monkeypatch.setattr(
        envoy_support, "Bootstrap", partial(bootstrap.Bootstrap, heap_bytes_max=1 << 30)
    )
    async with edge_router(tmp_path) as edge, asyncio.timeout(60):
        await edge.configure(route("r", rule("/")))
        with ExitStack() as stack:
            flood = [await asyncio.open_connection("127.0.0.1", edge.port) for _ in range(9)]
            for _, writer in flood:
                stack.callback(writer.close)
            assert await flood[-1][0].read() == b""
            await edge.configure(route("r", rule("/", "b")))  # This asks the admin port.
            assert (await edge.call("/")).service == "b"


def limit_visitors(edge: EdgeRouter, protocol: str) -> None:
    """Gives the listener the buffers and the closing behaviour of an API gateway."""
    listener = Listener.FromString(edge.fixed[0].body)
    listener.per_connection_buffer_limit_bytes.value = CLIENT_BUFFER_BYTES
    for manager in edit_configs(listener.filter_chains[0].filters, HttpConnectionManager):
        manager.MergeFrom(profile.new_manager("http"))
        manager.stream_idle_timeout.FromSeconds(300)
        clients.set_edge_defaults(manager)
        if protocol == "http2":
            profile.linger(manager, protocol)
    edge.fixed[0] = XdsResource.of(listener.name, listener)


async def begin_upload(port: int, protocol: str, stack: ExitStack) -> Callable[[], object]:
    """Sends the head of a request. The result sends 16 kB of its body, regardless of flow control."""
    _, writer = await asyncio.open_connection("127.0.0.1", port)
    stack.callback(writer.transport.abort)
    chunk = bytes(16_000)
    if protocol == "http":
        writer.write(b"POST / HTTP/1.1\r\nHost: a\r\ncontent-length: 9000000\r\n\r\n")
    else:
        connection = H2Connection()
        connection.initiate_connection()
        head = {":method": "POST", ":scheme": "http", ":authority": "a", ":path": "/"}
        connection.send_headers(1, [*head.items(), ("content-length", "9000000")])
        writer.write(connection.data_to_send() + SettingsFrame(flags=["ACK"]).serialize())
        chunk = DataFrame(1, chunk).serialize()
    return lambda: None if writer.is_closing() else writer.write(chunk)


@pytest.mark.parametrize("protocol", ["http", "http2"])
async def test_stalled_uploads_neither_exhaust_the_memory_nor_keep_others_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, protocol: str
) -> None:
    """All requests are accepted before their bodies arrive, so refusing new ones would not help."""
    heap_mib = 150
    limited = partial(bootstrap.Bootstrap, heap_bytes_max=heap_mib << 20)
    monkeypatch.setattr(envoy_support, "Bootstrap", limited)
    async with edge_router(tmp_path) as edge, asyncio.timeout(90):
        limit_visitors(edge, protocol)
        await edge.configure(route("r", rule("/")))
        idle_kib = edge.envoy.resident_kib()
        with ExitStack() as stack:
            uploads = [await begin_upload(edge.port, protocol, stack) for _ in range(400)]
            await edge.envoy.shows("/stats?filter=rq_active", "edge.downstream_rq_active: 400")
            for _ in range(60):
                for send_chunk in uploads:
                    send_chunk()
                await asyncio.sleep(0.05)
                assert edge.envoy.resident_kib() - idle_kib < 1.5 * heap_mib * 1024
            await edge.envoy.shows("/stats?filter=overload", "reduce_timeouts.active: 0")
            assert (await edge.call("/")).status == 200


@pytest.mark.parametrize("is_api_gateway", [True, False])
async def test_only_an_api_gateway_ends_an_old_connection_and_announces_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_api_gateway: bool
) -> None:
    monkeypatch.setattr(clients, "CONNECTION_S_MAX", 3.0)
    monkeypatch.setattr(http, "GOAWAY_S", 0.1)
    async with edge_router(tmp_path) as edge:
        listener = Listener.FromString(edge.fixed[0].body)
        [chain] = listener.filter_chains
        for manager in edit_configs(chain.filters if is_api_gateway else (), HttpConnectionManager):
            clients.set_edge_defaults(manager)
        chain.CopyFrom(next(clients.client_chains(chain, GatewayPolicyConfigEntry(), ())))
        edge.fixed[0] = XdsResource.of(listener.name, listener)
        await edge.configure(route("r", rule("/")))
        reader, writer = await asyncio.open_connection("127.0.0.1", edge.port)
        with closing(writer):
            writer.write(REQUEST % 4)
            await reader.readuntil(b"}}")
            writer.write(REQUEST % 0)
            assert (b"connection: close" in await reader.readuntil(b"}}")) == is_api_gateway
