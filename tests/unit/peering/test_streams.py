"""The life of a stream between real servers, and the causes that the dialer reports."""

import asyncio
from contextlib import aclosing
from copy import replace
from pathlib import Path
from uuid import uuid4

import pytest

from proconsul.dev.ports import free_port
from proconsul.domain.catalog.types import MESH_GATEWAY, NodeService
from proconsul.domain.errors import DomainError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.peering import resources
from proconsul.domain.peering import types as p
from proconsul.net import tcp
from proconsul.net.stream import PushStream
from proconsul.net.tcp_server import TcpServer
from proconsul.peering import dialer as dialing
from proconsul.peering.exporter import Exporter
from proconsul.peering.tracker import StreamFault
from proconsul.rpc.grpc.call import GrpcError, Status
from proconsul.util.address import host_port
from proconsul.util.steps import Steps
from tests.support.peered_servers import RawPeer, Site, new_server, one_site, peered, sites
from tests.support.server_support import LOOPBACK
from tests.support.waiting import until


async def rewrite(dialer: Site, secret: str = "", **fields: object) -> None:
    """Gives the dialer the row or the secret of an old snapshot, and restarts its routines like a restore."""
    assert dialer.row
    step = p.SecretsRequest(dialer.row.id, dial=p.Secret(secret)) if secret else None
    request = p.PeeringWriteRequest(replace(dialer.row, **fields), step)
    await dialer.server.context.apply(MessageType.PEERING_WRITE, request)
    await dialer.server.leadership.reassert()


async def test_both_sides_send_much_concurrently_and_report_it() -> None:
    async with peered() as both:
        names = [f"s{number}" for number in range(6)]
        tags = [f"{n:0200}" for n in range(100)]
        await asyncio.gather(*(site.export(name, tags=tags) for site in both for name in names))
        await until(lambda: all(site.imported == names for site in both))
        for site in both:
            assert site.status.imported == site.status.exported == names
            assert site.status.last_heartbeat_ns
            assert site.status.refused_exports == site.status.refused_imports == {}


@pytest.mark.parametrize("side", [0, 1], ids=["acceptor", "dialer"])
async def test_a_deletion_ends_the_stream_and_removes_the_data_on_both_sides(side: int) -> None:
    async with peered() as both:
        deleting = both[side]
        other = both[1 - side]
        await asyncio.gather(*(site.export("web") for site in both))
        await until(lambda: all(site.imported for site in both))
        await deleting.call("Peering.Delete", name="peer")
        await until(lambda: deleting.row is None and not other.imported)
        assert other.row
        assert (other.row.state, other.status.is_connected) == (p.TERMINATED, False)
        assert not deleting.imported
        assert not any(site.server.store.tables.trust_bundles for site in both)
        await until(lambda: "peer_name" not in deleting.server.metrics.prometheus())
        assert "consul_peering_healthy{" in other.server.metrics.prometheus()


async def is_open(site: Site) -> bool:
    try:
        (await tcp.connect(site.address, asyncio.get_running_loop().time() + 30)).abort()
    except tcp.ConnectError:
        return False
    return True


async def is_closed(site: Site) -> bool:
    return not await is_open(site)


@pytest.mark.parametrize("side", [0, 1], ids=["acceptor", "dialer"])
async def test_the_port_closes_with_the_last_peering_and_opens_for_the_next(side: int) -> None:
    async with peered() as both:
        acceptor, dialer = both
        await acceptor.call("Peering.GenerateToken", peer_name="second")
        await acceptor.call("Peering.Delete", name="second")
        await until(lambda: acceptor.server.store.peerings.get("second").value is None)
        assert await is_open(acceptor)

        await both[side].call("Peering.Delete", name="peer")
        await until(lambda: is_closed(acceptor))

        await until(lambda: both[1 - side].row.state == p.TERMINATED)
        await both[1 - side].call("Peering.Delete", name="peer")
        await until(lambda: acceptor.row is None and dialer.row is None)
        await dialer.establish(await acceptor.token())
        await until(lambda: dialer.status.is_connected)


@pytest.mark.parametrize("side", [0, 1], ids=["acceptor", "dialer"])
async def test_an_unknown_state_stops_the_stream_and_removes_nothing(side: int) -> None:
    async with peered() as both:
        site = both[side]
        other = both[1 - side]
        await other.export("web")
        await until(lambda: site.imported)
        assert site.row
        later = p.PeeringWriteRequest(replace(site.row, state="7"))
        await site.server.context.apply(MessageType.PEERING_WRITE, later)
        await until(lambda: not (site.status.is_connected or other.status.is_connected))
        with pytest.raises(DomainError, match="unknown state"):
            await site.token()
        assert (await site.call("Peering.Read", name="peer")).peering.state == "7"
        assert site.imported == ["web"]
        await site.call("Peering.Delete", name="peer")
        await until(lambda: site.row is None and not site.imported)


async def test_the_acceptor_refuses_valid_secrets_in_an_unknown_state() -> None:
    async with one_site() as site:
        secret = await RawPeer(site, await site.token()).exchange()
        peer = RawPeer(site, await site.token())
        await rewrite(site, state="7")
        with pytest.raises(GrpcError, match="invalid peering establishment secret"):
            await peer.exchange()
        with pytest.raises(GrpcError, match="cannot serve this now"):
            async with peer.stream(secret):
                pass


