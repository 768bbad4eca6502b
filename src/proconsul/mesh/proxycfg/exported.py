"""Collects what gateways need to serve exported services (agent/proxycfg/mesh_gateway.go).

A peer's call never leaves this datacenter, and never goes to another peer. As in Consul, it ignores failover.
A mesh gateway without exports sends one query, and requests no certificate.
"""

import asyncio
from collections.abc import Mapping, Sequence
from copy import replace

from proconsul.domain.catalog.types import MESH_GATEWAY
from proconsul.domain.mesh.ca.spiffe import DEFAULT_NAMESPACE
from proconsul.domain.mesh.config_entries.kinds import ServiceResolverConfigEntry
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain, DiscoveryTarget
from proconsul.domain.mesh.requests import DiscoveryChainRequest
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.peering.service_names import service_identity
from proconsul.mesh.ca.leaf_request import LeafRequest
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.exported import CLUSTER_PREFIX, NO_CLUSTER, GatewayExport, GatewayExports
from proconsul.mesh.envoy.mesh_gateway import LocalService
from proconsul.mesh.envoy.names import service_sni
from proconsul.mesh.envoy.tls import Leaf, ProxyTrust
from proconsul.mesh.envoy.upstreams import ResolvedUpstream, UpstreamTarget
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.callers import FIRST_RESULT_S, WITHOUT_PEERING, calling_peers
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import ProxyQuery
from proconsul.rpc import methods
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps

type _Endpoints = Mapping[tuple[str, str], tuple[ClusterEndpoint, ...]]
"""By the name of the service in lower case, and the subset."""


def collect_exports(
    inputs: ProxyInputs,
    gateway: str,
    datacenter: str,
    trust: ProxyTrust,
    local: Sequence[LocalService],
) -> Steps[GatewayExports | None]:
    """Returns what the mesh gateway with this service name serves to peers, or None if there is nothing."""
    if not (wanted := inputs.get_section("the exported services", _exported)):
        return None
    trusted = calling_peers(inputs, trust, gateway, MESH_GATEWAY)
    endpoints = {(row.name, row.subset): row.endpoints for row in local}
    services = []
    for name, consumers in sorted(wanted.items()):
        peers = tuple(peer for peer in trusted if peer.name in consumers)
        if peers and (chain := _chain(inputs, name, datacenter)):
            if chain.protocol in HTTP_PROTOCOLS:
                upstream = _upstream(chain, trust, endpoints)
                services.append(GatewayExport(name, peers, "", upstream, upstream.callees))
            elif target := _tcp_target(chain):
                cluster = service_sni(
                    target.service, datacenter, trust.domain, subset=target.service_subset
                )
                instances = endpoints.get((go_lower(target.service), target.service_subset), ())
                is_down = bool(instances) and not any(row.healthy for row in instances)
                callees = frozenset({(datacenter, target.service)})
                services.append(
                    GatewayExport(name, peers, NO_CLUSTER if is_down else cluster, callees=callees)
                )
        yield
    leaf = None
    if any(service.upstream for service in services):
        with inputs.section("the certificate of the gateway") as section:
            section.value = inputs.get(gateway_leaf)
            if section.value is None and not inputs.is_waiting:
                reason = 'the gateway has no certificate, for which its token needs mesh = "write"'
                inputs.leave_out("the export of HTTP services", reason)
        leaf = section.value
    return GatewayExports(trust, tuple(row for row in services if leaf or not row.upstream), leaf)


def names_leading_to(
    inputs: ProxyInputs,
    service: str,
    datacenter: str,
    resolvers: Mapping[str, ServiceResolverConfigEntry],
) -> dict[str, str]:
    """Returns the TCP services whose calls end at `service`, each with the subset that it selects.

    A terminating gateway needs them, because a peer's server name is that of the exported service.
    """
    names = [go_lower(service)]
    for reached in names:  # the list grows by the redirects
        names += [
            name
            for name, resolver in resolvers.items()
            if resolver.redirect
            and go_lower(resolver.redirect.service) == reached
            and name not in names
        ]
    subsets = {}
    for name in names:
        chain = _chain(inputs, name, datacenter)
        target = _tcp_target(chain) if chain and chain.protocol not in HTTP_PROTOCOLS else None
        if target and go_lower(target.service) == names[0]:
            subsets[name] = target.service_subset
    return subsets


