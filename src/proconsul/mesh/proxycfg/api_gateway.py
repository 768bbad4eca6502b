"""Collects the snapshot of an API gateway from its registration and from the servers.

The snapshot has no sections. A route that leads to a new backend, or a listener that names a new
certificate, therefore keeps its previous version until everything for the next one is known.

A refused query, or a silent datacenter, delays the snapshot once, by at most 3 s.
"""

from collections.abc import Container, Iterable, Iterator
from copy import replace

from proconsul.domain.catalog.types import NodeService, Upstream
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.mesh.config_entries.acme_certificate import ACME_CERTIFICATE, thumbprints_of
from proconsul.domain.mesh.config_entries.api_gateway import API_GATEWAY, APIGatewayConfigEntry
from proconsul.domain.mesh.config_entries.certificates import (
    FILE_SYSTEM_CERTIFICATE,
    INLINE_CERTIFICATE,
)
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.mesh.config_entries.http_route import HTTP_ROUTE
from proconsul.domain.mesh.config_entries.jwt_provider import JWT_PROVIDER
from proconsul.domain.mesh.config_entries.route_policy import ROUTE_POLICY
from proconsul.domain.mesh.config_entries.status import EntryStatus
from proconsul.domain.mesh.config_entries.tcp_route import TCP_ROUTE
from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain
from proconsul.domain.mesh.edge.binding import RouteEntry, backends_of, gateways_of
from proconsul.domain.mesh.edge.tokens import provider_choices
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.edge.certificates import CertificateEntry, CertificateFileState
from proconsul.mesh.envoy.edge.consul_sidecars import LiteralRules
from proconsul.mesh.envoy.edge.gateway import APIGatewaySnapshot
from proconsul.mesh.envoy.edge.routes import RouteInputs
from proconsul.mesh.envoy.registrations import binds_of
from proconsul.mesh.proxycfg import certificate_files, entry_queries, fetch
from proconsul.mesh.proxycfg.destinations import destination_filter
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import ProxyQuery
from proconsul.mesh.proxycfg.upstreams import Upstreams
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps

PROVIDERS_LINGER_S = 60.0
"""A list of providers stays this long after its last rule, because filters are sent before routes."""


def api_gateway_snapshot(
    gateway: NodeService, agent: ProxyEnvironment, inputs: ProxyInputs
) -> Steps[APIGatewaySnapshot | None]:
    """Returns None while the mesh's certificates, the gateway's entry, a route or a policy is not known."""
    name = gateway.service
    trust = inputs.get(fetch.trust)
    leaf = inputs.get(fetch.leaf, name, ())
    entry = inputs.get(_gateway_entry, name)
    policy = inputs.get(entry_queries.gateway_policy, name)
    http_routes = inputs.get(_routes, HTTP_ROUTE, name)
    tcp_routes = inputs.get(_routes, TCP_ROUTE, name)
    route_policies = inputs.get(entry_queries.entries_by_name, ROUTE_POLICY)
    providers = inputs.get(entry_queries.entries_by_name, JWT_PROVIDER)
    acme_entries = inputs.get(entry_queries.entries_by_name, ACME_CERTIFICATE) or {}
    if trust is None or leaf is None or entry is None or policy is None:
        return None
    if http_routes is None or tcp_routes is None or route_policies is None or providers is None:
        return None
    routes = [*http_routes.values(), *tcp_routes.values()]
    permitted = destination_filter(gateway, agent, inputs)
    collector = Upstreams(inputs, agent, trust, shares_routes=True, permitted=permitted)
    upstreams = {}
    for backend in sorted({backend for route in routes for backend in backends_of(route)}):
        if upstream := collector.collect(Upstream(destination_name=backend)):
            upstreams[backend] = upstream
        yield
    chains = {backend: upstream.chain for backend, upstream in upstreams.items()}
    choices = provider_choices(entry.listeners or (), http_routes.values())
    recent = inputs.linger("JWT providers", choices, PROVIDERS_LINGER_S)
    return APIGatewaySnapshot(
        trust=trust,
        leaf=leaf,
        addresses=tuple(sorted({bind.host for bind in binds_of(gateway)})),
        entry=entry,
        policy=policy,
        routes=routes,
        route_inputs=RouteInputs(
            chains=chains,
            policies=route_policies,
            providers=providers,
            recent_choices=recent - choices,
            literal_rules=dict(_literal_rules(name, chains.values(), trust.branches, inputs)),
        ),
        upstreams=upstreams,
        certificates=list(_certificates(entry, agent, inputs)),
        envoy_version=inputs.envoy_version,
        thumbprints=thumbprints_of(acme_entries.values()),
    )


