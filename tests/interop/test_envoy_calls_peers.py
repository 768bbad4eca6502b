"""What a hostile peer can do to real Envoys that call it. The servers are scripted.

See docs/design/peering.md.
"""

import asyncio
import random
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from copy import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster

from proconsul.dev.ports import free_port
from proconsul.dev.waiting import equals
from proconsul.domain.catalog import types as c
from proconsul.domain.federation.gateway_banner import client_hello
from proconsul.domain.mesh.ca.types import CARoot, IndexedCARoots, IssuedCert
from proconsul.domain.mesh.config_entries.messages import ConfigEntryResponse, ServiceConfigResponse
from proconsul.domain.mesh.gateways import GatewayService, IndexedGatewayServices
from proconsul.domain.mesh.virtual_ips import TAG, IndexedImplicitUpstreams
from proconsul.mesh.envoy.resources import CLUSTER, ResourceSet
from proconsul.mesh.proxycfg import imports
from proconsul.mesh.proxycfg.host import HostMonitor
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from tests.interop.envoy_support import Client, running_envoy
from tests.interop.envoy_validation import validation_errors
from tests.interop.peer_callers_support import DOMAIN, HOST, Authority
from tests.support import imports_support as support
from tests.support.control_plane import ControlPlane
from tests.support.imports_support import GATEWAY, LOCAL_DB, caller, entry, imported, upstream
from tests.support.proxy_support import ENVIRONMENT, Agent, running_agent, sidecar_row
from tests.support.waiting import eventually

pytestmark = [pytest.mark.peer, pytest.mark.ci]
EAST_DB = "db.default.default.us.external.east.consul"
EAST_SERVERS = "server.dc1.peering.east.consul"
OURS, EAST, WEST = map(Authority, (DOMAIN, "east.consul", "west.consul"))
STRANGER = "127.9.0.1"


def with_ca(agent: Agent) -> support.Importer:
    async def leaf(request: Any, min_index: int) -> Any:
        await asyncio.sleep(1e6 if min_index else 0)
        return SimpleNamespace(cert=OURS.leaf(request.service))

    roots = IndexedCARoots(trust_domain=DOMAIN, roots=[CARoot(root_cert=OURS.root)])
    agent.servers.get = leaf
    agent.servers.set(methods.CONNECT_CA_ROOTS, roots)
    return support.Importer(agent.servers)


class Machine:
    """Runs Envoys and servers until its stack is closed."""

    def __init__(self, agent: Agent, stack: AsyncExitStack, folder: Path) -> None:
        self.cluster = with_ca(agent)
        self._agent = agent
        self._stack = stack
        self._folder = folder
        self.accepted = 0
        """The number of connections that have reached one of the servers."""
        self._plane = ControlPlane(lambda proxy, token, *_: agent.source.watch(proxy, token))

    def register(self, proxy: c.NodeService) -> None:
        self._agent.state.add_service(proxy, "")

    async def run(self, *proxies: c.NodeService) -> None:
        await self._plane.start()
        self._stack.push_async_callback(self._plane.stop)
        for proxy in proxies:
            self.register(proxy)
            envoy = running_envoy(proxy.id, self._plane.ports[0], self._folder, drains_quickly=True)
            await self._stack.enter_async_context(envoy)

    async def listen(self, name: str, leaf: IssuedCert | None = None, after: bytes = b"") -> int:
        """Returns the port of a server that sends its name once it has read `after`, and stays connected."""

        async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self.accepted += 1
            with suppress(OSError, EOFError):
                if after:
                    await reader.readuntil(after)
                writer.write(f"{name}\n".encode())
                await reader.read()
            writer.close()

        context = None
        if leaf:
            (file := self._folder / "server.pem").write_text(leaf.cert_pem + leaf.private_key_pem)
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(file)
        server = await asyncio.start_server(greet, HOST, 0, ssl=context)
        self._stack.callback(server.close)
        port: int = server.sockets[0].getsockname()[1]
        return port


