"""Accepts cluster peers on a server, once its datacenter has generated a peering token.

Until then, it opens no port, requests no certificate and loads no protobuf.

See docs/design/peering.md.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from functools import partial

from proconsul.mesh.ca.leaf import LeafManager
from proconsul.net.stream import PushStream
from proconsul.net.tcp_server import TcpServer
from proconsul.peering.certificate import ServerCertificate, until_peers_are_expected
from proconsul.rpc.grpc.ports import GrpcPorts
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import load
from proconsul.util.address import Address, host_port
from proconsul.util.errors import ConfigError
lazy from proconsul.app.server import Server
lazy from proconsul.peering.port import PeerPort


async def serve_peers(server: Server, leaves: LeafManager, shared: GrpcPorts) -> None:
    """Takes the peers' connections from the `shared` listeners, and opens its own ones. Never returns."""
    await until_peers_are_expected(server.context)
    certificate = ServerCertificate(server.context, leaves)

    async def load_port() -> PeerPort:
        await load("proconsul.peering.port")
        return PeerPort(await server.peering.acceptor(), certificate.tls)

    async def serve(stream: PushStream) -> None:  # a refusal would tell the peer that it is unknown
        await (await asyncio.shield(port)).serve(stream)

    async with TaskScope("peering") as scope:
        port = scope.spawn("load", load_port())
        shared.serve_peer = serve
        _ = scope.supervise("certificate", certificate.renew)
        for address in server.config.addresses.peering:
            _ = scope.supervise("port", partial(_listen, address, serve))
        await asyncio.Event().wait()


async def _listen(address: Address, serve: Callable[[PushStream], Awaitable[None]]) -> None:
    async with aclosing(TcpServer(serve, name="peering")) as listener:
        try:
            await listener.start(*address)
        except OSError as error:
            raise ConfigError(
                f"cannot accept cluster peers on {host_port(address)}: {error}; change ports.grpc_tls"
            ) from None
        await asyncio.Event().wait()
