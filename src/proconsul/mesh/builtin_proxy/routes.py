"""Finds the addresses at which the built-in proxy reaches a service: its instances, or mesh gateways.

It asks the agent for each connection, like Consul's connect/resolver.go. Unlike that, it follows the
discovery chain for TCP, which has redirects, subsets and failover, but neither routers nor splitters.

`domain/mesh/call/route.py` decides which of them it dials. A branch's root verifies only calls to that
branch, and with an agent of Consul no branch is reached.

A gateway chooses among the instances of a service. To dial one machine of several, each needs a name of its
own.
"""

import asyncio
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple, Protocol, Self

from proconsul.client import ApiCall, ApiError, calls
from proconsul.client.models import DiscoveryTarget, MeshBarriers, MeshGatewayConfig, ServiceEntry
from proconsul.domain.mesh.call.arrival import proxy_filter
from proconsul.domain.mesh.call.route import (
    CallingProxy,
    CallTopology,
    MeshRoute,
    OwnGateways,
    RouteReason,
    built_in_targets,
    route,
)
from proconsul.domain.mesh.device_ports import split_device_port
from proconsul.mesh.builtin_proxy.certificates import Certificates
from proconsul.util.address import Address
from proconsul.util.command_errors import CommandError
lazy from proconsul.mesh.builtin_proxy.query_gateways import check_selection

GATEWAY_KIND = "mesh-gateway"
"""Also the usual name of that service."""
REMOTE_HEALTH_S = 2.0
"""If only the servers of a datacenter are silent, its services may still work, so they are then tried."""
_FEDERATES = "consul-wan-federation"
_GATEWAY_NAMES_MAX = 8


class AgentRequests(Protocol):
    """The local agent."""

    async def execute[T](self, call: ApiCall[T]) -> T:
        """Returns the result of a short request. Raises `ApiError`."""


class CalledService(NamedTuple):
    """A service or a prepared query, as the caller names it."""

    name: str
    datacenter: str = ""
    is_query: bool = False
    gateway_mode: str = ""
    """It overrides that of the config entries."""
    is_pinned: bool = False
    """If True, calls do not fail over, and do not wait for the catalog of another datacenter."""
    port: int = 0
    """The port of a device, or 0 for the first or only one."""
    is_port_optional: bool = False
    """If True, a service with one port is reached there whatever `port` is, unless an entry declares it."""

    @classmethod
    def parse(cls, text: str, datacenter: str = "") -> Self:
        """Parses SERVICE[.DATACENTER][/PORT]. With a `datacenter`, a dot belongs to the service's name.

        A call to a named datacenter is pinned. Raises ValueError.
        """
        if not datacenter and (scoped := re.fullmatch("dc:([^/]+)/(.+)", text)):
            raise ValueError(f'"{text}" is for intentions: write {scoped[2]}.{scoped[1]} here')
        text, port = split_device_port(text)
        name = text
        if "." in text and not datacenter:
            name, _, datacenter = text.rpartition(".")
        if not name or text.endswith("."):
            raise ValueError(f'"{text}" is neither SERVICE nor SERVICE.DATACENTER')
        return cls(name, datacenter.lower(), is_pinned=bool(datacenter), port=port)


class DialRoute(NamedTuple):
    """A service in one datacenter, and the addresses that lead to it."""

    service: str
    datacenter: str
    addresses: tuple[Address, ...]
    subset: str = ""
    gateways_of: str = ""
    """The datacenter whose mesh gateways have these addresses. It is empty for instances."""


