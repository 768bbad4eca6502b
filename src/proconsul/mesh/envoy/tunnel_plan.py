"""Decides which tunnels a gateway has, and gives its Envoy and its splicer the same addresses (ADR 79).

A gateway that release 0.2.0 has started has no splicer, and keeps exactly its legacy resources.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from proconsul.mesh.envoy import tunnel_relay, tunnel_spoke, tunnels
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.clusters import duration
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.legacy_tunnels import relay as legacy_relay
from proconsul.mesh.envoy.legacy_tunnels import spoke as legacy_spoke
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.resources import XdsResource, digest_of
from proconsul.mesh.envoy.tunnels import TunnelledGateway, TunnelPeer
from proconsul.mesh.splicer_plan import (
    APPLIED,
    PLAN_SOCKET,
    SERVERS_PORT,
    SERVICES_PORT,
    RelayGateway,
    SiteGateway,
    SplicerPlan,
)

PLAN_TIMEOUT_S = 5.0
PLAN_RETRY_S = 1.0
PLAN_INTERVAL_S = 300.0


class StandInAddresses(NamedTuple):
    """They take the place of the WAN address of a site's gateway."""

    of_services: ClusterEndpoint
    of_servers: ClusterEndpoint


class TunnelPlanner:
    """Adds the resources of one snapshot's tunnels. `directory` is the splicer's, or empty without one."""

    def __init__(self, assembly: Assembly, directory: str) -> None:
        self._assembly = assembly
        self._directory = directory
        self._sites: list[SiteGateway] = []
        self._relays: list[RelayGateway] = []
        self.entrances: list[bytes] = []
        """The filter chains for the gateway's ordinary listener."""

    def add_spokes(
        self,
        own: Bind,
        spokes: Mapping[TunnelPeer, Sequence[TunnelledGateway]],
        *,
        accepts_legacy: bool,
    ) -> dict[str, StandInAddresses]:
        """Admits the gateways of sites at this relay. Returns their stand-ins by tunnel ID."""
        legacy, self.entrances = legacy_relay.add_stand_ins(
            self._assembly, own, spokes if accepts_legacy else {}
        )
        if not self._directory:
            return {name: StandInAddresses(row, row) for name, row in legacy.items()}
        names = {spoke.name: [row.id for row in rows] for spoke, rows in spokes.items()}
        hosts = tunnels.loopback_hosts(self._directory, names)
        stand_ins = {}
        for spoke, gateways in spokes.items():
            for gateway in (row for row in gateways if row.id in hosts):
                site = SiteGateway(spoke.name, self._socket_path(gateway.id), hosts[gateway.id])
                if fallback := legacy.get(gateway.id):
                    site = site._replace(legacy_host=fallback.host, legacy_port=fallback.port)
                self._add_entrance(spoke, gateway.id, site, len(gateways))
                stand_ins[gateway.id] = StandInAddresses(
                    ClusterEndpoint(site.host, SERVICES_PORT, gateway.healthy),
                    ClusterEndpoint(site.host, SERVERS_PORT, gateway.healthy),
                )
        return stand_ins

    def _add_entrance(
        self, spoke: TunnelPeer, name: str, site: SiteGateway, gateway_count: int
    ) -> None:
        if chain := self._assembly.share(name, None, tunnel_relay.entrance_chain, spoke, name):
            self._assembly.add(name, tunnel_relay.entrance_cluster, name, site.path, gateway_count)
            self.entrances.append(chain)
            self._sites.append(site)

    def add_relay(
        self, relay: TunnelPeer, gateways: Sequence[ClusterEndpoint], datacenter: str, own_id: str
    ) -> None:
        """Makes this site dial all of a relay's `gateways`, since a critical one may still route."""
        if self._directory:
            path = self._socket_path(relay.name)
            self._assembly.add(relay.name, tunnel_spoke.dialling_listener, relay, path)
            dialled = list(self._relay_gateways(relay.name, gateways, path))
            for gateway in dialled:
                self._assembly.add(gateway.label, tunnel_spoke.dialling_cluster, gateway, own_id)
            self._relays += dialled
            gateways = [ClusterEndpoint(row.legacy_host, SERVERS_PORT) for row in dialled]
        legacy_spoke.add_relay(self._assembly, relay, gateways, datacenter, own_id)

    def _relay_gateways(
        self, relay: str, gateways: Sequence[ClusterEndpoint], path: str
    ) -> Iterator[RelayGateway]:
        by_label = {
            digest_of(f"{relay}/{row.host}:{row.port}".encode(), 8): row for row in gateways
        }
        for label, gate in tunnels.loopback_hosts(self._directory, {relay: by_label}).items():
            row = by_label[label]
            yield RelayGateway(relay, path, label, row.host, row.port, self._exit.host, gate)

    def add_exit(self, ordinary: XdsResource, own_id: str) -> None:
        """Adds the listener for the calls from relays, which follows the gateway's `ordinary` one."""
        self._assembly.add("the legacy exit", legacy_spoke.exit_listener, ordinary, own_id)
        if self._directory:
            self._assembly.add("the exit", tunnel_spoke.exit_listener, ordinary, self._exit)

    def add_plan(self) -> None:
        """Adds the splicer's configuration. An empty one ends its last tunnel."""
        if self._directory:
            plan = SplicerPlan(tuple(self._sites), tuple(self._relays))
            self._assembly.add("the splicer's plan", _plan_cluster, self._directory, plan)

    @property
    def _exit(self) -> Bind:
        """It uses TCP, because a Unix socket cannot pass a reset on."""
        name = tunnel_spoke.EXIT
        return Bind(
            name, tunnels.loopback_hosts(self._directory, {"": [name]})[name], SERVICES_PORT
        )

    def _socket_path(self, name: str) -> str:
        """The digest is too long for a site to find a name with the socket of another."""
        return f"{self._directory}/{digest_of(name.encode(), 16)}"


def _plan_cluster(directory: str, plan: SplicerPlan) -> Part:
    """Envoy checks a changed cluster immediately. So the splicer needs neither a token nor the agent."""
    cluster = tunnels.splicer_cluster(tunnels.SPLICER, f"{directory}/{PLAN_SOCKET}")
    cluster.health_checks.add(
        timeout=duration(PLAN_TIMEOUT_S),
        interval=duration(PLAN_INTERVAL_S),
        no_traffic_interval=duration(PLAN_RETRY_S),
        no_traffic_healthy_interval=duration(PLAN_INTERVAL_S),
        unhealthy_threshold={"value": 1},
        healthy_threshold={"value": 1},
        reuse_connection={"value": False},
        tcp_health_check={
            "send": {"text": plan.encode().hex()},
            "receive": [{"text": APPLIED.hex()}],
        },
    )
    yield XdsResource.of(cluster.name, cluster)
