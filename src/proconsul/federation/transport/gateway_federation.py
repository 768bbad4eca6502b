"""How a server reaches other datacenters through mesh gateways, and the loops that keep this up to date."""

import logging
import os
import random
import time
from collections.abc import Callable, Sequence
from functools import partial

from proconsul.cluster.retry_join import Resolver
from proconsul.domain.federation.roles import ROLES
from proconsul.domain.federation.server_names import is_server_name
from proconsul.federation.transport.dialer import FederationDialer
from proconsul.federation.transport.evacuation import Evacuation
from proconsul.federation.transport.gateway_connect import GatewayConnect, GatewayTraffic
from proconsul.federation.transport.joining import Greeter, PrimaryGatewayRefresher, WanJoiner
from proconsul.federation.transport.locator import GatewayLocator
from proconsul.federation.transport.routed import RoutedDatacenters
from proconsul.federation.transport.routes import RouteMonitor
from proconsul.federation.transport.source_addresses import SourceAddresses
from proconsul.federation.transport.wan_transport import WanTransport
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.net.egress import Egress
from proconsul.net.http_proxy import read_proxy
from proconsul.net.stream import PushStream
from proconsul.net.tls_config import TlsContexts
from proconsul.rpc.blocking import next_change
from proconsul.rpc.dialer import Destination, Dialer, DialStage, HopError, Purpose
from proconsul.runtime.loops import EventLoop
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.wakeup import Signal
from proconsul.server.context import ServerContext
from proconsul.util.address import host_port
lazy from proconsul.gossip.transport import SocketTransport
lazy from proconsul.rpc.client.direct_dialer import DirectDialer
lazy from proconsul.rpc.client.pool import ConnectionPool
lazy from proconsul.rpc.limits import ConnectionLimiter
lazy from proconsul.server.peers.gossip import ServerGossip

log = logging.getLogger("proconsul.server")

METRICS_S = 10.0
APPLICANT_S = 15.0
"""A datacenter that cannot join tries again several times within this time."""


class _GossipDialer:
    """Refuses gossip from or to a branch, which a snapshot from before its confinement may name."""

    def __init__(self, context: ServerContext, dialer: Dialer) -> None:
        self._context = context
        self._dialer = dialer

    async def dial(self, to: Destination, purpose: Purpose, deadline: float) -> PushStream:
        if self._context.membership.roles.separates(self._context.datacenter, to.datacenter):
            reason = "a branch takes no part in WAN gossip"
            raise HopError(DialStage.ALPN, to.datacenter, reason)
        return await self._dialer.dial(to, purpose, deadline)


