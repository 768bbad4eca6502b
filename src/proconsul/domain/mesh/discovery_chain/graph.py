"""The graph of a discovery chain: its nodes, their connections, and checks of the config entries.

A router leads to splitters or resolvers, a splitter to other splitters or to resolvers, and a resolver to a
target and its failover targets. This is the first half of Consul's `agent/consul/discoverychain/compile.go`.
The state checks the graph at every change of a config entry, so this module contains only the part that can
fail. `compile` creates the API's response from the graph.
"""

import sys
from collections.abc import Callable, Container, Iterator, Sequence
from functools import cached_property

from msgspec import UNSET

from proconsul.domain.catalog.bounds import size_of
from proconsul.domain.catalog.nearest import Neighbor
from proconsul.domain.errors import DomainError
from proconsul.domain.mesh.config_entries.kinds import (
    DEFAULT_NAMESPACE,
    WILDCARD,
    ServiceResolverConfigEntry,
    ServiceResolverFailover,
    ServiceResolverRedirect,
    ServiceRoute,
    ServiceRouteDestination,
    ServiceRouteHTTPMatch,
    ServiceRouteMatch,
    ServiceRouterConfigEntry,
    ServiceSplit,
)
from proconsul.domain.mesh.config_entries.service_defaults import protocol_of
from proconsul.domain.mesh.discovery_chain.types import RESOLVER, ROUTER, SPLITTER, ChainEntries
from proconsul.util.goquote import go_quote

HTTP_PROTOCOLS = frozenset({"http", "http2", "grpc"})
"""The protocols whose requests can be routed and split."""
NO_RESOLVER = ServiceResolverConfigEntry()
"""Used for services without a resolver."""
COST_MAX = 4_000_000
"""Suffices for about 25,000 edges to a target or splitter. Routes, failovers and redirects multiply."""
_EDGE_COST = 128
"""The cost of one such edge, in addition to the length of its name."""


class ChainError(DomainError):
    """The config entries do not form a valid chain. The message is Consul's."""


class ChainTooLargeError(ChainError):
    """The chain exceeds a limit that Consul does not have."""


class Target:
    """The instances of a service in one datacenter. `id` is Consul's name for it."""

    __slots__ = (
        "datacenter",
        "id",
        "namespace",
        "neighbor",
        "partition",
        "peer",
        "service",
        "subset",
    )

    def __init__(
        self,
        service: str,
        subset: str,
        namespace: str,
        datacenter: str,
        partition: str = "",
        peer: str = "",
    ) -> None:
        self.service = service
        self.subset = subset
        self.partition = partition
        self.namespace = namespace
        self.datacenter = "" if peer else datacenter
        self.peer = peer
        self.neighbor: Neighbor | None = None
        """Only set if a `service-failover` entry has added the target."""
        place = f"external.{peer}" if peer else datacenter
        self.id = f"{_qualified(service, namespace, partition)}.{place}"
        if subset and not peer:
            self.id = f"{subset}.{self.id}"


def _qualified(service: str, namespace: str, partition: str) -> str:
    return f"{service}.{namespace}.{partition}" if partition else f"{service}.{namespace}"


class GraphNode:
    """A node of the graph. Other nodes refer to it by its `key`."""

    __slots__ = ("failover", "key", "name", "nearest", "routes", "splits", "target", "type")

    def __init__(self, type_: str, name: str, target: Target | None = None) -> None:
        self.type = type_
        self.name = name
        self.key = f"{type_}:{name}"
        self.target = target
        """Only set for a resolver."""
        self.failover: Sequence[str] = ()
        """The failover targets of a resolver."""
        self.nearest: list[tuple[str, Neighbor]] | None = None
        """The targets from a `service-failover` entry; None unless one applies."""
        self.routes: Sequence[tuple[ServiceRoute, str]] = ()
        self.splits: Sequence[tuple[ServiceSplit, str]] = ()
        """Each has the key of the node to which it leads."""


type _Unfinished = tuple[str, Iterator[ServiceSplit], list[tuple[ServiceSplit, str]]]
"""A splitter's service, the splits that remain to be followed, and the splits of its node so far."""


