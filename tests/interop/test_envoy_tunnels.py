"""Legacy tunnels between real Envoys: several gateways, hostile ends, and the ends of streams (ADR 64)."""

from __future__ import annotations

import asyncio
import re
import socket
import ssl
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import RequestReceived

from proconsul.domain.federation.gateway_banner import ADMITTED, GatewayAdmission, client_hello
from proconsul.mesh.envoy import relays, tunnels
from proconsul.mesh.envoy.legacy_tunnels import http2
from proconsul.mesh.envoy.legacy_tunnels import relay as tunnel_relay
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy_process import tunnel_extensions
from tests.interop.envoy_support import Client, eventually
from tests.interop.tunnel_support import (
    HOST,
    Gateway,
    Sites,
    running_sites,
    service_in,
    wait_until_cut,
    works,
)

pytestmark = [pytest.mark.peer, pytest.mark.deadline(150)]
HELLO = client_hello(service_in("shop"))


@pytest.fixture
async def sites(tmp_path: Path) -> AsyncIterator[Sites]:
    async with running_sites(tmp_path) as running:
        yield running


async def send(address: tuple[str, int], hello: bytes = HELLO) -> Client:
    client = Client(*await asyncio.open_connection(*address))
    client.writer.write(hello)
    return client


@pytest.mark.extended
async def test_sites_join_and_gateways_fail_while_spokes_call_each_other(sites: Sites) -> None:
    hub1, hub2 = await sites.start("hub1", "hub2", workers=2)
    (shop1,) = await sites.start("shop1")
    first = await sites.call(hub1, "shop")
    second = await sites.call(hub2, "shop")
    depot, _, ship = await sites.start("depot", "shop2", "ship")
    await eventually(lambda: {row.tap.tunnels for row in (hub1, hub2, depot)} == {3}, "all dial")
    assert await works(await sites.call(ship, "shop"))
    assert await works(first)
    hub1.envoy.process.kill()
    assert await works(second)
    for gateway in (hub2, shop1):
        gateway.envoy.process.kill()
        gateway.envoy.process.wait()
    # The taps still accept connections, and no server reports the link. So it takes up to a minute (ADR 82).
    assert await works(await sites.call(ship, "shop", timeout_s=60))


@pytest.mark.extended
async def test_a_gateway_calls_out_without_a_certificate_and_is_called_once_it_has_one(
    sites: Sites,
) -> None:
    shop = await sites.register("shop")
    leaf = shop.leaf
    shop.leaf = None
    (hub,) = await sites.start("hub")
    await sites.run(shop)
    assert await works(await sites.call(shop, "hub"))
    assert await sites.attempt(hub, "shop") is None
    shop.leaf = leaf
    sites.configure()
    await sites.call(hub, "shop")
    shop.leaf = None  # as when its agent restarts while the CA is down
    await sites.register("ship")
    await shop.has_settled("ship")
    hub.tap.close()
    assert await works(await sites.call(hub, "shop"))


async def test_an_entrance_admits_only_its_sites_gateways_and_only_so_often(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tunnel_extensions, "TUNNELS_MAX", 3)
    monkeypatch.setattr(tunnel_relay, "SPARE_PING_INTERVAL_S", 200)
    sites.edit_cluster = without_checks
    shop = await sites.register("shop")
    ship = await sites.register("ship")
    (hub,) = await sites.start("hub", workers=4)
    for forged in (
        None,
        ship.leaf,
        sites.signers["ship"].gateway_leaf("shop"),
        sites.root.gateway_leaf("shop"),
        sites.signers["shop"].gateway_leaf("ship"),
        sites.signers["shop"].leaf("web", datacenter="shop"),
    ):
        assert not await sites.greet(hub, shop.id, forged, shop.id, "shop")
    accepted = [await sites.greet(hub, shop.id, shop.leaf, shop.id, "shop") for _ in range(5)]
    assert accepted == [True, True, True, False, False]
    assert await sites.greet(hub, ship.id, ship.leaf, ship.id, "ship")

    del sites.gateways["ship"]
    sites.configure()
    sites.greeted[-1].settimeout(20)
    with suppress(ConnectionResetError):  # the removal closes even an unused tunnel
        assert await asyncio.to_thread(sites.greeted[-1].recv, 1) == b""


