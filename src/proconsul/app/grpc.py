"""Serves `ports.grpc` and `ports.grpc_tls`: xDS on every agent, and the public services on servers.

HTTP/2 and protobuf are loaded for the first connection. Envoy's types take tens of MB, so they are loaded
only for the first proxy, and the public services for their first call.
"""

import asyncio
import logging
from contextlib import aclosing
from contextvars import Context
from functools import cached_property
from typing import cast

from proconsul.agent.agent import Agent
from proconsul.app.secure_ports import SecurePorts
from proconsul.app.socket_directory import SOCKET_MODE, prepare_socket
from proconsul.config.tls import serves_dataplanes
from proconsul.net.stream import PushStream
from proconsul.rpc.grpc.ports import GrpcPorts, format_address
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import load
from proconsul.settings.agent import AgentConfig
from proconsul.settings.http import UnixSockets
from proconsul.util import socket_paths
from proconsul.util.errors import ConfigError
lazy from proconsul.app.dns import DnsInterface
lazy from proconsul.app.peer_port import serve_peers
lazy from proconsul.app.server import Server
lazy from proconsul.app.server_core import ServerCore
lazy from proconsul.app.xds import start_xds
lazy from proconsul.audit.calls import RpcAudit
lazy from proconsul.mesh.dataplane.balancing import Balancer
lazy from proconsul.mesh.dataplane.calls import PublicCalls
lazy from proconsul.mesh.dataplane.services import PublicServices
lazy from proconsul.mesh.xds.server import XdsServer
lazy from proconsul.rpc.grpc.call import GrpcCall
lazy from proconsul.rpc.grpc.public import DELTA_ADS, PublicServer
lazy from proconsul.rpc.grpc.service import GrpcMethod

log = logging.getLogger("proconsul.agent")


class GrpcInterface:
    """The gRPC listeners of an agent. They close with `scope`. A server needs `dns`."""

    def __init__(
        self,
        agent: Agent,
        config: AgentConfig,
        secure: SecurePorts | None,
        dns: DnsInterface | None,
        audit: RpcAudit | None,
        scope: TaskScope,
    ) -> None:
        self._agent = agent
        self._config = config
        self._scope = scope
        self._secure = secure
        self._dns = dns
        self._audit = audit
        self._xds: XdsServer | None = None
        self._has_stream = False
        self._has_tried = asyncio.Event()
        self._changed = asyncio.Event()
        self._xds_ready = asyncio.Event()

    async def start(self) -> None:
        """Returns when the ports are open. A port that is taken is logged, and tried again."""
        _ = self._scope.supervise("grpc", self._listen)
        if directory := self._config.unix_sockets.directory:
            path = prepare_socket(directory, socket_paths.GRPC)
            _ = self._scope.supervise("grpc-socket", lambda: self._listen_at_socket(path))
        if directory or self._config.addresses.grpc or self._config.addresses.grpc_tls:
            _ = self._scope.supervise("xds", self._start_xds)
        await self._has_tried.wait()

    async def _listen_at_socket(self, path: str) -> None:
        """Serves the socket apart from the ports, which any local user can occupy or flood."""
        async with aclosing(GrpcPorts(self._serve, UnixSockets(mode=SOCKET_MODE))) as ports:
            await ports.listen(path)
            await asyncio.Event().wait()

    async def _listen(self) -> None:
        config = self._config
        proxies = self._server.store.catalog.count_proxies if config.server else lambda: 0
        plain = config.addresses.grpc
        with_tls = config.addresses.grpc_tls
        ports = GrpcPorts(self._serve, config.unix_sockets, proxies, (*plain, *with_tls))
        async with aclosing(ports):
            try:
                if self._secure is not None:
                    await _listen_with_tls(ports, config, self._secure)
                for address in plain:
                    await ports.listen(address)
            finally:
                self._has_tried.set()
            if addresses := ", ".join(map(format_address, (*plain, *with_tls))):
                has_tls = bool(self._secure and with_tls)
                log.info("Started gRPC server: addresses=%s tls=%s", addresses, has_tls)
            if config.peering_port:
                await serve_peers(self._server, self._agent.connect.leaves, ports)
            await asyncio.Event().wait()

    async def _serve(self, stream: PushStream) -> None:
        await load("proconsul.rpc.grpc.public")
        await self._public.serve(stream)

    async def _serve_xds(self, call: GrpcCall) -> None:
        self._has_stream = True
        self._changed.set()
        await self._xds_ready.wait()
        assert self._xds is not None
        await self._xds.handle(call)

    async def _start_xds(self) -> None:
        """Waits for a stream, or until a proxy is registered, whose inputs have to survive an outage."""
        local = self._agent.local
        unsubscribe = local.subscribe(self._changed.set)
        try:
            while not (self._has_stream or any(row.kind for row in local.services().values())):
                self._changed.clear()
                await self._changed.wait()
        finally:
            unsubscribe()
        await load("proconsul.app.xds")
        balancer = self._balancer if serves_dataplanes(self._config) else None
        self._xds = start_xds(
            agent=self._agent,
            config=self._config,
            audit=self._audit,
            scope=self._scope,
            server=self._server if self._config.server else None,
            balancer=balancer,
        )
        self._xds_ready.set()

    @property
    def _server(self) -> Server:
        return cast("ServerCore", self._agent.core).server

    @cached_property
    def _balancer(self) -> Balancer:
        balancer = Balancer(self._server.context, self._server.ready_servers)
        _ = Context().run(self._scope.supervise, "xds-balancing", balancer.run)
        return balancer

    @cached_property
    def _public(self) -> PublicServer:
        methods = [GrpcMethod(DELTA_ADS, self._serve_xds)]
        return PublicServer(methods, self._config.performance, self._load_services)

    async def _load_services(self) -> list[GrpcMethod]:
        if not serves_dataplanes(self._config):
            return []
        await load("proconsul.mesh.dataplane.services")
        return self._services

    @cached_property
    def _services(self) -> list[GrpcMethod]:
        if self._dns is None:
            return []
        server = self._server
        calls = PublicCalls(
            server.context,
            routes=server.routes,
            tokens=server.acl,
            rpc=self._agent.core.rpc,
            audit=self._audit,
        )
        return PublicServices(calls, self._balancer, self._dns.resolve).methods()


async def _listen_with_tls(ports: GrpcPorts, config: AgentConfig, secure: SecurePorts) -> None:
    for address in config.addresses.grpc_tls:
        try:
            await ports.listen(address, secure.grpc)
        except ConfigError as error:
            if config.grpc_tls_is_explicit:
                raise
            log.warning("%s", error)
