"""Decides where calls arrive, now or after a loss. There is no I/O here."""

from collections.abc import Sequence
from typing import NamedTuple

from proconsul.diagnostics.calls.routes import CallRoute
from proconsul.diagnostics.calls.site_facts import (
    DatacenterFacts,
    FactTopic,
    InstanceList,
    Inventory,
)
from proconsul.diagnostics.failover import Vacancy, is_drained
from proconsul.domain.base import GoStruct
from proconsul.domain.catalog import types as catalog
from proconsul.domain.federation.states import exposed
from proconsul.domain.filters.cache import compile_filter
from proconsul.domain.mesh.call.arrival import health_of, is_terminating, proxy_filter
from proconsul.domain.mesh.call.route import first_gateways
from proconsul.domain.mesh.discovery_chain.types import DiscoveryTarget
from proconsul.domain.mesh.local_listeners import is_outbound_only
from proconsul.domain.peering.report_names import imported_name, peer_label
from proconsul.domain.queries.selector import Selector
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower
from proconsul.util.steps import run_to_completion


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

    def count_healthy(self, datacenter: DatacenterFacts, service: str) -> int:
        """Returns the number of a service's own healthy instances, without its proxies."""
        rows = datacenter.instances(service, connect=False)
        return sum(self.is_healthy(datacenter.name, row) for row in rows)

    def is_healthy(self, datacenter: str, row: catalog.CheckServiceNode) -> bool:
        """Returns True if the instance remains and gets calls."""
        return not self.loss.takes(datacenter, row) and health_of(row)[0]

    def gateways(self, datacenter: DatacenterFacts) -> InstanceList:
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

    def next_hop(self, origin: str, other: str, *, for_servers: bool = True) -> str:
        """Returns how `origin` reaches `other`: that name if directly, the last relay, or "" if not."""
        facts = self._inventory.datacenters.get(origin)
        hops = facts.next_hops.get(other, (other,)) if facts else (other,)
        source = origin
        for hop in hops:
            is_gone = hop in self.loss.datacenters or hop not in self._inventory.datacenters
            if is_gone or self._is_broken(source, hop):
                continue
            if hop == other:
                return hop
            if relay := self._inventory.datacenters[hop]:
                is_up = bool(self.gateways(relay)) and (self.is_exposed(hop) or not for_servers)
            else:  # only its servers may be down
                is_up = self._used_hop(origin, other) in ("", hop)
            if is_up and not self._is_broken(hop, other):
                return hop
            if is_up and other not in hops and source == origin:
                source = hop  # Without a direct link, the first relay takes the detour.
        return ""

    def _used_hop(self, source: str, to: str) -> str:
        facts = self._inventory.datacenters.get(source)
        return facts.used_hops.get(to, ("",))[0] if facts else ""

    def _is_broken(self, source: str, to: str) -> bool:
        """Returns True for a link that is lost, or around which calls already take a detour."""
        return self.loss.takes_link(source, to) or self._used_hop(source, to) not in ("", to)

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
        return self.next_hop(origin, other) if self.has_gateways_between(origin, other) else ""

    def arrival(self, route: CallRoute, path: Sequence[DiscoveryTarget]) -> Place | None:
        """Returns the place that gets the calls of one path, or None if they fail."""
        if route.query is not None and not self.can_query(route.origin, route.wanted.datacenter):
            return None

        def is_last_resort(target: DiscoveryTarget) -> bool:
            return bool(target.round_trip_ms) and not self.can_query(
                route.origin, target.datacenter
            )

        for target in sorted(path, key=is_last_resort):
            place = self.place(route, target)
            if place.healthy != 0:
                return place
            # Servers choose the datacenter for a query, whether or not the caller can reach it.
            if route.query is not None and not target.peer and self._healthy(route, target):
                break
        return None

    def place(self, route: CallRoute, target: DiscoveryTarget) -> Place:
        """Counts the instances of a target that the route can use."""
        if target.peer:
            return self._in_peer(route, target, target.peer)
        healthy = self._healthy(route, target)
        first = first_gateways(target, route.origin)
        origin = self._inventory.datacenters.get(route.origin)
        is_proxied = route.query is None or bool(route.callers)
        if is_proxied and origin and target.datacenter in origin.tunnelled:
            first = route.origin
        if first:
            passed = map(self._inventory.datacenters.get, (first, target.datacenter))
            if not all(self.gateways(datacenter) for datacenter in passed if datacenter):
                healthy = 0
            hop = self.next_hop(route.origin, target.datacenter, for_servers=False)
            if not hop or first not in (route.origin, hop):  # the mode `remote` gets no relay
                healthy = 0
        elif route.callers and self.loss.takes_link(route.origin, target.datacenter):
            healthy = 0
        return Place(target.service, target.service_subset, target.datacenter, healthy)

    def vacancy(self, target: DiscoveryTarget) -> Vacancy | None:
        """Returns whether a target is known to have no instances, or only drained ones, before the loss."""
        datacenter = self._inventory.datacenters.get(target.datacenter)
        if datacenter is None or target.peer:
            return None
        instances: dict[tuple[str, str], InstanceList] = {}
        name = go_lower(target.service)
        for part in (*datacenter.services.get(name, ()), *datacenter.proxies.get(name, ())):
            if is_outbound_only(part.service.meta):
                continue
            owner = part.service.proxy.destination_service_id or part.service.id
            instances.setdefault((part.node.node, owner), []).append(part)
        if not instances:
            return Vacancy.ABSENT
        return Vacancy.DRAINED if all(map(is_drained, instances.values())) else None

    def _in_peer(self, route: CallRoute, target: DiscoveryTarget, peer: str) -> Place:
        """The instances are the peer's gateways, or for a lookup its own. A loss never includes them."""
        self._inventory.check_budget()
        home = self._inventory.datacenters.get(target.datacenter or route.origin)
        healthy = None
        if home is not None:
            connect = route.query is None or route.query.connect or bool(route.callers)
            home.note(FactTopic.SERVICE, go_lower(target.service))
            rows = home.imported.get((go_lower(peer), go_lower(target.service), connect), [])
            is_cut = target.mesh_gateway.mode == "local" and not self.gateways(home)
            is_usable = (
                Selector(route.query).selects if route.query else lambda row: health_of(row)[0]
            )
            healthy = 0 if is_cut else sum(map(is_usable, rows))
        return Place(imported_name(target.service, peer), "", peer_label(peer), healthy)

    def _healthy(self, route: CallRoute, target: DiscoveryTarget) -> int | None:
        self._inventory.check_budget()
        name = target.datacenter
        query = route.query
        if name in self.loss.datacenters or name not in self._inventory.datacenters:
            return 0
        if query is not None and not self.can_query(route.wanted.datacenter, name):
            return 0
        if (datacenter := self._inventory.datacenters[name]) is None:
            return None
        connect = query is None or query.connect or bool(route.callers)
        rows = datacenter.instances(target.service, connect=connect)
        if not rows and not self._inventory.authorizer.service_read(target.service):
            return None
        rows = [row for row in rows if not self.loss.takes(name, row)]
        is_terminated = connect and any(map(is_terminating, rows))
        behind = datacenter.instances(target.service, connect=False) if is_terminated else []
        behind = [row for row in behind if not self.loss.takes(name, row)]
        if query is not None:
            selector = Selector(query)
            rows = [row for row in rows if selector.selects(row)]
            return len(selector.without_failing_gateways(rows, behind) if is_terminated else rows)
        try:
            subset = compile_filter(target.subset.filter, catalog.CheckServiceNode)
            proxies = compile_filter(proxy_filter(target.subset), catalog.CheckServiceNode)
            rows = run_to_completion(proxies.select(rows))
            behind = run_to_completion(subset.select(behind))
        except ProconsulError:  # Consul stores subsets without checking their filters
            return None
        strict = target.subset.only_passing
        if is_terminated and not any(health_of(row, only_passing=strict)[0] for row in behind):
            rows = [row for row in rows if not is_terminating(row)]
        return sum(health_of(row, only_passing=strict)[0] for row in rows)
