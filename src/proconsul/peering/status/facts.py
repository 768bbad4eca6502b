"""Collects the facts for the diagnosis of a peering, from the state and from the leader's stream records."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Self

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import ReportRecord
from proconsul.domain.catalog.types import CONNECT_PROXY
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.mesh.call.access import (
    CallAccess,
    CalledSide,
    Caller,
    Enforcer,
    Policy,
    decide,
    grants,
)
from proconsul.domain.mesh.call.arrival import health_of
from proconsul.domain.mesh.called_sites import enforced_in, with_coverage
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.destination_names import Scope
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.domain.mesh.intentions.types import DEFAULT_NAMESPACE, MATCH_DESTINATION, Intention
from proconsul.domain.mesh.requests import IntentionMatchEntry
from proconsul.domain.peering.imported_names import names_of
from proconsul.domain.peering.trust import bundle_problem
from proconsul.domain.peering.types import Peering, TrustBundle
from proconsul.peering.addresses import advertised_addresses, through_gateways
from proconsul.peering.tracker import StreamFailure, StreamRecord
from proconsul.pki.certificates import facts_of
from proconsul.state.export_graph import chain_problem, routed_names
from proconsul.state.store import Store
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps, filter_rows

_BAD_CHAIN = "its discovery chain does not compile, or leads to the servers"


@dataclass(frozen=True, slots=True)
class LocalSide:
    """Our side of all peerings."""

    datacenter: str
    now_s: float
    gateways: int = 0
    healthy_gateways: int = 0
    through_gateways: bool = False
    addresses: Sequence[str] = ()
    """Where peers should dial us."""
    rotated_ns: int = 0
    """When the mesh's CA last got a new root."""
    scope: Scope = field(default_factory=Scope)
    """That of a proposed intention: this datacenter, if there are others and all could enforce that."""


class StreamReport(ReportRecord, frozen=True):
    """The part of a `StreamRecord` that the leader sends to followers. A new field needs a default."""

    is_connected: bool = False
    since_ns: int = 0
    last_heartbeat_ns: int = 0
    failure: StreamFailure | None = None
    refused_attempt: StreamFailure | None = None
    imported: tuple[str, ...] = ()
    refused_imports: tuple[tuple[str, str], ...] = ()
    refused_exports: tuple[tuple[str, str], ...] = ()
    """Sorted pairs of a resource and the reason."""
    truncated: tuple[str, ...] = ()

    @classmethod
    def of(cls, record: StreamRecord, *, is_quiet: bool) -> Self:
        """A quiet report lacks the parts that grow with the number of services."""
        state = record.is_connected, record.since_ns, record.last_heartbeat_ns
        failures = record.failure, record.refused_attempt
        if is_quiet:
            return cls(*state, *failures)
        imports = sorted(record.refused_imports.items())
        exports = sorted(record.refused_exports.items())
        truncated = tuple(sorted(record.truncated))
        return cls(
            *state, *failures, tuple(record.imported), tuple(imports), tuple(exports), truncated
        )


@dataclass(frozen=True, slots=True)
class Connection:
    """The stream of one peering. `stream` is None if the leader has not reported."""

    peering: Peering
    stream: StreamReport | None
    has_token: bool = False
    """True while the acceptor has a token that can be used."""
    has_secret: bool = False


@dataclass(frozen=True, slots=True)
class PeerTrustStatus:
    """The peer's trust bundle. `domain` is empty if there is none."""

    domain: str = ""
    refusal: str = ""
    expires_s: float = 0.0
    """When the last of its roots expires."""


@dataclass(slots=True)
class Services:
    """The sorted names of one peering's services. Intentions and upstreams count if they are readable."""

    imported: list[str] = field(default_factory=list)
    reachable: list[str] = field(default_factory=list)
    """The imported services that have a healthy mesh endpoint."""
    mesh_names: set[str] = field(default_factory=set)
    """The server names and SPIFFE IDs of the imported services, in lower case."""
    called: list[str] = field(default_factory=list)
    """The peer's services that our upstreams, redirects and failover targets name."""
    exported: list[str] = field(default_factory=list)
    in_mesh: list[str] = field(default_factory=list)
    """The exported services that the peer can call through our gateways."""
    bad_chains: dict[str, str] = field(default_factory=dict)
    """The exported services whose chains the gateways do not serve, with the reason."""
    without_intention: list[str] = field(default_factory=list)
    """The targets of `in_mesh` that no service of the peer may call."""
    unexported: list[str] = field(default_factory=list)
    """Our services that have an intention for the peer, but to which no export leads."""
    route_problem: Finding | None = None
    """Set if our gateways refuse an address of the peer."""


def read_local_side(store: Store, datacenter: str, now_s: float) -> LocalSide:
    gateways = store.catalog.mesh_gateways().value
    roots = store.connect.roots().value
    return LocalSide(
        datacenter,
        now_s,
        len(gateways),
        sum(health_of(gateway)[0] for gateway in gateways),
        through_gateways(store).value,
        advertised_addresses(store).value,
        max((root.rotated_out_ns for root in roots if not root.active), default=0),
    )


def read_connection(store: Store, peering: Peering, stream: StreamReport | None) -> Connection:
    secrets = store.peerings.secrets(peering.id)
    return Connection(peering, stream, bool(secrets.establishment), bool(secrets.stream))


