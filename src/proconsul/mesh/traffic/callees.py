"""Finds the service behind each cluster of a proxy.

Cluster names are ambiguous: they ignore case, `v1.db` may be a service or a subset, and operators can
choose their own. So this reads the snapshot from which the clusters were built.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from urllib.parse import unquote

from envoy.config.cluster.v3.cluster_pb2 import Cluster

from proconsul.domain.mesh.edge.binding import CheckedRoute, Referents, bind_checked
from proconsul.domain.mesh.edge.ports import listeners_by_port, redirect_table
from proconsul.domain.mesh.traffic import Callee, CallProtocol
from proconsul.mesh.envoy.edge.gateway import APIGatewaySnapshot
from proconsul.mesh.envoy.escape_hatches import parse_resource
from proconsul.mesh.envoy.ingress_gateway import IngressGatewaySnapshot
from proconsul.mesh.envoy.names import target_cluster
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy.sidecar import SidecarSnapshot
from proconsul.mesh.envoy.upstreams import ResolvedUpstream
from proconsul.mesh.traffic.statistics import CalledCluster

_PROTOCOLS: Mapping[str, CallProtocol] = {"http": "http", "http2": "http", "grpc": "grpc"}


def called_clusters(snapshot: object) -> dict[str, CalledCluster] | None:
    """Returns the clusters by the names of their statistics, or None for a gateway that only forwards."""
    clusters: dict[str, CalledCluster] = {}
    match snapshot:
        case IngressGatewaySnapshot() | APIGatewaySnapshot():
            upstreams = list(snapshot.upstreams.values())
        case SidecarSnapshot():
            upstreams = [upstream for _, upstream in snapshot.upstreams]
            if snapshot.outbound:
                upstreams += snapshot.outbound.upstreams.values()
                for direct in snapshot.outbound.instances.values():
                    callee = Callee(direct.service, direct.names.datacenter)
                    clusters[f"passthrough~{direct.names.sni}"] = CalledCluster(callee, "tcp", {})
        case _:
            return None
    zones: dict[str, Callee] = {}
    for upstream in upstreams:
        protocol = _PROTOCOLS.get(upstream.chain.protocol, "tcp")
        for key in upstream.targets:
            callee = _callee(upstream, key)
            zones[key] = callee
            for name in _names(upstream, key):
                clusters[name.replace(":", "_")] = CalledCluster(callee, protocol, zones)
    return clusters


def redirecting_ports(snapshot: object) -> set[int] | None:
    """Returns the ports on which an API gateway redirects some host, or None for any other proxy."""
    if not isinstance(snapshot, APIGatewaySnapshot):
        return None
    # Only their hosts matter, so the routes are not validated again.
    routes = (CheckedRoute(route, None, frozenset(), frozenset()) for route in snapshot.routes)
    certificates = {(entry.KIND, entry.name) for entry, _ in snapshot.certificates}
    ports = listeners_by_port(bind_checked(snapshot.entry, routes, Referents({}, certificates)))
    return {port for port in ports if any(redirect_table(ports, port, snapshot.policy).values())}


def _callee(upstream: ResolvedUpstream, key: str) -> Callee:
    """Returns the service of a target. For a prepared query, the expected SPIFFE ID has its name."""
    target = (upstream.chain.targets or {})[key]
    resolved = upstream.targets[key]
    if f".{target.datacenter}.query." in target.name:
        service = unquote(resolved.identity.rpartition("/svc/")[2])
        return Callee(service or target.service, resolved.datacenter, resolved.peer)
    return Callee(target.service, target.datacenter, target.peer or "", target.service_subset)


def _names(upstream: ResolvedUpstream, key: str) -> Iterator[str]:
    yield target_cluster(upstream.chain, key)
    settings = Settings(upstream.config)
    if upstream.is_plain and settings.text("envoy_cluster_json"):
        with suppress(ValueError):  # an invalid cluster was never sent to Envoy
            custom = parse_resource(settings, "envoy_cluster_json", Cluster)
            yield custom.alt_stat_name or custom.name
