"""Accepts cluster peers on a server, once its datacenter has generated a peering token.

Until then, it opens no port, requests no certificate and loads no protobuf. The ports that only peers use
close again when the last such peering has ended.

See docs/design/peering.md.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from functools import partial

from proconsul.mesh.ca.leaf import LeafManager
from proconsul.net.stream import PushStream
from proconsul.net.tcp_server import TcpServer
from proconsul.peering.certificate import ServerCertificate
from proconsul.rpc.blocking import next_change
from proconsul.rpc.grpc.ports import GrpcPorts
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import load
from proconsul.state.store import Store
from proconsul.util.address import Address, host_port
from proconsul.util.errors import ConfigError
lazy from proconsul.app.server import Server
lazy from proconsul.peering.port import PeerPort


async def serve_peers(server: Server, leaves: LeafManager, shared: GrpcPorts) -> None:
    """Takes the peers' connections from the `shared` listeners, and opens its own ones. Never returns."""
    await _until(server.store, expects_peers=True)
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
            _ = scope.supervise("port", partial(_listen, server.store, address, serve))
        await asyncio.Event().wait()


async def _listen(
    store: Store, address: Address, serve: Callable[[PushStream], Awaitable[None]]
) -> None:
    """Keeps the port open exactly while peers are expected. Raises `ConfigError` if it is taken."""
    async with aclosing(TcpServer(serve, name="peering")) as listener:
        while True:
            await _until(store, expects_peers=True)
            try:
                await listener.start(*address)
            except OSError as error:
                raise ConfigError(
                    f"cannot accept cluster peers on {host_port(address)}: {error};"
                    " change ports.grpc_tls"
                ) from None
            await _until(store, expects_peers=False)
            # The open connections end by themselves. A stream must first report the deletion to its peer.
            listener.stop_listening()


async def _until(store: Store, *, expects_peers: bool) -> None:
    """Returns once this datacenter is, or is not, the acceptor of a peering that has not ended."""
    while True:
        _, peerings, watch = store.peerings.all()
        if any(not (row.is_dialer or row.has_ended) for row in peerings) == expects_peers:
            return
        await next_change([watch])
