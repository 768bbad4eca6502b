"""Tunnels between real Envoys and splicers: hostile ends and broken transfers (docs/design/tunnels.md)."""

import asyncio
import math
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from proconsul.domain.federation.gateway_banner import (
    ADMITTED,
    BANNER_NODE,
    Banner,
    GatewayAdmission,
    client_hello,
)
from proconsul.domain.mesh.ca.types import IssuedCert
from proconsul.mesh.envoy import tunnels
from proconsul.mesh.envoy.gateway_routes import CHECK_S_MAX
from proconsul.mesh.envoy.link_checks import IDLE_INTERVAL_S
from proconsul.mesh.splicer import protocol
from proconsul.mesh.splicer_plan import RELAYED_PORT, SERVICES_PORT
from tests.interop.envoy_support import Client, connect
from tests.interop.tunnel_support import (
    HOST,
    Gateway,
    TunnelGateways,
    running_sites,
    service_in,
    wait_until_cut,
    works,
)
from tests.support.simulation.envoy import MARK
from tests.support.waiting import eventually, until

pytestmark = [pytest.mark.peer, pytest.mark.deadline(150), pytest.mark.ci]
HELLO = client_hello(service_in("shop"))


@pytest.fixture
async def sites(tmp_path: Path) -> AsyncIterator[TunnelGateways]:
    async with running_sites(tmp_path) as running:
        yield running


async def send(address: tuple[str, int], hello: bytes = HELLO) -> Client:
    client = Client(*await asyncio.open_connection(*address))
    client.writer.write(hello)
    return client


