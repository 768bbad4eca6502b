"""The facts about whole datacenters, arranged for lookups. `inventory/collector.py` fetches them."""

import math
import time
from collections.abc import Collection, Iterator, Sequence
from copy import replace
from dataclasses import dataclass, field
from enum import IntEnum, auto

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog import types as catalog
from proconsul.domain.catalog.nearest import Neighbor
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.enrolment.namesakes import Choices
from proconsul.domain.errors import OverBudgetError
from proconsul.domain.federation.roles import Roles
from proconsul.domain.mesh.call.access import Policy
from proconsul.domain.mesh.called_sites import enforced_in
from proconsul.domain.mesh.config_entries.jwt_provider import JWT_PROVIDER
from proconsul.domain.mesh.config_entries.kinds import WILDCARD, ConfigEntry
from proconsul.domain.mesh.config_entries.service_failover import (
    SERVICE_FAILOVER,
    ServiceFailoverConfigEntry,
)
from proconsul.domain.mesh.gateways import services_behind
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.operator.types import RaftServer
from proconsul.domain.queries.types import PreparedQuery
from proconsul.util.gocase import go_lower

type InstanceList = list[catalog.CheckServiceNode]

_FAILING = (catalog.WARNING, catalog.CRITICAL)


class FactTopic(IntEnum):
    """What a lookup asks the facts about. Only the first three topics have a name."""

    SERVICE = auto()
    """The instances, proxies and config entries of a name in lower case, also those from peers."""
    INTENTIONS_TO = auto()
    """The intentions for a destination in lower case."""
    INTENTIONS_FROM = auto()
    """The intentions that match a source."""
    GATEWAYS = auto()
    QUERIES = auto()
    PUBLISHED = auto()
    ALL_SERVICES = auto()


type Lookup = tuple[FactTopic, str]