class Federation:
    """Locator, dialer and WAN transport. `start` begins the loops."""

    def __init__(
        self,
        context: ServerContext,
        tls: TlsContexts,
        direct: DirectDialer,
        gossip: Callable[[], ServerGossip],
    ) -> None:
        """`gossip()` returns the server's pools. They are created later, since they need `wan_transport`."""
        identity = context.config.identity
        self._context = context
        self._gossip = gossip
        self.locator = GatewayLocator(
            identity.datacenter, identity.primary_datacenter, random.Random()
        )
        self.locator.configured_primary = context.membership.configured_primary
        self.routed = RoutedDatacenters(self.locator, self._has_host)
        self.traffic = GatewayTraffic()
        self._sources = SourceAddresses(self.locator)
        proxy_file = context.config.http_proxy_file
        self.egress = Egress(
            partial(read_proxy, proxy_file) if proxy_file else None, self.locator.is_own
        )
        self.dialer = FederationDialer(
            datacenter=identity.datacenter,
            domain=identity.domain,
            direct=direct,
            locator=self.locator,
            connect=GatewayConnect(tls, self.traffic, self._sources.connected, self.egress),
            metrics=context.metrics,
            routed=self.routed,
        )
        self.transport: WanTransport | None = None
        self.refresher: PrimaryGatewayRefresher | None = None
        self.join_errors: dict[str, str] = {}
        self._gossiped_at: dict[str, float] = {}
        """When each datacenter last tried to join us. The names come from verified certificates."""
        self.on_retire: Callable[[str], None] = lambda _datacenter: None
        """Renews the connections to a datacenter that are in no pool."""
        self._was_normal = False
        self._evacuation = Evacuation(identity.datacenter)
        self._greeter = Greeter(self._join)

    def probe_dialer(self) -> FederationDialer:
        """Returns a dialer that changes no metrics and no order of gateways."""
        return self.dialer.for_probes()

    def wan_transport(self, plain: SocketTransport) -> WanTransport:
        """Returns the transport of the WAN pool. It uses `plain` within this datacenter."""
        context = self._context
        home = EventLoop()
        self.transport = WanTransport(
            inner=plain,
            datacenter=context.datacenter,
            dialer=_GossipDialer(context, self.dialer),
            metrics=context.metrics,
            on_recovered=lambda node: home.post(self._greet, node),
            routed=self.routed,
        )
        return self.transport

    def start(
        self,
        scope: TaskScope,
        connections: ConnectionPool,
        limiter: ConnectionLimiter,
    ) -> None:
        """Starts the loops that every server runs.

        `limiter` will allow more connections from the gateways, since many clients share them.
        """
        self.locator.on_change(lambda: self._way_changed(connections))
        _ = scope.supervise("gateway-locator", lambda: self._follow_gateways(limiter))
        _ = scope.supervise("federation-metrics", self._measure)
        _ = scope.supervise("source-addresses", self._publish_sources)
        _ = scope.supervise("join-wan", self._join_wan)
        renew = partial(self._renew, connections)
        routes = RouteMonitor(self._context, self.locator, renew)
        _ = scope.supervise("routes", routes.run)
        _ = scope.supervise("evacuation", lambda: self._evacuation.run(renew))
        _ = scope.supervise("greet", self._greeter.run)

    def refresh_primary_gateways(
        self, entries: Sequence[str], resolver: Resolver, interval_s: float, scope: TaskScope
    ) -> None:
        """Keeps the addresses of `primary_gateways` up to date. Called once, in a secondary."""
        self.refresher = PrimaryGatewayRefresher(
            entries=entries,
            resolver=resolver,
            locator=self.locator,
            interval_s=interval_s,
            needs_help=self._needs_help,
        )
        _ = scope.supervise("primary-gateways", self.refresher.run)

    def primary_changed(self) -> None:
        """Makes the locator lead to the new primary."""
        store = self._context.store
        self.locator.primary = self._context.config.identity.primary_datacenter
        self.locator.replication_succeeded()  # the failures were those of the former primary
        self.locator.update(
            store.federation.all().value, store.catalog.mesh_gateways().value or None
        )

    def _way_changed(self, connections: ConnectionPool) -> None:
        """Closes the first connections to the primary as soon as this datacenter's own gateways are known."""
        normal = self.locator.in_normal_state
        identity = self._context.config.identity
        if normal and not self._was_normal and not identity.is_primary:
            self._retire(connections, identity.primary_datacenter)
        self._was_normal = normal

    def _retire(self, connections: ConnectionPool, datacenter: str) -> None:
        connections.retire(datacenter)
        self.on_retire(datacenter)
        if self.transport is not None:
            self.transport.retire(datacenter)

    def _renew(self, connections: ConnectionPool, datacenter: str) -> None:
        self._retire(connections, datacenter)
        connections.move_reads(datacenter)

    def _needs_help(self) -> bool:
        primary = self._context.config.identity.primary_datacenter
        gossip = self._gossip()
        is_alive = gossip.wan_index.has_alive(primary) or gossip.listed.has_alive(primary)
        return not (self.locator.in_normal_state and is_alive)

    def reconnected(self, to: Destination) -> None:
        """Handles a connection that was lost and restored.

        Its route may be a detour, so it is checked. The server may have restarted, so it is greeted.
        """
        if to.datacenter != self._context.datacenter:
            self.locator.redialled.add(to.datacenter)
            self._greet(f"{to.node}.{to.datacenter}")

    def _greet(self, node: str) -> None:
        wan = self._gossip().wan
        member = wan.member(node) if wan is not None else None
        if member is not None and member.status is MemberStatus.ALIVE:
            self._greeter.missed(f"{member.name}/{host_port(member.address)}")

    def listed_members(self) -> list[Member]:
        """Returns the servers that `members -wan` shows in addition to those of the WAN pool."""
        return self._gossip().listed.members()

    def _has_host(self, datacenter: str, host: str) -> bool:
        return self._gossip().wan_index.has_host(datacenter, host)

    async def _join(self, addresses: Sequence[str]) -> int:
        wan = self._gossip().wan
        return await wan.join(addresses) if wan is not None else 0

    # -- accepted gossip -------------------------------------------------------------------

    async def ingest_packets(self, stream: PushStream) -> None:
        """Handles a `consul/wan-gossip/packet` connection."""
        if self.transport is not None:
            await self.transport.ingest_packets(stream)

    async def ingest_stream(self, stream: PushStream) -> None:
        """Handles a `consul/wan-gossip/stream` connection."""
        for name in stream.peer.dns_names:
            if is_server_name(name, self._context.config.identity.domain.rstrip(".")):
                datacenter = name.split(".")[1]
                if not self._gossip().wan_index.has_alive(datacenter):
                    self._gossiped_at[datacenter] = time.monotonic()
                break  # the names of further datacenters are only for TLS
        if self.transport is not None:
            await self.transport.ingest_stream(stream)

    def applicants(self) -> list[str]:
        """Returns the datacenters that have lately tried to join the WAN pool through this server."""
        since = time.monotonic() - APPLICANT_S
        removed = self._context.membership.roles.removed
        return [
            name
            for name, at in list(self._gossiped_at.items())
            if at > since and name not in removed
        ]

    # -- loops -----------------------------------------------------------------------------

    async def _follow_gateways(self, limiter: ConnectionLimiter) -> None:
        store = self._context.store
        while True:
            local = store.catalog.mesh_gateways()
            states = store.federation.all()
            # The catalog is more recent than the federation state, which comes back from the primary. But
            # after a start, the catalog may still be empty.
            catalog = local.value if local.value else None
            roles = self._context.membership.refresh().roles
            self.locator.topology = roles.topology
            self.locator.branches = roles.branches
            self.locator.is_outbound_only = self._context.datacenter in roles.outbound_only
            self.locator.update(states.value, catalog)
            gateways = {row.datacenter: row.mesh_gateways or [] for row in states.value}
            gateways[self._context.datacenter] = list(local.value)
            self._evacuation.update(gateways, self.locator.topology)
            limiter.gateways = frozenset(
                gateway.best_address(wan=False)[0] for gateway in local.value
            )
            await next_change((states.watch, local.watch, store.metadata.watch(ROLES)), 60.0)

    async def _publish_sources(self) -> None:
        host_ip = os.environ.get("HOST_IP", "")  # the Helm chart sets it
        await self._sources.publish(self._gossip().lan, host_ip)

    async def _join_wan(self) -> None:
        wan = self._gossip().wan
        if wan is None:
            return
        changed = Signal()
        self.locator.on_change(changed.fire)
        await WanJoiner(
            self._unknown_datacenters,
            wan.join,
            changed,
            errors=self.join_errors,
            distant=lambda: self._context.distant,
        ).run()

    def _unknown_datacenters(self) -> list[str]:
        """Returns the datacenters that can be reached, but have no member that is alive in the WAN pool."""
        identity = self._context.config.identity
        gossip = self._gossip()
        wanted = {
            s.datacenter for s in self._context.store.federation.all().value if s.mesh_gateways
        }
        if not identity.is_primary:
            wanted.add(identity.primary_datacenter)
        roles = self._context.membership.roles
        return [
            datacenter
            for datacenter in sorted(wanted - {identity.datacenter} - roles.removed)
            if not roles.separates(identity.datacenter, datacenter)
            if not gossip.wan_index.has_alive(datacenter) and self.locator.known(datacenter)
        ]

    async def _measure(self) -> None:
        metrics = self._context.metrics
        while True:
            metrics.gauge("consul.federation.gateway.bytes_sent", self.traffic.sent)
            metrics.gauge("consul.federation.gateway.bytes_received", self.traffic.received)
            metrics.gauge("consul.federation.gateway.connections", self.traffic.connections)
            if self.transport is not None:
                metrics.gauge("consul.federation.packet_conn.open", self.transport.connections())
            await next_poll(METRICS_S)
