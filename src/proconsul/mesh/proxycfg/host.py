"""Follows what the kernel knows about the agent's machine, for the proxies that run on it.

A container reaches a gateway on its own machine without masquerading. So if a caller is registered there, the
gateway admits the private networks of the machine's bridges. A bridge is left out if it has a next hop, an
advertised address, or a port that is not a veth device.

A sidecar connects to its application only after the handshake, which includes the check of intentions. But a
caller repeats a TCP call only if its handshake fails, so a sidecar whose application is dead would lose the
call. Active health checks would use up a database's connections, and no filter of Envoy refuses a handshake
when they fail. So the agent looks for the listeners four times a second. While an application's port has
lost its listener, the sidecar connects first. The switch closes no connection.

TCP calls are thus lost for up to 0.25 s after an application dies. They are lost until a health check fails
if the agent has never seen the port: in containers, without an agent, on Unix sockets and behind terminating
gateways. The same holds if the mesh allows only one TLS curve, or the post-quantum one, because the caller
then cannot notice the failure during its handshake. After an application's restart, ClientHellos open
connections to it until the agent has noticed, and each lasts at most 10 s.

See docs/design/tunnels.md.
"""

import asyncio
import logging
from contextlib import closing
from weakref import WeakKeyDictionary

from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import ProxyQuery
from proconsul.net import netlink
from proconsul.runtime.polling import next_poll
from proconsul.runtime.workers import compute

log = logging.getLogger("proconsul.proxycfg")

PORTS_POLL_S = 0.25
BRIDGES_PAUSE_S = 1.0
"""Changes of the network within this time cause one listing of the bridges."""
RETRY_S = 60.0
"""The pause after the kernel has refused a request. It is long, because the refusal is probably permanent."""


class HostMonitor:
    """The machine of an agent. It is polled only while a proxy needs a result."""

    def __init__(self) -> None:
        self._watched = WeakKeyDictionary[ProxyInputs, set[int]]()
        self._seen = set[int]()
        """The ports that have had a listener while they were watched."""

    def has_stopped(self, port: int, address: str, inputs: ProxyInputs) -> bool:
        """Returns True if a TCP port has lost its listener at localhost and at the agent's `address`.

        At other addresses, the sidecars of local callers listen with the same port (docs/design/calls.md).
        A port that never had one does not count, since the application may be in a container.
        """
        self._watched.setdefault(inputs, set()).add(port)
        return port in (inputs.get_local(self._stopped_ports, address) or ())

    def container_networks(self, inputs: ProxyInputs) -> frozenset[str]:
        """Returns the CIDR blocks of the machine's container bridges."""
        return inputs.get_local(_container_networks) or frozenset()

    async def _stopped_ports(self, query: ProxyQuery, address: str) -> frozenset[int]:
        try:
            with closing(netlink.ListenerLookup(("127.0.0.1", "::1", address))) as lookup:
                while True:
                    await next_poll(0 if query.value is None else PORTS_POLL_S)
                    watched = set[int]().union(*self._watched.values())
                    listening = set(filter(lookup.listens, watched))
                    self._seen |= listening
                    if (stopped := (watched & self._seen) - listening) != query.value:
                        return frozenset(stopped)
        except OSError as error:
            log.debug("cannot look for listening ports: %s", error)
            await asyncio.sleep(RETRY_S if query.value == frozenset() else 0)
            return frozenset()


async def _container_networks(query: ProxyQuery) -> frozenset[str]:
    try:
        while True:
            await asyncio.sleep(0 if query.value is None else BRIDGES_PAUSE_S)
            with netlink.next_network_change() as changed:
                if (networks := await compute(netlink.container_networks)) != query.value:
                    return networks
                await changed.wait()
    except OSError as error:
        log.debug("cannot list the container bridges: %s", error)
        await asyncio.sleep(0 if query.value is None else RETRY_S)
        return query.value or frozenset()
