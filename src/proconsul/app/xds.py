"""Serves the proxies of an agent over gRPC."""

from __future__ import annotations

import asyncio
import logging
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING

from proconsul.agent.agent import Agent
from proconsul.app.secure_ports import SecurePorts
from proconsul.mesh.xds.tls_relay import TlsRelay
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import load
from proconsul.settings.agent import AgentConfig
from proconsul.settings.network import ListenAddress
from proconsul.util.address import host_port
from proconsul.util.errors import ConfigError

if TYPE_CHECKING:
    from proconsul.audit.calls import RpcAudit
    from proconsul.mesh.proxycfg.source import ProxySource
    from proconsul.mesh.xds.server import XdsConfig

log = logging.getLogger("proconsul.agent")


async def serve_xds(
    agent: Agent,
    config: AgentConfig,
    secure: SecurePorts | None,
    ended: asyncio.Event,
    audit: RpcAudit | None,
) -> None:
    """Serve until the agent has ended.

    gRPC takes tens of MB, so it is loaded only for the first proxy, or the first request with TLS.
    """
    if secure is None or not config.addresses.grpc_tls:
        await _until_wanted(agent, asyncio.Event())
        await _serve(agent, config, None, ended, audit)
        return
    async with aclosing(TlsRelay(secure.grpc)) as relay:
        await _listen(relay, config)
        await _until_wanted(agent, relay.wanted)
        await _serve(agent, config, relay, ended, audit)


async def _listen(relay: TlsRelay, config: AgentConfig) -> None:
    for address in config.addresses.grpc_tls:
        try:
            await relay.listen(address)
        except OSError as error:
            problem = f"cannot serve gRPC on {_bind(address)}: {error}; change ports.grpc_tls"
            if config.grpc_tls_is_explicit:
                raise ConfigError(problem) from error
            log.warning("%s", problem)


async def _serve(
    agent: Agent,
    config: AgentConfig,
    relay: TlsRelay | None,
    ended: asyncio.Event,
    audit: RpcAudit | None,
) -> None:
    await load("proconsul.mesh.xds.server")
    await load("proconsul.mesh.proxycfg.source")
    from proconsul.mesh.xds.server import XdsServer

    settings = _settings(config, relay)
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
        addresses = ", ".join([*settings.binds, *map(_bind, config.addresses.grpc_tls)])
        log.info("Started gRPC server: addresses=%s tls=%s", addresses, relay is not None)
        try:
            await ended.wait()
        finally:
            await server.stop()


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
    )
    queries = ProxyQueries(identity.datacenter, agent.core.call, agent.connect.leaves, scope)
    return ProxySource(
        environment, queries, agent.local, lambda: agent.tokens.default, agent.access.authorizer
    )


def _settings(config: AgentConfig, relay: TlsRelay | None) -> XdsConfig:
    from proconsul.mesh.xds.server import XdsConfig

    return XdsConfig(
        binds=[_bind(address) for address in config.addresses.grpc],
        tls=relay,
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
