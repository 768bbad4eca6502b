"""Real servers in this process that accept peers, and a peer that speaks the protocol by hand."""

import asyncio
import random
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from copy import replace
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from proconsul.app.peer_port import serve_peers
from proconsul.app.secure_ports import grpc_context
from proconsul.app.server import Server
from proconsul.dev.ports import free_port
from proconsul.domain.catalog.types import NodeService
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.peering.token import decode_token
from proconsul.domain.peering.types import Peering
from proconsul.mesh.ca.leaf import LeafManager
from proconsul.net import tcp, trust
from proconsul.net.stream import PushStream
from proconsul.net.tls import client_handshake
from proconsul.peering import protocol
from proconsul.peering.addresses import advertised_addresses
from proconsul.peering.tracker import StreamFault, StreamRecord
from proconsul.proto import peerstream_pb2 as pb
from proconsul.reads.agent_cache.cache import Cache
from proconsul.rpc.grpc.client import ClientCall, GrpcClient
from proconsul.rpc.grpc.ports import GrpcPorts
from proconsul.runtime.scope import TaskScope
from proconsul.settings.tls import Tls
from proconsul.telemetry.metrics import Metrics
from tests.support.certs import TestAuthority
from tests.support.server_support import LOOPBACK, running, server_config
from tests.support.single_server import PRIMARY_ACL, call
from tests.support.waiting import until


@dataclass
class Site:
    """A server with default deny. It calls the other side `peer`."""

    server: Server
    others: list[PushStream] = field(default_factory=list)
    """The connections that have reached the other services of a shared port."""

    @property
    def address(self) -> tuple[str, int]:
        return LOOPBACK, self.server.config.peering_port

    @property
    def row(self) -> Peering | None:
        return self.server.store.peerings.get("peer").value

    @property
    def status(self) -> StreamRecord:
        return self.server.peering.tracker.status(self.row.id if self.row else "")

    @property
    def cause(self) -> StreamFault | None:
        return self.status.failure.cause if self.status.failure else None

    @property
    def imported(self) -> list[str]:
        tables = self.server.store.tables.imported.get("peer")
        return sorted(tables.service_names) if tables else []

    async def call(self, method: str, /, **fields: Any) -> Any:
        return await call(self.server, method, **fields)

    async def token(self, *external: str) -> str:
        response = await self.call(
            "Peering.GenerateToken", peer_name="peer", server_external_addresses=list(external)
        )
        return str(response.peering_token)

    async def establish(self, token: str) -> None:
        await self.call("Peering.Establish", peer_name="peer", peering_token=token)

    async def write_entry(self, **entry: Any) -> None:
        await self.call("ConfigEntry.Apply", entry=from_map(entry))

    async def export(self, name: str, **fields: Any) -> None:
        await self.call("Catalog.Register", service=NodeService(service=name, port=1, **fields))
        services = [{"Name": "*", "Consumers": [{"Peer": "peer"}]}]
        await self.write_entry(Kind="exported-services", Name="default", Services=services)


@asynccontextmanager
async def sites(*servers: Server, shared: Path | None = None) -> AsyncIterator[list[Site]]:
    """Runs the servers of one datacenter. With `shared`, other clients with certificates use the port too."""
    found = [Site(server) for server in servers]
    async with running(*servers), TaskScope("sites") as scope:
        for site in found:
            _ = scope.spawn("port", _serve_port(site, scope, shared))
        await until(lambda: servers[0].ready_for_consistent_reads)
        await until(
            lambda: all(len(advertised_addresses(s.store).value) == len(servers) for s in servers)
        )
        yield found


def new_server(
    name: str = "s1", data_dir: Path | None = None, *, is_shared: bool = False
) -> Server:
    port = free_port()
    config = server_config(name, data_dir, acl=PRIMARY_ACL, connect_enabled=True, peering_port=port)
    own = replace(
        config.addresses, advertise=LOOPBACK, peering=() if is_shared else ((LOOPBACK, port),)
    )
    return Server(replace(config, addresses=own), Metrics())


