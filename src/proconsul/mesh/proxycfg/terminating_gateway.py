"""Collects the snapshot of a terminating gateway from its registration and from the servers."""

from copy import replace

from proconsul.domain.catalog.types import TERMINATING_GATEWAY, NodeService
from proconsul.domain.mesh.config_entries.destination import DestinationConfig, destination_subset
from proconsul.domain.mesh.config_entries.disconnects import disconnects_of
from proconsul.domain.mesh.config_entries.extensions.scope import inbound_guards
from proconsul.domain.mesh.config_entries.kinds import (
    WILDCARD,
    LinkedService,
    ServiceResolverConfigEntry,
    ServiceResolverSubset,
)
from proconsul.domain.mesh.discovery_chain.graph import NO_RESOLVER
from proconsul.mesh.envoy.clusters import CONNECT_TIMEOUT_S
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.registrations import binds_of, is_dns_logical
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.envoy.terminating_gateway import ExternalService, TerminatingGatewaySnapshot
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.callers import calling_peers
from proconsul.mesh.proxycfg.destinations import destination_filter
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.exported import names_leading_to
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.prepared_queries import subsets_by_service
from proconsul.mesh.proxycfg.tokens import leaf_of
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps


def terminating_gateway_snapshot(
    gateway: NodeService, agent: ProxyEnvironment, inputs: ProxyInputs
) -> Steps[TerminatingGatewaySnapshot | None]:
    """Returns None while the roots or the gateway's config entry are not known."""
    trust = inputs.get(fetch.trust)
    resolvers = inputs.get(fetch.resolvers) or {}
    links = inputs.get(fetch.linked_services, gateway.service, TERMINATING_GATEWAY)
    settings = inputs.get(fetch.link_settings, gateway.service)
    if trust is None or links is None or settings is None:
        return None
    if (first := inputs.naming_domain(trust.domain)) != trust.domain:
        # Its connections may be open.
        trust = replace(trust, other_domains=(*trust.other_domains, first))
    timeout_s = Settings(gateway.proxy.config).seconds("connect_timeout_ms") or CONNECT_TIMEOUT_S
    services = []
    of_queries = subsets_by_service(inputs, agent.node, gateway)
    permitted = destination_filter(gateway, agent, inputs)
    destinations = inputs.get(fetch.destinations) or {}
    for name in (link.service.name for link in links):
        # The settings in `links` are incomplete, and may be those of `*` although the service is named.
        link = settings.get(go_lower(name)) or settings.get(WILDCARD)
        resolver = resolvers.get(go_lower(name), NO_RESOLVER)
        arguments = (resolver, destinations.get(name), timeout_s, agent.default_allows)
        if link and (
            service := inputs.reuse(name, _service, name, agent.datacenter, link, *arguments)
        ):
            if service.access.may_have_peers and (peers := calling_peers(inputs, trust, name)):
                names = names_leading_to(inputs, name, agent.datacenter, resolvers)
                service = replace(service, peers=peers, exported_as=names)
            subsets = {label: permitted(name, rows) for label, rows in service.subsets.items()}
            # A query selects this gateway as a whole, and not the instances behind it.
            subsets |= dict.fromkeys(of_queries.get(go_lower(name), ()), subsets[""])
            is_same = subsets == service.subsets
            services.append(service if is_same else replace(service, subsets=subsets))
        yield
    return TerminatingGatewaySnapshot(
        datacenter=agent.datacenter,
        trust=trust,
        binds=binds_of(gateway),
        services=tuple(services),
        is_dns_logical=is_dns_logical(gateway),
    )


def _service(
    inputs: ProxyInputs,
    name: str,
    datacenter: str,
    link: LinkedService,
    resolver: ServiceResolverConfigEntry,
    destination: DestinationConfig | None,
    timeout_s: float,
    default_allows: bool,
) -> ExternalService | None:
    """Returns the service with all its endpoints, including those that the gateway must not reach.

    Returns None while it has no certificate, or the gateway's token may not act for it.
    """
    subsets = {}
    leaf = leaf_of(name, inputs)
    central = inputs.get_section(f"the protocol of {name}", fetch.central, name)
    access = inputs.get_section(f"the access to {name}", fetch.access, name, default_allows)
    for label, subset in {"": ServiceResolverSubset(), **(resolver.subsets or {})}.items():
        found = inputs.get_section(
            f"the subset {label!r} of {name}",
            fetch.instances,
            name,
            datacenter,
            subset,
            False,
        )
        subsets[label] = found.endpoints if found else ()
    if destination:
        for address in destination.addresses or ():
            subsets[destination_subset(address)] = (ClusterEndpoint(address, destination.port),)
    mesh = inputs.get(fetch.mesh)
    if leaf is None or central is None or access is None or mesh is None:
        return None
    if inbound_guards(central.extensions) and inputs.get(fetch.is_guarded, name) is not False:
        inputs.leave_out(name, "only a sidecar can apply the Envoy extension that checks its calls")
        return None
    timeout_s = resolver.connect_timeout_ns / 1e9 or timeout_s
    return ExternalService(
        link=link,
        leaf=leaf,
        protocol=central.protocol,
        access=access,
        subsets=subsets,
        connect_timeout_s=timeout_s,
        balancer=resolver.load_balancer or None,
        rewrites_host=not (destination or link.disable_auto_host_rewrite),
        disconnects=disconnects_of(mesh.meta, name),
    )
