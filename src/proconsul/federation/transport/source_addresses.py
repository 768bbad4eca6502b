"""Publishes the addresses from which this server reaches its gateways, so that they admit it.

They are tags in the LAN pool. The leader verifies them over TLS, and copies them to the service `consul`.
Binding to the advertised address would not do: a pod does not own it, and a gateway may have no route to it.

The tag `source_ips` has up to two addresses. A pod adds its node as `host_ip`, which counts only at gateways
on a host's network. Until the leader has copied them, a secondary's server dials the primary's gateways
itself. If a firewall prevents that, the secondary needs `acl.enable_token_replication` to resolve its
gateway's token.

See docs/design/tunnels.md.
"""

import asyncio

from proconsul.domain.catalog.kubernetes import HOST_TAG, NAMESPACE_TAG
from proconsul.domain.federation.states import SOURCES_TAG
from proconsul.net.local_addresses import is_routable, parse_ip
from proconsul.runtime.loops import EventLoop
from proconsul.util.address import Address
lazy from proconsul.federation.transport.locator import GatewayLocator
lazy from proconsul.gossip.pool import GossipPool

SOURCES_MAX = 2
"""All tags of a member share 512 bytes."""


class SourceAddresses:
    """Learns from real connections, so a gateway refuses the first one from a new address."""

    def __init__(self, locator: GatewayLocator) -> None:
        self._locator = locator
        self._home = EventLoop()
        self._changed = asyncio.Event()
        self._by_gateway: dict[Address, str] = {}
        """The source of the last connection to each local gateway. The latest change comes last."""

    def connected(self, gateway: Address, source: str) -> None:
        """Notes the local IP address of a connection to any gateway. Any thread may call it."""
        if self._by_gateway.get(gateway) != source:
            self._home.post(self._record, gateway, source)

    def _record(self, gateway: Address, source: str) -> None:
        local = {row.address for row in self._locator.known(self._locator.datacenter)}
        if gateway in local:
            others = {
                at: ip for at, ip in self._by_gateway.items() if at in local and at != gateway
            }
            self._by_gateway = others | {gateway: source}
            self._changed.set()

    async def publish(self, lan: GossipPool, host_ip: str) -> None:
        """Keeps the tags current until it is cancelled. Raises `SerfError` if they are too long.

        `host_ip` is the address of the Kubernetes node. It is ignored outside the pods of the Helm chart.
        """
        advertised = parse_ip(lan.local().address[0])

        def is_additional(host: str) -> bool:
            return is_routable(host) and parse_ip(host) != advertised

        if NAMESPACE_TAG in lan.local().tags and is_additional(host_ip):
            await lan.update_tags({HOST_TAG: host_ip})
        while True:
            self._changed.clear()
            newest_first = dict.fromkeys(filter(is_additional, reversed(self._by_gateway.values())))
            sources = ",".join(sorted(list(newest_first)[:SOURCES_MAX]))
            if sources != lan.local().tags.get(SOURCES_TAG, ""):
                await lan.update_tags({SOURCES_TAG: sources})
            await self._changed.wait()