async def test_the_stream_returns_after_the_routines_restart_and_after_a_new_token() -> None:
    async with peered() as (acceptor, dialer):
        for number, site in enumerate((acceptor, dialer)):
            await site.server.leadership.reassert()
            await acceptor.export(f"s{number}")
            await until(lambda count=number + 1: len(dialer.imported) == count)
        await dialer.establish(await acceptor.token())
        assert acceptor.row
        secrets = acceptor.server.store.peerings.secrets
        peering_id = acceptor.row.id
        await until(lambda: not (secrets(peering_id).stream or p.Secret()).pending_secret)
        await dialer.export("web")
        await until(lambda: acceptor.imported)


@pytest.mark.ci
async def test_the_dialer_names_each_cause_and_a_new_token_repairs_it() -> None:
    async with peered() as (acceptor, dialer):
        own_roots = [root.root_cert for root in dialer.server.store.connect.roots().value]
        await rewrite(dialer, secret=str(uuid4()))
        await until(lambda: dialer.cause is StreamFault.SECRET_REFUSED)
        await acceptor.server.leadership.reassert()
        await until(
            lambda: acceptor.cause is StreamFault.NOT_DIALED and acceptor.status.refused_attempt
        )
        for cause, fields in [
            (StreamFault.UNKNOWN_PEERING, {"peer_id": str(uuid4())}),
            (StreamFault.UNTRUSTED, {"peer_server_name": "server.dc2.peering.other.consul"}),
            (StreamFault.UNREACHABLE, {"peer_server_addresses": [f"{LOOPBACK}:{free_port()}"]}),
        ]:
            await rewrite(dialer, **fields)
            await until(lambda expected=cause: dialer.cause is expected)
        await dialer.write_entry(Kind="mesh", Peering={"PeerThroughMeshGateways": True})
        await until(lambda: dialer.cause is StreamFault.NO_LOCAL_GATEWAY)

        await dialer.establish(await acceptor.token())
        await until(lambda: acceptor.status.last_receive_ns and dialer.status.is_connected)
        await until(lambda: "(trust bundle)" not in dialer.status.refused_imports)
        await acceptor.export("web")
        await until(lambda: dialer.imported)
        for roots in (own_roots, None):
            await rewrite(dialer, peer_ca_pems=roots)
            await until(lambda: dialer.cause is StreamFault.UNTRUSTED)


async def test_the_dialer_prefers_a_local_gateway_that_learns_its_route_late() -> None:
    attempts: list[PushStream] = []

    async def gateway(caller: PushStream) -> None:
        attempts.append(caller)
        if len(attempts) > 2:
            deadline = asyncio.get_running_loop().time() + 30
            async with aclosing(await tcp.connect(acceptor.address, deadline)) as server:
                await asyncio.gather(_copy(caller, server), _copy(server, caller))

    async with one_site() as acceptor, one_site() as dialer, aclosing(TcpServer(gateway)) as local:
        await local.start(LOOPBACK, 0)
        row = NodeService(kind=MESH_GATEWAY, service="gw", address=LOOPBACK, port=local.address[1])
        await dialer.call("Catalog.Register", service=row)
        await dialer.write_entry(Kind="mesh", Peering={"PeerThroughMeshGateways": True})
        await dialer.establish(await acceptor.token())
        await until(lambda: dialer.status.is_connected)
        assert local.connections


async def _copy(source: PushStream, target: PushStream) -> None:
    while data := await source.read():
        await target.write(data)
    target.abort()


async def test_a_follower_forwards_the_token_but_no_stream_and_names_no_address(
    tmp_path: Path,
) -> None:
    servers = new_server(), new_server("s2", tmp_path)
    async with sites(*servers) as (leader, follower), one_site() as dialer:
        peer = RawPeer(follower, await leader.token())
        for attempt in (peer.exchange("wrong"), peer.stream(await peer.exchange()).__aenter__()):
            with pytest.raises(GrpcError) as refused:
                await attempt
            assert refused.value.status is Status.FAILED_PRECONDITION
            assert LOOPBACK not in str(refused.value)

        await dialer.establish(await leader.token(host_port(follower.address)))
        await until(lambda: dialer.cause is StreamFault.NO_LEADER)
        await dialer.establish(await leader.token())
        await until(lambda: dialer.status.is_connected)


async def test_a_used_token_and_an_unreachable_peer_are_told_apart(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with one_site() as acceptor, one_site() as dialer:
        await RawPeer(acceptor, token := await acceptor.token()).exchange()
        with pytest.raises(DomainError, match="a new peering token must be generated"):
            await dialer.establish(token)
        monkeypatch.setattr(dialing, "EXCHANGE_S", 0.2)
        with pytest.raises(DomainError, match=r"connection refused|no response"):
            await dialer.establish(await acceptor.token(f"{LOOPBACK}:{free_port()}"))


@pytest.mark.ci
async def test_a_resource_of_the_largest_size_passes_in_both_directions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def encode(_exporter: Exporter, name: str) -> Steps[bytes]:
        yield
        return bytes(resources.RESOURCE_BYTES_MAX if name == "web" else 0)

    monkeypatch.setattr(Exporter, "_encode_service", encode)
    async with peered() as both:
        await asyncio.gather(*(site.export("web") for site in both))
        await until(lambda: all(site.status.refused_exports for site in both))
        assert all("malformed" in site.status.refused_exports["web"] for site in both)


async def test_a_truncated_export_is_reported_until_it_fits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(resources, "RESOURCE_BYTES_MAX", 2000)
    async with peered() as (site, _):
        await site.export("web", tags=["t" * 2000])
        await until(lambda: "web" in site.status.truncated)
        await site.export("web")
        await until(lambda: not site.status.truncated)