def read_trust(store: Store, peer: str) -> PeerTrustStatus:
    """Applies the rule by which proxies choose the bundles that they trust."""
    bundle = store.peerings.bundle(peer).value
    own_domain = store.connect.trust_domain
    if bundle is None:
        return PeerTrustStatus()
    own = [own_domain] if own_domain else []
    refusal = bundle_problem(bundle, own)
    return PeerTrustStatus(
        bundle.trust_domain or "?",
        refusal.reason if refusal else "",
        max(_expiries_s(bundle), default=0.0),
    )


def _expiries_s(bundle: TrustBundle) -> Iterator[float]:
    for pem in bundle.root_pems or ():
        with suppress(ProconsulError):  # a leader of Consul stores any string
            yield facts_of(pem).validity.ends_s


class ServiceReader:
    """Reads the services of each peering for one token."""

    def __init__(
        self, store: Store, datacenter: str, authorizer: Authorizer, *, default_allows: bool
    ) -> None:
        self._store = store
        self._datacenter = datacenter
        self._authorizer = authorizer
        self._default_allows = default_allows

    def called(self) -> Steps[dict[str, set[str]]]:
        """Returns the services that our configuration names, by peer."""
        found: dict[str, set[str]] = {}
        for row in (yield from self._store.catalog.service_dump(CONNECT_PROXY)).value:
            proxy = row.service.proxy
            caller = proxy.destination_service_name
            for upstream in proxy.upstreams or ():
                if (peer := upstream.destination_peer) and self._authorizer.service_read(caller):
                    found.setdefault(go_lower(peer), set()).add(upstream.destination_name)
            yield
        for entry in self._store.config_entries.all(kinds.SERVICE_RESOLVER).value:
            if isinstance(entry, kinds.ServiceResolverConfigEntry) and entry.can_read(
                self._authorizer
            ):
                failovers = (entry.failover or {}).values()
                targets = [to for rule in failovers for to in rule.targets or ()]
                for to in (entry.redirect, *targets):
                    if to and to.peer:
                        found.setdefault(go_lower(to.peer), set()).add(to.service or entry.name)
            yield
        return found

    def intended(self) -> Steps[dict[str, set[str]]]:
        """Returns the services that our intentions let a peer call, by peer."""
        intentions = (yield from self._store.intentions.all()).value.all
        of_peers = yield from filter_rows(intentions, lambda row: bool(row.source_peer))
        policy = self._policy(of_peers)

        def may_call(row: Intention) -> bool:
            caller = Caller(row.source_name, "", row.source_peer or "")
            callee = CalledSide(row.destination_name, self._datacenter, Enforcer.ENVOY_HTTP)
            return decide(caller, callee, policy).access is not CallAccess.DENIED

        intended = {}
        for peer, rows in policy.by_peer.items():
            intended[peer] = {
                row.destination_name for row in (yield from filter_rows(rows, may_call))
            }
        return intended

    def read(self, connection: Connection, called: set[str], intended: set[str]) -> Steps[Services]:
        """`called` and `intended` are this peer's part of the results of those methods."""
        found = Services(called=sorted(called))
        peer = connection.peering.name
        imported = set(connection.stream.imported if connection.stream else ())
        reachable = set[str]()
        for row in (yield from self._store.catalog_of(peer).service_dump()).value:
            name = row.service.proxy.destination_service_name or row.service.service
            imported.add(name)
            if names := names_of(row):
                found.mesh_names.update(map(str.lower, (names.sni, *names.identities)))
                if health_of(row)[0]:
                    reachable.add(name)
            yield
        found.imported = sorted(imported)
        found.reachable = sorted(reachable)
        yield from self._add_exports(found, peer, intended)
        return found

    def _add_exports(self, found: Services, peer: str, intended: set[str]) -> Steps[None]:
        exports = (yield from self._store.exports.to_peer(peer, self._datacenter)).value
        found.exported = exports.names
        found.in_mesh = sorted(exports.chains)
        entries = ChainEntries.of(self._store.config_entries.find)
        without_chain = {*exports.services} - {*exports.chains}
        for name in sorted(routed_names(self._store.tables) & without_chain):
            found.bad_chains[name] = str(chain_problem(name, entries) or _BAD_CHAIN)
            yield
        may_read = self._authorizer.intention_read
        targets = {name for chain in exports.chains.values() for name, _ in chain.targets}
        for name in filter(may_read, sorted(targets)):
            entry = IntentionMatchEntry(DEFAULT_NAMESPACE, name)
            matching = yield from self._store.intentions.matching(MATCH_DESTINATION, entry)
            policy = self._policy(matching.value)
            if not grants(policy, peer=peer, origin="", called=self._datacenter).admit_anybody:
                found.without_intention.append(name)
        unexported = intended - targets - {kinds.WILDCARD, *exports.names}
        found.unexported = sorted(filter(may_read, unexported))

    def _policy(self, intentions: list[Intention]) -> Policy:
        """Returns the policy for peers. A branch has only ordinary intentions, so it counts as a member."""
        here = self._datacenter
        covered = with_coverage(intentions, self._store.config_entries.group, {here: False})
        return Policy(
            intentions=enforced_in(covered, here),
            default_allows=self._default_allows,
            branches=(),
            removed_datacenters=(),
            personal_identities=(),
            jwt_providers=None,
        )
