"""What one Envoy has, wants and is owed: the delta xDS protocol without gRPC.

Follows envoyproxy.io/docs/envoy/latest/api-docs/xds_protocol (incremental xDS). All changes to the state
of a stream are in this file. `server` passes requests and resource sets in, and sends what `poll` returns.

`envoy.resources` has the order of the types. New listeners and routes wait until Envoy has the
destinations that they lead to, but not for ever. Clusters are removed when Envoy has accepted listeners and
routes that no longer lead there. A type has at most one unanswered response, so a burst of changes is sent
as one.

Envoy may drop a whole response for one wrong resource, such as new intentions for another service's route.
After a NACK, the response is therefore repeated in halves. A resource that is refused alone counts as sent
until it changes. Envoy keeps its last good version, which may lead to clusters that are gone from the set.
So no cluster is removed until then.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from msgspec import Struct

from proconsul.envoy.resources import (
    CLUSTER,
    DESTINATIONS,
    ENDPOINT,
    ENTRANCES,
    ROOTS,
    SENDING_ORDER,
    Resource,
    ResourceSet,
)
from proconsul.util.errors import WireError

NAMES_MAX = 100_000
"""Bound of the names that one stream may subscribe to, per type."""
TYPES_MAX = 16
HALVES_MAX = 128
"""Bounds the memory for a peer that refuses everything. One response needs 17 at most."""
ENTRANCE_WAIT_S_MAX = 1.0
"""So long listeners and routes wait for their destinations."""
WILDCARD = "*"
_REFERRED = frozenset(SENDING_ORDER) - ROOTS


class Request(Struct, frozen=True):
    """A DeltaDiscoveryRequest, without its node."""

    type_url: str
    subscribe: tuple[str, ...] = ()
    unsubscribe: tuple[str, ...] = ()
    initial_versions: Mapping[str, str] = {}
    nonce: str = ""
    error: str | None = None
    """Why Envoy refused the response `nonce`; None if it did not."""


class Response(Struct, frozen=True):
    """A DeltaDiscoveryResponse."""

    type_url: str
    nonce: str
    resources: tuple[Resource, ...]
    removed: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Refusal:
    """Envoy's NACK: its reason, and what it was about. For the log."""

    type_url: str
    reason: str
    names: tuple[str, ...]


@dataclass(slots=True)
class _Type:
    """One resource type of a stream."""

    referred: bool
    """Whether these are resources that Envoy drops by itself, with the last reference to them."""
    wildcard: bool = False
    names: set[str] = field(default_factory=set)
    sent: dict[str, str] = field(default_factory=dict)
    """Name -> version, of what Envoy has or was offered."""
    absent: set[str] = field(default_factory=set)
    """Subscribed by name and known by Envoy not to exist."""
    refused: set[str] = field(default_factory=set)
    """Names whose newest version Envoy refused. It still has an older one, or none."""
    halves: list[tuple[str, ...]] = field(default_factory=list)
    """Parts of refused responses that are still to be repeated."""
    in_flight: Response | None = None
    answered: bool = False
    """Whether Envoy has had an answer. It waits 15 s for the first one, which may be empty."""
    complete: Mapping[str, Resource] | None = None
    """A target with nothing left to send. It saves comparing thousands of versions at every request."""

    def owed(self, target: Mapping[str, Resource]) -> list[Resource]:
        """Returns new and changed resources, sorted by name."""
        if target is self.complete:
            return []
        sent, names = self.sent, target if self.wildcard else self.names
        owed = [
            name for name, new in target.items() if sent.get(name) != new.version and name in names
        ]
        self.complete = None if owed else target
        return [target[name] for name in sorted(owed)]

    def next_half(self, target: Mapping[str, Resource]) -> list[Resource]:
        """Takes the next resources that Envoy may have refused only because of others."""
        while self.halves:
            names = [name for name in self.halves.pop() if name in self.refused and name in target]
            if names:
                return [target[name] for name in names]
        return []

    def gone(self, target: Mapping[str, Resource]) -> list[str]:
        """Returns names that Envoy has or has asked for, and that do not exist.

        Endpoints, secrets and routes are never reported as gone: a listener of Envoy 1.40 never starts if it
        is told that its routes do not exist. Without an answer it starts after 15 s.
        """
        if self.referred:
            return []
        missing = self.names - target.keys() - self.absent
        return sorted(missing | (self.sent.keys() - target.keys()))

    def has_more(self, target: Mapping[str, Resource]) -> bool:
        """Returns True if there is something to send, now or after an acknowledgement."""
        is_awaited = self.wildcard and not self.answered
        return bool(is_awaited or self.halves or self.owed(target) or self.gone(target))

    def subscribe(self, names: Iterable[str], *, again: bool) -> None:
        """Adds names. To subscribe `again` asks for a resource again, even if it was sent.

        Envoy does so for the endpoints of a cluster that it builds anew.
        """
        for name in names:
            self.complete = None
            if name == WILDCARD:
                self.wildcard = True
                continue
            self.names.add(name)
            self.absent.discard(name)
            if again:
                self.sent.pop(name, None)

    def unsubscribe(self, names: Iterable[str]) -> None:
        """Removes names. Envoy has dropped their resources, unless it wants all of the type."""
        for name in names:
            if name == WILDCARD:
                self.wildcard = False
                continue
            self.names.discard(name)
            self.absent.discard(name)
            if not self.wildcard:
                self.sent.pop(name, None)
                self.refused.discard(name)

    def offer(self, response: Response) -> None:
        """Notes a response that is being sent."""
        self.in_flight, self.answered = response, True
        self.sent.update((resource.name, resource.version) for resource in response.resources)
        for name in response.removed:
            self.sent.pop(name, None)
        self.refused.difference_update(response.removed)
        self.absent.update(self.names.intersection(response.removed))