def without_checks(cluster: Cluster) -> None:
    cluster.ClearField("health_checks")


async def test_a_spoke_treats_a_relay_as_a_stranger_and_leaves_a_revoked_one(sites: Sites) -> None:
    hub, shop = await sites.start("hub", "shop")
    earlier = await sites.call(hub, "shop")
    hosts = tunnel_relay.stand_in_hosts(
        Bind("default", *hub.address), {"shop": [tunnels.TunnelledGateway(shop.id)]}
    )

    async def admissions(address: tuple[str, int]) -> list[str]:
        admitted = []
        for name in GatewayAdmission:
            client = await send(address, client_hello(name))
            with suppress(ConnectionResetError):
                admitted += [name] if ADMITTED.encode() in await client.reader.read(999) else []
            await client.close()
        return admitted

    assert await admissions(shop.address) == list(GatewayAdmission)
    assert await admissions((hosts[shop.id], tunnel_relay.STAND_IN_PORT)) == [
        GatewayAdmission.ANYBODY
    ]

    hub.leaf = sites.root.gateway_leaf("no-relay")
    sites.cut_off(services={"/gateway": 1})
    await wait_until_cut(earlier)
    await shop.envoy.shows("/stats?usedonly", "ssl.fail_verify_san")
    assert await sites.attempt(hub, "shop") is None


@pytest.mark.extended
@pytest.mark.parametrize("trick", ["ends early", "goes away", "sends garbage", "floods"])
async def test_a_relay_survives_a_spoke_that_abuses_http2(
    sites: Sites, trick: str, tmp_path: Path
) -> None:
    sites.edit_cluster = without_checks
    shop = await sites.register("shop")
    hub, _ = await sites.start("hub", "ship")
    bystander = await sites.call(hub, "ship")
    assert await sites.greet(hub, shop.id, shop.leaf, shop.id, "shop")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "hostile.pem")
    bare = socket.socket(fileno=sites.greeted[-1].detach())
    bare.settimeout(30)
    caller = await send(hub.address)

    def abuse() -> ssl.SSLSocket:
        while bare.recv(5, socket.MSG_PEEK) == b"RPING":
            bare.recv(5)
        tunnel = context.wrap_socket(bare, server_side=True)
        http = H2Connection(H2Configuration(client_side=False, validate_inbound_headers=False))
        http.initiate_connection()
        while RequestReceived not in map(type, http.receive_data(tunnel.recv(65536))):
            pass
        http.send_headers(1, [(":status", "200")])
        http.send_data(1, b"x", end_stream=trick == "ends early")
        for _ in range(20_000 if trick == "floods" else 0):
            http.ping(bytes(8))
        if trick == "goes away":
            http.close_connection(last_stream_id=0)
        with suppress(OSError):
            tunnel.sendall(http.data_to_send() + b"RPING" * (trick == "sends garbage") * 99)
        return tunnel

    async def write_late() -> None:
        await asyncio.sleep(0.3)
        if not caller.writer.is_closing():
            caller.writer.write(b"late")

    with await asyncio.to_thread(abuse):
        await write_late()
    await write_late()
    await caller.close()
    assert await works(bystander)