@asynccontextmanager
async def one_machine(folder: Path, host: HostMonitor | None = None) -> AsyncIterator[Machine]:
    async with TaskScope("proxies") as scope, AsyncExitStack() as stack:
        yield Machine(Agent(scope, replace(ENVIRONMENT, address=HOST, host=host)), stack, folder)


async def greeting(port: int, server_name: str = "", source: str = HOST) -> str:
    """Returns the name of the server behind a listener, or "" if the connection is closed."""
    with suppress(OSError):
        client = Client(*await asyncio.open_connection(HOST, port, local_addr=(source, 0)))
        try:
            client.writer.write(client_hello(server_name) if server_name else b"")
            return (await asyncio.wait_for(client.reader.readline(), 30)).decode().strip()
        finally:
            await client.close()
    return ""


def on_loopback(row: c.CheckServiceNode, port: int) -> c.CheckServiceNode:
    return replace(row, service=replace(row.service, address=HOST, port=port))


def local_gateway(**config: Any) -> c.NodeService:
    proxy = c.ConnectProxyConfig(config=config)
    return replace(GATEWAY, address=HOST, port=free_port(), proxy=proxy)


async def test_a_peer_cannot_use_a_gateway_as_a_relay(tmp_path: Path) -> None:
    gateway = local_gateway(peering_source_cidrs=["127.0.0.0/24"])
    async with one_machine(tmp_path) as machine:
        cluster = machine.cluster
        inside = await machine.listen("inside")
        cluster.peer_through_gateways()
        cluster.run_servers(HOST, port=await machine.listen("our server"))
        cluster.peer(EAST.bundle("east"), imported("db", "east", HOST, inside))
        cluster.dial((EAST_SERVERS, [f"{HOST}:{inside}"]))
        await machine.run(gateway)
        for name in (EAST_DB, EAST_SERVERS):
            await eventually(partial(greeting, gateway.port, name), accept=equals("inside"))
            accepted = machine.accepted
            for spelling in (name, name.upper(), f"a.{name}") * 10:
                assert not await greeting(gateway.port, spelling, STRANGER)
            assert await greeting(gateway.port, name) == "inside"
            assert machine.accepted == accepted + 1
        assert (
            await greeting(gateway.port, f"server.dc1.peering.{DOMAIN}", STRANGER) == "our server"
        )


async def test_a_change_of_the_permitted_callers_closes_no_connection(tmp_path: Path) -> None:
    gateway = local_gateway(peering_source_cidrs=[HOST])
    async with one_machine(tmp_path) as machine:
        port = await machine.listen("east")
        machine.cluster.peer(EAST.bundle("east"), imported("db", "east", HOST, port))
        await machine.run(gateway)
        await eventually(lambda: greeting(gateway.port, EAST_DB), accept=equals("east"))
        opened = Client(*await asyncio.open_connection(HOST, gateway.port, local_addr=(HOST, 0)))
        opened.writer.write(client_hello(EAST_DB))
        assert await opened.reader.readline() == b"east\n"
        proxy = c.ConnectProxyConfig(config={"peering_source_cidrs": [STRANGER]})
        machine.register(replace(gateway, proxy=proxy))
        await eventually(lambda: greeting(gateway.port, EAST_DB, STRANGER), accept=equals("east"))
        assert not await greeting(gateway.port, EAST_DB)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(opened.reader.read(), 1.5)  # longer than Envoy drains
        await opened.close()


async def test_the_permitted_callers_stay_current_while_peerings_come_and_go(
    tmp_path: Path,
) -> None:
    gateway = local_gateway(peering_source_cidrs=[HOST])
    async with one_machine(tmp_path) as machine:
        port = await machine.listen("peer")
        peers = {"east": EAST, "west": WEST}
        await machine.run(gateway)
        peered = set[str]()
        for number, name in enumerate(("east", "west", "east", "west", "west", "east"), 1):
            peered ^= {name}
            if name in peered:
                machine.cluster.peer(peers[name].bundle(name), imported("db", name, HOST, port))
            else:
                machine.cluster.delete(name)
            source = f"127.9.0.{number}"
            proxy = c.ConnectProxyConfig(config={"peering_source_cidrs": [source]})
            machine.register(replace(gateway, proxy=proxy))
            for peer in peers:
                call = partial(greeting, gateway.port, EAST_DB.replace("east", peer))
                await eventually(
                    partial(call, source), accept=equals("peer" if peer in peered else "")
                )
                await eventually(partial(call, f"127.9.0.{number - 1}"), accept=equals(""))


