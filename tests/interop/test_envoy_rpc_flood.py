"""Strangers flood the server port through a real gateway (docs/design/tunnels.md)."""

from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from proconsul.dev.ports import free_port
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.mesh_gateway import (
    LocalServer,
    MeshGatewaySnapshot,
    mesh_gateway_resources,
)
from proconsul.net.tcp import connect
from proconsul.rpc.dialer import Destination, Purpose
from proconsul.runtime.open_files import allow_open_files
from tests.interop.envoy_support import HandSource, control_plane, running_envoy
from tests.support.certs import TestAuthority, costly_hello
from tests.support.rpc_support import NativeDialer, Service, contexts, soon

pytestmark = [pytest.mark.peer, pytest.mark.ci]

HOST = "127.0.0.1"
NAME = "s1.server.dc1.consul"
HELLOS = 2300
UNFINISHED_MAX = 2000
BATCH = 100
"""On a busy machine, Envoy's connect timeouts would drop a part of a larger burst."""


async def test_client_hellos_keep_no_server_out_and_leave_the_gateway(tmp_path: Path) -> None:
    allow_open_files(4 * HELLOS)
    tls = contexts(TestAuthority(tmp_path).server("s1", "dc1"))
    gateway = Destination("dc1", "s1", (HOST, free_port()))
    source = HandSource()
    plane = await control_plane(source)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(plane.stop)
        listener = await stack.enter_async_context(Service().listening(tls, timeout_s=600))
        listener.limiter.gateways = frozenset({HOST})
        snapshot = MeshGatewaySnapshot(
            datacenter="dc1",
            domain="consul",
            trust_domain="1.consul",
            binds=(Bind("default", *gateway.address),),
            servers=(LocalServer("s1", ClusterEndpoint(*listener.address)),),
            wan_federation=True,
        )
        source.set("gateway", mesh_gateway_resources(snapshot, Assembly()))
        envoy = await stack.enter_async_context(running_envoy("gateway", plane.ports[0], tmp_path))
        await envoy.shows("/stats", "listener_manager.workers_started: 1")
        before = await NativeDialer(tls).dial(gateway, Purpose.RPC_SNAPSHOT, soon())
        stack.callback(before.abort)
        assert await before.read_exactly(4) == b"snap"

        hello = costly_hello(NAME)
        for sent in range(1, HELLOS + 1):
            stranger = await connect(gateway.address, soon())
            stack.callback(stranger.abort)
            stranger.write_nowait(hello)
            if sent % BATCH == 0:
                await envoy.shows("/stats", f"{NAME}.upstream_rq_total: {sent + 1}")

        after = await NativeDialer(tls).dial(gateway, Purpose.RPC_SNAPSHOT, soon())
        stack.callback(after.abort)
        assert await after.read_exactly(4) == b"snap"
        await before.write(b"echo")
        assert await before.read_exactly(4) == b"echo"
        await envoy.shows("/stats", f"{NAME}.upstream_cx_active: {UNFINISHED_MAX + 1}")
