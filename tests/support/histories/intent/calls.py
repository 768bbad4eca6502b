"""Who may call whom, and which open connections must end. The called site's copy of the policy decides."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import product
from typing import NamedTuple

from tests.support.histories.intent.keys import Keys
from tests.support.histories.intent.losses import Loss
from tests.support.histories.intent.policy import Caller, Disconnect, Policy

SERVICES = ("db", "web")
CALLS = (("web", "db"), ("db", "db"), ("db", "web"))
"""The caller and the called service. Every site runs both services, and calls every site."""
ANY_OTHER = "other"
"""A service or site that no intention names."""


class Route(NamedTuple):
    origin: str
    caller: str
    target: str
    called: str

    def __str__(self) -> str:
        return f"{self.caller}.{self.origin} to {self.called}.{self.target}"


@dataclass
class Connection:
    """An open connection. It must stay open unless a step has given a reason to end it."""

    opened: int
    """The number of the step after which it was opened."""
    is_shared: bool
    """True if a wildcard admitted callers then, so that Envoy cannot tell it from theirs."""
    is_general: bool
    """True if its service could call from any full member then, which Envoy cannot tell apart."""
    companions: frozenset[Route] = frozenset()
    """The allowed calls that could use its filter chain at the last review."""
    may_end: bool = False
    must_end: str = ""
    """The reason."""


@dataclass
class Site:
    name: str
    is_branch: bool
    is_relay: bool
    has_client: bool
    """True if its services run on a client machine, and not on its server."""
    absence: str = ""
    """It is "off", "cut" off, "removed", or present. A removed site keeps running."""
    policy: Policy = field(default_factory=Policy)
    """The primary's policy when the site was last present."""
    keys: Keys = field(default_factory=Keys)
    withdrawn: set[str] = field(default_factory=set)
    is_revoked: bool = False
    expelled: set[str] = field(default_factory=set)
    """The services that were withdrawn or revoked when the site was last present."""
    removed_tokens: set[str] = field(default_factory=set)
    """`People.removed` when the site was last present."""
    closed_tokens: set[str] = field(default_factory=set)
    """Likewise `People.closed`."""
    total_cutoffs: int = 0
    """Likewise `People.total_cutoffs`."""
    snapshots: list[tuple[Policy, Keys, int]] = field(default_factory=list)
    """Each has the number of its step."""
    missed: set[str] = field(default_factory=set)
    """The kinds of steps that were taken since it has left."""
    loss: Loss | None = None
    """It is set from a forced promotion until this former primary returns."""
    must_review: bool = False
    """True if the status must name conflicts of this site."""
    may_review: bool = False
    """True if it may, because the site may have had older rows than a primary that was promoted by force."""


class Calls:
    def __init__(self, sites: dict[str, Site]) -> None:
        self.sites = sites
        self.connections: dict[Route, Connection] = {}

    def routes(self) -> Iterator[Route]:
        """Yields the calls that the network can carry, except between two sidecars that get no changes."""
        sites = self.sites.values()
        for origin, target, (caller, called) in product(sites, sites, CALLS):
            is_local = origin is target and origin.absence != "off"
            is_carried = is_local or (origin.absence in ("", "removed") and not target.absence)
            if is_carried and not (caller in origin.expelled and called in target.expelled):
                yield Route(origin.name, caller, target.name, called)

    def passes(self, route: Route) -> bool:
        is_expelled = route.called in self.sites[route.target].expelled
        return self._allows(route) and not (is_expelled or self._has_expelled_caller(route))

    def note_opened(self, route: Route, step: int) -> None:
        is_shared = any(other.caller == ANY_OTHER for other in self._allowed_alike(route))
        self.connections[route] = Connection(
            step, is_shared, self._allows_namesake(route), self._allowed_alike(route)
        )

    def _has_expelled_caller(self, route: Route) -> bool:
        origin = self.sites[route.origin]
        is_removed = origin.absence == "removed" and route.origin != route.target
        return is_removed or route.caller in origin.expelled

    def _caller(self, route: Route) -> Caller:
        is_branch = self.sites[route.origin].is_branch
        return Caller(route.caller, route.origin, is_branch, route.origin == route.target)

    def _allows(self, route: Route) -> bool:
        return self.sites[route.target].policy.allows(self._caller(route), route.called)

    def _allows_namesake(self, route: Route) -> bool:
        """Returns True if the call is admitted as one of any full member, whatever its site."""
        namesake = Caller(route.caller, ANY_OTHER, is_branch=False, is_local=False)
        policy = self.sites[route.target].policy
        return not self._caller(route).is_confined and policy.allows(namesake, route.called)

    def _allowed_alike(self, route: Route) -> frozenset[Route]:
        """Returns the allowed calls from the sites that share the route's filter chains.

        Each branch has chains of its own in the other sites. All remaining callers share theirs.
        """
        alike = [route._replace(origin=name) for name in self.sites]
        unconfined = [other for other in alike if not self._caller(other).is_confined]
        group = [route] if self._caller(route).is_confined else unconfined
        calls = (other._replace(caller=name) for other in group for name in (*SERVICES, ANY_OTHER))
        return frozenset(filter(self._allows, calls))

    def review(self) -> None:
        """Notes which connections must or may have ended, now that the sites have changed."""
        for route, connection in list(self.connections.items()):
            if route.called in self.sites[route.target].expelled:
                del self.connections[route]  # That sidecar gets no more changes.
            else:
                self._review(route, connection)

    def _review(self, route: Route, connection: Connection) -> None:
        """Follows "Who has to connect again" in docs/how-to/take-access-away.md."""
        has_namesakes = self._allows_namesake(route)
        if self._has_expelled_caller(route):
            connection.must_end = "its caller was withdrawn, revoked or removed"
        elif not self._allows(route):
            connection.must_end = "its caller has lost its intention"
        has_lost_chain = connection.is_general and not has_namesakes
        companions = self._allowed_alike(route)
        has_lost_companion = any(
            connection.is_shared or other.caller == route.caller
            for other in connection.companions - companions
        )
        connection.companions = companions
        connection.may_end |= has_lost_chain or has_lost_companion or not self.passes(route)

    def disconnect(self, site: Site, request: Disconnect) -> None:
        """A request that a restore brings back may also close later connections."""
        for route, connection in self.connections.items():
            if route.target != site.name or request.destination not in (route.called, "*"):
                continue
            if self._caller(route).is_meant_by(request.source) and connection.opened < request.step:
                connection.must_end = f"step {request.step} has disconnected it"
            is_alike = request.source.endswith((route.caller, "*"))
            connection.may_end |= is_alike or connection.is_shared

    def allow_to_end(self, is_affected: Callable[[Route], bool]) -> None:
        for route in filter(is_affected, self.connections):
            self.connections[route].may_end = True

    def interrupt(self, site: Site) -> None:
        """Gives up the connections that cross the site's gateway, and all that it may relay."""
        self.connections = {
            route: connection
            for route, connection in self.connections.items()
            if route.origin == route.target
            or not (site.is_relay or site.name in (route.origin, route.target))
        }

    def stop(self, site: Site, services: tuple[str, ...]) -> None:
        """Gives up the connections of these sidecars."""
        stopped = {(site.name, service) for service in services}
        self.connections = {
            route: connection
            for route, connection in self.connections.items()
            if stopped.isdisjoint((route[:2], route[2:]))
        }