async def test_a_peer_cannot_shadow_a_route_of_a_gateway(tmp_path: Path) -> None:
    gateway = local_gateway()
    our_servers = f"server.dc1.peering.{DOMAIN}"
    async with one_machine(tmp_path) as machine:
        cluster = machine.cluster
        local, server, east, evil = [
            await machine.listen(name) for name in ("db", "server", "east", "evil")
        ]
        cluster.register(on_loopback(sidecar_row("db", HOST), local), gateway=gateway)
        cluster.run_servers(HOST, port=server)
        cluster.peer_through_gateways()
        cluster.peer(EAST.bundle("east"), imported("db", "east", HOST, east))
        owners = {LOCAL_DB: "db", our_servers: "server", EAST_DB: "east", EAST_SERVERS: "east"}
        claims = [
            (name, [f"{HOST}:{evil}"]) for name in (*owners, "server.dc1.peering.last.consul")
        ]
        cluster.dial((EAST_SERVERS, [f"{HOST}:{east}"]), *claims)
        for number, name in enumerate(owners):
            for domain in (f"evil{number}.consul", name.partition(".external.")[2] or DOMAIN):
                peer = f"{domain.partition('.')[0]}-{number}"
                identity = f"spiffe://{domain}/svc/db"
                row = imported(
                    name.partition(".")[0], peer, HOST, evil, sni=[name], spiffe_id=[identity]
                )
                cluster.peer(support.bundle(peer, domain, [EAST.root, WEST.root]), row)
        await machine.run(gateway)
        await eventually(
            lambda: greeting(gateway.port, "server.dc1.peering.last.consul"), accept=equals("evil")
        )
        assert {name: await greeting(gateway.port, name) for name in owners} == owners


async def test_a_call_accepts_only_the_peers_roots_and_the_services_identity(
    tmp_path: Path,
) -> None:
    wrong = [OURS.leaf("db"), WEST.leaf("db"), EAST.leaf("admin"), EAST.issue(OURS.id("db"))]
    wrong += [authority.issue(EAST.id("db")) for authority in (OURS, WEST)]
    ports = [free_port() for _ in range(len(wrong) + 1)]
    async with one_machine(tmp_path) as machine:
        rows = [
            imported(
                f"s{at}",
                "east",
                HOST,
                await machine.listen("reached", leaf),
                spiffe_id=[EAST.id("db")],
            )
            for at, leaf in enumerate([*wrong, EAST.leaf("db")])
        ]
        machine.cluster.peer(EAST.bundle("east"), *rows)
        machine.cluster.peer(WEST.bundle("west"))
        upstreams = [upstream(f"s{at}", "east", port) for at, port in enumerate(ports)]
        await machine.run(
            replace(caller(*upstreams, upstream("db", "west", free_port())), port=free_port())
        )
        await eventually(lambda: greeting(ports[-1]), accept=equals("reached"))
        assert [await greeting(port) for port in ports[:-1]] == [""] * len(wrong)


