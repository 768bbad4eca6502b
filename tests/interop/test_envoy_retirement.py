"""Retired filter chains in a real Envoy (docs/design/envoy.md)."""

import asyncio
import itertools
import random
import re
import ssl
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev.ports import free_port
from proconsul.mesh.envoy import clusters, listeners, relays
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.leases import holding, set_leases
from proconsul.mesh.envoy.resources import ResourceSet, XdsResource
from proconsul.mesh.xds.chain_matcher import select_by_name
from tests.interop.envoy_support import (
    Client,
    HandSource,
    control_plane,
    running_envoy,
)

pytestmark = [pytest.mark.peer, pytest.mark.ci]
HOSTS = ("127.0.0.1", "127.0.0.2", "127.1.0.1")
NETWORKS = [
    [{"address_prefix": "127.0.0.0", "prefix_len": {"value": 24}}],
    [{"address_prefix": "127.0.0.2", "prefix_len": {"value": 32}}],
]


def hello(name: str, protocol: str) -> bytes:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    outgoing = ssl.MemoryBIO()
    context.check_hostname = False
    context.set_alpn_protocols(["unknown", protocol])
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname=name or None).do_handshake()
    return outgoing.read()


def generated_listener(seed: int, port: int, *, has_matcher: bool) -> XdsResource:
    """Returns a listener whose chains respond with their names."""
    choices: dict[str, list[Any]] = {
        "destination_port": [{"value": port if seed % 4 == 0 else 1}],
        "prefix_ranges": NETWORKS,
        "server_names": [["a.b.c", "other"], ["*.b.c"], ["*.c"]],
        "transport_protocol": ["tls", "raw_buffer"],
        "application_protocols": [["h2"], ["h", "x"]],
        "source_prefix_ranges": NETWORKS,
    }
    matches = list(itertools.product(*([None, *values] for values in choices.values())))
    listener = listeners.inspecting_listener(listeners.Bind("any", "0.0.0.0", port), ())
    for number, values in enumerate(random.Random(seed).sample(matches, 100 + 30 * seed)):
        listener.filter_chains.add(
            name=str(number),
            filter_chain_match=dict(zip(choices, values, strict=True)),
            filters=[relays.reliable_banner(str(number))],
        )
    if seed % 2:
        listener.default_filter_chain.filters.append(relays.reliable_banner("default"))
    if has_matcher:
        select_by_name(listener, list(listener.filter_chains))
    return XdsResource.of(listener.name, listener)


async def selected_chain(source: str, host: str, port: int, data: bytes) -> list[bytes]:
    client = Client(*await asyncio.open_connection(host, port, local_addr=(source, 0)))
    client.writer.write(data)
    try:
        return re.findall(rb"server: (\w+)", await client.reader.read(4096))
    except ConnectionError:
        return []
    finally:
        await client.close()


async def test_the_matcher_selects_the_chain_that_envoy_would_select(tmp_path: Path) -> None:
    ports = [(free_port(), free_port()) for _ in range(4)]
    names = ("", "a.b.c", "A.B.c", "z.a.b.c", "b.c", "c", "other")
    firsts = [b"\x00plain", *(hello(name, own) for name in names for own in ("h2", "x", "h2c"))]
    source = HandSource()
    seen: set[bytes] = set()
    resources = (
        generated_listener(seed, port, has_matcher=port == pair[1])
        for seed, pair in enumerate(ports)
        for port in pair
    )
    source.set("proxy", ResourceSet.of(resources))
    plane = await control_plane(source)
    async with running_envoy("proxy", plane.ports[0], tmp_path) as envoy:
        await envoy.ready()
        for pair, caller, host, data in itertools.product(ports, HOSTS, HOSTS, firsts):
            expected, found = [await selected_chain(caller, host, port, data) for port in pair]
            assert found == expected, (ports.index(pair), caller, host, firsts.index(data))
            seen.update(found)
    await plane.stop()
    assert len(seen) > 30
    assert b"default" in seen


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while line := await reader.readline():
            writer.write(line)
    writer.close()


async def test_connections_outlast_changes_and_agents_but_not_their_lease(tmp_path: Path) -> None:
    port = free_port()
    backend = free_port()
    xds_port = free_port()
    cluster = clusters.local_cluster("echo", ClusterEndpoint(HOSTS[0], backend), 5, "tcp")
    source = HandSource()

    async def connect_after_change(version: str, lease: str) -> Client:
        listener = listeners.new_listener(listeners.Bind("echo", HOSTS[0], port), "OUTBOUND")
        listener.default_filter_chain.filters.append(listeners.tcp_filter(version, "echo", 1))
        set_leases(listener.default_filter_chain, holding(lease))
        source.set("proxy", ResourceSet.of([cluster, XdsResource.of(listener.name, listener)]))
        plane = await control_plane(source, xds_port)
        await envoy.shows("/stats", f"tcp.{version}.")
        await envoy.ready()
        await envoy.shows("/stats", "total_filter_chains_draining: 0")
        await plane.stop()
        client = Client(*await asyncio.open_connection(HOSTS[0], port))
        stack.push_async_callback(client.close)
        await envoy.shows("/stats", f"tcp.{version}.downstream_cx_total: 1")
        return client

    async with (
        running_envoy("proxy", xds_port, tmp_path, drains_quickly=True) as envoy,
        AsyncExitStack() as stack,
    ):
        stack.callback((await asyncio.start_server(echo, HOSTS[0], backend)).close)
        clients = [await connect_after_change(version, "first") for version in "abc"]
        assert [await client.request("ping") for client in clients] == ["ping"] * 3
        await connect_after_change("d", "second")
        for client in clients:
            assert await asyncio.wait_for(client.reader.read(), 30) == b""