@asynccontextmanager
async def plain_service(
    sites: Sites, respond: Callable[[Client], Awaitable[None]]
) -> AsyncIterator[Gateway]:
    """Yields the relay. The service in shop reads `HELLO`, responds without TLS, and closes."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, EOFError):
            await reader.readexactly(len(HELLO))
            await respond(Client(reader, writer))
        writer.close()

    async with await asyncio.start_server(serve, HOST, 0) as server:
        sites.backend.port = server.sockets[0].getsockname()[1]
        hub, _ = await sites.start("hub", "shop")
        await hub.envoy.shows("/stats?usedonly&filter=shop", "health_check.success")
        yield hub


async def download_slowly(sites: Sites, size: int) -> int:
    """Returns how many bytes arrive from a service that sends `size` and closes. Raises OSError."""

    async def respond(caller: Client) -> None:
        caller.writer.write(bytes(size))

    async with plain_service(sites, respond) as hub:
        client = await send(hub.address)
        await asyncio.sleep(3)
        received = 0
        while data := await client.reader.read(100_000):
            received += len(data)
            await asyncio.sleep(0.01)
        await client.close()
    return received


@pytest.mark.extended
async def test_a_slow_caller_gets_all_of_a_response_that_fits_the_window(sites: Sites) -> None:
    assert await download_slowly(sites, 8_000_000) == 8_000_000


@pytest.mark.extended
async def test_a_response_that_loses_its_end_is_reset(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If all of it arrives, Envoy has fixed its issue 28329, and the window can be small."""
    monkeypatch.setattr(tunnel_relay, "WINDOW_BYTES", 65536)
    with pytest.raises(ConnectionResetError):
        await download_slowly(sites, 12_000_000)


@pytest.mark.extended
async def test_a_relay_buffers_at_most_two_windows_for_a_slow_caller(sites: Sites) -> None:
    """Envoy renews the window of a caller that reads a little, although most data is still buffered."""

    async def respond(caller: Client) -> None:
        caller.writer.write(bytes(100 << 20))
        await caller.reader.read()

    async def allocated_mib() -> int:
        """Waits until no more than pings and checks pass the tunnel."""
        while True:
            hub.tap.seen.clear()
            await asyncio.sleep(1)
            if len(hub.tap.seen) < 50_000:
                memory = await hub.envoy.admin_get("/memory")
                return int(re.findall(r'"allocated": "(\d+)', memory)[0]) >> 20

    async with plain_service(sites, respond) as hub:
        before_mib = await allocated_mib()
        client = await send(hub.address)
        buffered_mib = []
        for _ in range(6):
            await client.reader.readexactly(2 << 20)
            buffered_mib.append(await allocated_mib() - before_mib)
        await client.close()
    assert 4 <= max(buffered_mib) <= 16 + 2  # the listeners have buffers, too


@pytest.mark.extended
@pytest.mark.parametrize("is_limited", [True, False])
async def test_relayed_calls_leave_a_tunnel_capacity_for_the_relay(
    sites: Sites, monkeypatch: pytest.MonkeyPatch, is_limited: bool
) -> None:
    assert 4 * relays.TUNNELLED_CALLS_MAX < http2.STREAMS_MAX
    monkeypatch.setattr(http2, "STREAMS_MAX", 16)
    monkeypatch.setattr(relays, "TUNNELLED_CALLS_MAX", 3 if is_limited else 100)
    hub, _, ship = await sites.start("hub", "shop", "ship")
    await sites.call(ship, "shop")
    for _ in range(24):
        await sites.attempt(ship, "shop")
    assert (await sites.attempt(hub, "shop") is not None) == is_limited


@pytest.mark.extended
async def test_aborted_calls_do_not_close_the_tunnel(sites: Sites) -> None:
    async def respond(caller: Client) -> None:
        while await caller.reader.readline():
            caller.writer.write(b"web:hello\n")

    async def abort(*, is_early: bool) -> None:
        client = await send(hub.address)
        assert is_early or await works(client)
        linger = struct.pack("ii", 1, 0)
        client.writer.get_extra_info("socket").setsockopt(
            socket.SOL_SOCKET, socket.SO_LINGER, linger
        )
        await client.close()

    async with plain_service(sites, respond) as hub:
        bystander = await send(hub.address)
        for batch in range(60):
            await asyncio.gather(*(abort(is_early=batch < 20) for _ in range(50)))
        assert await works(bystander)
        await bystander.close()
