"""What one Envoy has, wants and is owed: the delta xDS protocol without gRPC.

Follows envoyproxy.io/docs/envoy/latest/api-docs/xds_protocol (incremental xDS). All changes to the state
of a stream are here and in `type_state`. `stream` passes requests and resource sets in, and sends what
`poll` returns.

`mesh.envoy.resources` has the order of the types. New listeners and routes wait until all new clusters are
sent, and then for a limited time until Envoy has the destinations that they lead to. Clusters are removed
when Envoy has accepted listeners and routes that no longer lead there. A type has at most one
unacknowledged response, so a burst of changes is sent as one. Megabytes of resources are sent in several
responses, each after the acknowledgement of the last.

Envoy may drop a whole response for one wrong resource, such as new intentions for another service's route.
After a NACK, the response is therefore repeated in halves. A resource that is refused alone counts as sent
until it changes. Envoy keeps its last good version, which may lead to clusters that are gone from the set.
So no cluster is removed until then, unless there is no such version.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial

from msgspec import Struct

from proconsul.domain.mesh.shared_envoy import SEPARATOR, member_of
from proconsul.domain.queries.gateways import SUBSET_NAME
from proconsul.mesh.envoy.resources import (
    CLUSTER,
    DESTINATIONS,
    ENDPOINT,
    ENTRANCES,
    FILTER,
    LISTENER,
    ROOTS,
    SENDING_ORDER,
    ResourceSet,
    XdsResource,
)
from proconsul.mesh.xds.type_state import TypeState
from proconsul.util.errors import WireError

NAMES_MAX = 100_000
"""Bound of the names that one stream may subscribe to, per type."""
TYPES_MAX = 16
HALVES_MAX = 128
"""Bounds the memory for a peer that refuses everything. One response needs 17 at most."""
ENTRANCE_WAIT_S_MAX = 1.0
"""How long listeners and routes wait for their destinations."""
NEW_CLUSTER_WAIT_S_MAX = 15.0
"""They wait this long while Envoy is still building a new cluster, since calls for it would fail."""
REBIND_S = 15.0
"""How often the shared Envoy retries a port that is in use. A restart would cut the calls of all members."""
RESUMED_SUBSETS_S = 60.0
"""A gateway keeps the subsets of prepared queries this long after a restart of its agent. The leader may have
restarted too, and then knows them only after their next announcement."""
_REFERRED = frozenset(SENDING_ORDER) - ROOTS


class DeltaRequest(Struct, frozen=True):
    """A DeltaDiscoveryRequest, without its node."""

    type_url: str
    subscribe: tuple[str, ...] = ()
    unsubscribe: tuple[str, ...] = ()
    initial_versions: Mapping[str, str] = {}
    nonce: str = ""
    error: str | None = None
    """Why Envoy refused the response `nonce`; None if it did not."""
    repeated: tuple[str, ...] = ()
    """Refused resources that are to be sent once more. `ListenerHistory` sets this, and not the peer."""


class DeltaResponse(Struct, frozen=True):
    """A DeltaDiscoveryResponse."""

    type_url: str
    nonce: str
    resources: tuple[XdsResource, ...]
    removed: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class XdsNack:
    """Envoy's NACK: its reason, and what it was about. For the log."""

    type_url: str
    reason: str
    names: tuple[str, ...]