@dataclass(slots=True)
class DatacenterFacts:
    """One datacenter, as the token sees it. Keys are in lower case."""

    name: str
    servers: Sequence[RaftServer] = ()
    nearest: Sequence[str] = ()
    """The other datacenters, the nearest first."""
    ranking: list[Neighbor] = field(default_factory=list)
    """The order that `service-failover` entries follow. Prepared queries follow `nearest`."""
    services: dict[str, InstanceList] = field(default_factory=dict)
    proxies: dict[str, InstanceList] = field(default_factory=dict)
    """Sidecars and native instances, by the service for which they accept calls."""
    terminating: dict[str, InstanceList] = field(default_factory=dict)
    """Terminating gateways, by the service behind them or by `*`."""
    imported: dict[tuple[str, str, bool], InstanceList] = field(default_factory=dict)
    """The instances of peers, by peer and service, and by whether they accept its calls in the mesh."""
    kinds: dict[str, InstanceList] = field(default_factory=dict)
    gateways: InstanceList = field(default_factory=list)
    """The mesh gateways, healthy or not, each with at most one warning and one critical check."""
    published: Sequence[tuple[str, str]] = ()
    """Each API gateway that runs here, with each of its backends."""
    failed_servers: set[str] = field(default_factory=set)
    """The nodes of the `consul` service that gossip has declared failed."""
    entries: dict[tuple[str, str], ConfigEntry] = field(default_factory=dict)
    queries: dict[str, PreparedQuery] = field(default_factory=dict)
    """By name, and also by ID."""
    templates: dict[str, PreparedQuery] = field(default_factory=dict)
    intentions: list[ixn.Intention] = field(default_factory=list)
    """Those that it enforces, in the order of precedence."""
    personal_identities: Collection[str] = ()
    roles: Roles = field(default_factory=Roles)
    """Our own copy, for the branches and their names."""
    lacks_token_replication: bool = False
    """True if its leader says that it replicates only policies and roles."""
    next_hops: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """With relays: the datacenters that its gateways may dial for each other one, the preferred first."""
    used_hops: dict[str, tuple[str, float | None]] = field(default_factory=dict)
    """With relays: the one that they dial now, and the round-trip time in milliseconds."""
    tunnelled: frozenset[str] = frozenset()
    """The other datacenters that are outbound-only."""
    is_behind_http_proxy: bool = False
    undecided: set[str] = field(default_factory=set)
    """The services that do not fail over, because they have an instance here but no choice."""
    lookups: set[Lookup] = field(default_factory=set)
    """What was looked up. Routes and places note all that they read, so a result can follow its inputs."""

    def fill(
        self,
        instances: Sequence[catalog.CheckServiceNode],
        entries: Sequence[ConfigEntry],
        queries: Sequence[PreparedQuery],
        intentions: Sequence[ixn.Intention],
    ) -> None:
        """Sorts the servers' responses into the tables."""
        for row in instances:
            self._add(row)
        for entry in entries:
            self.entries[entry.KIND, go_lower(entry.name)] = entry
            for link in services_behind(entry):
                if link.gateway_kind == catalog.TERMINATING_GATEWAY:
                    gateways = self.services.get(go_lower(entry.name), ())
                    self.terminating.setdefault(go_lower(link.service.name), []).extend(gateways)
        for entry in entries:
            choices = Choices.of(entry)
            is_left_out = choices and choices.leaves_out(self.name)
            if is_left_out and self.instances(entry.name, connect=True):
                self.undecided.add(entry.name)
        for query in queries:
            if query.is_template:
                self.templates[go_lower(query.name)] = query
            else:
                self.queries[query.id] = self.queries[go_lower(query.name) or query.id] = query
        self.intentions = sorted(
            (*self.intentions, *enforced_in(intentions, self.name)), key=ixn.rank
        )

    def _add(self, row: catalog.CheckServiceNode) -> None:
        """Gateways and servers are evaluated again for each route, so their checks are condensed here."""
        name = go_lower(row.service.service)
        checks = row.checks or ()
        if peer := row.node.peer_name or row.service.peer_name:
            target = catalog.connect_target(row.service)
            self.imported.setdefault((go_lower(peer), target or name, bool(target)), []).append(row)
            return
        self.services.setdefault(name, []).append(row)
        self.kinds.setdefault(row.service.kind, []).append(row)
        if target := catalog.connect_target(row.service):
            self.proxies.setdefault(target, []).append(row)
        if row.service.kind == catalog.MESH_GATEWAY:
            failing = {check.status: check for check in checks if check.status in _FAILING}
            self.gateways.append(replace(row, checks=list(failing.values())))
        if name == catalog.CONSUL_SERVICE and any(
            check.check_id == catalog.SERF_CHECK_ID and check.status == catalog.CRITICAL
            for check in checks
        ):
            self.failed_servers.add(row.node.node)

    def note(self, topic: FactTopic, name: str = "") -> None:
        """Adds to `lookups`. Call it before reading a table directly."""
        self.lookups.add((topic, name))

    def mesh_services(self) -> Iterator[str]:
        """Yields the names that have proxies or a terminating gateway. Only iterating is a lookup."""
        self.note(FactTopic.ALL_SERVICES)
        yield from {*self.proxies, *self.terminating} - {WILDCARD}

    def entry(self, kind: str, name: str) -> ConfigEntry | None:
        """Returns a config entry, if it exists."""
        self.note(FactTopic.SERVICE, go_lower(name))
        return self.entries.get((kind, go_lower(name)))

    def separates(self, service: str, first: str, second: str) -> bool:
        """Returns True if the name is known to mean different services in two datacenters."""
        pair = first, second
        entry = self.entry(SERVICE_FAILOVER, service) or self.entry(SERVICE_FAILOVER, WILDCARD)
        if first == second:
            return False
        if choices := Choices.of(entry):
            is_shared = choices.shared is None or choices.shared.issuperset(pair)
            if not (is_shared or any(map(self.roles.is_branch, pair))):
                return True
        if isinstance(entry, ServiceFailoverConfigEntry) and {*pair} & {*(entry.separate or ())}:
            return True
        return not all(self.roles.may_serve(name, service) for name in pair)

    def instances(self, service: str, *, connect: bool) -> InstanceList:
        """Returns the instances of a service, or with `connect` those that accept its calls in the mesh."""
        name = go_lower(service)
        self.note(FactTopic.SERVICE, name)
        if not connect:
            return self.services.get(name, [])
        gateways = self.terminating.get(name) or self.terminating.get(WILDCARD, [])
        return self.proxies.get(name, []) + (gateways if name in self.services else [])


@dataclass(slots=True)
class Inventory:
    """All datacenters by name. One that did not answer is None."""

    datacenters: dict[str, DatacenterFacts | None]
    primary: str
    authorizer: Authorizer
    default_allows: bool
    gaps: list[FindingRow]
    budget_s: float = math.inf
    """The CPU time for a report. Its cost is the product of callers, targets and instances."""
    _started_s: float | None = None

    def check_budget(self) -> None:
        """Raises `OverBudgetError` if this thread has used `budget_s` since the first call."""
        if self._started_s is None:
            self._started_s = time.thread_time()
        if time.thread_time() - self._started_s >= self.budget_s:
            raise OverBudgetError(f"({self.budget_s:g} s)")

    @property
    def reachable(self) -> list[DatacenterFacts]:
        """The datacenters whose facts are known."""
        return [found for found in self.datacenters.values() if found is not None]

    def policy(self, datacenter: DatacenterFacts, intentions: Sequence[ixn.Intention]) -> Policy:
        """Returns the policy of a datacenter, with these of its intentions."""
        entries = datacenter.entries.items()
        providers = {entry.name for (kind, _), entry in entries if kind == JWT_PROVIDER}
        sees_providers = self.authorizer.mesh_read() and self.authorizer.secret_keys_read()
        return Policy(
            intentions=intentions,
            default_allows=self.default_allows,
            branches=datacenter.roles.branches,
            removed_datacenters=datacenter.roles.removed,
            personal_identities=datacenter.personal_identities,
            jwt_providers=providers if sees_providers else None,
        )
