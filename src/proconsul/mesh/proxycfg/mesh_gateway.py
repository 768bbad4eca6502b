"""Collects the snapshot of a mesh gateway from its registration and from the servers.

Decides what the reference decides in agent/proxycfg/state.go. Unlike there, server traffic goes only to
gateways that expose their servers.
"""

from __future__ import annotations

from collections.abc import Sequence

from proconsul.domain.catalog.types import TERMINATING_GATEWAY, CheckServiceNode, NodeService
from proconsul.domain.filters.cache import compile_filter
from proconsul.domain.filters.filter import FilterError
from proconsul.domain.mesh.config_entries.kinds import ServiceResolverSubset
from proconsul.domain.mesh.discovery_chain.graph import NO_RESOLVER
from proconsul.domain.mesh.rules import proxy_filter
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.mesh_gateway import (
    SERVICE_CONNECT_TIMEOUT_S,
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
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.destinations import GATEWAYS, DestinationFilter, destination_filter
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.mesh_instances import Group, mesh_instances
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps

_ALL = ServiceResolverSubset()


def mesh_gateway_snapshot(
    gateway: NodeService, agent: ProxyEnvironment, inputs: ProxyInputs
) -> Steps[MeshGatewaySnapshot | None]:
    """Returns None while a result is missing. Equal results give equal snapshots, in any order."""
    trust, servers = inputs.get(fetch.trust), inputs.get(fetch.servers)
    datacenters = inputs.get(fetch.remote_datacenters)
    permitted = destination_filter(gateway, agent, inputs)
    services = yield from _local_services(inputs, agent.datacenter, permitted)
    limits = inputs.get_section("the limits", fetch.upstream_limits, gateway.service)
    if trust is None or servers is None or datacenters is None:
        return None
    timeout_s = Settings(gateway.proxy.config).seconds("connect_timeout_ms")
    return MeshGatewaySnapshot(
        datacenter=agent.datacenter,
        domain=agent.domains[0],
        trust_domain=trust.domain,
        binds=binds_of(gateway),
        datacenters=tuple(_remote(row, permitted) for row in datacenters.values()),
        servers=servers,
        services=tuple(services),
        wan_federation=exposes_servers(gateway),
        connect_timeout_s=timeout_s or SERVICE_CONNECT_TIMEOUT_S,
        is_dns_logical=is_dns_logical(gateway),
        limits=limits or None,
    )


def _remote(datacenter: RemoteDatacenter, permitted: DestinationFilter) -> RemoteDatacenter:
    return RemoteDatacenter(
        datacenter.name,
        permitted(GATEWAYS, datacenter.gateways),
        permitted(GATEWAYS, datacenter.server_gateways),
    )


def _local_services(
    inputs: ProxyInputs, datacenter: str, permitted: DestinationFilter
) -> Steps[list[LocalService]]:
    resolvers, services = inputs.get(fetch.resolvers) or {}, []
    by_service = _groups_by_service(inputs)
    for name in sorted(by_service):
        groups, resolver = by_service[name], resolvers.get(name, NO_RESOLVER)
        timeout_s = resolver.connect_timeout_ns / 1e9
        for label, subset in [("", _ALL), *sorted((resolver.subsets or {}).items())]:
            if len(groups) == 1 and not label:
                endpoints = groups[0].endpoints
            else:
                endpoints = yield from _subset([group for group in groups if group.target], subset)
                gateways = yield from _subset(
                    [group for group in groups if not group.target], subset
                )
                # As in sidecars, terminating gateways of a failing service are the last resort.
                if gateways and any(endpoint.healthy for endpoint in endpoints):
                    section = f"the subset {label!r} of {name}"
                    behind = inputs.get_section(
                        section, fetch.instances, name, datacenter, subset, False
                    )
                    gateways = gateways if behind is None or behind.is_healthy else ()
                endpoints += gateways
            endpoints = permitted(name, endpoints)
            services.append(
                LocalService(name, endpoints, label, timeout_s, resolver.load_balancer or None)
            )
        yield
    return services


def _groups_by_service(inputs: ProxyInputs) -> dict[str, list[Group]]:
    """Returns the instances that accept calls for each service, by its name in lower case."""
    found: dict[str, list[Group]] = {}
    for name, registered in (inputs.get(mesh_instances) or {}).items():
        for group in registered.groups:
            if group.target:
                found.setdefault(group.target, []).append(group)
            elif name and group.rows[0].service.kind == TERMINATING_GATEWAY:
                links = inputs.get_section(
                    f"the gateway {name}", fetch.linked_services, name, TERMINATING_GATEWAY
                )
                for link in links or ():
                    found.setdefault(go_lower(link.service.name), []).append(group)
    return found


def _subset(
    groups: Sequence[Group], subset: ServiceResolverSubset
) -> Steps[tuple[ClusterEndpoint, ...]]:
    try:
        wanted = compile_filter(proxy_filter(subset), CheckServiceNode)
        rows = yield from wanted.select([row for group in groups for row in group.rows])
    except FilterError:  # the agents of its callers log the error
        return ()
    return endpoints_of(rows, wan=False, only_passing=subset.only_passing)