@asynccontextmanager
async def one_site(shared: Path | None = None) -> AsyncIterator[Site]:
    async with sites(new_server(is_shared=bool(shared)), shared=shared) as (site,):
        yield site


@asynccontextmanager
async def peered() -> AsyncIterator[tuple[Site, Site]]:
    """Yields the acceptor and the dialer, once each has the other's trust bundle."""
    async with one_site() as acceptor, one_site() as dialer:
        await dialer.establish(await acceptor.token())
        await until(
            lambda: all(s.server.store.peerings.bundles().value for s in (acceptor, dialer))
        )
        yield acceptor, dialer


async def _serve_port(site: Site, scope: TaskScope, shared: Path | None) -> None:
    async def serve_other(stream: PushStream) -> None:
        site.others.append(stream)
        await stream.read()

    server = site.server
    rng = random.Random()
    cache = Cache(server.call, scope, rng, Metrics(), server.config.cache, server.acl.resolve)
    leaves = LeafManager("dc1", server.call, cache, scope, rng, time.time)
    async with aclosing(GrpcPorts(serve_other, server.config.unix_sockets)) as ports:
        if shared is not None:
            files = TestAuthority(shared).server("s1", "dc1")
            tls = Tls(ca_file=files.ca, cert_file=files.certificate, key_file=files.key)
            context = grpc_context(replace(tls, verify_incoming=True))
            await ports.listen(site.address, lambda: context)
        await serve_peers(server, leaves, ports)


class RawPeer:
    """The holder of a token, which sends what the test says."""

    def __init__(self, site: Site, token: str) -> None:
        self.address = site.address
        self.token = decode_token(token)

    def tls(self) -> ssl.SSLContext:
        context = trust.client_context(self.token.roots or ())
        context.set_alpn_protocols(["h2"])
        return context

    async def handshake(self) -> PushStream:
        """Waits for the port, which opens after the first token."""
        deadline = asyncio.get_running_loop().time() + 30
        connect = partial(tcp.connect, self.address, deadline)
        plain = await until(connect, "the port opens", 30, 0.01, not_yet=(tcp.ConnectError,))
        name = self.token.server_name
        return await client_handshake(plain, self.tls(), deadline=deadline, server_name=name)

    async def unary(self, path: str, request: bytes = b"") -> bytes:
        async with GrpcClient(await self.handshake(), "peer") as client:
            with client.call(path) as unary:
                return await unary.unary(request, 1024)

    async def exchange(self, secret: str | None = None) -> str:
        secret = self.token.establishment_secret if secret is None else secret
        request = pb.ExchangeRequest(peering_id=self.token.peer_id, establishment_secret=secret)
        response = await self.unary(protocol.EXCHANGE_SECRET, request.SerializeToString())
        return pb.ExchangeResponse.FromString(response).stream_secret

    @asynccontextmanager
    async def stream(self, secret: str, **fields: Any) -> AsyncIterator[ClientCall]:
        """Yields a stream that the acceptor has opened. Raises its refusal."""
        hello = pb.Open(**{"peering_id": self.token.peer_id, "secret": secret} | fields)
        async with GrpcClient(await self.handshake(), "peer") as client:
            with client.call(protocol.STREAM_RESOURCES) as stream:
                await send(stream, open=hello)
                await receive(stream)
                yield stream


async def send(stream: ClientCall, **payload: Any) -> None:
    await stream.send(pb.ReplicationMessage(**payload).SerializeToString())


async def receive(stream: ClientCall) -> pb.ReplicationMessage:
    return protocol.decode(pb.ReplicationMessage, await stream.receive(protocol.MESSAGE_BYTES_MAX))


async def drain(stream: ClientCall) -> None:
    """Reads until the stream ends, and raises the reason."""
    while True:
        await receive(stream)
