"""The queries of proxies. Each function waits for a change, and returns the new result.

Results are reduced to what Envoy needs, so that a new output of a health check wakes no proxy. The watches
are those of the reference's agent/proxycfg/state.go.
"""

import asyncio
from collections.abc import Sequence
from copy import replace
from functools import partial

from msgspec import Struct

from proconsul import CONSUL_VERSION
from proconsul.domain.acl.requests import ACLTokenGetRequest
from proconsul.domain.acl.types import ID_SECRET
from proconsul.domain.base import encode
from proconsul.domain.catalog import types as catalog
from proconsul.domain.catalog.kubernetes import HOST_TAG
from proconsul.domain.errors import UnknownKindError, UnknownMethodError
from proconsul.domain.federation.states import SOURCES_TAG
from proconsul.domain.mesh import requests as mesh_requests
from proconsul.domain.mesh.ca.anchors import MeshAnchors
from proconsul.domain.mesh.call.access import Policy
from proconsul.domain.mesh.call.arrival import is_terminating, proxy_filter
from proconsul.domain.mesh.call.route import gateway_mode_of
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.destination import DestinationConfig
from proconsul.domain.mesh.config_entries.extensions.scope import inbound_guards
from proconsul.domain.mesh.config_entries.intention_permissions import provider_names
from proconsul.domain.mesh.config_entries.jwt_provider import claim_headers
from proconsul.domain.mesh.config_entries.upstream_config import as_config
from proconsul.domain.mesh.discovery_chain.compile import with_stable_hash
from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain
from proconsul.domain.mesh.gateways import GatewayService
from proconsul.domain.mesh.intentions.types import MATCH_DESTINATION, ClaimForwarding
from proconsul.domain.options import DCSpecificRequest, ServiceDumpRequest, ServiceSpecificRequest
from proconsul.mesh.ca.leaf_request import LeafRequest
from proconsul.mesh.envoy.access import ServiceAccess, access_of
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.mesh_gateway import LocalServer, RemoteDatacenter
from proconsul.mesh.envoy.names import is_valid_sni
from proconsul.mesh.envoy.registrations import (
    endpoint_of,
    endpoints_of,
    exposes_servers,
    tunnelled_gateways,
)
from proconsul.mesh.envoy.resources import digest_of
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy.tls import Leaf, ProxyTrust
from proconsul.mesh.proxycfg.deleted_subsets import GRACE_S, with_deleted_subsets
from proconsul.mesh.proxycfg.patterns import usable_chain
from proconsul.mesh.proxycfg.queries import WAIT_NS, ProxyQuery
from proconsul.pki.anchors import bundle, local_bundle
from proconsul.rpc import methods
from proconsul.runtime.workers import compute
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower

PROVIDERS_WAIT_NS = 10_000_000_000
"""How long a changed `jwt-provider` may take to arrive from servers of Consul."""
UNKNOWN_KIND_S = 60.0
"""How often servers of Consul 1.8 are asked for a later kind of entry, since they may be replaced."""

BATCH_S_PER_DATACENTER = 0.005
"""After a change of gateways, further ones are collected this long, since each recomputes all routes."""


class Instances(Struct, frozen=True):
    """The instances of a service in one datacenter."""

    service: str
    datacenter: str
    endpoints: tuple[ClusterEndpoint, ...] = ()
    terminating: frozenset[ClusterEndpoint] = frozenset()
    """The `endpoints` that are terminating gateways."""
    virtual: frozenset[str] = frozenset()
    """The addresses that sidecars have with the tag `virtual`, such as a cluster IP of Kubernetes."""
    dialed_directly: frozenset[str] = frozenset()
    """The hosts of the sidecars that transparent proxies may dial one by one."""
    peer: str = ""
    """Set if a prepared query has found the instances in a cluster peer."""
    may_run_consul: bool = False
    """True if a node does not report the version that our agents do, so Consul may configure its proxy."""
    proxy_settings: frozenset[str] = frozenset()
    """Digests of the registered settings that shape the public listeners of the proxies."""

    @property
    def is_healthy(self) -> bool:
        """True if an instance gets calls."""
        return any(endpoint.healthy for endpoint in self.endpoints)


class CentralSettings(Struct, frozen=True):
    """What `proxy-defaults` and `service-defaults` say about a service, whatever its registrations say."""

    protocol: str = "tcp"
    extensions: list[catalog.EnvoyExtension] = []


async def trust(query: ProxyQuery) -> ProxyTrust | None:
    """Returns the trust anchors of the mesh, or None while this datacenter has none.

    As with intentions, changes come from the leader, so that a revocation always arrives.
    """
    request = DCSpecificRequest()
    is_stale = query.value is None or query.is_common
    try:
        anchors = await query.next(methods.CONNECT_CA_ANCHORS, request, allow_stale=is_stale)
    except UnknownMethodError:  # The servers are Consul's.
        anchors = MeshAnchors.of_roots(await query.next(methods.CONNECT_CA_ROOTS, request))
    return await compute(_proxy_trust, anchors) if anchors.trust_domain else None


