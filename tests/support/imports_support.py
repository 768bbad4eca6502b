"""Scripted servers of a cluster that calls its peers. They can return whatever a leader of Consul stores."""

from collections.abc import Sequence
from copy import replace
from typing import Any

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.core.v3.extension_pb2 import TypedExtensionConfig
from envoy.config.endpoint.v3.endpoint_pb2 import ClusterLoadAssignment
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.network.rbac.v3.rbac_pb2 import RBAC
from envoy.extensions.transport_sockets.tls.v3.tls_pb2 import UpstreamTlsContext
from google.protobuf.message import Message

from proconsul.domain.catalog import types as c
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryResponse
from proconsul.domain.mesh.discovery_chain.types import DiscoveryChainResponse
from proconsul.domain.peering import requests as pr
from proconsul.domain.peering.types import Peering, TrustBundle
from proconsul.mesh.envoy.resources import ENDPOINT, TYPE_PREFIX, ResourceSet
from proconsul.rpc import methods
from tests.support import peer_support
from tests.support.proxy_support import Servers, chain_of, sidecar_row

GATEWAY = c.NodeService(c.MESH_GATEWAY, "gateway", "gateway", address="10.0.0.9", port=8443)
EXPOSING = {c.META_WAN_FEDERATION: "1"}
LOCAL_DB = "db.default.dc1.internal.t.consul"


def entry(kind: str, name: str, **fields: Any) -> Any:
    return from_map({"Kind": kind, "Name": name, **fields}).normalize()


def bundle(peer: str, domain: str = "", roots: Sequence[str] = ()) -> TrustBundle:
    """By default, the peer `east` has the trust domain `east.consul`."""
    pems = list(roots) or [peer_support.root(peer)]
    return TrustBundle(domain or f"{peer}.consul", peer, root_pems=pems)


def imported(
    service: str, peer: str, host: str = "198.51.100.1", port: int = 8443, **meta: Any
) -> c.CheckServiceNode:
    """Returns a peer's gateway as the sidecar of its service. `meta` replaces fields of its `PeerMeta`."""
    row = peer_support.sidecar(service, f"{peer}.consul", address=host, port=port, peer_name=peer)
    names = replace(row.service.connect.peer_meta or c.PeerMeta(), **meta)
    return replace(row, service=replace(row.service, connect=c.ServiceConnect(peer_meta=names)))


def caller(*upstreams: c.Upstream, **proxy: Any) -> c.NodeService:
    """Returns the sidecar of `web`."""
    config = c.ConnectProxyConfig("web", local_service_port=80, upstreams=list(upstreams), **proxy)
    return c.NodeService(c.CONNECT_PROXY, "web", "web-proxy", port=21000, proxy=config)


def upstream(service: str, peer: str, port: int, mode: str = "", **config: Any) -> c.Upstream:
    return c.Upstream(
        destination_name=service,
        destination_peer=peer,
        local_bind_port=port,
        mesh_gateway=c.MeshGatewayConfig(mode),
        config=config or None,
    )


