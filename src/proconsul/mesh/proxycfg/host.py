"""Follows what the kernel knows about the agent's machine, for the proxies that run on it.

See docs/design/tunnels.md.
"""

from __future__ import annotations

import asyncio
import logging

from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import ProxyQuery
from proconsul.net import netlink
from proconsul.runtime.workers import compute

log = logging.getLogger("proconsul.proxycfg")

PORTS_POLL_S = 0.25
BRIDGES_POLL_S = 2.0
RETRY_S = 60.0
"""The pause after the kernel has refused a request. It is long, because the refusal is probably permanent."""


class HostMonitor:
    """The machine of an agent. It is polled only while a proxy needs a result."""

    def __init__(self) -> None:
        self._watched = set[int]()
        self._seen = set[int]()
        """The part of `_watched` that has had a listener."""

    def has_stopped(self, port: int, address: str, inputs: ProxyInputs) -> bool:
        """Returns True if a TCP port has lost its listener at localhost and at the agent's `address`.

        At other addresses, the sidecars of local callers listen with the same port (docs/design/calls.md).
        A port that never had one does not count, since the application may be in a container.
        """
        self._watched.add(port)
        return port in (inputs.get_local(self._stopped_ports, address) or ())

    def container_networks(self, inputs: ProxyInputs) -> frozenset[str]:
        """Returns the CIDR blocks of the machine's container bridges."""
        return inputs.get_local(_container_networks) or frozenset()

    async def _stopped_ports(self, query: ProxyQuery, address: str) -> frozenset[int]:
        await asyncio.sleep(0 if query.value is None else PORTS_POLL_S)
        try:
            listening = netlink.listening_ports(("127.0.0.1", "::1", address))
        except OSError as error:
            log.debug("cannot list the listening ports: %s", error)
            await asyncio.sleep(RETRY_S if query.value == frozenset() else 0)
            return frozenset()
        self._seen |= listening & self._watched
        return frozenset(self._seen - listening)


async def _container_networks(query: ProxyQuery) -> frozenset[str]:
    await asyncio.sleep(0 if query.value is None else BRIDGES_POLL_S)
    try:
        return await compute(netlink.container_networks)
    except OSError as error:
        log.debug("cannot list the container bridges: %s", error)
        await asyncio.sleep(0 if query.value is None else RETRY_S)
        return query.value or frozenset()