def _proxy_trust(anchors: MeshAnchors) -> ProxyTrust:
    return ProxyTrust(
        domain=anchors.trust_domain,
        roots_pem=local_bundle(anchors),
        other_domains=anchors.other_domains,
        branches={name: bundle(own) for name, own in anchors.branches.items()},
        cutoffs=anchors.cutoffs,
    )


async def leaf(query: ProxyQuery, service: str, dns_names: tuple[str, ...]) -> Leaf:
    """Returns the certificate of a service."""
    request = LeafRequest(
        query.datacenter,
        service,
        dns_names=dns_names,
        token=query.token,
        is_for_dataplane=query.is_for_dataplane,
    )
    issued = (await query.leaves.get(request, query.index)).cert
    query.index = max(issued.modify_index, 1)
    return Leaf(service, issued.cert_pem, issued.private_key_pem)


async def access(query: ProxyQuery, service: str, default_allows: bool) -> ServiceAccess:
    """Returns who may call a service.

    Changes come from the leader: a follower hears of them later, and never while it is cut off.
    """
    entry = mesh_requests.IntentionMatchEntry(kinds.DEFAULT_NAMESPACE, service)
    match = mesh_requests.IntentionQueryMatch(MATCH_DESTINATION, [entry])
    request = mesh_requests.IntentionQueryRequest(
        match=match, with_peers=True, with_datacenters=True, with_people=True
    )
    response = await query.next(methods.INTENTION_MATCH, request, allow_stale=query.value is None)
    if not response.matches:
        raise ProconsulError("the response has no list of intentions")
    intentions = response.matches[0] or ()
    providers = response.jwt_providers or ()
    named = {name for row in intentions for name in provider_names(row.jwt, row.permissions or ())}
    query.wait_ns = WAIT_NS
    if named and not providers:
        # Consul's servers do not send them along, or wake this query for them.
        query.wait_ns = PROVIDERS_WAIT_NS
        listing = mesh_requests.ConfigEntryQuery(kind=kinds.JWT_PROVIDER, allow_stale=True)
        providers = [
            row
            for row in (await query.call(methods.CONFIG_ENTRY_LIST, listing)).entries
            if isinstance(row, kinds.JWTProviderConfigEntry) and row.name in named
        ]
    policy = Policy.of_match(response, default_allows=default_allows)
    claims = response.claims or ClaimForwarding(tuple(sorted(claim_headers(providers))))
    allowed = access_of(policy, query.datacenter, providers, claims)
    return replace(allowed, may_have_peers=response.has_peers is not False)


async def central(query: ProxyQuery, service: str) -> CentralSettings:
    """Returns the settings that config entries give a service."""
    request = mesh_requests.ServiceConfigRequest(name=service)
    response = await query.next(methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, request)
    protocol = Settings(response.proxy_config).text("protocol").lower() or "tcp"
    return CentralSettings(protocol, response.envoy_extensions or [])


async def is_guarded(query: ProxyQuery, service: str) -> bool:
    """Returns True if a service's own entry has an extension that must check all its calls."""
    entry = await _entry(query, kinds.SERVICE_DEFAULTS, service)
    return isinstance(entry, kinds.ServiceConfigEntry) and bool(
        inbound_guards(entry.envoy_extensions)
    )


async def chain(
    query: ProxyQuery,
    service: str,
    overrides: mesh_requests.DiscoveryChainRequest,
    shares_routes: bool,
) -> CompiledDiscoveryChain:
    """Returns the discovery chain of a service."""
    response = await query.next(methods.DISCOVERY_CHAIN_GET, replace(overrides, name=service))
    if response.chain is None:
        raise ProconsulError("the response has no discovery chain")
    found = with_stable_hash(response.chain, overrides, query.datacenter)
    if not (found.nodes or {})[found.start_node].routes:
        return found
    return await compute(partial(usable_chain, found, shares_routes=shares_routes))


async def _entry(query: ProxyQuery, kind: str, name: str) -> kinds.ConfigEntry | None:
    request = mesh_requests.ConfigEntryQuery(kind=kind, name=name)
    return (await query.next(methods.CONFIG_ENTRY_GET, request)).entry


async def gateway_mode(query: ProxyQuery, kind: str, name: str) -> str:
    """Returns the mesh gateway mode of a `service-defaults` or `proxy-defaults` entry, or ""."""
    return gateway_mode_of(await _entry(query, kind, name))


