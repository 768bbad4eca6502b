"""Decides which tunnels a gateway has, and gives its Envoy and its splicer the same addresses (ADR 79)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from proconsul.mesh.envoy import tunnel_relay, tunnel_spoke, tunnels
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.clusters import duration
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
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
    """Adds the resources of one snapshot's tunnels. `directory` is that of the gateway's splicer."""

    def __init__(self, assembly: Assembly, directory: str) -> None:
        self._assembly = assembly
        self._directory = directory
        self._sites: list[SiteGateway] = []
        self._relays: list[RelayGateway] = []
        self.entrances: list[bytes] = []
        """The filter chains for the gateway's ordinary listener."""

    def add_spokes(
        self, spokes: Mapping[TunnelPeer, Sequence[TunnelledGateway]]
    ) -> dict[str, StandInAddresses]:
        """Admits the gateways of sites at this relay. Returns their stand-ins by tunnel ID."""
        names = {spoke.name: [row.id for row in rows] for spoke, rows in spokes.items()}
        hosts = tunnels.loopback_hosts(self._directory, names)
        stand_ins = {}
        for spoke, gateways in spokes.items():
            if len(gateways) > tunnels.BLOCK_ADDRESSES:
                reason = f"an outbound-only datacenter may have {tunnels.BLOCK_ADDRESSES} gateways"
                self._assembly.leave_out(f"a gateway of {spoke.name}", reason)
            for gateway in (row for row in gateways if row.id in hosts):
                site = SiteGateway(spoke.name, self._socket_path(gateway.id), hosts[gateway.id])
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
        self, relay: TunnelPeer, gateways: Sequence[ClusterEndpoint], own_id: str
    ) -> None:
        """Makes this site dial all of a relay's `gateways`, since a critical one may still route."""
        path = self._socket_path(relay.name)
        self._assembly.add(relay.name, tunnel_spoke.dialling_listener, relay, path)
        by_label = {
            digest_of(f"{relay.name}/{row.host}:{row.port}".encode(), 8): row for row in gateways
        }
        for label, row in sorted(by_label.items())[: tunnels.BLOCK_ADDRESSES]:
            gateway = RelayGateway(relay.name, path, label, row.host, row.port, self._exit.host)
            self._assembly.add(label, tunnel_spoke.dialling_cluster, gateway, own_id)
            self._relays.append(gateway)

    def add_exit(self, ordinary: XdsResource) -> None:
        """Adds the listener for the calls from relays, which follows the gateway's `ordinary` one."""
        self._assembly.add("the exit", tunnel_spoke.exit_listener, ordinary, self._exit)

    def add_plan(self) -> None:
        """Adds the splicer's configuration. An empty one ends its last tunnel."""
        line = SplicerPlan(tuple(self._sites), tuple(self._relays)).encode()
        self._assembly.add("the splicer's plan", _plan_cluster, self._directory, line)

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


def _plan_cluster(directory: str, plan: bytes) -> Part:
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
            "send": {"text": plan.hex()},
            "receive": [{"text": APPLIED.hex()}],
        },
    )
    yield XdsResource.of(cluster.name, cluster)
