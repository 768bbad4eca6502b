"""Composes the overviews of Consul's user interface from ordinary reads with the caller's token.

Our agents do so themselves, which works with all servers. Our servers do it for the agents of Consul
(agent/consul/internal_endpoint.go). A blocking query waits for the first read.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable
from functools import partial
from typing import Any, NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from proconsul.domain.catalog import types as c
from proconsul.domain.mesh import requests as mesh
from proconsul.domain.mesh.call.access import (
    CallAccess,
    CalledSide,
    Caller,
    Decision,
    Enforcer,
    Policy,
    decide,
)
from proconsul.domain.mesh.called_sites import enforced_in
from proconsul.domain.mesh.config_entries.api_gateway import (
    APIGatewayConfigEntry,
    BoundAPIGatewayConfigEntry,
)
from proconsul.domain.mesh.intentions.types import WILDCARD, IndexedIntentions, Intention
from proconsul.domain.options import DCSpecificRequest, ServiceDumpRequest, ServiceSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.scheduler import run_steps
from proconsul.util.steps import Steps, filter_rows


class Edge(NamedTuple):
    """A service that calls another one, or is called by it."""

    service: str
    instances: list[c.CheckServiceNode]
    source: str
    """Where the relation is known from."""
    decision: dict[str, bool]


def count_by_health(dump: Iterable[c.NodeInfo]) -> Steps[dict[str, list[dict[str, Any]]]]:
    """Counts the nodes, the instances of each service, and the checks of each name."""
    nodes, services, checks = (defaultdict[str, Counter[str]](Counter) for _ in range(3))
    for node in dump:
        states = defaultdict[str, set[str]](set)
        for check in node.checks or ():
            states[check.service_id].add(check.status)
            checks[check.name][check.status] += 1
        nodes[""][_worst(states[""])] += 1
        for service in node.services or ():
            services[service.service][_worst(states[""] | states[service.id])] += 1
        yield
    tables = {"Nodes": nodes, "Services": services, "Checks": checks}
    return {title: [*map(_counts, sorted(table.items()))] for title, table in tables.items()}


def _worst(states: set[str]) -> str:
    return next((state for state in (c.CRITICAL, c.WARNING) if state in states), c.PASSING)


def _counts(row: tuple[str, Counter[str]]) -> dict[str, Any]:
    name, states = row
    counts = {state.title(): states[state] for state in (c.PASSING, c.WARNING, c.CRITICAL)}
    return {**({"Name": name} if name else {}), "Total": states.total(), **counts}


async def intentions_behind(
    call: RpcCaller, gateway: str, options: dict[str, Any]
) -> IndexedIntentions:
    """Returns the intentions for the services behind a gateway. `options` are those of a query."""
    request = DCSpecificRequest(with_datacenters=True, with_destinations=True, **options)
    out = await call(methods.INTENTION_LIST, request)
    enforced = enforced_in(out.intentions or (), request.datacenter)
    behind = await _behind(call, gateway, options | {"min_query_index": 0})
    wanted = behind and behind | {WILDCARD}
    rows = filter_rows(enforced, lambda row: row.destination_name in wanted)
    return replace(out, intentions=await run_steps(rows))


async def _behind(call: RpcCaller, gateway: str, where: dict[str, Any]) -> set[str]:
    out = await call(
        methods.CATALOG_GATEWAY_SERVICES, ServiceSpecificRequest(service_name=gateway, **where)
    )
    return {row.service.name for row in out.services or ()}


async def topology(
    call: RpcCaller, name: str, options: dict[str, Any], *, default_allows: bool
) -> tuple[c.ServiceDump, str, dict[str, list[Edge]]]:
    """Returns the first read, the service's protocol, and its edges by `Upstream` and `Downstream`."""
    request = ServiceDumpRequest(service_names=[name], related_to=name, **options)
    out = await call(methods.INTERNAL_SERVICE_DUMP, request)
    where: dict[str, Any] = options | {"min_query_index": 0, "filter": ""}
    related = await run_steps(_by_service(out.nodes or ()))
    called, callers = await run_steps(_registered(out.nodes or (), name, where["datacenter"]))
    if name in related and related[name][0].service.kind == c.INGRESS_GATEWAY:
        called |= await _behind(call, name, where)
    gateways = {key for key, rows in related.items() if rows[0].service.kind == c.API_GATEWAY}
    if gateways:  # Only then are the servers certain to know the kind.
        backends = await _backends_by_gateway(call, where)
        called |= backends.get(name, set())
        callers |= {gateway for gateway, services in backends.items() if name in services}
    read_policy = partial(_policy, call, where, name, default_allows=default_allows)
    here = where["datacenter"]
    upstream = _Side("source", name, here, called, await read_policy("source"))
    downstream = _Side("destination", name, here, callers, await read_policy("destination"))
    is_open = upstream.is_open() or downstream.is_open()
    named = await run_steps(upstream.named()), await run_steps(downstream.named())
    names = UNSET if is_open else sorted({*named[0], *named[1]})
    request = replace(request, service_names=names, related_to=UNSET, min_query_index=0)
    neighbours = await call(methods.INTERNAL_SERVICE_DUMP, request)
    instances = await run_steps(_by_service(neighbours.nodes or ()))
    edges = {
        "Upstream": await run_steps(upstream.edges(named[0], instances)),
        "Downstream": await run_steps(downstream.edges(named[1], instances)),
    }
    read_protocol = _gateway_protocol if name in gateways else _service_protocol
    out = replace(out, is_filtered=out.is_filtered or neighbours.is_filtered)
    return out, await read_protocol(call, name, where), edges


