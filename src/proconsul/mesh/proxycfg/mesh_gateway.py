"""Collects the snapshot of a mesh gateway from its registration and from the servers.

Decides what the reference decides in agent/proxycfg/state.go. Unlike there, server traffic goes only to
gateways that expose their servers.
"""

from collections.abc import Callable, Mapping, Sequence
from copy import replace
from functools import partial
from typing import NamedTuple

from proconsul.domain.catalog.types import TERMINATING_GATEWAY, CheckServiceNode, NodeService
from proconsul.domain.federation.branch_gateways import BRANCH_GATEWAYS_MAX
from proconsul.domain.federation.link_report import LinkReport
from proconsul.domain.federation.round_trips import slowest_route_ms
from proconsul.domain.filters.cache import compile_filter
from proconsul.domain.filters.filter import FilterError
from proconsul.domain.mesh.call.arrival import proxy_filter, without_ignored_checks
from proconsul.domain.mesh.config_entries.kinds import (
    ServiceResolverConfigEntry,
    ServiceResolverSubset,
)
from proconsul.domain.mesh.discovery_chain.graph import NO_RESOLVER
from proconsul.domain.mesh.gateways import GatewayService
from proconsul.domain.queries.selector import Selector
from proconsul.domain.queries.types import ServiceQuery
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.mesh_gateway import (
    LocalService,
    MeshGatewaySnapshot,
    RemoteDatacenter,
)
from proconsul.mesh.envoy.registrations import (
    binds_of,
    endpoints_of,
    exposes_servers,
    is_dns_logical,
)
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy.source_filters import Sources
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.address_rules import OwnAddresses
from proconsul.mesh.proxycfg.destinations import (
    BRANCH_GATEWAYS,
    GATEWAYS,
    DestinationFilter,
    Endpoints,
    destination_filter,
    guarded_ports,
    is_plain,
)
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.exported import collect_exports
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.links import link_report, round_trips_ms
from proconsul.mesh.proxycfg.mesh_instances import (
    Group,
    MeshInstances,
    Shard,
    mesh_instances,
    shard_of,
)
from proconsul.mesh.proxycfg.own_addresses import federation_sources, own_addresses
from proconsul.mesh.proxycfg.peer_routes import collect_peer_routes, stream_servers
from proconsul.mesh.proxycfg.prepared_queries import subsets_by_service
from proconsul.mesh.proxycfg.tunnels import collect_tunnels
from proconsul.util.address import host_port, is_ip
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps, filter_rows

CUTOFF_DELAY_S = 2.0
"""The sidecars get this long to distrust a removed datacenter, or it would just connect again."""
_ALL = ServiceResolverSubset()
type _QuerySubsets = Mapping[str, Mapping[str, ServiceQuery]]


class _Draft(NamedTuple):
    """A service whose endpoints depend on further queries, such as the lookup of a host name."""

    service: LocalService
    subset: ServiceResolverSubset
    without_gateways: tuple[ClusterEndpoint, ...] = ()
    """The proxies, if one is healthy and there are terminating gateways, too."""


