"""What a caller without a certificate gets from real Envoys. The servers are scripted.

See docs/design/tunnels.md.
"""

import asyncio
import ssl
import subprocess
import sys
from contextlib import AsyncExitStack, suppress
from copy import replace
from functools import partial
from pathlib import Path

import pytest

from proconsul.dev.ports import free_port
from proconsul.dev.waiting import equals
from proconsul.diagnostics.calls.handshake import Handshake, Reach, shake_hands
from proconsul.domain.catalog import types as c
from proconsul.domain.federation.gateway_banner import BANNER_NODE, GatewayAdmission, banner_node_at
from proconsul.domain.mesh.config_entries.messages import ConfigEntryResponse
from proconsul.domain.mesh.gateways import GatewayService, IndexedGatewayServices
from proconsul.domain.mesh.intentions.entries import intentions_of
from proconsul.domain.mesh.intentions.types import IndexedIntentionMatches
from proconsul.mesh.envoy.link_checks import FAILING_INTERVAL_S
from proconsul.mesh.envoy.names import source_hint
from proconsul.mesh.proxycfg.host import HostMonitor
from proconsul.net.gateway_probes import is_refused
from proconsul.rpc import methods
from tests.interop.envoy_support import Client
from tests.interop.peer_callers_support import HOST, Callers, allow, entry
from tests.interop.test_envoy_calls_peers import (
    OURS,
    Machine,
    greeting,
    local_gateway,
    on_loopback,
    one_machine,
)
from tests.support.imports_support import EXPOSING, LOCAL_DB
from tests.support.proxy_support import sidecar_row
from tests.support.waiting import eventually

pytestmark = [pytest.mark.peer, pytest.mark.ci]
INSIDER = "127.9.0.1"
REMOTE_DB = "db.default.dc2.internal.t.consul"
REMOTE_SERVERS = "server.dc2.consul"


async def test_a_wan_address_inside_our_network_is_of_no_use_to_a_stranger(tmp_path: Path) -> None:
    gateway = replace(local_gateway(federation_source_cidrs=[INSIDER]), meta=EXPOSING)
    address = HOST, gateway.port
    async with one_machine(tmp_path) as machine:
        inside = [(HOST, await machine.listen("inside")) for _ in range(2)]
        machine.cluster.federate(*inside)
        await machine.run(gateway)
        nodes = "s1", BANNER_NODE, banner_node_at(*inside[0])
        names = REMOTE_DB, REMOTE_SERVERS, *(f"{node}.{REMOTE_SERVERS}" for node in nodes)
        for name in names:
            await eventually(
                partial(greeting, gateway.port, name, INSIDER), accept=equals("inside")
            )
            accepted = machine.accepted
            for spelling in (name, name.upper(), f"a.{name}"):
                assert not await greeting(gateway.port, spelling)
            assert await greeting(gateway.port, name, INSIDER) == "inside"
            assert machine.accepted == accepted + 1

        deadline = asyncio.get_running_loop().time() + 60
        assert await is_refused(address, GatewayAdmission.SERVERS, deadline)
        handshake = Handshake(address, REMOTE_DB, OURS.root, leaves_datacenter=True)
        assert (await shake_hands(handshake))[0] is Reach.REFUSED
        machine.cluster.run_servers(HOST)
        await eventually(partial(greeting, gateway.port, REMOTE_SERVERS), accept=equals("inside"))
        assert not await is_refused(address, GatewayAdmission.SERVERS, deadline)


async def test_a_relay_leads_a_stranger_only_to_addresses_with_a_banner(tmp_path: Path) -> None:
    gateway = replace(local_gateway(), meta=EXPOSING)
    async with one_machine(tmp_path) as machine:
        real = HOST, await machine.listen("gateway ready")
        federate = partial(machine.cluster.federate, next_hops={"dc2": ("dc2",)}, is_relay=True)
        federate(real)
        await machine.run(gateway)
        await eventually(
            partial(greeting, gateway.port, REMOTE_SERVERS), accept=equals("gateway ready")
        )
        federate(real, (HOST, await machine.listen("220 mail gateway ESMTP")))
        for _ in range(20):
            assert await greeting(gateway.port, f"s1.{REMOTE_SERVERS}") == "gateway ready"
            await asyncio.sleep(FAILING_INTERVAL_S / 20)
        assert not await greeting(gateway.port, REMOTE_DB)


async def run_proxy(machine: Machine, kind: str, application: int, folder: Path) -> Callers:
    """Runs a proxy of `db`, which only `web` may call, and waits until it works."""
    servers = machine.cluster.servers
    port = free_port()
    rows = list(intentions_of(entry("service-intentions", "db", Sources=[allow("web")])))
    servers.set(methods.INTENTION_MATCH, IndexedIntentionMatches(matches=[rows]))
    proxy = c.NodeService(kind, "proxy", "proxy", address=HOST, port=port)
    if kind == c.CONNECT_PROXY:
        proxy = replace(proxy, proxy=c.ConnectProxyConfig("db", local_service_port=application))
    else:
        machine.cluster.register(on_loopback(sidecar_row("db", HOST), application))
        link = GatewayService(
            service=c.ServiceName("db"), gateway_kind=kind, port=port, protocol="tcp"
        )
        servers.set(methods.CATALOG_GATEWAY_SERVICES, IndexedGatewayServices(services=[link]))
        fields = {"Services": [{"Name": "db"}]}
        if kind == c.INGRESS_GATEWAY:
            fields = {"TLS": {"Enabled": True}, "Listeners": [{"Port": port, **fields}]}
        response = ConfigEntryResponse(entry=entry(kind, "proxy", **fields))
        servers.set(f"{methods.CONFIG_ENTRY_GET} proxy", response)
    await machine.run(proxy)
    callers = Callers(folder, {"gateway": port})
    await eventually(partial(callers.hears, OURS.leaf("web"), LOCAL_DB))
    return callers


