"""Finds the routes that begin in a datacenter: upstreams, listeners of gateways, prepared queries.

A route says where calls may go. `situation` decides which of these places they reach. There is no I/O here.
"""

from collections.abc import Iterable
from functools import cache, partial
from typing import NamedTuple

from proconsul.diagnostics.calls.conditions import shares
from proconsul.diagnostics.calls.site_facts import (
    DatacenterFacts,
    FactTopic,
    InstanceList,
    Inventory,
)
from proconsul.domain.catalog import types as catalog
from proconsul.domain.diagnosis.causes import requests
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.mesh.call.access import Caller, allowed_destinations
from proconsul.domain.mesh.call.arrival import failover_order
from proconsul.domain.mesh.call.route import gateway_mode_of, query_gateway_mode
from proconsul.domain.mesh.config_entries.kinds import SERVICE_DEFAULTS, WILDCARD
from proconsul.domain.mesh.config_entries.resolve import central_upstreams
from proconsul.domain.mesh.discovery_chain.compile import compile_chain
from proconsul.domain.mesh.discovery_chain.nearest import dns_failover, without_failover
from proconsul.domain.mesh.discovery_chain.types import (
    ChainEntries,
    CompileRequest,
    DiscoveryTarget,
)
from proconsul.domain.mesh.gateways import services_behind
from proconsul.domain.mesh.report_names import imported_name
from proconsul.domain.queries.template import CompiledTemplate, compile_template
from proconsul.domain.queries.types import PreparedQuery, QueryFailoverTarget, ServiceQuery
from proconsul.mesh.proxycfg.overrides import PREPARED_QUERY, overrides_of
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower

GAPS_MAX = 64


class Wanted(NamedTuple):
    """The parts of an upstream that decide its route."""

    name: str
    datacenter: str
    is_query: bool = False
    gateway_mode: str = ""
    protocol: str = ""
    peer: str = ""

    @property
    def label(self) -> str:
        return imported_name(self.name, self.peer)


class CallRoute(NamedTuple):
    """Where calls from `origin` may go."""

    origin: str
    wanted: Wanted
    callers: InstanceList
    paths: list[list[DiscoveryTarget]]
    """Routers and splitters make several paths. Each has its targets in the order of failover."""
    query: ServiceQuery | None = None
    protocol: str = ""

    @property
    def via(self) -> str:
        return "query" if self.wanted.is_query else "dns" if self.query else "chain"


def dns_route(origin: DatacenterFacts, service: str) -> CallRoute:
    """Returns the route of a service's DNS name. It has no paths unless the name fails over."""
    others = dns_failover(
        service, ChainEntries.of(origin.entry, origin.roles), origin.ranking, origin.name
    )
    names = [origin.name, *(neighbor.datacenter for neighbor in others)]
    targets = [DiscoveryTarget(service=service, datacenter=name) for name in names]
    wanted = Wanted(service, origin.name)
    query = ServiceQuery(service=service)
    return CallRoute(origin.name, wanted, [], [targets] if others else [], query)


def source_of(proxy: catalog.CheckServiceNode) -> str:
    """Returns the name under which a sidecar or a gateway calls."""
    return proxy.service.proxy.destination_service_name or proxy.service.service


