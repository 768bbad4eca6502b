"""Serves the proxies of an agent over gRPC."""

from __future__ import annotations

import asyncio
import logging
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING

from proconsul.agent.agent import Agent
from proconsul.app.secure_ports import SecurePorts
from proconsul.net.stream import PushStream
from proconsul.rpc.grpc.ports import GrpcPorts, format_address
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import load
from proconsul.settings.agent import AgentConfig
from proconsul.util.errors import ConfigError

if TYPE_CHECKING:
    from proconsul.audit.calls import RpcAudit
    from proconsul.mesh.proxycfg.environment import ProtectedMachine
    from proconsul.mesh.proxycfg.source import ProxySource
    from proconsul.mesh.xds.server import XdsConfig, XdsServer
    from proconsul.rpc.grpc.call import GrpcCall

log = logging.getLogger("proconsul.agent")


async def serve_xds(
    agent: Agent,
    config: AgentConfig,
    secure: SecurePorts | None,
    ended: asyncio.Event,
    audit: RpcAudit | None,
) -> None:
    """Serves until the agent stops.

    Envoy's types take tens of MB, so they are loaded only for the first proxy, or the first request with TLS.
    """
    wanted, ready = asyncio.Event(), asyncio.Event()
    server: XdsServer

    async def serve(stream: PushStream) -> None:
        wanted.set()
        await ready.wait()
        await server.serve(stream)

    ports = GrpcPorts(serve, config.unix_sockets)
    async with TaskScope("proxies") as scope, aclosing(ports):
        plain, with_tls = config.addresses.grpc, config.addresses.grpc_tls
        if secure is not None:
            await _listen_with_tls(ports, config, secure)
        await _until_wanted(agent, wanted)
        server = await _start_server(agent, config, audit, scope)
        ready.set()
        for address in plain:
            await ports.listen(address)
        addresses = ", ".join(map(format_address, (*plain, *with_tls)))
        log.info("Started gRPC server: addresses=%s tls=%s", addresses, bool(secure and with_tls))
        await ended.wait()


async def _listen_with_tls(ports: GrpcPorts, config: AgentConfig, secure: SecurePorts) -> None:
    for address in config.addresses.grpc_tls:
        try:
            await ports.listen(address, secure.grpc)
        except ConfigError as error:
            if config.grpc_tls_is_explicit:
                raise
            log.warning("%s", error)


async def _start_server(
    agent: Agent, config: AgentConfig, audit: RpcAudit | None, scope: TaskScope
) -> XdsServer:
    await load("proconsul.mesh.xds.server")
    await load("proconsul.mesh.proxycfg.source")
    from proconsul.mesh.xds.server import XdsServer

    source = _source(agent, config, scope)
    _ = scope.supervise("standby", source.run)
    server = XdsServer(_settings(config), source.watch)
    server.shared.metrics = agent.metrics
    _ = scope.supervise("metrics", server.shared.measure)
    server.shared.on_decision = partial(_note_decision, agent, audit)
    return server


def _note_decision(agent: Agent, audit: RpcAudit | None, call: GrpcCall, denial: str) -> None:
    if not denial and (ports := agent.registrations.admin_ports):
        ports.note_envoy(call.metadata)
    if audit is not None:
        from proconsul.app.audit import record_proxy

        record_proxy(audit.log, call, denial)


def _protected_machine(agent: Agent, config: AgentConfig) -> ProtectedMachine | None:
    from proconsul.mesh.proxycfg.environment import ProtectedMachine

    if (ports := agent.registrations.admin_ports) is None:
        return None
    own = config.addresses
    for_clients = (*own.dns, *own.http, *own.https, *own.grpc, *own.grpc_tls)
    of_servers = (own.rpc_bind, own.serf_wan_bind) if config.server else ()
    listeners = tuple(
        row for row in (*for_clients, own.serf_lan_bind, *of_servers) if isinstance(row, tuple)
    )
    if config.agent_ca.enabled:
        return ProtectedMachine(ports, listeners, agent.configured.services)
    # Clusters that come from Consul may register a local service behind a gateway by the agent's API.
    return ProtectedMachine(ports, listeners, lambda: agent.local.services().values())


def _source(agent: Agent, config: AgentConfig, scope: TaskScope) -> ProxySource:
    from proconsul.mesh.proxycfg.environment import ProxyEnvironment
    from proconsul.mesh.proxycfg.queries import ProxyQueries
    from proconsul.mesh.proxycfg.source import ProxySource

    identity = agent.settings.identity
    environment = ProxyEnvironment(
        datacenter=identity.datacenter,
        domains=tuple(name.strip(".") for name in (identity.domain, config.dns.alt_domain) if name),
        address=config.addresses.advertise,
        default_allows=agent.core.acl.settings.allows_calls_by_default,
        exposed_checks=agent.registrations.exposed.paths,
        wait_for_defaults=agent.registrations.central.wait_for_defaults,
        protected=_protected_machine(agent, config),
    )
    queries = ProxyQueries(identity.datacenter, agent.core.call, agent.connect.leaves, scope)
    return ProxySource(
        environment, queries, agent.local, lambda: agent.tokens.default, agent.access.authorizer
    )


def _settings(config: AgentConfig) -> XdsConfig:
    from proconsul.mesh.xds.server import XdsConfig

    return XdsConfig(
        acls=config.acl.enabled,
        keepalive_interval_s=config.performance.grpc_keepalive_interval_s,
        keepalive_timeout_s=config.performance.grpc_keepalive_timeout_s,
    )


async def _until_wanted(agent: Agent, wanted: asyncio.Event) -> None:
    """Returns once `wanted` is set, or a proxy or gateway is registered."""
    async with TaskScope("xds/waiting") as scope:
        waiters = scope.spawn("proxy", _first_proxy(agent)), scope.spawn("request", wanted.wait())
        await asyncio.wait(waiters, return_when=asyncio.FIRST_COMPLETED)


async def _first_proxy(agent: Agent) -> None:
    """Returns once a proxy or gateway is registered."""
    changed = asyncio.Event()
    unsubscribe = agent.local.subscribe(changed.set)
    try:
        while not any(service.kind for service in agent.local.services().values()):
            changed.clear()
            await changed.wait()
    finally:
        unsubscribe()
