"""Serves the proxies of an agent over gRPC."""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING

from proconsul.agent.agent import Agent
from proconsul.app.secure_ports import SecurePorts, grpc_addresses
from proconsul.config.model import AgentConfig, ListenAddress
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import load
from proconsul.util.address import host_port

if TYPE_CHECKING:
    from proconsul.agent.proxies.source import ProxySource
    from proconsul.audit.calls import RpcAudit
    from proconsul.interfaces.xds.server import XdsConfig, XdsServer

log = logging.getLogger("proconsul.agent")


async def serve_xds(
    agent: Agent,
    config: AgentConfig,
    secure: SecurePorts | None,
    ended: asyncio.Event,
    audit: RpcAudit | None,
) -> None:
    """Serve until the agent has ended.

    gRPC takes tens of MB, so it is loaded only when the first proxy is registered.
    """
    await _first_proxy(agent)
    await load("proconsul.interfaces.xds.server")
    await load("proconsul.agent.proxies.source")
    from proconsul.interfaces.xds.server import XdsServer

    settings = _settings(config, secure)
    async with TaskScope("proxies") as scope:
        source = _source(agent, config, scope)
        _ = scope.supervise("standby", source.run)
        server = XdsServer(settings, source.watch)
        server.shared.metrics = agent.metrics
        _ = scope.supervise("metrics", server.shared.measure)
        if audit is not None:
            from proconsul.app.audit import record_proxy

            server.shared.on_decision = partial(record_proxy, audit.log)
        await server.start()
        addresses = ", ".join([*settings.binds, *settings.tls_binds])
        log.info("Started gRPC server: addresses=%s tls=%s", addresses, bool(settings.tls_binds))
        try:
            async with TaskScope("certificate") as renewals:
                if secure is not None:
                    _ = renewals.supervise("renewals", partial(_renew, server, secure))
                await ended.wait()
        finally:
            await server.stop()


async def _renew(server: XdsServer, secure: SecurePorts) -> None:
    """Gives the server each new certificate. If that fails, the supervisor calls this again."""
    while True:
        secure.reloaded.clear()
        await server.renew(secure.certificate())
        await secure.reloaded.wait()


def _source(agent: Agent, config: AgentConfig, scope: TaskScope) -> ProxySource:
    from proconsul.agent.proxies.environment import ProxyEnvironment
    from proconsul.agent.proxies.queries import ProxyQueries
    from proconsul.agent.proxies.source import ProxySource

    identity = agent.settings.identity
    environment = ProxyEnvironment(
        datacenter=identity.datacenter,
        domains=tuple(name.strip(".") for name in (identity.domain, config.dns.alt_domain) if name),
        address=config.addresses.advertise,
        default_allows=agent.core.acl.settings.allows_calls_by_default,
        exposed_checks=agent.registrations.exposed.paths,
        wait_for_defaults=agent.registrations.central.wait_for_defaults,
    )
    queries = ProxyQueries(identity.datacenter, agent.core.call, agent.connect.leaves, scope)
    return ProxySource(
        environment, queries, agent.local, lambda: agent.tokens.default, agent.access.authorizer
    )


def _settings(config: AgentConfig, secure: SecurePorts | None) -> XdsConfig:
    from proconsul.interfaces.xds.server import XdsConfig

    plain, encrypted = grpc_addresses(config)
    return XdsConfig(
        binds=[_bind(address) for address in plain],
        tls_binds=[_bind(address) for address in encrypted],
        certificate=secure.certificate() if secure is not None else None,
        acls=config.acl.enabled,
        keepalive_interval_s=config.grpc_keepalive_interval_s,
        keepalive_timeout_s=config.grpc_keepalive_timeout_s,
    )


async def _first_proxy(agent: Agent) -> None:
    """Return once a proxy or gateway is registered."""
    changed = asyncio.Event()
    unsubscribe = agent.local.subscribe(changed.set)
    try:
        while not any(service.kind for service in agent.local.services().values()):
            changed.clear()
            await changed.wait()
    finally:
        unsubscribe()


def _bind(address: ListenAddress) -> str:
    """The address as gRPC wants it."""
    return f"unix:{address}" if isinstance(address, str) else host_port(address)