def bare_hello(protocol: str) -> bytes:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    outgoing = ssl.MemoryBIO()
    context.set_alpn_protocols([protocol])
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname=LOCAL_DB).do_handshake()
    return outgoing.read()


@pytest.mark.parametrize("kind", [c.CONNECT_PROXY, c.TERMINATING_GATEWAY, c.INGRESS_GATEWAY])
async def test_only_a_whole_handshake_costs_a_connection_of_a_service_that_speaks_first(
    tmp_path: Path, kind: str
) -> None:
    is_ingress = kind == c.INGRESS_GATEWAY
    async with one_machine(tmp_path, HostMonitor()) as machine, AsyncExitStack() as stack:
        port = await machine.listen("hello", OURS.leaf("db") if is_ingress else None)
        callers = await run_proxy(machine, kind, port, tmp_path)
        accepted = machine.accepted
        hellos = [*map(bare_hello, ("h2", source_hint("web")))]
        for data in [b"", b"GET / HTTP/1.1\r\n\r\n", hellos[0][:20], *hellos * 50]:
            client = Client(*await asyncio.open_connection(HOST, callers.ports["gateway"]))
            stack.push_async_callback(client.close)
            client.writer.write(data)
            if data in hellos:
                assert await client.reader.read(1) == b"\x16"
        if not is_ingress:
            assert not await callers.hears(OURS.leaf("denied"), LOCAL_DB)
        assert await callers.hears(OURS.leaf("web"), LOCAL_DB)
        assert machine.accepted == accepted + 1


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"hello\n")
    with suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
    writer.close()


async def test_handshakes_fail_while_the_application_does_not_listen_and_no_connection_is_cut(
    tmp_path: Path,
) -> None:
    port = free_port()
    web = OURS.leaf("web")
    payload = bytes(range(256)) * 8192
    async with one_machine(tmp_path, HostMonitor()) as machine, AsyncExitStack() as stack:
        server = await asyncio.start_server(echo, HOST, port)
        callers = await run_proxy(machine, c.CONNECT_PROXY, port, tmp_path)

        async def reach() -> Reach:
            return (await shake_hands(Handshake((HOST, callers.ports["gateway"]), "", OURS.root)))[
                0
            ]

        async def call() -> Client:
            client = await callers.connect(web, LOCAL_DB)
            stack.push_async_callback(client.close)
            client.writer.write(payload)  # more than Envoy buffers before it has connected
            assert await client.reader.readexactly(6 + len(payload)) == b"hello\n" + payload
            return client

        old = await call()
        server.close()
        await eventually(reach, accept=equals(Reach.CLOSED))
        stack.callback((await asyncio.start_server(echo, HOST, port)).close)
        new = await call()
        await asyncio.sleep(2)  # longer than the agent polls and Envoy drains
        for client in (old, new):
            client.writer.write(b"still open\n")
            assert await client.reader.readline() == b"still open\n"


async def test_a_caller_that_closes_right_after_the_handshake_loses_no_data(tmp_path: Path) -> None:
    received = asyncio.Queue[bytes]()

    async def collect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if is_starting:
            await echo(reader, writer)
        else:
            received.put_nowait(await reader.read())
            writer.close()

    async with one_machine(tmp_path) as machine, AsyncExitStack() as stack:
        port = free_port()
        is_starting = True
        stack.callback((await asyncio.start_server(collect, HOST, port)).close)
        callers = await run_proxy(machine, c.CONNECT_PROXY, port, tmp_path)
        is_starting = False
        for data in (b"", b"last words") * 10:
            client = await callers.connect(OURS.leaf("web"), LOCAL_DB)
            client.writer.write(data)
            client.writer.close()
            assert await asyncio.wait_for(received.get(), 30) == data
            await client.close()


@pytest.mark.netns
def test_only_a_private_bridge_without_an_uplink_counts_as_one_for_containers() -> None:
    script = """
    bridge() { ip link add $1 up type bridge; ip address add $2 dev $1; ip link add up master $1 type veth; }
    bridge docker0 172.17.0.1/16
    bridge public 8.8.8.1/24
    bridge routed 10.1.0.2/24; ip route add default via 10.1.0.1
    bridge uplinked 10.2.0.2/24; ip tuntap add tap0 mode tap; ip link set tap0 master uplinked
    ip link add wan up type veth; ip address add 10.3.0.2/24 dev wan
    exec "$0" -c 'from proconsul.net import netlink; print(*netlink.container_networks())'
    """
    argv = ["unshare", "--net", "sh", "-ec", script, sys.executable]
    assert subprocess.check_output(argv, text=True) == "172.17.0.0/16\n"