@pytest.mark.parametrize("mode", ["local", "remote"])
async def test_calls_fail_over_to_a_peer_survive_its_changes_and_end_with_the_peering(
    tmp_path: Path, mode: str
) -> None:
    gateway = local_gateway()
    port = free_port()
    rotated = Authority(EAST.domain)
    async with one_machine(tmp_path) as machine:
        cluster = machine.cluster
        old = await machine.listen("old", EAST.leaf("db"))
        new = await machine.listen("new", rotated.leaf("db"))
        cluster.register(on_loopback(sidecar_row("db", HOST), free_port()), gateway=gateway)
        cluster.peer(EAST.bundle("east"), imported("db", "east", HOST, old))
        cluster.fail_over("unknown", "east", mode=mode)
        await machine.run(gateway, replace(caller(upstream("db", "", port)), port=free_port()))
        await eventually(lambda: greeting(port), accept=equals("old"))
        opened = Client(*await asyncio.open_connection(HOST, port))
        assert await opened.reader.readline() == b"old\n"
        both = EAST.bundle("east", root_pems=[EAST.root, rotated.root])
        cluster.peer(both, imported("db", "east", HOST, old))
        assert [await greeting(port) for _ in range(10)] == ["old"] * 10
        cluster.peer(both, imported("db", "east", HOST, new))
        while (name := await greeting(port)) != "new":
            assert name == "old"
        assert not opened.reader.at_eof()
        cluster.delete("east")
        with suppress(ConnectionError):
            assert await asyncio.wait_for(opened.reader.read(), 30) == b""
        await opened.close()
        assert not await greeting(port)


async def test_a_deletion_ends_a_request_that_an_ingress_gateway_has_sent_to_the_peer(
    tmp_path: Path,
) -> None:
    port = free_port()
    listener = {"Port": port, "Protocol": "http", "Services": [{"Name": "db"}]}
    link = GatewayService(
        service=c.ServiceName("db"), gateway_kind=c.INGRESS_GATEWAY, port=port, protocol="http"
    )
    async with one_machine(tmp_path) as machine:
        cluster = machine.cluster
        stream = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r"
        east = await machine.listen(stream, EAST.leaf("db"), after=b"\r\n\r\n")
        cluster.peer(EAST.bundle("east"), imported("db", "east", HOST, east, protocol="http"))
        cluster.route(
            "db",
            entry("proxy-defaults", "global", Config={"protocol": "http"}),
            entry("service-resolver", "db", Redirect={"Peer": "east"}),
        )
        ingress = ConfigEntryResponse(entry=entry("ingress-gateway", "in", Listeners=[listener]))
        cluster.servers.set(f"{methods.CONFIG_ENTRY_GET} in", ingress)
        links = IndexedGatewayServices(services=[link])
        cluster.servers.set(methods.CATALOG_GATEWAY_SERVICES, links)
        await machine.run(c.NodeService(c.INGRESS_GATEWAY, "in", "in", address=HOST))
        await eventually(
            lambda: greeting(port, "no.http"), accept=equals("HTTP/1.1 400 Bad Request")
        )
        opened = Client(*await asyncio.open_connection(HOST, port))
        opened.writer.write(b"GET / HTTP/1.1\r\nHost: db.ingress.consul\r\n\r\n")
        assert b"200 OK" in await opened.reader.readuntil(b"\r\n\r\n")
        cluster.delete("east")
        # This Envoy drains in 1 s, so that the route's timeout of 15 s cannot be what ends the request.
        with suppress(ConnectionError):
            assert await asyncio.wait_for(opened.reader.read(), 10) == b""
        await opened.close()


DOMAINS = (
    "evil.consul",
    "east.consul",
    DOMAIN,
    "consul",
    f"default.dc1.internal.{DOMAIN}",
    "dc2.consul",
    "*",
)
JUNK = (
    "",
    "*",
    "a b",
    "\x00",
    "ü",
    "a" * 300,
    "..",
    "%",
    "1:2:3",
    "fe80::1%eth0",
    "0:0::1",
    "\ud800",
)
HOSTS = (
    *JUNK,
    "198.51.100.9",
    "::ffff:198.51.100.9",
    "2001:DB8::1",
    "2001:db8:0::1",
    "balancer.example",
)