async def upstream_limits(query: ProxyQuery, service: str) -> dict[str, int]:
    """Returns `UpstreamConfig.Defaults.Limits` of a `service-defaults` entry."""
    query.make_optional()
    entry = await _entry(query, kinds.SERVICE_DEFAULTS, service)
    config = entry.upstream_config if isinstance(entry, kinds.ServiceConfigEntry) else None
    limits = config and config.defaults and config.defaults.limits
    return as_config(limits) if limits else {}


async def mesh(query: ProxyQuery) -> kinds.MeshConfigEntry:
    """Returns the entry `mesh`, or an empty one."""
    try:
        entry = await _entry(query, kinds.MESH, kinds.MESH)
    except UnknownKindError:
        await asyncio.sleep(0 if query.value is None else UNKNOWN_KIND_S)
        entry = query.value
    return entry if isinstance(entry, kinds.MeshConfigEntry) else kinds.MeshConfigEntry()


async def destinations(query: ProxyQuery) -> dict[str, DestinationConfig]:
    """Returns the `Destination` of each service that has one, by the exact name, which ACLs protect."""
    request = mesh_requests.ConfigEntryQuery(kind=kinds.SERVICE_DEFAULTS)
    response = await query.next(methods.CONFIG_ENTRY_LIST, request)
    return {
        entry.name: entry.destination
        for entry in response.entries
        if isinstance(entry, kinds.ServiceConfigEntry) and entry.destination
    }


async def resolvers(query: ProxyQuery) -> dict[str, kinds.ServiceResolverConfigEntry]:
    """Returns all resolvers, by the name of their service in lower case, with recently deleted subsets."""
    request = mesh_requests.ConfigEntryQuery(kind=kinds.SERVICE_RESOLVER)
    query.wait_ns = int(GRACE_S * 1e9) if query.deadlines else WAIT_NS
    response = await query.next(methods.CONFIG_ENTRY_LIST, request)
    stored = {
        go_lower(entry.name): entry
        for entry in response.entries
        if isinstance(entry, kinds.ServiceResolverConfigEntry)
    }
    now = asyncio.get_running_loop().time()
    return with_deleted_subsets(stored, query.value or {}, query.deadlines, now)


async def ingress_entry(query: ProxyQuery, gateway: str) -> kinds.IngressGatewayConfigEntry:
    """Returns the config entry of an ingress gateway, or an empty one."""
    entry = await _entry(query, kinds.INGRESS_GATEWAY, gateway)
    return (
        entry
        if isinstance(entry, kinds.IngressGatewayConfigEntry)
        else kinds.IngressGatewayConfigEntry()
    )


async def link_settings(query: ProxyQuery, gateway: str) -> dict[str, kinds.LinkedService]:
    """Returns the services in the entry of a terminating gateway, by their names in lower case."""
    entry = await _entry(query, kinds.TERMINATING_GATEWAY, gateway)
    services = entry.services if isinstance(entry, kinds.TerminatingGatewayConfigEntry) else None
    return {go_lower(service.name): service for service in services or ()}


async def linked_services(query: ProxyQuery, gateway: str, kind: str) -> list[GatewayService]:
    """Returns the services behind an ingress or terminating gateway.

    With `*`, anybody's registration adds a name. One that is not a server name is left out: the gateway
    would wait for its certificate for ever, or Envoy would reject the routes of all services.
    """
    response = await query.next(
        methods.CATALOG_GATEWAY_SERVICES, ServiceSpecificRequest(service_name=gateway)
    )
    links = (link for link in response.services or () if link.gateway_kind == kind)
    return [link for link in links if _is_usable(link)]


def _is_usable(link: GatewayService) -> bool:
    name = link.service.name
    is_chosen = not link.from_wildcard and name != kinds.WILDCARD
    return is_valid_sni(name) or (is_chosen and link.gateway_kind == catalog.INGRESS_GATEWAY)


async def instances(
    query: ProxyQuery,
    service: str,
    datacenter: str,
    subset: kinds.ServiceResolverSubset,
    connect: bool,
) -> Instances | None:
    """Returns the instances of a subset. With `connect`, they are the proxies that accept calls for it.

    Returns None if another datacenter hides the service, as it may from a local token. Calls through
    gateways work all the same.
    """
    if subset.filter:
        query.make_optional()  # the servers may refuse it for ever
    request = ServiceSpecificRequest(
        datacenter=datacenter,
        service_name=service,
        connect=connect,
        filter=proxy_filter(subset.filter) if connect else subset.filter,
    )
    response = await query.next(methods.HEALTH_SERVICE_NODES, request)
    nodes = response.nodes or ()
    if (
        not (nodes or response.is_complete)
        and datacenter != query.datacenter
        and (not response.index or await _has_local_token(query))
    ):
        return None
    return instances_from_rows(query, service, datacenter, nodes, only_passing=subset.only_passing)