class Graph:
    """All nodes in the chain of one service.

    With `plain`, routers and splitters are omitted, as for clients that do not speak HTTP.

    Consul applies a local resolver to the peer's service of the same name, if it has loaded that resolver.
    Calls that are meant for a peer can then reach a local service. Only the state's checks repeat this, so
    that they refuse the same entries: they pass `loaded`, which returns the names of these resolvers.
    """

    def __init__(
        self,
        service: str,
        datacenter: str,
        entries: ChainEntries,
        *,
        plain: bool = False,
        cost_max: int = sys.maxsize,
        partition: str = "",
        loaded: Callable[[], Container[str]] | None = None,
    ) -> None:
        self._partition = partition
        self._loaded = loaded
        self._peer_targets: dict[str, Target] = {}
        self._service = service
        self._datacenter = datacenter
        self._entries = entries
        self._plain = plain
        self._cost_max = cost_max
        self.cost = 0
        """The work so far, in the units of `COST_MAX`."""
        self._default_protocol = protocol_of(None, entries.proxy)
        self._splitters: dict[str, GraphNode] = {}
        self._resolvers: dict[str, GraphNode] = {}
        """The resolvers by the requested target."""
        self.nodes: dict[str, GraphNode] = {}
        self.targets: dict[str, Target] = {}
        """The ends of the chain by ID."""
        self.protocol = ""
        """The protocol of all services in the chain."""
        self.is_reduced = False
        """True if `plain` has omitted something."""

    @cached_property
    def _loaded_resolvers(self) -> Container[str]:
        return self._loaded() if self._loaded else ()

    def assemble(self) -> GraphNode:
        """Adds all nodes and returns the first. Raises `ChainError`."""
        start = self._start()
        self._refuse_cycles(start)
        has_http_nodes = start.type == ROUTER or bool(self._splitters)
        if has_http_nodes and self.protocol not in HTTP_PROTOCOLS:
            raise ChainError(
                f"discovery chain {go_quote(self._service)} uses a protocol "
                f"{go_quote(self.protocol)} that does not permit advanced routing or splitting "
                "behavior"
            )
        return start

    def spend(self, cost: int) -> None:
        """Counts work on this chain. Raises `ChainTooLargeError` when it exceeds `cost_max`."""
        self.cost += cost
        if self.cost > self._cost_max:
            raise ChainTooLargeError(
                f"discovery chain {go_quote(self._service)} is too large: use fewer routes, splits, "
                "redirects or failover datacenters"
            )

    def spend_on_copy(self, settings: object) -> None:
        """Counts settings that the compiled chain repeats. Raises `ChainTooLargeError`."""
        size = size_of(settings)
        self.spend(size.chars + 16 * size.values)

    def spend_on_routes(self, start: GraphNode) -> None:
        """Counts the splits behind each route, since Envoy repeats them. Raises `ChainTooLargeError`."""
        for _, key in start.routes:
            self.spend(_EDGE_COST * len(self.nodes[key].splits))

    def _start(self) -> GraphNode:
        router = self._entries.router(self._service)
        if router is not None and self._plain:
            router = None
            self.is_reduced = True
        if router is None:
            return self._split_or_resolve(self._service)
        node = GraphNode(ROUTER, _qualified(router.name, DEFAULT_NAMESPACE, self._partition))
        routes = []
        self._record_protocol(router.name)
        for route in (*(router.routes or ()), _default_route(router, self._partition)):
            to = route.destination or ServiceRouteDestination()
            service = to.service or self._service
            if to.service_subset:
                target = self._target(service, to.service_subset, to.namespace)
                following = self._resolve(target)
            else:
                following = self._split_or_resolve(service, to.namespace)
            routes.append((route, following.key))
        node.routes = routes
        self.nodes[node.key] = node
        return node

    def _split_or_resolve(self, service: str, namespace: str = "") -> GraphNode:
        splitter = self._split(service)
        return splitter or self._resolve(self._target(service, "", namespace))

    def _split(self, service: str) -> GraphNode | None:
        """Returns the service's splitter, if it has one.

        Adds all nodes after it, depth first as in Consul.
        """
        if service in self._splitters:
            return self._splitters[service]
        path = self._add_splitter(service)
        while path:
            name, left, splits = path[-1]
            split = next(left, None)
            if split is None:
                path.pop()
                continue
            other = split.service or name
            following = None
            if other != name and not split.service_subset:
                if other not in self._splitters:
                    path += self._add_splitter(other)
                following = self._splitters.get(other)
            if following is None:
                following = self._resolve(self._target(other, split.service_subset))
            splits.append((split, following.key))
            self.spend(_EDGE_COST + len(other))
            if split.changes_headers:
                self.spend_on_copy(split)
        return self._splitters.get(service)

    def _add_splitter(self, service: str) -> list[_Unfinished]:
        """Adds the service's splitter without its splits. Returns an empty list if it has none."""
        splitter = self._entries.splitter(service)
        if splitter is None:
            return []
        if self._plain:
            self.is_reduced = True
            return []
        node = self._splitters[service] = GraphNode(
            SPLITTER, _qualified(service, DEFAULT_NAMESPACE, self._partition)
        )
        self.nodes[node.key] = node
        node.splits = splits = list[tuple[ServiceSplit, str]]()
        return [(service, iter(splitter.splits or ()), splits)]

    def _refuse_cycles(self, start: GraphNode) -> None:
        """Refuses splitters that lead back to themselves. Each node is checked once."""
        done: set[str] = set()
        path = {start.key: self._splitters_behind(start)}
        while path:
            at = next(reversed(path))
            if not path[at]:
                del path[at]
                done.add(at)
                continue
            key = path[at].pop()
            if key in path:
                cycle = " -> ".join((*path, key))
                raise ChainError(f"detected circular reference: [{cycle}]")
            if key not in done:
                path[key] = self._splitters_behind(self.nodes[key])

    def _splitters_behind(self, node: GraphNode) -> list[str]:
        """Returns the keys of the splitters to which a node leads."""
        nodes = self.nodes
        return [key for _, key in (*node.routes, *node.splits) if nodes[key].type == SPLITTER]

    def _record_protocol(self, service: str) -> None:
        """Checks that all services in the chain have the same protocol."""
        defaults = self._entries.service(service)
        protocol = self._default_protocol if defaults is None else protocol_of(defaults, None)
        if self.protocol and protocol != self.protocol:
            raise ChainError(
                f"discovery chain {go_quote(self._service)} uses inconsistent protocols; "
                f"service {go_quote(service)} has {go_quote(protocol)} which is not "
                f"{go_quote(self.protocol)}"
            )
        self.protocol = protocol

    # -- targets and resolvers

    def _target(self, service: str, subset: str = "", namespace: str = "") -> Target:
        return Target(
            service=service,
            subset=subset,
            namespace=namespace or DEFAULT_NAMESPACE,
            datacenter=self._datacenter,
            partition=self._partition,
        )

    def _resolve(self, target: Target, *, is_failover: bool = False) -> GraphNode:
        history: dict[str, None] = {}
        while True:
            self.spend(_EDGE_COST + len(target.id))
            if target.id in self._resolvers:
                return self._resolvers[target.id]
            if not target.peer:  # local entries do not describe the service of a peer
                self._record_protocol(target.service)
            applies = not target.peer or target.service in self._loaded_resolvers
            resolver = self._entries.resolver(target.service) if applies else None
            onward = None if resolver is None else self._onward(target, resolver)
            if onward is None:
                break
            if target.id in history:
                cycle = " -> ".join([*history, target.id])
                raise ChainError(f"detected circular resolver redirect: [{cycle}]")
            history[target.id] = None
            target = onward
        if resolver is not None or target.subset:
            self._check_end(target, resolver or NO_RESOLVER)
        self.targets[target.id] = target
        node = GraphNode(RESOLVER, target.id, target)
        if not is_failover:
            self.nodes[node.key] = self._resolvers[target.id] = node
            if resolver is not None and resolver.failover:
                self._fail_over(node, target, resolver.failover)
        return node

    def _check_end(self, target: Target, resolver: ServiceResolverConfigEntry) -> None:
        if target.subset and target.subset not in (resolver.subsets or {}):
            raise ChainError(
                f"service {go_quote(target.service)} does not have a subset named "
                f"{go_quote(target.subset)}"
            )
        if subset := (resolver.subsets or {}).get(target.subset):
            self.spend(len(subset.filter) // 4)  # the compiled chain repeats it in each target
        if resolver.load_balancer:
            self.spend_on_copy(resolver.load_balancer)
        defaults = self._entries.service(target.service)
        if defaults is None or not defaults.external_sni:
            return
        for value, what in (
            (resolver.redirect is not None, "redirects"),
            (resolver.subsets, "subsets"),
            (resolver.failover, "failover"),
        ):
            if value:
                raise ChainError(
                    f"service {go_quote(target.service)} has an external SNI set; "
                    f"cannot define {what} for external services"
                )

    def _fail_over(
        self, node: GraphNode, target: Target, failovers: dict[str, ServiceResolverFailover]
    ) -> None:
        to = failovers.get(target.subset, failovers.get(WILDCARD))
        if to is None:
            return
        node.failover = found = list[str]()
        for alternative in to.alternatives():
            other = self._rewritten(target, alternative)
            if other.id != target.id:
                found.append(self._resolve(other, is_failover=True).name)
            else:
                self.spend(_EDGE_COST)

    def _onward(self, target: Target, resolver: ServiceResolverConfigEntry) -> Target | None:
        """Returns the target to which the resolver redirects; None if the chain ends here."""
        if resolver.redirect is not None:
            onward = self._rewritten(target, resolver.redirect)
            if onward.id != target.id:
                return onward
        if not target.subset and resolver.default_subset:
            to_subset = ServiceResolverRedirect(service_subset=resolver.default_subset)
            return self._rewritten(target, to_subset)
        return None

    def _rewritten(self, target: Target, to: ServiceResolverRedirect) -> Target:
        """Returns the destination of a redirect or failover. For another service, the subset is cleared."""
        service = to.service or target.service
        keeps_subset = service == target.service and (self._loaded or not to.peer)
        found = Target(
            service=service,
            subset=to.service_subset or (target.subset if keeps_subset else ""),
            namespace=to.namespace or target.namespace,
            datacenter=to.datacenter or (self._datacenter if target.peer else target.datacenter),
            partition=target.partition,
            peer=to.peer or "",
        )
        # The ID of a peer's service has no subset, so Consul keeps the first one.
        return self._peer_targets.setdefault(found.id, found) if to.peer else found


def _default_route(router: ServiceRouterConfigEntry, partition: str) -> ServiceRoute:
    """Returns the route for requests that match no other one. It leads to the service itself."""
    match = ServiceRouteMatch(ServiceRouteHTTPMatch(path_prefix="/"))
    return ServiceRoute(
        match,
        ServiceRouteDestination(
            service=router.name, namespace=DEFAULT_NAMESPACE, partition=partition or UNSET
        ),
    )