class RouteLookup:
    """The lookups of one proxy. They raise `ApiError` if the agent fails or refuses."""

    def __init__(self, agent: AgentRequests, certificates: Certificates) -> None:
        self._agent = agent
        self._certificates = certificates

    async def targets(self, callee: CalledService) -> list[DiscoveryTarget]:
        """Returns the targets of a service in the order of failover. Raises `CommandError`."""
        call = calls.mesh.discovery_chain_with_overrides(
            callee.name,
            compile_dc=callee.datacenter,
            override_protocol="tcp",
            override_mesh_gateway=MeshGatewayConfig(mode=callee.gateway_mode),
            stale=True,
        )
        chain = (await self._agent.execute(call)).chain
        if chain is None or (resolver := chain.nodes[chain.start_node].resolver) is None:
            raise CommandError(f"the agent has no discovery chain for {callee.name}")
        keys = [resolver.target]
        if resolver.failover:
            keys += [*resolver.failover.targets, *resolver.failover.unreachable]
        targets = built_in_targets([chain.targets[key] for key in keys], is_pinned=callee.is_pinned)
        if not targets:
            raise CommandError(f"{callee.name} leads to a cluster peer, which only Envoy can call")
        if callee.is_pinned and (other := targets[0].datacenter) != callee.datacenter:
            raise CommandError(
                f"A config entry redirects {callee.name} in {callee.datacenter} to {other}, but a call"
                f" to a named datacenter goes nowhere else. Name {other}, or leave the datacenter out"
            )
        return targets

    async def to_target(self, target: DiscoveryTarget, *, is_pinned: bool) -> DialRoute:
        """Returns a route that has no addresses if no instance is healthy. Raises `CommandError`."""
        direct = DialRoute(target.service.lower(), target.datacenter, (), target.service_subset)
        through_gateways = await self._through_gateways(direct, target.mesh_gateway.mode)
        if not through_gateways:
            healthy = await self._agent.execute(_instances(target, passing=True))
            return direct._replace(addresses=_addresses(healthy))
        if not is_pinned and await self._is_known_to_be_critical(target):
            return direct
        return through_gateways

    async def of_query(self, callee: CalledService) -> DialRoute:
        """Returns the route to the result of a prepared query. Raises `CommandError`."""
        call = calls.query.execute(
            callee.name, connect=True, labels=True, dc=callee.datacenter, stale=True
        )
        result = await self._agent.execute(call)
        if any(entry.service.peer_name for entry in result.nodes):
            raise CommandError("the query has failed over to a peer, which only Envoy can call")
        datacenter = result.datacenter
        if self._certificates.is_other_branch(callee.datacenter):
            datacenter = callee.datacenter  # A branch's own query may lead only to that branch.
        direct = DialRoute(result.service.lower(), datacenter, _addresses(result.nodes))
        if not direct.addresses:
            return direct
        through_gateways = await self._through_gateways(direct, callee.gateway_mode)
        if through_gateways is None:
            return direct
        if result.ignores_labels:
            return through_gateways
        to_subset = through_gateways._replace(subset=result.gateway_subset)
        if result.gateway_subset and result.is_subset_served:
            return to_subset
        try:
            await check_selection(self._agent.execute, result.nodes, result.service, datacenter)
        except CommandError:
            if not result.gateway_subset:
                raise
            return to_subset  # Some of the gateways may know it.
        return through_gateways

    async def _is_known_to_be_critical(self, target: DiscoveryTarget) -> bool:
        """Another datacenter may hide all its instances from a local token, so only listed ones count."""
        try:
            async with asyncio.timeout(REMOTE_HEALTH_S):
                entries = await self._agent.execute(_instances(target, passing=False))
        except ApiError, TimeoutError:
            return False
        return bool(entries) and all(map(is_critical, entries))

    async def _through_gateways(self, direct: DialRoute, mode: str) -> DialRoute | None:
        """Returns the route with the gateways to dial, or None for the instances. Raises `CommandError`."""
        here = self._certificates.datacenter
        there = direct.datacenter
        own = await self._gateways_in(here) if there != here else []
        federating = [row for row in own if row.service.meta.get(_FEDERATES) == "1"]
        target = DiscoveryTarget(datacenter=there, mesh_gateway=MeshGatewayConfig(mode=mode))
        way = await self._route(target, OwnGateways.of(own, federating))
        if not way.has_gateways:
            return None
        if way.has_own_gateways and own:
            usable = federating if way.reason is RouteReason.BUILT_IN and not mode else own
            return direct._replace(addresses=_addresses(usable), gateways_of=here)
        if not way.has_own_gateways and (remote := await self._gateways_in(there)):
            return direct._replace(addresses=tuple(map(_wan_address, remote)), gateways_of=there)
        lack = f"{here} has no" if way.has_own_gateways else f"Neither {here} nor {there} has a"
        raise CommandError(
            f"{lack} healthy mesh gateway that the token may read: see `proconsul status`"
        )

    async def _route(self, target: DiscoveryTarget, own: OwnGateways) -> MeshRoute:
        """Asks the agent for the barriers only if the route would cross one. Consul's agent knows none."""
        caller = CallingProxy(self._certificates.datacenter, is_built_in=True)
        barriers = MeshBarriers()
        topology = CallTopology(
            is_branch=self._certificates.is_other_branch,
            is_outbound_only=lambda name: name in barriers.outbound_only,
            is_behind_http_proxy=lambda: barriers.has_http_proxy,
            own_gateways=lambda: own,
        )
        way = route(caller, target, topology)
        if way.has_own_gateways or way.reason is RouteReason.SAME_DATACENTER:
            return way
        with suppress(ApiError):
            barriers = await self._agent.execute(calls.mesh.barriers())
        return route(caller, target, topology)

    async def _gateways_in(self, datacenter: str) -> list[ServiceEntry]:
        async def named(name: str) -> list[ServiceEntry]:
            call = calls.health.service(name, dc=datacenter, stale=True)
            entries = await self._agent.execute(call)
            gateways = (row for row in entries if row.service.kind == GATEWAY_KIND)
            return [row for row in gateways if not is_critical(row)]

        if found := await named(GATEWAY_KIND):
            return found
        of_kind = f'ServiceKind == "{GATEWAY_KIND}"'
        listing = calls.catalog.services(dc=datacenter, stale=True, filter=of_kind)
        names = (await self._agent.execute(listing)).keys() - {GATEWAY_KIND}
        # Consul 1.8 ignores the filter.
        return [row for name in sorted(names)[:_GATEWAY_NAMES_MAX] for row in await named(name)]


def is_critical(entry: ServiceEntry) -> bool:
    """Returns True if a check of the instance or of its node is critical."""
    return any(check.status == "critical" for check in entry.checks)


def _instances(target: DiscoveryTarget, *, passing: bool) -> ApiCall[list[ServiceEntry]]:
    selected = proxy_filter(target.subset.filter)
    return calls.health.connect(
        target.service, passing=passing, dc=target.datacenter, stale=True, filter=selected
    )


def _addresses(entries: Sequence[ServiceEntry]) -> tuple[Address, ...]:
    return tuple((row.service.address or row.node.address, row.service.port) for row in entries)


def _wan_address(entry: ServiceEntry) -> Address:
    if tagged := entry.service.tagged_addresses.get("wan"):
        return tagged.address, tagged.port or entry.service.port
    host = entry.service.address or entry.node.tagged_addresses.get("wan", entry.node.address)
    return host, entry.service.port