class Routes:
    """Finds routes. `gaps` gets those that cannot be followed."""

    def __init__(self, inventory: Inventory) -> None:
        self._inventory = inventory
        self._templates: dict[tuple[str, str], CompiledTemplate] = {}
        self.gaps: list[FindingRow] = []

    def of_proxies(self, origin: DatacenterFacts) -> list[CallRoute]:
        """Returns the routes of all sidecars, ingress and API gateways. Equal upstreams share one."""
        callers = self.callers(
            origin, origin.kinds.get(catalog.CONNECT_PROXY, ()), origin.published
        )
        routes = [self.follow(origin, wanted, rows) for wanted, rows in callers.items()]
        return self.of_ingress(origin, origin.kinds.get(catalog.INGRESS_GATEWAY, ())) + routes

    def callers(
        self,
        origin: DatacenterFacts,
        sidecars: Iterable[catalog.CheckServiceNode],
        published: Iterable[tuple[str, str]],
    ) -> dict[Wanted, InstanceList]:
        """Returns the upstreams of these sidecars and the backends of these API gateways, with who calls."""
        callers: dict[Wanted, InstanceList] = {}
        implicit = cache(partial(self._implicit_upstreams, origin))
        for row in sidecars:
            proxy = row.service.proxy
            upstreams = list(proxy.upstreams or ())
            if proxy.mode == catalog.TRANSPARENT:
                self._inventory.check_budget()
                named = {
                    up.destination_name
                    for up in upstreams
                    if not (up.datacenter or up.destination_peer)
                }
                allowed = implicit(source_of(row), proxy.mesh_gateway.mode)
                upstreams += [up for up in allowed if up.destination_name not in named]
            for upstream in upstreams:
                overrides = overrides_of(upstream, origin.name, row.service.proxy.mesh_gateway.mode)
                wanted = Wanted(
                    upstream.destination_name,
                    overrides.evaluate_in_datacenter,
                    upstream.destination_type == PREPARED_QUERY,
                    overrides.override_mesh_gateway.mode,
                    overrides.override_protocol,
                    upstream.destination_peer or "",
                )
                callers.setdefault(wanted, []).append(row)
        for gateway, backend in published:
            rows = origin.instances(gateway, connect=False)
            callers.setdefault(Wanted(backend, origin.name), []).extend(rows)
        return callers

    def _implicit_upstreams(
        self, origin: DatacenterFacts, source: str, gateway_mode: str
    ) -> list[catalog.Upstream]:
        """Returns the services that intentions allow a transparent proxy to call, without destinations."""
        origin.note(FactTopic.INTENTIONS_FROM, source)
        origin.note(FactTopic.INTENTIONS_FROM, WILDCARD)
        matching = [row for row in origin.intentions if row.source_name in (source, WILDCARD)]
        services = (name for name in origin.mesh_services() if name != go_lower(source))
        policy = self._inventory.policy(origin, matching)
        allowed = allowed_destinations(Caller(source, origin.name, ""), services, policy)
        names = (
            name
            for name in allowed
            if not getattr(origin.entry(SERVICE_DEFAULTS, name), "destination", None)
        )
        return central_upstreams(source, gateway_mode, names, origin.entry)

    def of_ingress(
        self, origin: DatacenterFacts, instances: Iterable[catalog.CheckServiceNode]
    ) -> list[CallRoute]:
        """Returns a route for each service behind each of the ingress gateways with these instances."""
        routes = {}
        gateways = {row.service.service for row in instances}
        for gateway in sorted(gateways):
            entry = origin.entry(catalog.INGRESS_GATEWAY, gateway)
            rows = origin.instances(gateway, connect=False)
            for link in services_behind(entry) if entry else ():
                is_wildcard = link.service.name == WILDCARD
                for name in origin.mesh_services() if is_wildcard else [link.service.name]:
                    route = self.follow(origin, Wanted(name, origin.name), rows)
                    if not is_wildcard or route.protocol == link.protocol:
                        routes[gateway, name] = route
        return list(routes.values())

    def of_queries(self, origin: DatacenterFacts, services: set[str]) -> list[CallRoute]:
        """Returns the routes of prepared queries over DNS or HTTP. Templates are tried for `services`."""
        names = dict.fromkeys(query.name or query.id for query in origin.queries.values())
        routes = [
            self.follow(origin, Wanted(name, origin.name, is_query=True), []) for name in names
        ]
        for prefix in origin.templates:
            for service in services:
                wanted = Wanted(prefix + service, origin.name, is_query=True)
                route = self.follow(origin, wanted, [])
                if route.query is not None and go_lower(route.query.service) == service:
                    routes.append(route)
        return routes

    def follow(self, origin: DatacenterFacts, wanted: Wanted, callers: InstanceList) -> CallRoute:
        """Returns one route. It has no paths if it cannot be followed."""
        self._inventory.check_budget()
        route = CallRoute(origin.name, wanted, callers, [])
        if wanted.peer:  # our config entries do not apply to a peer's service
            mode = catalog.MeshGatewayConfig(wanted.gateway_mode)
            target = DiscoveryTarget(service=wanted.name, peer=wanted.peer, mesh_gateway=mode)
            return route._replace(paths=[[target]])
        try:
            return self._by_query(origin, route) if wanted.is_query else _by_chain(origin, route)
        except ProconsulError as error:
            if len(self.gaps) < GAPS_MAX:
                reason = f"The route to {wanted.name} is unknown: {error}"
                finding = requests.ROUTE_UNKNOWN.found(reason, datacenter=origin.name)
                self.gaps.append(FindingRow.of(finding))
            return route

    def _by_query(self, origin: DatacenterFacts, route: CallRoute) -> CallRoute:
        home = self._inventory.datacenters.get(route.wanted.datacenter)
        query = self._resolved(home, route.wanted.name) if home else None
        if home is None or query is None:
            raise ProconsulError(f"no such prepared query was seen in {route.wanted.datacenter}")
        mode = query_gateway_mode(
            route.wanted.gateway_mode,
            query.service.service,
            lambda *key: gateway_mode_of(origin.entry(*key)),
        )
        may_serve = partial(home.roles.may_serve, service=query.service.service)
        first = QueryFailoverTarget(peer=query.service.peer)
        targets = [
            DiscoveryTarget(
                service=query.service.service,
                datacenter=place.datacenter or home.name,
                mesh_gateway=catalog.MeshGatewayConfig(mode),
                peer=place.peer or "",
            )
            for place in (first, *query.service.failover.among(home.nearest, may_serve))
        ]
        return route._replace(paths=[targets], query=query.service)

    def _resolved(self, home: DatacenterFacts, name: str) -> PreparedQuery | None:
        home.note(FactTopic.QUERIES)
        if query := home.queries.get(go_lower(name)):
            return query
        prefix = max(filter(go_lower(name).startswith, home.templates), key=len, default=None)
        if prefix is None:
            return None
        if (home.name, prefix) not in self._templates:
            self._templates[home.name, prefix] = compile_template(home.templates[prefix])
        return self._templates[home.name, prefix].render(name, "")


def _by_chain(origin: DatacenterFacts, route: CallRoute) -> CallRoute:
    request = CompileRequest(
        service=route.wanted.name,
        datacenter=route.wanted.datacenter,
        trust_domain="",
        use_datacenter=origin.name,
        override_mesh_gateway=route.wanted.gateway_mode,
        override_protocol=route.wanted.protocol,
        ranking=origin.ranking,
    )
    entries = without_failover(ChainEntries.of(origin.entry, origin.roles), origin.undecided)
    chain = compile_chain(request, entries)
    targets = chain.targets or {}
    orders = dict.fromkeys(failover_order(resolver) for _, resolver in shares(chain))
    paths = [[targets[key] for key in order] for order in orders]
    return route._replace(paths=paths, protocol=chain.protocol)