class Subscriptions:
    """The state of one ADS stream. `now` is on any monotonic clock, in seconds."""

    def __init__(self) -> None:
        self._types: dict[str, TypeState] = {}
        self._target: ResourceSet | None = None
        self._unsent: set[str] = set()
        """The types that may have something left to send. A change mostly concerns one type."""
        self._refused_versions: dict[str, set[str]] = {}
        """By type, the versions of the resources that are replaced by their fallbacks."""
        self._last_nonce = 0
        self._entrance_deadline: float | None = None
        self._entrances_wait_since = 0.0
        self._in_grace: dict[str, float | None] = {}
        """Clusters that have left the target, with the end of their grace period once that has begun."""
        self._resumed_subsets: list[str] = []
        self._unbound: set[str] = set()
        """The listeners of members whose ports are in use."""
        self._rebind_at: float | None = None

    def update(self, target: ResourceSet) -> None:
        """Sets the resources that the proxy should have from now on."""
        if target.cluster_grace_s and self._target:
            removed = self._target.of_type(CLUSTER).keys() - target.of_type(CLUSTER).keys()
            self._in_grace |= {
                name: None for name in removed if name.startswith(target.grace_prefix)
            }
        self._target = target
        for url, state in self._types.items():
            resources = target.of_type(url)
            if self._refused_versions.get(url):
                resources = self._with_fallbacks(url, resources)
            if state.target != resources:
                state.retarget(resources)
                self._unsent.add(url)

    def _with_fallbacks(
        self, url: str, resources: Mapping[str, XdsResource]
    ) -> dict[str, XdsResource]:
        """Also forgets the refusals of resources that have changed since."""
        chosen = dict(resources)
        refused: set[str] = set()
        for name in resources:
            while (
                resource := chosen[name]
            ).fallback and resource.version in self._refused_versions[url]:
                refused.add(resource.version)
                chosen[name] = resource.fallback
        self._refused_versions[url] = refused
        return chosen

    def problems(self) -> list[str]:
        """Returns what the target leaves out, and the fallbacks that have replaced refused resources."""
        found = set(self._target.problems if self._target else ())
        for url in self._refused_versions:
            found.update(*(resource.problems for resource in self._types[url].target.values()))
        found.update(f"another program has the port of {member_of(name)}" for name in self._unbound)
        return sorted(found)

    @property
    def is_idle(self) -> bool:
        """True if `poll` has nothing to do."""
        return not self._unsent

    @property
    def size(self) -> int:
        """The bytes of the names that the peer has chosen."""
        return sum(len(url) + state.size for url, state in self._types.items())

    def handle(self, request: DeltaRequest) -> XdsNack | None:
        """Takes a request. Returns what Envoy refused, if the request says so.

        Raises `WireError` if the peer exceeds a bound.
        """
        url = request.type_url
        state = self._types.get(request.type_url)
        first = state is None
        if state is None:
            state = self._types[url] = self._new_state(request)
            for name, version in request.initial_versions.items():
                # A cluster may be warming. It waits for its endpoints even if they have not changed.
                state.resume(name, "" if url == ENDPOINT else version)
            if url == CLUSTER:
                self._resumed_subsets = list(filter(SUBSET_NAME.match, request.initial_versions))
        for name in request.subscribe:
            state.subscribe(name, again=not first)
        for name in request.unsubscribe:
            state.unsubscribe(name)
        if first or request.subscribe or request.unsubscribe or request.error is not None:
            self._unsent.add(url)
        if len(state.names) > NAMES_MAX:
            raise WireError(f"more than {NAMES_MAX} names subscribed to of {url}")
        return self._acknowledge(state, request)

    def _new_state(self, request: DeltaRequest) -> TypeState:
        if len(self._types) >= TYPES_MAX:
            raise WireError(f"more than {TYPES_MAX} resource types on one stream")
        if len(request.initial_versions) > NAMES_MAX:
            raise WireError(f"more than {NAMES_MAX} initial resource versions")
        return TypeState(
            referred=request.type_url in _REFERRED,
            target=(self._target or ResourceSet()).of_type(request.type_url),
            has_filters=request.type_url == FILTER,
            # A first request without names asks for all resources, but only of these types.
            wildcard=not request.subscribe and request.type_url in ROOTS,
            has_responded=bool(request.initial_versions),
        )

    def _acknowledge(self, state: TypeState, request: DeltaRequest) -> XdsNack | None:
        if not state.awaited or request.nonce != state.awaited:
            return None
        (names, removed) = state.offered
        state.offered = ((), ())
        state.awaited = ""
        if request.error is None:
            state.refused.difference_update(names)
            state.unaccepted.difference_update(names)
            if request.type_url == LISTENER:
                self._unbound.difference_update(names)
            return None
        state.refused.update(name for name in names if name in state.sent)
        if request.repeated:
            state.halves.append(request.repeated)
        if (middle := len(names) // 2) and len(state.halves) < HALVES_MAX:
            state.halves += (names[middle:], names[:middle])
        alone = state.target.get(names[0]) if len(names) == 1 else None
        if alone and SEPARATOR in alone.name and "Address already in use" in request.error:
            self._unbound.add(alone.name)
        elif alone and alone.fallback and self._target is not None:
            refused = self._refused_versions.setdefault(request.type_url, set())
            refused.add(state.sent.get(names[0], ""))
            self.update(self._target)
        return XdsNack(request.type_url, request.error, names + removed)

    def get_timer(self) -> float | None:
        """Returns when `poll` has to be called again even if nothing happens."""
        deadlines = (self._entrance_deadline, self._rebind_at, *self._in_grace.values())
        return min((deadline for deadline in deadlines if deadline is not None), default=None)

    def poll(self, now: float) -> list[DeltaResponse]:
        """Returns what can be sent now, in this order."""
        target = self._target
        unsent = self._unsent
        if target is None:
            return []
        self._in_grace = {
            name: now + target.cluster_grace_s if end is None else end
            for name, end in self._in_grace.items()
            if end is None or now < end
        }
        self._in_grace |= dict.fromkeys(self._resumed_subsets, now + RESUMED_SUBSETS_S)
        self._resumed_subsets = []
        self._rebind(target, now)
        offers = [self._offer(url) for url in DESTINATIONS if url in unsent]
        if self._entrances_may_go(target, now):
            # A listener may take over the address of one that goes, so both are in one response.
            offers += [self._offer(url, removals=True) for url in ENTRANCES if url in unsent]
            if CLUSTER in unsent and all(self._settled(url) for url in ENTRANCES):
                offers.append(self._offer(CLUSTER, removals=True))
        # Envoy is told that resources of types that we do not know do not exist.
        for url in sorted(unsent.difference(SENDING_ORDER)):
            offers.append(self._offer(url, removals=True))
        self._unsent = {url for url in unsent if self._types[url].has_more()}
        return [response for response in offers if response is not None]

    def _rebind(self, target: ResourceSet, now: float) -> None:
        """Repeats each listener whose port was in use, once per `REBIND_S`."""
        self._unbound = {name for name in self._unbound if name in target.of_type(LISTENER)}
        if not self._unbound:
            self._rebind_at = None
        elif self._rebind_at is None:
            self._rebind_at = now + REBIND_S
        elif now >= self._rebind_at:
            self._rebind_at = now + REBIND_S
            halves = self._types[LISTENER].halves
            halves += sorted({(name,) for name in self._unbound}.difference(halves))
            self._unsent.add(LISTENER)

    def _offer(self, type_url: str, *, removals: bool = False) -> DeltaResponse | None:
        """Returns the next response of a type, which is then in flight, or None."""
        state = self._types[type_url]
        if state.awaited:
            return None
        # A listener may take over the address of a removed one, so such a response is not split.
        is_whole = type_url == LISTENER and bool(state.missing)
        owed = state.next_owed(is_whole=is_whole) or state.next_half()
        removals &= not (type_url in ROOTS and self._target is not None and self._target.is_partial)
        gone = state.gone(partial(self._is_kept, type_url)) if removals else []
        if not owed and not gone and (state.has_responded or not state.wildcard):
            return None
        if type_url == CLUSTER:
            self._expect_endpoints_again(owed, state)
        self._last_nonce += 1
        response = DeltaResponse(type_url, f"{self._last_nonce:08x}", tuple(owed), tuple(gone))
        state.offer(response.nonce, owed, gone)
        return response

    def _is_kept(self, type_url: str, name: str) -> bool:
        if type_url == CLUSTER and name in self._in_grace:
            return True
        return bool(self._target and self._target.is_kept and self._target.is_kept(type_url, name))

    def _expect_endpoints_again(self, clusters: list[XdsResource], state: TypeState) -> None:
        """Envoy builds a changed cluster anew, and waits for its endpoints."""
        endpoints = self._types.get(ENDPOINT)
        for cluster in clusters:
            if endpoints is not None and cluster.name in state.sent:
                endpoints.sent.pop(cluster.name, None)
                endpoints.is_complete = False
                self._unsent.add(ENDPOINT)

    def _settled(self, type_url: str) -> bool:
        """True if Envoy has accepted all that it should have of a type, or does not use the type."""
        state = self._types.get(type_url)
        if state is None:
            return True
        outdated = state.refused - state.unaccepted
        return not (state.awaited or state.halves or outdated or state.owed())

    def _entrances_may_go(self, target: ResourceSet, now: float) -> bool:
        """True if Envoy has all destinations, or has taken too long, or if no entrance changes."""
        entrances = [self._types[url] for url in ENTRANCES if url in self._unsent]
        changing = any(state.missing or state.owed() for state in entrances)
        deadline, self._entrance_deadline = self._entrance_deadline, None
        if not changing or self._destinations_known(target):
            return True
        clusters = self._types[CLUSTER]
        if any(name in clusters.target and name not in clusters.sent for name in clusters.deferred):
            return False  # the next acknowledgement sends more of them
        if deadline is None:
            self._entrances_wait_since = now
        limit_s = NEW_CLUSTER_WAIT_S_MAX if self._awaits_new_cluster() else ENTRANCE_WAIT_S_MAX
        deadline = self._entrances_wait_since + limit_s
        if now >= deadline:
            return True
        self._entrance_deadline = deadline
        return False

    def _awaits_new_cluster(self) -> bool:
        """True until Envoy has acknowledged all new clusters and their first endpoints."""
        states = filter(None, map(self._types.get, (CLUSTER, ENDPOINT)))
        return any(
            state.unaccepted - state.refused
            or any(new.name not in state.sent for new in state.owed())
            for state in states
        )

    def _destinations_known(self, target: ResourceSet) -> bool:
        clusters = self._types.get(CLUSTER)
        endpoints = self._types.get(ENDPOINT)
        if clusters is None:
            return True
        for type_url in DESTINATIONS:
            state = self._types.get(type_url)
            is_changing = type_url in self._unsent
            if state and (state.awaited or (is_changing and state.owed())):
                return False
        # Envoy may not have asked yet for the endpoints of a cluster that it has just got.
        sent = endpoints.sent if endpoints else {}
        return all(
            sent.get(name) == resource.version
            for name, resource in target.of_type(ENDPOINT).items()
            if name in clusters.sent and name not in clusters.refused
        )
