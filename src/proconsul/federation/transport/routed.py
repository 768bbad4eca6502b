"""Recognises datacenters without gateways whose servers we can reach directly.

Consul sends all traffic to other datacenters through gateways, and so loses every datacenter that has none
(docs/reference/divergence.md). Here, a datacenter is reached directly if no gateway of it is registered and
one of its servers has contacted us directly, at the normal port of WAN gossip.
"""

from collections.abc import Callable

from proconsul.federation.transport.locator import GatewayLocator

HOSTS_MAX = 1024
"""The oldest address is forgotten beyond this. No federation has so many servers."""


class RoutedDatacenters:
    """Decides for one server which datacenters are reached without gateways. It has no I/O."""

    def __init__(self, locator: GatewayLocator, has_host: Callable[[str, str], bool]) -> None:
        """`has_host(datacenter, host)` returns True if the WAN pool has such a server."""
        self._locator = locator
        self._has_host = has_host
        self._heard: dict[str, None] = {}

    def heard(self, host: str) -> None:
        """Reports that a packet or stream came directly from this address."""
        if host not in self._heard:
            if len(self._heard) >= HOSTS_MAX:
                del self._heard[next(iter(self._heard))]
            self._heard[host] = None

    def __call__(self, datacenter: str) -> bool:
        """Returns True if the datacenter's servers are dialled directly."""
        if self._locator.has_gateways(datacenter):
            return False
        return any(self._has_host(datacenter, host) for host in list(self._heard))
