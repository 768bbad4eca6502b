"""The bulk source of facts: whole datacenters, now or after a loss. There is no I/O here."""

from collections.abc import Sequence
from copy import replace
from functools import partial
from typing import NamedTuple

from proconsul.diagnostics.calls.evaluator import ProxyVerdict, admit, follow, next_hop
from proconsul.diagnostics.calls.facts import Listed
from proconsul.diagnostics.calls.failover import Vacancy, vacancy_of
from proconsul.diagnostics.calls.routes import CallRoute
from proconsul.diagnostics.calls.site_facts import (
    DatacenterFacts,
    FactTopic,
    InstanceList,
    Inventory,
)
from proconsul.domain.base import GoStruct
from proconsul.domain.catalog import types as catalog
from proconsul.domain.federation.states import exposed
from proconsul.domain.filters.cache import compile_filter
from proconsul.domain.mesh.call.access import Caller, Policy
from proconsul.domain.mesh.call.arrival import (
    InstanceRows,
    TargetState,
    arrive,
    fail_over,
    health_of,
    is_terminating,
    without_ignored_checks,
)
from proconsul.domain.mesh.call.route import CallingProxy, CallTopology, OwnGateways
from proconsul.domain.mesh.config_entries.resolve import resolve
from proconsul.domain.mesh.discovery_chain.types import DiscoveryTarget
from proconsul.domain.mesh.report_names import imported_name, peer_label
from proconsul.domain.mesh.requests import ServiceConfigRequest
from proconsul.domain.queries.selector import Selector
from proconsul.domain.queries.types import ServiceQuery
from proconsul.mesh.envoy.settings import Settings
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower
from proconsul.util.steps import run_to_completion

_UNKNOWN = Listed((), "its datacenter is silent, or the token may not read it")


class Loss(NamedTuple):
    """The parts that are gone. Machines and servers are `dc/node`, and a gateway may add `/id`."""

    datacenters: frozenset[str] = frozenset()
    servers: frozenset[str] = frozenset()
    gateways: frozenset[str] = frozenset()
    links: frozenset[str] = frozenset()
    """Each is `dc/dc`, and fails in both directions."""
    machines: frozenset[str] = frozenset()

    @property
    def places(self) -> set[str]:
        """The datacenters that lose a part, or are lost."""
        parts = (*self.servers, *self.machines, *self.gateways)
        return {*self.datacenters, *(name.partition("/")[0] for name in parts)}

    def takes_link(self, source: str, to: str) -> bool:
        return not self.links.isdisjoint((f"{source}/{to}", f"{to}/{source}"))

    def takes_node(self, datacenter: str, node: str) -> bool:
        """Returns True if the whole machine is gone."""
        name = f"{datacenter}/{node}"
        return datacenter in self.datacenters or name in self.servers or name in self.machines

    def takes(self, datacenter: str, row: catalog.CheckServiceNode) -> bool:
        """Returns True if the instance is gone."""
        return self.takes_node(datacenter, row.node.node) or (
            row.service.is_gateway and not self.gateways.isdisjoint(gateway_names(datacenter, row))
        )


def gateway_names(datacenter: str, row: catalog.CheckServiceNode) -> tuple[str, str]:
    """Returns both names by which a loss may refer to a gateway."""
    return f"{datacenter}/{row.node.node}", f"{datacenter}/{row.node.node}/{row.service.id}"


class Place(GoStruct, frozen=True):
    """A target, and how many of its instances a caller can use. None means that this is unknown."""

    service: str
    subset: str
    datacenter: str
    healthy: int | None