async def _has_local_token(query: ProxyQuery) -> bool:
    """Other datacenters filter their responses to such a token by the anonymous policy."""
    if not query.token:
        return query.is_common
    request = ACLTokenGetRequest(token_id=query.token, token_id_type=ID_SECRET, allow_stale=True)
    try:
        token = (await query.call(methods.ACL_TOKEN_READ, request)).token
    except ProconsulError:
        # ACLs are off, or only the primary has the token. Failover must not wait for it.
        return False
    return token is not None and token.local


def instances_from_rows(
    query: ProxyQuery,
    service: str,
    datacenter: str,
    nodes: Sequence[catalog.CheckServiceNode],
    *,
    only_passing: bool = False,
) -> Instances:
    """Returns what a proxy needs to know about these rows of a datacenter's catalog."""
    wan = datacenter != query.datacenter
    endpoints = endpoints_of(nodes, wan=wan, only_passing=only_passing)
    terminating = frozenset(
        endpoint_of(node, wan=wan, only_passing=only_passing)
        for node in nodes
        if is_terminating(node)
    )
    tagged = (node.service.tagged_addresses or {} for node in nodes if not is_terminating(node))
    virtual = frozenset(tags["virtual"].address for tags in tagged if "virtual" in tags)
    direct = frozenset(
        node.best_address(wan=wan)[0]
        for node in nodes
        if (settings := node.service.proxy.transparent_proxy) and settings.dialed_directly
    )
    return Instances(
        service=service,
        datacenter=datacenter,
        endpoints=endpoints,
        terminating=terminating,
        virtual=virtual,
        dialed_directly=direct,
        may_run_consul=any(
            (node.node.meta or {}).get("consul-version") != CONSUL_VERSION for node in nodes
        ),
        proxy_settings=frozenset(map(_listener_settings, nodes if wan else ())),
    )


def _listener_settings(node: catalog.CheckServiceNode) -> str:
    proxy = replace(node.service.proxy, upstreams=None)
    return digest_of(encode(proxy), 8)


async def mesh_gateways(query: ProxyQuery, datacenter: str) -> tuple[ClusterEndpoint, ...]:
    """Returns the mesh gateways of a datacenter, from its own catalog."""
    request = ServiceDumpRequest(
        datacenter=datacenter, service_kind=catalog.MESH_GATEWAY, use_service_kind=True
    )
    nodes = (await query.next(methods.INTERNAL_SERVICE_DUMP, request)).nodes or ()
    return endpoints_of(nodes, wan=datacenter != query.datacenter)


async def remote_datacenters(query: ProxyQuery) -> dict[str, RemoteDatacenter]:
    """Returns the mesh gateways of other datacenters from our own servers, which also know dead ones."""
    if query.value:
        await asyncio.sleep(len(query.value) * BATCH_S_PER_DATACENTER)
    response = await query.next(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, DCSpecificRequest())
    branches = frozenset(response.branches or ())
    found = {}
    for name, nodes in sorted((response.datacenter_nodes or {}).items()):
        if name != query.datacenter:
            is_outbound_only = name in (response.outbound_only or ())
            dialled = () if is_outbound_only else nodes or ()
            exposing = [node for node in dialled if exposes_servers(node.service)]
            gateways = endpoints_of(dialled, wan=True)
            for_servers = endpoints_of(exposing, wan=True)
            hops = (response.next_hops or {}).get(name, ())
            found[name] = RemoteDatacenter(
                name=name,
                gateways=gateways,
                server_gateways=for_servers,
                next_hops=hops,
                has_transit=bool(hops and response.is_relay),
                is_checked=name in (response.checked or ()),
                is_branch=name in branches,
                is_sibling=name in branches and query.datacenter in branches,
                tunnelled=tunnelled_gateways(name, nodes or ()) if is_outbound_only else (),
                accepts_our_tunnels=name in (response.tunnels_to or ()),
            )
    return found


async def servers(query: ProxyQuery) -> tuple[LocalServer, ...]:
    """Returns the servers of our datacenter."""
    request = ServiceSpecificRequest(service_name=catalog.CONSUL_SERVICE)
    nodes = (await query.next(methods.HEALTH_SERVICE_NODES, request)).nodes or ()
    return tuple(
        sorted(
            LocalServer(
                node=node.node.node,
                endpoint=endpoint_of(node, wan=False),
                grpc_tls_port=Settings(node.service.meta).number("grpc_tls_port") or 0,
                source_ips=tuple(
                    filter(None, (node.service.meta or {}).get(SOURCES_TAG, "").split(","))
                ),
                host_ip=(node.service.meta or {}).get(HOST_TAG, ""),
            )
            for node in nodes
        )
    )
