"""Keeps the summary of this datacenter's services up to date, at a cost that follows the change.

It tells `SummaryBuilder` which names have changed, and reads only the rows that the outdated parts look up.
"""

from collections.abc import Iterator, Set

from proconsul.diagnostics.calls.site_facts import DatacenterFacts, FactTopic, InstanceList, Lookup
from proconsul.diagnostics.sites.services import EVERYTHING_READ, SummaryBuilder
from proconsul.domain.catalog import types as catalog
from proconsul.domain.catalog.nearest import RANKING
from proconsul.domain.diagnosis.site_report import SiteReport
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.requests import IntentionMatchEntry
from proconsul.mesh.edge.inspection.endpoints import published_backends
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.state.catalog.queries import CatalogQueries
from proconsul.state.catalog_watches import key_in
from proconsul.state.table import QUERIES
from proconsul.state.tables import CONFIG_ENTRIES, INTENTIONS_FROM, INTENTIONS_TO
from proconsul.state.watch import QueryResult
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps, run_to_completion

_ENTRY_KINDS = sorted(kinds.ENTRY_TYPES.keys() - {kinds.SERVICE_INTENTIONS})
_SHARED_KINDS = catalog.TERMINATING_GATEWAY, kinds.DATACENTER_GROUP
"""No lookup names these entries, although they may concern any service."""
type _Rows = tuple[InstanceList, list[kinds.ConfigEntry], list[ixn.Intention]]