class Situation:
    """The inventory without the parts that are lost."""

    def __init__(self, inventory: Inventory, loss: Loss) -> None:
        self._inventory = inventory
        self.loss = loss
        self._policies: dict[str, Policy] = {}

    def count_healthy(self, datacenter: DatacenterFacts, service: str) -> int:
        """Returns the number of a service's own healthy instances, without its proxies."""
        rows = datacenter.instances(service, connect=False)
        return sum(self.is_healthy(datacenter.name, row) for row in rows)

    def is_healthy(self, datacenter: str, row: catalog.CheckServiceNode) -> bool:
        """Returns True if the instance remains and gets calls."""
        return not self.loss.takes(datacenter, row) and health_of(row)[0]

    def working_gateways(self, datacenter: DatacenterFacts) -> InstanceList:
        """Returns the mesh gateways that work."""
        datacenter.note(FactTopic.GATEWAYS)
        return [row for row in datacenter.gateways if self.is_healthy(datacenter.name, row)]

    def living_servers(self, datacenter: DatacenterFacts) -> set[str]:
        """Returns the names of Raft's members that remain and have not already failed."""
        names = (
            {server.node for server in datacenter.servers}
            - datacenter.failed_servers
            - {"(unknown)"}
        )
        return {name for name in names if not self.loss.takes_node(datacenter.name, name)}

    def is_exposed(self, name: str) -> bool:
        """Returns False if the datacenter's servers federate through gateways, and none of these works."""
        datacenter = self._inventory.datacenters.get(name)
        exposing = exposed(datacenter.gateways if datacenter else ())
        return not exposing or any(self.is_healthy(name, row) for row in exposing)

    def can_query(self, origin: str, other: str) -> bool:
        """Returns True if agents in `origin` get at least stale responses from the servers of `other`."""
        for name in {origin, other}:
            datacenter = self._inventory.datacenters.get(name)
            if name in self.loss.datacenters:
                return False
            if datacenter and datacenter.servers and not self.living_servers(datacenter):
                return False
        return origin == other or bool(self.link(origin, other))

    def has_gateways_between(self, origin: str, other: str) -> bool:
        """Returns True if both ends have the gateways that the servers of `origin` need to reach `other`."""
        # Servers without gateways of their own still dial those of the primary.
        can_leave = self.is_exposed(origin) or other == self._inventory.primary
        return can_leave and self.is_exposed(other)

    def link(self, origin: str, other: str) -> str:
        """Returns the next hop from the servers of `origin` to `other`, or "" if no route leads there."""

        def can_relay(name: str) -> bool:
            relay = self._inventory.datacenters.get(name)
            return relay is None or (bool(self.working_gateways(relay)) and self.is_exposed(name))

        return (
            next_hop(self, origin, other, can_relay)
            if self.has_gateways_between(origin, other)
            else ""
        )

    def arrival(self, route: CallRoute, path: Sequence[DiscoveryTarget]) -> Place | None:
        """Returns the place that gets the calls of one path, or None if they fail."""
        if route.query is not None and not self.can_query(route.origin, route.wanted.datacenter):
            return None

        places: dict[int, Place] = {}

        def state_of(at: int) -> TargetState:
            target = path[at]
            places[at] = self.place(route, target)
            # Servers choose the datacenter for a query, whether or not the caller can reach it.
            is_chosen = (
                route.query and not target.peer and self._selected(route, route.query, target).rows
            )
            if places[at].healthy == 0 and not is_chosen:
                return TargetState.DOWN
            # The ranking of a `service-failover` entry puts a datacenter last if its servers are silent.
            is_last = target.round_trip_ms and not self.can_query(route.origin, target.datacenter)
            return TargetState.LAST_RESORT if is_last else TargetState.UP

        used = (places[at] for at in fail_over(range(len(path)), state_of))
        return next((place for place in used if place.healthy != 0), None)

    def place(self, route: CallRoute, target: DiscoveryTarget) -> Place:
        """Counts the instances of a target that the route can use."""
        selected = self._selected(route, route.query, target) if route.query else None
        if route.callers:
            proxies = selected and selected._replace(rows=without_ignored_checks(selected.rows))
            healthy = follow(
                self, CallingProxy(route.origin, is_built_in=False), target, proxies
            ).healthy
        elif selected:  # A lookup by DNS or HTTP passes no proxy.
            healthy = None if selected.error else len(selected.rows)
        else:  # Without a caller, the route does not matter.
            near = replace(target, mesh_gateway=catalog.MeshGatewayConfig())
            caller = CallingProxy(target.datacenter or route.origin, is_built_in=False)
            healthy = follow(self, caller, near, None).healthy
        if peer := target.peer:
            return Place(imported_name(target.service, peer), "", peer_label(peer), healthy)
        return Place(target.service, target.service_subset, target.datacenter, healthy)

    def _selected(self, route: CallRoute, query: ServiceQuery, target: DiscoveryTarget) -> Listed:
        """Returns the instances that a prepared query or a DNS name selects in one target."""
        if not self.can_query(route.wanted.datacenter, target.datacenter):
            return Listed(())
        connect = query.connect or bool(route.callers)
        instances = partial(
            self.instances, target.service, target.datacenter, peer=target.peer or ""
        )
        found, error = instances(connect=connect)
        selector = Selector(query)
        rows = [row for row in found if selector.selects(row)]
        if connect and any(map(is_terminating, rows)):
            rows = selector.without_failing_gateways(rows, [*instances(connect=False).rows])
        return Listed(rows, error)

    def vacancy(self, target: DiscoveryTarget) -> Vacancy | None:
        """Returns whether a target in a known datacenter has no instances, or only drained ones."""
        return (
            vacancy_of(self, target) if target.datacenter in self._inventory.datacenters else None
        )

    def admission(self, source: str, origin: str, place: Place) -> ProxyVerdict | None:
        """Returns whether a place lets a caller in, or None if its intentions are unknown."""
        self._inventory.check_budget()
        name = place.service
        there = place.datacenter
        datacenter = self._inventory.datacenters.get(there)
        if datacenter is None or not self._inventory.authorizer.intention_read(name):
            return None
        if there not in self._policies:
            self._policies[there] = self._inventory.policy(datacenter, datacenter.intentions)

        def proxies() -> InstanceRows:
            return arrive(
                self.instances(name, there, connect=True).rows, only_passing=False
            ).healthy

        caller = Caller(source, origin, "")
        return admit(self, caller, name, there, policy=self._policies[there], proxies=proxies)

    # The methods of `CallFacts`

    def topology(self, origin: str) -> CallTopology:
        facts = self._inventory.datacenters.get(origin) or DatacenterFacts(origin)
        return CallTopology(
            is_branch=facts.roles.is_branch,
            is_outbound_only=facts.tunnelled.__contains__,
            is_behind_http_proxy=lambda: facts.is_behind_http_proxy,
            own_gateways=lambda: OwnGateways.NONE,  # The built-in proxy registers no upstreams.
        )

    def next_hops(self, origin: str, other: str) -> Sequence[str]:
        """A relay whose servers are silent counts unless the gateways are known to use another one."""
        facts = self._inventory.datacenters.get(origin)
        hops = facts.next_hops.get(other, (other,)) if facts else (other,)
        used = self._used_hop(origin, other)
        return [
            hop
            for hop in hops
            if not used or hop in (other, used) or self._inventory.datacenters.get(hop)
        ]

    def is_broken(self, source: str, to: str) -> bool:
        """Returns True for a link that is lost, or around which calls already take a detour."""
        return (
            self._is_gone(to)
            or self.loss.takes_link(source, to)
            or self._used_hop(source, to) not in ("", to)
        )

    def _is_gone(self, name: str) -> bool:
        return name in self.loss.datacenters or name not in self._inventory.datacenters

    def _used_hop(self, source: str, to: str) -> str:
        facts = self._inventory.datacenters.get(source)
        return facts.used_hops.get(to, ("",))[0] if facts else ""

    def gateways(self, datacenter: str, listed_in: str) -> Listed:
        """After a loss has been noticed, all lists agree."""
        facts = self._inventory.datacenters.get(datacenter)
        return Listed(self.working_gateways(facts)) if facts else _UNKNOWN

    def instances(
        self, service: str, datacenter: str, *, connect: bool, subset: str = "", peer: str = ""
    ) -> Listed:
        self._inventory.check_budget()
        if self._is_gone(datacenter) and not peer:
            return Listed(())
        if (facts := self._inventory.datacenters.get(datacenter)) is None:
            return _UNKNOWN
        if peer:  # A loss never includes the instances of a peer.
            facts.note(FactTopic.SERVICE, go_lower(service))
            return Listed(facts.imported.get((go_lower(peer), go_lower(service), connect), ()))
        rows = facts.instances(service, connect=connect)
        if not rows and not self._inventory.authorizer.service_read(service):
            return _UNKNOWN
        rows = [row for row in rows if not self.loss.takes(datacenter, row)]
        try:
            return Listed(
                run_to_completion(compile_filter(subset, catalog.CheckServiceNode).select(rows))
                if subset
                else rows
            )
        except ProconsulError:  # Consul stores subsets without checking their filters.
            return _UNKNOWN

    def protocol(self, service: str, datacenter: str) -> str:
        facts = self._inventory.datacenters.get(datacenter) or DatacenterFacts(datacenter)
        found = resolve(ServiceConfigRequest(name=service), facts.entry)
        return Settings(found.proxy_config).text("protocol").lower()