def mesh_gateway_snapshot(
    gateway: NodeService, agent: ProxyEnvironment, inputs: ProxyInputs
) -> Steps[MeshGatewaySnapshot | None]:
    """Returns None while a result is missing. Equal results give equal snapshots, in any order."""
    trust = inputs.get(fetch.trust)
    servers = inputs.get(fetch.servers)
    datacenters = inputs.get(fetch.remote_datacenters)
    permitted = destination_filter(gateway, agent, inputs)
    of_queries = subsets_by_service(inputs, agent.node, gateway) if datacenters else {}
    services = yield from _local_services(
        inputs, agent.datacenter, permitted, guarded_ports(gateway, agent, inputs), of_queries
    )
    limits = inputs.get_section("the limits", fetch.upstream_limits, gateway.service)
    if trust is None or servers is None or datacenters is None:
        return None
    exports = yield from collect_exports(
        inputs=inputs,
        gateway=gateway.service,
        datacenter=agent.datacenter,
        trust=trust,
        local=services,
    )
    with inputs.section("the routes to peers") as to_peers:
        to_peers.value = yield from collect_peer_routes(
            gateway=gateway, agent=agent, trust=trust, permitted=permitted, inputs=inputs
        )
    sources = (yield from federation_sources(gateway, agent, inputs)) if datacenters else Sources()
    steps_ms = inputs.get_section("the round trips", round_trips_ms) if datacenters else None
    has_detours = any(len(row.next_hops) > 1 for row in datacenters.values())
    links = inputs.get_section("the links", link_report) if has_detours else None
    has_branches = any(row.is_branch for row in datacenters.values())
    own = (yield from own_addresses(gateway, inputs)) if has_branches else OwnAddresses()
    of_member = partial(permitted, GATEWAYS)
    if agent.http_proxy_file:
        of_member = partial(_unresolved, permitted)
    of_branch = partial(_branch_gateways, permitted, own, inputs)
    tunnels, fault = collect_tunnels(gateway, agent, trust, datacenters.values(), inputs)
    timeout_s = Settings(gateway.proxy.config).seconds("connect_timeout_ms")
    # The previous count lingers beside the new one, so their minimum rises after the delay.
    counts = frozenset({str(trust.cutoffs.datacenters)})
    return MeshGatewaySnapshot(
        datacenter=agent.datacenter,
        domain=agent.domains[0],
        trust_domain=trust.domain,
        binds=binds_of(gateway),
        datacenters=tuple(
            _remote(
                row,
                of_branch if row.is_branch else of_member,
                steps_ms or {},
                links or LinkReport(),
            )
            for row in datacenters.values()
        ),
        servers=servers,
        services=tuple(services),
        wan_federation=exposes_servers(gateway),
        connect_timeout_s=timeout_s,
        is_dns_logical=is_dns_logical(gateway),
        limits=limits or None,
        exports=exports,
        stream_servers=stream_servers(servers, inputs),
        peer_routes=to_peers.value,
        sources=sources,
        tunnels=tunnels,
        splicer_directory=inputs.splicer_directory,
        http_proxy_file=agent.http_proxy_file,
        banner=fault,
        cutoffs=min(map(int, inputs.linger("cutoffs", counts, CUTOFF_DELAY_S))),
    )


def _unresolved(permitted: DestinationFilter, gateways: Endpoints) -> Endpoints:
    """Leaves the names of gateways to the HTTP proxy, because the site may have no outside DNS."""
    named = tuple(row for row in gateways if not is_ip(row.host))
    return permitted(GATEWAYS, tuple(row for row in gateways if is_ip(row.host))) + named


def _branch_gateways(
    permitted: DestinationFilter, own: OwnAddresses, inputs: ProxyInputs, gateways: Endpoints
) -> Endpoints:
    """Leaves out the addresses of our own datacenter. A branch's host name may have any number of them."""
    outside = []
    for row in permitted(BRANCH_GATEWAYS, gateways)[: 2 * BRANCH_GATEWAYS_MAX]:
        if own.includes(row.host, row.port, row.name):
            part = f"the address {host_port((row.host, row.port))} of {BRANCH_GATEWAYS}"
            inputs.leave_out(part, "it is one of ours, so the branch has to advertise another")
        else:
            outside.append(row)
    return tuple(outside)


def _remote(
    datacenter: RemoteDatacenter,
    permitted: Callable[[Endpoints], Endpoints],
    steps_ms: Mapping[str, int],
    links: LinkReport,
) -> RemoteDatacenter:
    return replace(
        datacenter,
        gateways=permitted(datacenter.gateways),
        server_gateways=permitted(datacenter.server_gateways),
        round_trip_ms=slowest_route_ms(steps_ms, datacenter.name, datacenter.next_hops),
        is_suspected=datacenter.name in links.suspected,
        avoided_relays=(links.avoided or {}).get(datacenter.name, ()),
    )


def _local_services(
    inputs: ProxyInputs,
    datacenter: str,
    permitted: DestinationFilter,
    guarded: frozenset[int] | None,
    of_queries: _QuerySubsets,
) -> Steps[list[LocalService]]:
    """Only changed shards are computed again, and the services that depend on further queries."""
    instances = inputs.get(mesh_instances) or MeshInstances()
    services: list[LocalService] = []
    resolvers = yield from inputs.derive(0, _by_shard, inputs.get(fetch.resolvers) or {})
    queries = yield from inputs.derive(1, _by_shard, of_queries)
    links = []
    for group in instances.of(""):
        if group.name and group.rows[0].service.kind == TERMINATING_GATEWAY:
            section = f"the gateway {group.name}"
            linked = inputs.get_section(
                section, fetch.linked_services, group.name, TERMINATING_GATEWAY
            )
            links.append((group, linked or []))
    gateways = yield from inputs.derive(0, _terminating_gateways, links)
    for number in sorted(instances.shards.keys() | gateways.keys()):
        shard = (
            instances.shards.get(number, {}),
            gateways.get(number, {}),
            resolvers.get(number, {}),
            queries.get(number, {}),
        )
        finished, drafts = yield from inputs.derive(number, _shard_services, *shard, guarded)
        services += finished
        for draft in drafts:
            services.append(_finish(draft, inputs, datacenter, permitted))
            yield
    return services