def hostile_instance(rng: random.Random, peer: str, domain: str) -> c.CheckServiceNode:
    def mostly(usual: Any, *others: Any) -> Any:
        return rng.choice(others) if rng.random() < 0.15 else usual

    service = mostly(rng.choice(["db", "api"]), "DB", *JUNK)
    junk = rng.choice(JUNK)
    sni = mostly(
        f"{service}.a.external.{domain}",
        junk,
        LOCAL_DB,
        EAST_DB,
        f"{service}.{junk}.external.{domain}",
    )
    identity = mostly(f"spiffe://{domain}/svc/db", junk, OURS.id("db"), f"spiffe://{domain}/{junk}")
    row = imported("db", peer, rng.choice(HOSTS), mostly(443, 0, -1, 1 << 16, 1 << 40))
    meta = c.PeerMeta(
        mostly([sni], [], None), mostly([identity], [], None), mostly("http", "grpc", *JUNK)
    )
    hatches = {
        "envoy_cluster_json": '{"name": "hatch"}',
        "envoy_listener_json": '{"name": "hatch"}',
    }
    changes: dict[str, Any] = {
        "proxy": c.ConnectProxyConfig(service, config=hatches),
        "connect": c.ServiceConnect(peer_meta=meta),
        "weights": c.Weights(mostly(1, -1, 0, 1 << 40), 1),
        "tagged_addresses": {TAG: c.ServiceAddress(mostly("240.0.0.1", "240.0.0.2", *HOSTS))},
    }
    return replace(row, service=replace(row.service, **changes))


async def hostile_resources(rng: random.Random) -> list[ResourceSet]:
    """Returns the resources of a gateway and a transparent sidecar with an honest peer and 12 others."""
    peers = [f"evil{number}" for number in range(12)]
    roots = (
        [WEST.root],
        [EAST.root],
        [WEST.root + "-----BEGIN X509 CRL-----\n!"],
        [WEST.root[:200]],
        [""],
    )
    async with running_agent() as agent:
        cluster = with_ca(agent)
        cluster.peer_through_gateways()
        cluster.peer(EAST.bundle("east"), imported("db", "east"))
        for peer in peers:
            domain = rng.choice([f"{peer}.consul", rng.choice(DOMAINS)])
            rows = [hostile_instance(rng, peer, domain) for _ in range(rng.randrange(6))]
            cluster.peer(support.bundle(peer, domain, rng.choice(roots)), *rows)
        names = [f"server.{dc}.peering.{domain}" for dc in ("dc1", *JUNK) for domain in DOMAINS]
        cluster.dial(
            *((name, [f"{rng.choice(HOSTS)}:{rng.choice([443, 0, ''])}"]) for name in names)
        )
        cluster.fail_over(*peers)
        agent.servers.set(
            methods.INTERNAL_IMPLICIT_UPSTREAMS, IndexedImplicitUpstreams(peers=tuple(peers))
        )
        agent.servers.set(methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, ServiceConfigResponse())
        upstreams = [
            upstream("db", peer, port) for port, peer in enumerate(["", "east", *peers], 1)
        ]
        served = [agent.serve(proxy) for proxy in (GATEWAY, caller(*upstreams, mode=c.TRANSPARENT))]
        await asyncio.sleep(20)
    return [seen[-1] for seen in served]


@pytest.mark.virtual_time
@pytest.mark.parametrize("seed", range(4))
async def test_no_import_makes_envoy_reject_an_update_or_trust_another_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    async def look_up(_host: str, _purpose: str) -> list[str]:
        return ["198.51.100.9", "10.0.0.5"]

    monkeypatch.setattr(imports, "addresses_of", look_up)
    gateway, sidecar = await hostile_resources(random.Random(seed))
    assert validation_errors(gateway, tmp_path) == validation_errors(sidecar, tmp_path) == ""
    for found, east in ((gateway, EAST_DB), (sidecar, "db.default.east.external.east.consul")):
        assert support.addresses(found, LOCAL_DB) == ["10.0.0.5:21000"]
        assert support.addresses(found, east) == ["198.51.100.1:8443"]
        assert "hatch" not in found.of_type(CLUSTER)
    for name, cluster in support.decoded(sidecar, Cluster).items():
        if cluster.HasField("transport_socket") and name != LOCAL_DB:
            _, roots, identities = support.verification(cluster)
            assert identities
            assert not any(uri.startswith(f"spiffe://{DOMAIN}/") for uri in identities)
            assert roots.startswith("roots:") or not support.addresses(sidecar, name)
