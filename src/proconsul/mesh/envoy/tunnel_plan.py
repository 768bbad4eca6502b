"""Decides which tunnels a gateway has, and gives its Envoy and its splicer the same addresses.

See docs/design/tunnels.md.
"""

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
    ProxiedGateway,
    RelayGateway,
    SiteGateway,
    SplicerPlan,
)
from proconsul.util.address import Address, host_port

NO_SPLICER = (
    "this gateway has no splicer, so start it again by `proconsul connect envoy`,"
    " with Envoy 1.40 or later, and without -bootstrap or a template"
)
PLAN_TIMEOUT_S = 5.0
PLAN_RETRY_S = 1.0
PLAN_INTERVAL_S = 300.0
PROXIED_SPARE_S_MAX = 50.0
"""Many proxies drop a tunnel after an idle minute, and some without a FIN."""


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
        self._proxied: list[ProxiedGateway] = []
        self.entrances: list[bytes] = []
        """The filter chains for the gateway's ordinary listener."""

    def add_proxied(
        self, datacenters: Mapping[str, Sequence[ClusterEndpoint]], proxy_file: str
    ) -> dict[ClusterEndpoint, ClusterEndpoint]:
        """Makes the splicer lead to these gateways through an HTTP proxy. Returns their stand-ins."""
        names = {
            name: {f"{name}/{host_port(row.registered)}": row.registered for row in rows}
            for name, rows in datacenters.items()
        }
        # The exit and the stand-ins of sites have the same port, so they need another salt.
        hosts = tunnels.loopback_hosts(f"{self._directory}/proxy", names)
        found: dict[Address, ProxiedGateway] = {}
        for datacenter, addresses in sorted(names.items()):
            for name in sorted(addresses.keys() & hosts.keys()):
                gateway = ProxiedGateway(datacenter, hosts[name], *addresses[name], proxy_file)
                found.setdefault(gateway.target, gateway)
        self._proxied += found.values()
        return {
            row: ClusterEndpoint(
                known.stand_in, SERVICES_PORT, row.healthy, row.weight, behind=known.target
            )
            for rows in datacenters.values()
            for row in rows
            if (known := found.get(row.registered))
        }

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
            endpoint = ClusterEndpoint(row.host, row.port)
            host, port = row.behind or (row.host, row.port)
            spare_s_max = PROXIED_SPARE_S_MAX if row.behind else 0.0
            gateway = RelayGateway(
                relay.name, path, label, host, port, self._exit.host, spare_s_max=spare_s_max
            )
            self._assembly.add(label, tunnel_spoke.dialling_cluster, gateway, endpoint, own_id)
            self._relays.append(gateway)

    def add_exit(self, ordinary: XdsResource) -> None:
        """Adds the listener for the calls from relays, which follows the gateway's `ordinary` one."""
        self._assembly.add("the exit", tunnel_spoke.exit_listener, ordinary, self._exit)

    def add_plan(self) -> None:
        """Adds the splicer's configuration. An empty one ends its last tunnel."""
        line = SplicerPlan(tuple(self._sites), tuple(self._relays), tuple(self._proxied)).encode()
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