def _by_shard[T](by_service: Mapping[str, T]) -> Steps[dict[int, dict[str, T]]]:
    shards: dict[int, dict[str, T]] = {}
    for name, value in by_service.items():
        shards.setdefault(shard_of(name), {})[name] = value
        yield
    return shards


def _terminating_gateways(
    links: list[tuple[Group, list[GatewayService]]],
) -> Steps[dict[int, Shard]]:
    by_service: Shard = {}
    for group, linked in links:
        for link in linked:
            by_service.setdefault(go_lower(link.service.name), []).append(group)
    return _by_shard(by_service)


def _shard_services(
    proxies: Shard,
    gateways: Shard,
    resolvers: Mapping[str, ServiceResolverConfigEntry],
    of_queries: _QuerySubsets,
    guarded: frozenset[int] | None,
) -> Steps[tuple[list[LocalService], list[_Draft]]]:
    finished = []
    drafts = []
    for name in sorted((proxies.keys() | gateways.keys()) - {""}):
        resolver = resolvers.get(name, NO_RESOLVER)
        timeout_s = resolver.connect_timeout_ns / 1e9
        balancer = resolver.load_balancer or None
        subsets = [("", _ALL), *sorted((resolver.subsets or {}).items())]
        choices = [(label, subset, partial(_subset, subset)) for label, subset in subsets]
        for label, conditions in of_queries.get(name, {}).items():
            choices.append((label, _ALL, partial(_selected, conditions)))
        for label, subset, choose in choices:
            own = yield from choose(proxies.get(name, ()))
            terminating = yield from choose(gateways.get(name, ()))
            endpoints = own + terminating
            service = LocalService(
                name=name,
                endpoints=endpoints,
                subset=label,
                connect_timeout_s=timeout_s,
                balancer=balancer,
                shard=shard_of(name),
            )
            if terminating and any(endpoint.healthy for endpoint in own):
                drafts.append(_Draft(service, subset, own))
            elif guarded is None or all(is_plain(guarded, endpoint) for endpoint in endpoints):
                finished.append(service)
            else:
                drafts.append(_Draft(service, subset))
        yield
    return finished, drafts


def _finish(
    draft: _Draft, inputs: ProxyInputs, datacenter: str, permitted: DestinationFilter
) -> LocalService:
    name = draft.service.name
    endpoints = draft.service.endpoints
    if draft.without_gateways:
        # As in sidecars, terminating gateways of a failing service are the last resort.
        section = f"the subset {draft.service.subset!r} of {name}"
        behind = inputs.get_section(section, fetch.instances, name, datacenter, draft.subset, False)
        endpoints = endpoints if behind is None or behind.is_healthy else draft.without_gateways
    return replace(draft.service, endpoints=permitted(name, endpoints))


def _selected(conditions: ServiceQuery, groups: Sequence[Group]) -> Steps[Endpoints]:
    rows = [row for group in groups for row in group.rows]
    rows = yield from filter_rows(rows, Selector(conditions).selects)
    return endpoints_of(without_ignored_checks(rows), wan=False)


def _subset(
    subset: ServiceResolverSubset, groups: Sequence[Group]
) -> Steps[tuple[ClusterEndpoint, ...]]:
    if not groups or (len(groups) == 1 and subset is _ALL):
        return groups[0].endpoints if groups else ()
    try:
        wanted = compile_filter(proxy_filter(subset.filter), CheckServiceNode)
        rows = yield from wanted.select([row for group in groups for row in group.rows])
    except FilterError:  # the agents of its callers log the error
        return ()
    return endpoints_of(rows, wan=False, only_passing=subset.only_passing)