def _chain(inputs: ProxyInputs, service: str, datacenter: str) -> CompiledDiscoveryChain | None:
    request = DiscoveryChainRequest(
        evaluate_in_datacenter=datacenter,
        evaluate_in_namespace=DEFAULT_NAMESPACE,
        without_nearest=True,
    )
    return inputs.get_section(f"the export of {service}", fetch.chain, service, request, False)


def _is_local(target: DiscoveryTarget, chain: CompiledDiscoveryChain) -> bool:
    return target.datacenter == chain.datacenter and not target.peer and not target.external


def _tcp_target(chain: CompiledDiscoveryChain) -> DiscoveryTarget | None:
    resolver = (chain.nodes or {})[chain.start_node].resolver
    target = (chain.targets or {})[resolver.target] if resolver else None
    return target if target and _is_local(target, chain) else None


def _upstream(
    chain: CompiledDiscoveryChain, trust: ProxyTrust, local: _Endpoints
) -> ResolvedUpstream:
    """Targets in other datacenters or peers get a cluster without endpoints."""
    nodes = {
        key: replace(node, resolver=node.resolver and replace(node.resolver, failover=None))
        for key, node in (chain.nodes or {}).items()
    }
    renamed = {}
    targets = {}
    here = chain.datacenter
    for key, target in (chain.targets or {}).items():
        service = target.service
        subset = target.service_subset
        is_local = _is_local(target, chain)
        sni = service_sni(service, here, trust.domain, subset=subset)
        # It must not end like a server name, by which anybody selects a cluster of the gateway.
        name = f"{CLUSTER_PREFIX}{sni}~{subset}" + ("" if is_local else "~elsewhere")
        renamed[key] = replace(target, name=name)
        identity, *aliases = (service_identity(service, here, domain) for domain in trust.domains)
        endpoints = local.get((go_lower(service), subset), ()) if is_local else ()
        targets[key] = UpstreamTarget(
            here,
            sni,
            identity,
            endpoints,
            is_routed_by_sni=True,
            aliases=tuple(aliases),
            service=service if is_local else "",
        )
    return ResolvedUpstream(replace(chain, nodes=nodes, targets=renamed), targets)


async def _exported(query: ProxyQuery) -> dict[str, frozenset[str]]:
    """Returns the peers of each exported service. Changes come from the leader, as with intentions."""
    query.make_optional(FIRST_RESULT_S)
    try:
        response = await query.next(
            methods.INTERNAL_EXPORTED_SERVICES, DCSpecificRequest(), allow_stale=query.value is None
        )
    except WITHOUT_PEERING:
        await asyncio.sleep(fetch.UNKNOWN_KIND_S if query.value == {} else 0)
        return {}
    peers: dict[str, frozenset[str]] = {}
    for peer, services in (response.services or {}).items():
        for service in services or ():
            peers[service.name] = peers.get(service.name, frozenset()) | {go_lower(peer)}
    return peers


async def gateway_leaf(query: ProxyQuery) -> Leaf:
    """Returns a mesh gateway's certificate. It is optional, as servers must federate even without a CA."""
    query.make_optional(FIRST_RESULT_S)
    request = LeafRequest(
        query.datacenter,
        is_gateway=True,
        token=query.token,
        is_for_dataplane=query.is_for_dataplane,
    )
    issued = (await query.leaves.get(request, query.index)).cert
    query.index = max(issued.modify_index, 1)
    return Leaf(MESH_GATEWAY, issued.cert_pem, issued.private_key_pem)
