"""Computes what the entry `exported-services` shows to each peer (`agent/consul/state/peering.go`)."""

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import NamedTuple

from proconsul.domain.catalog.types import CONSUL_SERVICE, TYPICAL
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.exported_services import (
    EXPORTS_NAME,
    ExportedServicesConfigEntry,
)
from proconsul.domain.mesh.discovery_chain.graph import ChainError, Graph
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.domain.peering.types import TrustBundle
from proconsul.state.config_entries import ConfigEntryQueries
from proconsul.state.export_graph import chain_problem, routed_names
from proconsul.state.gateways import effective_links
from proconsul.state.peerings import PeeringQueries
from proconsul.state.tables import (
    CA_CONFIG,
    CA_ROOTS,
    CHECKS,
    CONFIG_ENTRIES,
    GATEWAY_SERVICES,
    NODES,
    SERVICES,
    Tables,
)
from proconsul.state.watch import QueryResult, Watch, WatchRegistry
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps


class ExportedChain(NamedTuple):
    """How a peer's proxies call an exported service."""

    protocol: str
    targets: tuple[tuple[str, str], ...]
    """(service, datacenter) of the instances that may answer, sorted."""


class Exports(NamedTuple):
    """The services that are exported to one peer."""

    services: list[str]
    """The sorted names whose instances the peer can discover."""
    chains: dict[str, ExportedChain]
    """The services that the peer can call through the mesh gateways."""

    @property
    def names(self) -> list[str]:
        """The sorted names of both kinds."""
        return sorted({*self.services, *self.chains})


class ExportQueries:
    """Reads of the exports. A peering that has ended, or does not exist, has no exports."""

    __slots__ = ("_entries", "_peerings", "_tables", "_watches")

    def __init__(
        self,
        tables: Callable[[], Tables],
        watches: WatchRegistry,
        entries: ConfigEntryQueries,
        peerings: PeeringQueries,
    ) -> None:
        self._tables = tables
        self._watches = watches
        self._entries = entries
        self._peerings = peerings

    def watch(self) -> Watch:
        """Returns a watch for everything that a stream may have to send to a peer."""
        keys = (NODES, SERVICES, CHECKS, GATEWAY_SERVICES, CONFIG_ENTRIES, CA_ROOTS, CA_CONFIG)
        return Watch(self._watches, keys)

    def to_peer(
        self, peer: str, datacenter: str, only: Collection[str] | None = None
    ) -> Steps[QueryResult[Exports]]:
        """Returns the exports to a peer: all, or `only` these names in lower case. `datacenter` is ours."""
        index, peering, watch = self._peerings.get(peer)
        entries_index, entry, entries_watch = self._entry()
        index = max(index, entries_index)
        watch = watch.merged(entries_watch)
        is_active = peering is not None and peering.is_live
        names = entry.names_for(peering.name) if entry and peering and is_active else set()
        if not names:
            return QueryResult(index, Exports([], {}), watch)
        t = self._tables()
        keys = (SERVICES, GATEWAY_SERVICES)
        index = max(index, t.max_index(*keys), self._watches.local_index(*keys))
        watch = watch.merged(Watch(self._watches, keys))
        services = names - {c.WILDCARD}
        routed = routed_names(t)
        if c.WILDCARD in names:
            services |= set(_typical_services(t, t.service_names if only is None else only))
        if only is not None:
            services = {name for name in services if go_lower(name) in only}
            routed = {name for name in routed if go_lower(name) in only}
        chains = {}
        for name in sorted(services | routed if c.WILDCARD in names else services):
            is_callable = name in routed or _is_in_mesh(t, name)
            if is_callable and (chain := self._chain(name, datacenter)):
                chains[name] = chain
            yield
        return QueryResult(index, Exports(sorted(services), chains), watch)

    def bundles_for(self, service: str, datacenter: str) -> QueryResult[list[TrustBundle]]:
        """Returns the trust bundles of the peers that have an exported chain which leads to a service."""
        index, bundles, watch = self._peerings.bundles()
        # Every sidecar sends this query, so config entries must not wake it while there are no peers.
        if not bundles:
            return QueryResult(index, [], watch)
        entries_index, entry, entries_watch = self._entry()
        sources = set[str]()
        for name in self._entries.leading_to(service) if entry else ():
            chain = self._chain(service if name == go_lower(service) else name, datacenter)
            if chain and (service, datacenter) in chain.targets:
                sources |= {name, c.WILDCARD}
        allowed = [
            bundle
            for bundle in bundles
            if entry and not sources.isdisjoint(map(go_lower, entry.names_for(bundle.peer_name)))
        ]
        return QueryResult(max(index, entries_index), allowed, watch.merged(entries_watch))

    def version(self) -> str:
        """Returns a value that changes with the entry and with the peerings; "" if either is missing.

        The watch of `bundles_for` covers it.
        """
        entry = self._entry().value
        index, bundles, _ = self._peerings.bundles()
        return f"{entry.modify_index}/{index}" if entry and bundles else ""

    def _entry(self) -> QueryResult[ExportedServicesConfigEntry | None]:
        """Its watch is that of all config entries, so it covers the chains too."""
        index, entry, watch = self._entries.of_type(ExportedServicesConfigEntry, EXPORTS_NAME)
        return QueryResult(max(index, self._tables().max_index(CONFIG_ENTRIES)), entry, watch)

    def _chain(self, service: str, datacenter: str) -> ExportedChain | None:
        """Returns None for a chain that is invalid, or leads to the servers or out of the datacenter."""
        entries = ChainEntries.of(self._entries.find)
        if chain_problem(service, entries):
            return None
        graph = Graph(service, datacenter, entries)
        try:
            graph.assemble()
        except ChainError:
            return None
        targets = {(to.service, to.datacenter) for to in graph.targets.values() if not to.peer}
        if any(go_lower(name) == CONSUL_SERVICE for name, _ in targets):
            return None
        return ExportedChain(graph.protocol, tuple(sorted(targets)))


def _typical_services(t: Tables, names: Iterable[str]) -> Iterator[str]:
    for lower in filter(CONSUL_SERVICE.__ne__, names):
        rows = (t.services[node][key] for node, key in t.service_names.get(lower, ()))
        if name := next((row.service for row in rows if row.kind == TYPICAL), ""):
            yield name


def _is_in_mesh(t: Tables, service: str) -> bool:
    key = go_lower(service)
    links = effective_links(t, t.gateway_names.get(key, ()))
    return key in t.connect_names or any(row.gateway_kind == c.TERMINATING_GATEWAY for row in links)