class _Side(NamedTuple):
    """What is known of a service as the `source` or the `destination` of calls."""

    role: str
    service: str
    datacenter: str
    declared: set[str]
    """The other services that registrations and gateways name."""
    policy: Policy

    def decide(self, other: str) -> Decision:
        source, to = (self.service, other) if self.role == "source" else (other, self.service)
        callee = CalledSide(to, self.datacenter, Enforcer.ENVOY_HTTP)
        return decide(Caller(source, self.datacenter, peer=""), callee, self.policy)

    def _other_side(self, row: Intention) -> str:
        return row.destination_name if self.role == "source" else row.source_name

    def named(self) -> Steps[dict[str, str]]:
        """Returns the neighbours that intentions or registrations name, each with Consul's `Source`."""
        sources = {}
        for other in set(map(self._other_side, self.policy.by_peer[""])) - {WILDCARD}:
            decision = self.decide(other)
            is_named = decision.intention and self._other_side(decision.intention) == other
            if is_named and decision.access is not CallAccess.DENIED:
                sources[other] = "specific-intention"
            yield
        return sources | dict.fromkeys(self.declared, "proxy-registration")

    def is_open(self) -> bool:
        """Returns True if calls are allowed without being named, so that any service may be a neighbour."""
        return self.decide(WILDCARD).access is not CallAccess.DENIED

    def edges(
        self, named: dict[str, str], instances: dict[str, list[c.CheckServiceNode]]
    ) -> Steps[list[Edge]]:
        others = set(named)
        if self.is_open():
            others |= yield from _inferred(instances.values(), self.service, self.role)
        edges = []
        for other in sorted(others & instances.keys()):
            decision = self.decide(other)
            if other in named or decision.access is not CallAccess.DENIED:
                inferred = "wildcard-intention" if decision.intention else "default-allow"
                shown = _shown(decision, default=self.policy.default_allows)
                edges.append(Edge(other, instances[other], named.get(other, inferred), shown))
            yield
        return edges


async def _backends_by_gateway(call: RpcCaller, where: dict[str, Any]) -> dict[str, set[str]]:
    query = mesh.ConfigEntryQuery(kind=BoundAPIGatewayConfigEntry.KIND, **where)
    return {
        entry.name: {service.name for service in entry.services or ()}
        for entry in (await call(methods.CONFIG_ENTRY_LIST, query)).entries
        if isinstance(entry, BoundAPIGatewayConfigEntry)
    }


async def _gateway_protocol(call: RpcCaller, name: str, where: dict[str, Any]) -> str:
    """An API gateway has the metrics of HTTP only if all its listeners do."""
    query = mesh.entry_query(APIGatewayConfigEntry.KIND, name, **where)
    entry = (await call(methods.CONFIG_ENTRY_GET, query)).entry
    listeners = entry.listeners if isinstance(entry, APIGatewayConfigEntry) else None
    return (
        "http" if {listener.route_protocol for listener in listeners or ()} == {"http"} else "tcp"
    )


async def _service_protocol(call: RpcCaller, name: str, where: dict[str, Any]) -> str:
    out = await call(methods.DISCOVERY_CHAIN_GET, mesh.DiscoveryChainRequest(name=name, **where))
    return out.chain.protocol if out.chain else "tcp"


def _by_service(
    instances: Iterable[c.CheckServiceNode],
) -> Steps[dict[str, list[c.CheckServiceNode]]]:
    services = defaultdict[str, list[c.CheckServiceNode]](list)
    for row in instances:
        services[row.service.service].append(row)
        yield
    return services


def _registered(
    instances: Iterable[c.CheckServiceNode], name: str, datacenter: str
) -> Steps[tuple[set[str], set[str]]]:
    """Returns the local upstreams of a service, and the services that have it as an upstream."""
    called = set()
    callers = set()
    for row in instances:
        owner = row.service.proxy.destination_service_name
        for upstream in row.service.proxy.upstreams or ():
            if (
                upstream.datacenter in {"", datacenter}
                and not upstream.destination_peer
                and upstream.destination_type != "prepared_query"
            ):
                if owner == name:
                    called.add(upstream.destination_name)
                if upstream.destination_name == name:
                    callers.add(owner)
        yield
    return called, callers


def _inferred(
    services: Iterable[list[c.CheckServiceNode]], name: str, side: str
) -> Steps[set[str]]:
    """Returns the possible neighbours of a service by transparent proxies, which need no upstreams."""
    in_mesh: set[str] = set()
    transparent: set[str] = set()
    for instances in services:
        for row in instances:
            in_mesh.add(c.mesh_name(row.service))
            if row.service.proxy.mode == c.TRANSPARENT:
                transparent.add(c.mesh_name(row.service))
            yield
    own, others = (transparent, in_mesh) if side == "source" else (in_mesh, transparent)
    return others - {name} if name in own else set()


async def _policy(
    call: RpcCaller, where: dict[str, Any], name: str, side: str, *, default_allows: bool
) -> Policy:
    """Returns the policy for the calls that have a service on one side."""
    match = mesh.IntentionQueryMatch(side, [mesh.IntentionMatchEntry("default", name)])
    request = mesh.IntentionQueryRequest(
        match=match, with_datacenters=True, with_people=True, **where
    )
    return Policy.of_match(
        await call(methods.INTENTION_MATCH, request), default_allows=default_allows
    )


def _shown(decision: Decision, *, default: bool) -> dict[str, bool]:
    row = decision.intention
    return {
        "DefaultAllow": default,
        "Allowed": decision.allows_connection,
        "HasPermissions": bool(row and row.permissions),
        "HasExact": row is not None and WILDCARD not in {row.source_name, row.destination_name},
    }