@asynccontextmanager
async def plain_service(
    sites: TunnelGateways, respond: Callable[[Client], Awaitable[None]]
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


async def download_slowly(sites: TunnelGateways, size: int) -> int:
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


async def has_spares(relay: Gateway, sessions: int = 1) -> None:
    """Waits for the control connection and the four spares of each session."""
    await eventually(lambda: relay.tap.spares >= 5 * sessions, "spares", interval_s=0.01)


async def response(address: tuple[str, int], name: str, marks: bytes = b"") -> bytes:
    client = await send(address, marks + client_hello(name))
    data = b""
    with suppress(ConnectionResetError):
        data = await client.reader.read(999)
    await client.close()
    return data


async def opens_session(
    sites: TunnelGateways, hub: Gateway, victim: Gateway, leaf: IssuedCert | None
) -> bool:
    with suppress(OSError):
        client = await connect(
            hub.address, sites.hostile_context(leaf), tunnels.entrance_name(victim.id)
        )
        try:
            client.writer.write(protocol.CONTROL + bytes(protocol.SESSION_ID_BYTES))
            return await client.reader.read(1) == protocol.DIAL
        finally:
            await client.close()
    return False


async def test_a_site_can_neither_take_nor_answer_the_calls_of_another(
    sites: TunnelGateways,
) -> None:
    ship = await sites.register("ship")
    hub, shop = await sites.start("hub", "shop", workers=4)
    await has_spares(hub)
    running = await sites.call(hub, "shop")
    for forged in (
        None,
        ship.leaf,
        sites.signers["ship"].gateway_leaf("shop"),
        sites.root.gateway_leaf("shop"),
        sites.signers["shop"].gateway_leaf("ship"),
        sites.signers["shop"].leaf("web", datacenter="shop"),
    ):
        assert not await opens_session(sites, hub, shop, forged)
    assert await opens_session(sites, hub, ship, ship.leaf)
    for client in await asyncio.gather(*(sites.attempt(hub, "shop") for _ in range(40))):
        assert await works(client)
    assert b"web.default" not in hub.tap.seen
    assert await opens_session(sites, hub, shop, shop.leaf)
    assert await works(running)

    shop.leaf = None
    sites.anchors["shop"] = sites.anchors["ship"]
    sites.cut_off(branches={"shop": 1})
    await wait_until_cut(running)
    assert await sites.attempt(hub, "shop") is None


async def test_a_site_treats_a_relay_as_a_stranger_and_leaves_a_revoked_one(
    sites: TunnelGateways,
) -> None:
    hub, shop = await sites.start("hub", "shop")
    await has_spares(hub)
    running = await sites.call(hub, "shop")
    host = re.findall(rf"::([\d.]+):{SERVICES_PORT}::", await hub.envoy.admin_get("/clusters"))[0]
    for name in GatewayAdmission:
        assert ADMITTED.encode() in await response(shop.address, name)
        is_admitted = ADMITTED.encode() in await response((host, SERVICES_PORT), name)
        assert is_admitted == (name is GatewayAdmission.ANYBODY)
    banner = await response((host, SERVICES_PORT), f"{BANNER_NODE}.server.shop.consul")
    assert banner == Banner.READY.encode()

    hub.leaf = sites.root.gateway_leaf("no-relay")
    sites.cut_off(services={"/gateway": 1})
    await wait_until_cut(running)
    await shop.envoy.shows("/stats?usedonly&filter=tunnel-dial", "ssl.fail_verify_san")
    assert await sites.attempt(hub, "shop") is None


@pytest.mark.nightly
async def test_sites_join_and_gateways_fail_while_sites_call_each_other(
    sites: TunnelGateways,
) -> None:
    hub1, hub2 = await sites.start("hub1", "hub2", workers=2)
    (shop1,) = await sites.start("shop1")
    await has_spares(hub2)
    running = await sites.call(hub2, "shop")
    depot, _, ship = await sites.start("depot", "shop2", "ship")
    for relay in (hub1, hub2, depot):
        await has_spares(relay, sessions=3)
    assert await works(await sites.call(ship, "shop"))
    hub1.envoy.process.kill()
    del sites.gateways["hub1"]
    shop1.leaf = sites.signers["shop"].gateway_leaf("shop")
    sites.configure()
    await asyncio.sleep(3)
    assert await works(running)
    for gateway in (hub2, shop1):
        gateway.envoy.process.kill()
        gateway.envoy.process.wait()
    # The tap still accepts connections, and no server reports a suspicion, so only a check notices.
    assert await works(await sites.call(ship, "shop", timeout_s=60))


@pytest.mark.nightly
async def test_an_idle_site_dials_nothing_and_returns_after_a_nat_forgets_it(
    sites: TunnelGateways,
) -> None:
    hub, shop = await sites.start("hub", "shop")
    await has_spares(hub)
    await asyncio.sleep(3)
    hub.tap.seen.clear()
    logged = shop.envoy.log.read_text()
    passed = await hub.count("health_check.success")
    await asyncio.sleep(IDLE_INTERVAL_S + 2)
    assert await hub.count("health_check.success") > passed
    assert len(hub.tap.seen) < 650
    assert shop.envoy.log.read_text() == logged
    hub.tap.forget()
    await asyncio.sleep(14)
    assert await works(await sites.attempt(hub, "shop"))


@pytest.mark.nightly
async def test_a_slow_caller_gets_all_of_a_large_response(sites: TunnelGateways) -> None:
    assert await download_slowly(sites, 40_000_000) == 40_000_000


@pytest.mark.nightly
@pytest.mark.parametrize("marks", [0, 1, 2])
async def test_a_broken_transfer_is_an_error_at_both_ends(
    sites: TunnelGateways, marks: int
) -> None:
    """A call with marks comes from another spoke."""
    was_reset = asyncio.Event()

    async def respond(client: Client) -> None:
        client.writer.write(b"x")
        try:
            await client.reader.read()
        except ConnectionResetError:
            was_reset.set()

    async with plain_service(sites, respond) as hub:
        await has_spares(hub)
        await hub.envoy.shows("/clusters", "failed_active_hc", is_present=False)
        client = await send(hub.address, marks * MARK + HELLO)
        assert await client.reader.read(1) == b"x"
        hub.tap.close_spares()
        with pytest.raises(ConnectionResetError):
            await client.reader.read()
        await was_reset.wait()
        await client.close()


@pytest.mark.nightly
async def test_relayed_calls_have_their_own_budget_and_strangers_occupy_no_route(
    sites: TunnelGateways,
) -> None:
    hub, _, _ = await sites.start("hub", "depot", "shop")
    await has_spares(hub)
    await hub.envoy.shows("/clusters", "failed_active_hc", is_present=False)
    names = [service_in("shop"), f"no-{service_in('shop')}", "nobody.server.shop.consul"]
    for datacenter in ("shop", "depot"):
        names += [
            f"{label}{BANNER_NODE}.server.{datacenter}.consul" for label in ("", "x.", "servers.")
        ]
    hellos = [*map(client_hello, names)]
    hellos.append(client_hello(names[0], protocol=f"services.{BANNER_NODE}.server."))
    strangers = [
        await send(hub.address, marks * MARK + hello) for marks in (1, 2) for hello in hellos
    ]
    await asyncio.sleep(1)
    assert await hub.count("transit~.*upstream_cx_active")
    used = re.findall(
        r"shop.internal.*:(\d+)::cx_total::([1-9])", await hub.envoy.admin_get("/clusters")
    )
    assert used == 2 * [(str(RELAYED_PORT), "3")]
    await asyncio.sleep(CHECK_S_MAX + 3)
    assert not await hub.count("active_connections|transit~.*upstream_cx_active")
    for stranger in strangers:
        await stranger.close()


@pytest.mark.nightly
async def test_a_gateway_calls_out_without_a_certificate_and_is_called_once_it_has_one(
    sites: TunnelGateways,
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


@pytest.mark.nightly
async def test_a_relay_logs_nothing_while_a_site_is_absent(sites: TunnelGateways) -> None:
    await sites.register("shop")
    (hub,) = await sites.start("hub")
    logged = hub.envoy.log.read_text()
    failed = await hub.count("health_check.failure")
    assert await sites.attempt(hub, "shop") is None
    await until(
        lambda: hub.count("health_check.failure"),
        timeout_s=math.inf,
        interval_s=0.2,
        accept=lambda count: count >= failed + 4,
    )
    assert hub.envoy.log.read_text() == logged


@pytest.mark.nightly
async def test_banners_arrive_although_a_reset_follows_them(sites: TunnelGateways) -> None:
    hub, depot, _, ship = await sites.start("hub", "depot", "shop", "ship")
    for gateway in (hub, depot, ship):
        await gateway.envoy.shows("/clusters", "failed_active_hc", is_present=False)
    two_relays = 2 * MARK
    for source, marks, name in (
        (ship, b"", "shop"),
        (hub, b"", "depot"),
        (hub, two_relays, "depot"),
    ):
        banner = f"{BANNER_NODE}.server.{name}.consul"
        responses = [await response(source.address, banner, marks) for _ in range(100)]
        assert responses.count(Banner.READY.encode()) == 100, (source.name, marks, name)