class Subscriptions:
    """The state of one ADS stream. `now` is on any monotonic clock, in seconds."""

    def __init__(self) -> None:
        self._types: dict[str, _Type] = {}
        self._target: ResourceSet | None = None
        self._unsent: set[str] = set()
        """The types that may have something left to send. A change mostly concerns one type."""
        self._last_nonce = 0
        self._entrance_deadline: float | None = None

    def update(self, target: ResourceSet) -> None:
        """Sets the resources that the proxy should have from now on."""
        old, self._target = self._target or ResourceSet(), target
        self._unsent.update([url for url in self._types if old.of_type(url) != target.of_type(url)])

    @property
    def is_idle(self) -> bool:
        """True if `poll` has nothing to do."""
        return not self._unsent

    def handle(self, request: Request) -> Refusal | None:
        """Takes a request. Returns what Envoy refused, if the request says so.

        Raises `WireError` if the peer exceeds a bound.
        """
        state = self._types.get(request.type_url)
        first = state is None
        if state is None:
            if len(self._types) >= TYPES_MAX:
                raise WireError(f"more than {TYPES_MAX} resource types on one stream")
            if len(request.initial_versions) > NAMES_MAX:
                raise WireError(f"more than {NAMES_MAX} initial resource versions")
            # A first request without names asks for all resources, but only of these types.
            state = self._types[request.type_url] = _Type(
                referred=request.type_url in _REFERRED,
                wildcard=not request.subscribe and request.type_url in ROOTS,
                sent=dict(request.initial_versions),
                answered=bool(request.initial_versions),
            )
        if first or request.subscribe or request.unsubscribe or request.error is not None:
            self._unsent.add(request.type_url)
        state.subscribe(request.subscribe, again=not first)
        state.unsubscribe(request.unsubscribe)
        if len(state.names) > NAMES_MAX:
            raise WireError(f"more than {NAMES_MAX} names subscribed to of {request.type_url}")
        return self._answered(state, request)

    def _answered(self, state: _Type, request: Request) -> Refusal | None:
        response = state.in_flight
        if response is None or request.nonce != response.nonce:
            return None
        state.in_flight = None
        names = tuple(resource.name for resource in response.resources)
        if request.error is None:
            state.refused.difference_update(names)
            return None
        state.refused.update(name for name in names if name in state.sent)
        if (middle := len(names) // 2) and len(state.halves) < HALVES_MAX:
            state.halves += (names[middle:], names[:middle])
        return Refusal(request.type_url, request.error, names + response.removed)

    def get_timer(self) -> float | None:
        """Returns when `poll` has to be called again even if nothing happens."""
        return self._entrance_deadline

    def poll(self, now: float) -> list[Response]:
        """Returns what can be sent now, in this order."""
        target, unsent = self._target, self._unsent
        if target is None:
            return []
        offers = [self._offer(url, target) for url in DESTINATIONS if url in unsent]
        if self._entrances_may_go(target, now):
            # A listener may take over the address of one that goes, so both are in one response.
            offers += [
                self._offer(url, target, removals=True) for url in ENTRANCES if url in unsent
            ]
            if CLUSTER in unsent and all(self._settled(url, target) for url in ENTRANCES):
                offers.append(self._offer(CLUSTER, target, removals=True))
        # Envoy is told that resources of types that we do not know do not exist.
        for url in sorted(unsent.difference(SENDING_ORDER)):
            offers.append(self._offer(url, target, removals=True))
        self._unsent = {url for url in unsent if self._types[url].has_more(target.of_type(url))}
        return [response for response in offers if response is not None]

    def _offer(
        self, type_url: str, target: ResourceSet, *, removals: bool = False
    ) -> Response | None:
        """Returns the next response of a type, which is then in flight, or None."""
        state = self._types[type_url]
        if state.in_flight is not None:
            return None
        resources = target.of_type(type_url)
        owed = state.owed(resources) or state.next_half(resources)
        gone = state.gone(resources) if removals else []
        if not owed and not gone and (state.answered or not state.wildcard):
            return None
        if type_url == CLUSTER:
            self._expect_endpoints_again(owed, state)
        self._last_nonce += 1
        response = Response(type_url, f"{self._last_nonce:08x}", tuple(owed), tuple(gone))
        state.offer(response)
        return response

    def _expect_endpoints_again(self, clusters: list[Resource], state: _Type) -> None:
        """Envoy builds a changed cluster anew, and waits for its endpoints."""
        endpoints = self._types.get(ENDPOINT)
        if endpoints is None:
            return
        for cluster in clusters:
            if cluster.name in state.sent:
                endpoints.sent.pop(cluster.name, None)
                endpoints.complete = None
                self._unsent.add(ENDPOINT)

    def _settled(self, type_url: str, target: ResourceSet) -> bool:
        """True if Envoy has accepted all that it should have of a type, or does not use the type."""
        state = self._types.get(type_url)
        return state is None or not (
            state.in_flight or state.refused or state.owed(target.of_type(type_url))
        )

    def _entrances_may_go(self, target: ResourceSet, now: float) -> bool:
        """True if Envoy has all destinations, or has taken too long, or if no entrance changes."""
        entrances = [
            (self._types[url], target.of_type(url)) for url in ENTRANCES if url in self._unsent
        ]
        changing = any(state.owed(new) or state.gone(new) for state, new in entrances)
        deadline, self._entrance_deadline = self._entrance_deadline, None
        if not changing or self._destinations_known(target):
            return True
        if deadline is None:
            deadline = now + ENTRANCE_WAIT_S_MAX
        if now >= deadline:
            return True
        self._entrance_deadline = deadline
        return False

    def _destinations_known(self, target: ResourceSet) -> bool:
        clusters, endpoints = self._types.get(CLUSTER), self._types.get(ENDPOINT)
        if clusters is None:
            return True
        for type_url in DESTINATIONS:
            state = self._types.get(type_url)
            is_changing = type_url in self._unsent
            if state and (
                state.in_flight or (is_changing and state.owed(target.of_type(type_url)))
            ):
                return False
        # Envoy may not have asked yet for the endpoints of a cluster that it has just got.
        sent = endpoints.sent if endpoints else {}
        return all(
            sent.get(name) == resource.version
            for name, resource in target.of_type(ENDPOINT).items()
            if name in clusters.sent
        )