def _literal_rules(
    gateway: str,
    chains: Iterable[CompiledDiscoveryChain],
    branches: Container[str],
    inputs: ProxyInputs,
) -> Iterator[tuple[str, LiteralRules]]:
    """Reads intentions only for the services that may have a sidecar of Consul. No branch has one."""
    for target in (target for chain in chains for target in (chain.targets or {}).values()):
        if target.peer or target.datacenter in branches:
            continue
        found = inputs.get(fetch.instances, target.service, target.datacenter, target.subset, True)
        if found is None or found.may_run_consul:
            access = inputs.get(_access, target.service)
            yield go_lower(target.service), LiteralRules.of(access, gateway)


async def _access(query: ProxyQuery, service: str) -> ServiceAccess:
    query.make_optional()  # The gateway's token may lack `intention:read`.
    return await fetch.access(query, service, default_allows=False)


def _certificates(
    entry: APIGatewayConfigEntry, agent: ProxyEnvironment, inputs: ProxyInputs
) -> Iterator[tuple[CertificateEntry, CertificateFileState]]:
    """Reads each by its name, because the gateway's token may read only the keys of its listeners."""
    named = {
        (reference.kind or INLINE_CERTIFICATE, reference.name)
        for listener in entry.listeners or ()
        for reference in listener.tls.certificates or ()
    }
    for kind, name in sorted(named):
        stored = inputs.get(_certificate, kind, name)
        if not isinstance(stored, CertificateEntry):
            continue
        files = None
        if kind == FILE_SYSTEM_CERTIFICATE and agent.host is not None:
            paths = stored.certificate, stored.private_key
            files = inputs.get_local(certificate_files.file_state, *paths)
        yield stored, files or CertificateFileState()


async def _certificate(query: ProxyQuery, kind: str, name: str) -> ConfigEntry:
    """The key is withheld as soon as no listener names it, which the gateway may not have heard yet."""
    stored = await entry_queries.entry(query, kind, name)
    if isinstance(stored, CertificateEntry) and not stored.private_key:
        raise PermissionDeniedError  # The previous result stays in use.
    return stored


async def _gateway_entry(query: ProxyQuery, gateway: str) -> APIGatewayConfigEntry:
    """Returns only the gateway's settings. Without an entry, it has no listeners."""
    stored = await entry_queries.entry(query, API_GATEWAY, gateway)
    # The store ignores the case of a name, but ACLs do not.
    if isinstance(stored, APIGatewayConfigEntry) and stored.name == gateway:
        return replace(stored, meta=None, status=EntryStatus(), create_index=0, modify_index=0)
    return APIGatewayConfigEntry(name=gateway)


async def _routes(query: ProxyQuery, kind: str, gateway: str) -> dict[str, RouteEntry]:
    """Returns the gateway's routes by name, without their statuses.

    An unchanged route stays the same object, which makes later comparisons cheap.
    """
    before = query.value or {}
    routes = {}
    for name, stored in (await entry_queries.entries_by_name(query, kind)).items():
        if gateway in gateways_of(stored):
            route = replace(stored, status=EntryStatus(), modify_index=0)
            routes[name] = before[name] if before.get(name) == route else route
    return routes
