"""Leads the connections of a local listener to healthy instances of an upstream.

Like Consul's connect/resolver.go, it asks the agent for each connection and dials instances directly. It uses
neither discovery chains nor mesh gateways.
"""

from __future__ import annotations

import asyncio
import logging
import random
from typing import NamedTuple

from proconsul.client import ApiError, calls
from proconsul.client.models import ServiceEntry
from proconsul.mesh.builtin_proxy.agent_api import AgentApi
from proconsul.mesh.builtin_proxy.certificates import Certificates, service_of
from proconsul.mesh.builtin_proxy.config import PREPARED_QUERY, UpstreamListener
from proconsul.mesh.builtin_proxy.relay import NO_UNACKED_LIMIT, TcpRelay
from proconsul.mesh.envoy.names import is_valid_sni, service_sni
from proconsul.net import tcp
from proconsul.net.stream import PushStream, StreamError
from proconsul.net.tls import client_handshake
from proconsul.telemetry.metrics import Metrics
from proconsul.util.address import Address, host_port

log = logging.getLogger("proconsul.proxy.upstream")

ATTEMPTS_MAX = 3


class _Instance(NamedTuple):
    address: Address
    service: str
    datacenter: str


class Outbound:
    """The calls of the service `source` to one upstream."""

    def __init__(
        self,
        *,
        source: str,
        config: UpstreamListener,
        agent: AgentApi,
        certificates: Certificates,
        metrics: Metrics,
    ) -> None:
        self._config = config
        self._agent = agent
        self._certificates = certificates
        labels = (("src", source), ("dst_type", config.kind), ("dst", config.name))
        self._relay = TcpRelay(metrics, "upstream", labels)
        self._instances: list[_Instance] = []

    async def serve(self, caller: PushStream) -> None:
        """Serves one connection until it ends."""
        name = self._config.name
        try:
            self._instances = await self._look_up()
        except ApiError as error:
            log.warning("cannot look up %s: %s", name, error)
            if error.status in (403, 404):  # otherwise the last response is used
                self._instances = []
        if not self._instances:
            log.error("no healthy instances found that the token may read: upstream=%s", name)
        for instance in random.sample(self._instances, min(len(self._instances), ATTEMPTS_MAX)):
            try:
                callee = await self._dial(instance)
            except StreamError as error:
                log.warning("failed to dial %s at %s: %s", name, host_port(instance.address), error)
            else:
                await self._relay.run(caller, callee)
                return

    async def _look_up(self) -> list[_Instance]:
        name = self._config.name
        datacenter = self._config.datacenter
        if self._config.kind != PREPARED_QUERY:
            healthy = calls.health.connect(name, passing=True, dc=datacenter, stale=True)
            return _instances(name, await self._agent.execute(healthy))
        query = calls.query.execute(name, connect=True, dc=datacenter, stale=True)
        result = await self._agent.execute(query)
        if any(entry.service.peer_name for entry in result.nodes):
            log.error("the query %s has failed over to a peer, which only Envoy can call", name)
            return []
        return _instances(result.service, result.nodes)

    async def _dial(self, instance: _Instance) -> PushStream:
        """Raises `StreamError`, also if another service answers."""
        deadline = asyncio.get_running_loop().time() + self._config.connect_timeout_s
        # Terminating gateways choose the service by this name.
        sni = service_sni(instance.service, instance.datacenter, self._certificates.trust_domain)
        callee = await client_handshake(
            await tcp.connect(instance.address, deadline, None, NO_UNACKED_LIMIT),
            self._certificates.calling,
            deadline=deadline,
            server_name=sni if is_valid_sni(sni) else None,
        )
        try:
            shown = service_of(callee.peer)
            if (shown.service.lower(), shown.datacenter) != (instance.service, instance.datacenter):
                raise StreamError(f"it has the certificate of {shown.uri}")
        except StreamError:
            callee.abort()
            raise
        return callee


def _instances(name: str, entries: list[ServiceEntry]) -> list[_Instance]:
    return [
        _Instance(
            address=(entry.service.address or entry.node.address, entry.service.port),
            service=name.lower(),
            datacenter=entry.node.datacenter,
        )
        for entry in entries
    ]