class SiteSummary:
    """The services and calls of this datacenter. Calls of `refresh` must not overlap."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._store = context.store
        self._allows = context.config.acl.allows_calls_by_default
        self._summary = SummaryBuilder(default_allows=self._allows)
        self._version = -1
        """The store's version, up to which `_summary` knows what is outdated."""
        self._settings: object = None
        """The inputs that concern all services."""
        self._indexes: dict[FactTopic, int] = {}
        self._shared: set[str] = set()
        """The names of the entries of `_SHARED_KINDS`."""
        self.report = SiteReport()
        self._reported: object = None
        """The inputs of `report`; None while a `refresh` has not finished."""

    def is_current(self, datacenters: Set[str]) -> bool:
        """Returns True if `refresh` would have nothing to do."""
        return self._inputs(datacenters) == self._reported

    def _inputs(self, datacenters: Set[str]) -> object:
        return self._store.version, self._context.membership.roles, frozenset(datacenters)

    async def refresh(self, datacenters: Set[str]) -> None:
        """Updates `report`. `datacenters` are those with a known server."""
        if self.is_current(datacenters):
            return
        inputs = self._inputs(datacenters)
        self._reported = None
        context = self._context
        nearest = sorted(datacenters - {context.datacenter})
        roles = context.membership.roles
        ranking = self._store.metadata.get(RANKING).value or []
        self._note_changes(
            (roles, nearest, {row.datacenter for row in ranking}, [*self._catalogs()])
        )
        summary = self._summary
        while lookups := summary.needed():
            facts = DatacenterFacts(
                context.datacenter, nearest=nearest, ranking=ranking, roles=roles
            )
            lookups.update((FactTopic.SERVICE, name) for name in self._shared)
            await self._evaluate(facts, lookups)
        self.report = summary.report
        self._reported = inputs

    def _note_changes(self, settings: object) -> None:
        """Marks the parts of the summary that have become outdated, or else starts a new summary."""
        changed = self._changed()
        self._version = self._store.version
        if changed is None or settings != self._settings:
            self._settings = settings
            self._summary = SummaryBuilder(default_allows=self._allows)
            entries = self._store.tables.config_entries
            self._shared = {name for kind, name in entries if kind in _SHARED_KINDS}
        else:
            self._summary.outdate(changed)

    def _changed(self) -> set[Lookup] | None:
        """Returns the lookups whose results may have changed, or None if all of them may have."""
        store = self._store
        gateways = store.catalog.service_dump(catalog.MESH_GATEWAY, readable=False)
        before, self._indexes = (
            self._indexes,
            {
                FactTopic.GATEWAYS: run_to_completion(gateways).index,
                FactTopic.QUERIES: store.tables.max_index(QUERIES.index),
                FactTopic.PUBLISHED: store.tables.max_index(CONFIG_ENTRIES),
            },
        )
        changed = {(topic, "") for topic in before if before[topic] != self._indexes[topic]}
        peers = [peer for peer in self._catalogs() if peer]
        imported = [str(key_in(peer, key)) for peer in peers for key in ("service", "connect")]
        for topic, keys in (
            (FactTopic.SERVICE, ("service", "connect", CONFIG_ENTRIES, *imported)),
            (FactTopic.INTENTIONS_TO, (INTENTIONS_TO,)),
            (FactTopic.INTENTIONS_FROM, (INTENTIONS_FROM,)),
        ):
            if (names := store.changed_since(self._version, *keys)) is None:
                return None
            if topic is FactTopic.SERVICE and any(map(self._is_shared, names)):
                return None
            changed.update((topic, name) for name in names)
        return changed

    def _is_shared(self, name: str) -> bool:
        find = self._store.config_entries.find
        return name in self._shared or any(find(kind, name) for kind in _SHARED_KINDS)

    def _catalogs(self) -> dict[str, CatalogQueries]:
        """Returns our own catalog under "", and those that were imported under their peers' names."""
        store = self._store
        names = {go_lower(row.name) for row in store.peerings.all().value}
        peers = sorted(names & store.tables.imported.keys())
        return {"": store.catalog} | {peer: store.catalog_of(peer) for peer in peers}

    async def _evaluate(self, facts: DatacenterFacts, lookups: Set[Lookup]) -> None:
        """Fills the facts with the rows for these lookups, and evaluates the outdated parts in them."""
        store = self._store
        is_whole = EVERYTHING_READ in lookups
        rows = self._all_rows() if is_whole else self._rows(lookups)
        instances, entries, stored = await run_steps(rows)
        intentions = self._context.groups.covered(stored)
        queries = (
            store.queries.all().value if is_whole or (FactTopic.QUERIES, "") in lookups else []
        )
        has_gateways = store.catalog.count_of_kind(catalog.API_GATEWAY)
        if has_gateways and (is_whole or (FactTopic.PUBLISHED, "") in lookups):
            facts.published = await published_backends(self._context)

        def evaluate() -> None:
            facts.fill(instances, entries, queries, intentions)
            self._summary.evaluate(facts, lookups)

        await compute(evaluate)

    def _all_rows(self) -> Steps[_Rows]:
        instances = []
        for of_cluster in self._catalogs().values():
            instances += (yield from of_cluster.service_dump()).value
        intentions = (yield from self._store.intentions.all()).value.all
        return instances, self._store.config_entries.all().value, intentions

    def _rows(self, lookups: Set[Lookup]) -> Steps[_Rows]:
        store = self._store
        instances = {}
        entries: list[kinds.ConfigEntry] = []
        intentions: list[ixn.Intention] = []
        for topic, name in sorted(lookups):
            for peer, query in self._instance_queries(topic, name):
                for row in (yield from query).value:
                    instances[peer, go_lower(row.node.node), go_lower(row.service.id)] = row
            if topic is FactTopic.SERVICE:
                found = (store.config_entries.find(kind, name) for kind in _ENTRY_KINDS)
                entries += filter(None, found)
            elif topic is FactTopic.INTENTIONS_TO:
                intentions += store.intentions.to(name).all
            elif topic is FactTopic.INTENTIONS_FROM:
                source = IntentionMatchEntry(ixn.DEFAULT_NAMESPACE, name)
                intentions += (yield from store.intentions.matching(ixn.MATCH_SOURCE, source)).value
            yield
        unique = {id(row): row for row in intentions}.values()
        return [instances[key] for key in sorted(instances)], entries, sorted(unique, key=ixn.rank)

    def _instance_queries(
        self, topic: FactTopic, name: str
    ) -> Iterator[tuple[str, Steps[QueryResult[InstanceList]]]]:
        """Yields the queries for the instances of a lookup, each with the peer of its catalog."""
        if topic is FactTopic.GATEWAYS:
            yield "", self._store.catalog.service_dump(catalog.MESH_GATEWAY)
        elif topic is FactTopic.SERVICE:
            for peer, of_cluster in self._catalogs().items():
                yield peer, of_cluster.check_service_nodes(name)
                yield peer, of_cluster.check_service_nodes(name, connect=True)