class Importer:
    """It has the local service `db`, a server and a mesh gateway, all in 10.0.0.0/24."""

    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        self._bundles: dict[str, TrustBundle] = {}
        self.register(sidecar_row("db", "10.0.0.5"), gateway=GATEWAY)
        self.route("db")
        self.dial()
        self.run_servers("10.0.0.2")
        machine = c.Node(node="machine", address="10.7.0.1", meta={"consul-network-segment": ""})
        servers.set(methods.CATALOG_LIST_NODES, c.IndexedNodes(nodes=[machine]))

    def register(self, *proxies: c.CheckServiceNode, gateway: c.NodeService = GATEWAY) -> None:
        """These become all local proxies, and the instances of `db`."""
        dump = methods.INTERNAL_SERVICE_DUMP
        node = c.Node(node="edge", address="10.0.0.8")
        self.servers.set("db.dc1", c.IndexedCheckServiceNodes(nodes=list(proxies)))
        self.servers.set(dump, c.ServiceDump(nodes=list(proxies)))
        self.servers.set(f"{dump} {c.INGRESS_GATEWAY}", c.ServiceDump())
        rows = [c.CheckServiceNode(node, gateway)]
        self.servers.set(f"{dump} {c.MESH_GATEWAY}", c.ServiceDump(nodes=rows))

    def run_servers(self, *hosts: str, port: int = 8503, **meta: str) -> None:
        row = c.NodeService(service="consul", port=8300, meta={"grpc_tls_port": str(port), **meta})
        rows = [c.CheckServiceNode(c.Node(node=host, address=host), row) for host in hosts]
        self.servers.set("consul.dc1", c.IndexedCheckServiceNodes(nodes=rows))

    def federate(self, *gateways: tuple[str, int], **relays: Any) -> None:
        """Sets the WAN addresses of dc2."""
        rows = [
            c.CheckServiceNode(c.Node(), replace(GATEWAY, address=host, port=port, meta=EXPOSING))
            for host, port in gateways
        ]
        response = c.DatacenterIndexedCheckServiceNodes(datacenter_nodes={"dc2": rows}, **relays)
        self.servers.set(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, response)

    def peer(self, row: TrustBundle, *instances: c.CheckServiceNode) -> None:
        """Sets all data of a peer. A later peering is younger."""
        name = row.peer_name
        older = self._bundles.get(row.peer_name)
        self._bundles[name] = replace(
            row, create_index=older.create_index if older else self.servers.index
        )
        self._publish(name)
        for service in {"db", "api", *(c.connect_target(row.service) for row in instances)}:
            rows = [row for row in instances if c.connect_target(row.service) == service]
            self.servers.set(f"{service}.dc1?peer={name}", c.IndexedCheckServiceNodes(nodes=rows))
        dump = c.ServiceDump(imported_nodes=list(instances))
        self.servers.set(f"{methods.INTERNAL_SERVICE_DUMP}?peer={name}", dump)

    def delete(self, peer: str) -> None:
        """The imported rows remain, since the leader removes them only later."""
        del self._bundles[peer]
        self._publish(peer)

    def _publish(self, peer: str) -> None:
        one = self._bundles.get(peer)
        every = list(self._bundles.values())
        self.servers.set(
            f"{methods.PEERING_TRUST_BUNDLE} {peer}", pr.IndexedTrustBundle(bundle=one)
        )
        self.servers.set(methods.PEERING_TRUST_BUNDLES, pr.IndexedTrustBundles(bundles=every))

    def dial(self, *peerings: tuple[str, list[str]]) -> None:
        """Sets the server names and addresses of the dialed peers, oldest first."""
        rows = [
            Peering(
                name=f"p{at}",
                peer_server_name=name,
                peer_server_addresses=addresses,
                create_index=at,
            )
            for at, (name, addresses) in enumerate(peerings)
        ]
        self.servers.set(methods.INTERNAL_DIALED_PEERINGS, pr.IndexedPeerings(peerings=rows))

    def peer_through_gateways(self) -> None:
        mesh = entry("mesh", "mesh", Peering={"PeerThroughMeshGateways": True})
        self.servers.set(f"{methods.CONFIG_ENTRY_GET} mesh", ConfigEntryResponse(entry=mesh))

    def route(self, service: str, *entries: Any, mode: str = "") -> None:
        response = DiscoveryChainResponse(chain=chain_of(service, *entries, mode=mode))
        self.servers.set(f"{methods.DISCOVERY_CHAIN_GET} {service}", response)

    def fail_over(self, *peers: str, mode: str = "") -> None:
        """Lets the local `db` fail over to the peers."""
        targets = [{"Peer": peer} for peer in peers]
        self.route(
            "db", entry("service-resolver", "db", Failover={"*": {"Targets": targets}}), mode=mode
        )


def decoded[M: Message](resources: ResourceSet, type_: type[M]) -> dict[str, M]:
    found = resources.of_type(TYPE_PREFIX + type_.DESCRIPTOR.full_name)
    return {name: type_.FromString(row.body) for name, row in found.items()}


def addresses(resources: ResourceSet, cluster: str) -> list[str]:
    """Returns the healthy endpoints of a cluster as `host:port`."""
    groups = ClusterLoadAssignment.FromString(resources.of_type(ENDPOINT)[cluster].body).endpoints
    healthy = (row for group in groups for row in group.lb_endpoints if row.health_status == 1)
    found = (row.endpoint.address.socket_address for row in healthy)
    return [f"{address.address}:{address.port_value}" for address in found]


def verification(cluster: Cluster) -> tuple[str, str, list[str]]:
    """Returns the server name of a cluster, the secret with its roots, and the accepted identities."""
    context = UpstreamTlsContext.FromString(cluster.transport_socket.typed_config.value)
    combined = context.common_tls_context.combined_validation_context
    names = combined.default_validation_context.match_typed_subject_alt_names
    roots = combined.validation_context_sds_secret_config.name
    return context.sni, roots, [name.matcher.exact for name in names]


def sources(resources: ResourceSet, server_name: str) -> list[str]:
    """Returns the networks from which a gateway accepts a server name. "" stands for all."""
    (listener,) = decoded(resources, Listener).values()
    found = []
    for chain in listener.filter_chains:
        match = chain.filter_chain_match
        guard = chain.filters[0]
        if server_name not in match.server_names or match.application_protocols:
            continue
        if not guard.HasField("config_discovery"):
            return [""]
        settings = decoded(resources, TypedExtensionConfig)[guard.name].typed_config
        for policy in RBAC.FromString(settings.value).rules.policies.values():
            blocks = (principal.direct_remote_ip for principal in policy.principals)
            found += [f"{block.address_prefix}/{block.prefix_len.value}" for block in blocks]
    return found
