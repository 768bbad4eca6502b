"""Predicts the effects of a loss by following every route twice: now, and without the lost parts.

This is a pure function of the collected facts. It uses the compiler and the rules that configure proxies.

The catalog does not show all callers: `connect dial`, `connect proxy`, DNS and peers register no upstream. So
the verdict never rests on the absence of a known call:

    after the loss                                              verdict
    a service or a known call has nowhere to go                 outage
    a remaining datacenter has no quorum, or no route to one    outage
    a datacenter has no gateway, but no known route needs one   unknown
    the facts about a datacenter are missing                    unknown

It assumes that the caller's agent is proconsul, and that networks are routed where the gateway mode is
`none`. `NearestN` follows the present coordinates. A failover that intentions deny counts as `nowhere`.
"""

from copy import replace
from itertools import permutations

from msgspec import UNSET, UnsetType

from proconsul.diagnostics.calls.routes import CallRoute, Routes, Wanted, dns_route, source_of
from proconsul.diagnostics.calls.site_facts import DatacenterFacts, InstanceList, Inventory
from proconsul.diagnostics.calls.situation import Loss, Place, Situation, gateway_names
from proconsul.diagnostics.inventory.consequences import Quorum, changed_quorum, consequences
from proconsul.diagnostics.inventory.links import ChangedLink, changed_links
from proconsul.diagnostics.inventory.rows import is_absence
from proconsul.domain.base import GoStruct
from proconsul.domain.catalog import types as catalog
from proconsul.domain.diagnosis.causes import losses, requests
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.errors import DomainError
from proconsul.domain.mesh.call.access import CallAccess
from proconsul.domain.mesh.config_entries.kinds import SERVICE_RESOLVER
from proconsul.domain.mesh.discovery_chain.nearest import dns_failover
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.util.gocase import go_lower

OUTCOMES = NOWHERE, UNKNOWN, FAILS_OVER, REDUCED = "nowhere", "unknown", "fails-over", "reduced"
NAMES_SHOWN_MAX = 20


class UnknownPartError(DomainError):
    """The loss names something that does not exist."""


class ChangedRoute(GoStruct, frozen=True):
    """Calls from `datacenter` that arrive elsewhere, at fewer instances, or not at all."""

    datacenter: str
    destination: str
    via: str
    callers: tuple[str, ...]
    outcome: str
    before: Place
    after: Place | None
    depends_on_request: bool = False
    """True if the intentions at `after` allow only some requests of these callers."""


class ChangedService(GoStruct, frozen=True):
    """A service that loses healthy instances in `datacenter`."""

    name: str
    datacenter: str
    outcome: str
    before: int
    after: int
    fails_over_to: list[Place]
    remains_in: list[str]


class Prediction(GoStruct, frozen=True):
    verdict: str
    quorums: list[Quorum]
    consequences: list[FindingRow]
    services: list[ChangedService]
    routes: list[ChangedRoute]
    gaps: list[FindingRow]
    links: list[ChangedLink] | UnsetType = UNSET


def what_if(inventory: Inventory, loss: Loss) -> Prediction:
    """Returns the effects of the loss. Raises `UnknownPartError`."""
    _check_names(inventory, loss)
    comparison = _Comparison(inventory, loss)
    now = comparison.now
    then = comparison.then
    routes = comparison.changed_routes()
    services = comparison.changed_services(routes)
    quorums = [
        found for facts in inventory.reachable if (found := changed_quorum(facts, now, then))
    ]
    links = list(changed_links(inventory, now, then))
    effects = consequences(inventory, now, then, links)
    gaps = [*inventory.gaps, *_unasked(inventory), *comparison.routes.gaps]
    worst = {rows[0].outcome for rows in (routes, services) if rows}
    remaining = inventory.datacenters.keys() - loss.datacenters
    loses_quorum = any(quorum.lost and quorum.datacenter in remaining for quorum in quorums)
    is_cut = any(link.after is None for link in links)
    loses_gateways = any(row.cause == losses.GATEWAYS_LOST.code for row in effects)
    has_gaps = any(not is_absence(gap) or gap.datacenter in loss.places for gap in gaps)
    if NOWHERE in worst or loses_quorum or is_cut or not remaining:
        verdict = "outage"
    elif UNKNOWN in worst or loses_gateways or has_gaps:
        verdict = UNKNOWN
    else:
        verdict = "degraded" if worst or quorums or effects else "unaffected"
    return Prediction(verdict, quorums, effects, services, routes, gaps, links or UNSET)


def _unasked(inventory: Inventory) -> list[FindingRow]:
    """Returns a gap for each datacenter that was not even asked, because ours is a branch."""
    explained = {gap.datacenter for gap in inventory.gaps}
    return [
        FindingRow.of(requests.NOT_ASKED.found(datacenter=name))
        for name, facts in inventory.datacenters.items()
        if facts is None and name not in explained
    ]


def _check_names(inventory: Inventory, loss: Loss) -> None:
    servers = {
        f"{facts.name}/{server.node}" for facts in inventory.reachable for server in facts.servers
    }
    gateways = {
        name
        for facts in inventory.reachable
        for kind in catalog.GATEWAY_KINDS
        for row in facts.kinds.get(kind, ())
        for name in gateway_names(facts.name, row)
    }
    machines = servers | {
        f"{facts.name}/{row.node.node}"
        for facts in inventory.reachable
        for rows in facts.kinds.values()
        for row in rows
    }
    silent = tuple(f"{name}/" for name, facts in inventory.datacenters.items() if facts is None)
    for noun, named, known in (
        ("datacenter", loss.datacenters, set(inventory.datacenters)),
        ("server", loss.servers, servers),
        ("machine", loss.machines, machines),
        ("gateway", loss.gateways, gateways),
        ("link", loss.links, set(map("/".join, permutations(inventory.datacenters, 2)))),
    ):
        for name in sorted(named - known):
            if not name.startswith(silent):
                choice = ", ".join(sorted(known)[:NAMES_SHOWN_MAX]) or "none"
                raise UnknownPartError(f'the {noun} "{name}" is unknown; the token sees {choice}')


def _outcome(before: Place, after: Place | None) -> str:
    if after is None:
        return NOWHERE
    if after.healthy is None:
        return UNKNOWN
    return REDUCED if replace(before, healthy=after.healthy) == after else FAILS_OVER


class _Comparison:
    """Compares the inventory now with the inventory after the loss. The worst outcomes come first."""

    def __init__(self, inventory: Inventory, loss: Loss) -> None:
        self._inventory = inventory
        self._loss = loss
        self._remaining = [
            facts for facts in inventory.reachable if facts.name not in loss.datacenters
        ]
        self.now = Situation(inventory, Loss())
        self.then = Situation(inventory, loss)
        self.routes = Routes(inventory)

    def changed_routes(self) -> list[ChangedRoute]:
        names = {
            go_lower(row.service.service)
            for datacenter in self._inventory.reachable
            for row in datacenter.kinds.get(catalog.TYPICAL, ())
        } - {catalog.CONSUL_SERVICE}
        changed: dict[ChangedRoute, None] = {}
        for origin in self._remaining:
            routes = self.routes.of_proxies(origin)
            routes += self.routes.of_queries(origin, names)
            routes += [dns_route(origin, name) for name in names if origin.ranking]
            for route in routes:
                for path in route.paths:
                    before = self.now.arrival(route, path)
                    after = self.then.arrival(route, path)
                    if before is not None and before != after:
                        changed |= dict.fromkeys(self._affected(route, before, after))
        return sorted(
            changed,
            key=lambda row: (OUTCOMES.index(row.outcome), row.destination, row.datacenter),
        )

    def _affected(self, route: CallRoute, before: Place, after: Place | None) -> list[ChangedRoute]:
        """Groups the callers by where they arrive. Those that are lost or already denied are left out."""

        def access(situation: Situation, place: Place | None, source: str) -> CallAccess | None:
            admission = place and situation.admission(source, route.origin, place)
            return admission.access if admission else None

        groups: dict[tuple[Place | None, bool], set[str]] = (
            {} if route.callers else {(after, False): set()}
        )
        remaining = (row for row in route.callers if not self._loss.takes(route.origin, row))
        for source in dict.fromkeys(map(source_of, remaining)):
            if access(self.now, before, source) is not CallAccess.DENIED:
                later = access(self.then, after, source)
                arrival = None if later is CallAccess.DENIED else after
                groups.setdefault((arrival, later is CallAccess.DEPENDS), set()).add(source)
        name = route.wanted.label
        return [
            ChangedRoute(
                route.origin,
                name,
                route.via,
                (*sorted(callers),),
                _outcome(before, place),
                before,
                place,
                depends,
            )
            for (place, depends), callers in groups.items()
        ]

    def changed_services(self, routes: list[ChangedRoute]) -> list[ChangedService]:
        failovers: dict[tuple[str, str], list[Place]] = {}
        for route in routes:
            if route.after is not None:
                key = route.before.datacenter, go_lower(route.before.service)
                failovers.setdefault(key, []).append(route.after)
        changed = []
        for home in self._inventory.reachable:
            for name, rows in home.services.items():
                is_proxy = rows[0].service.kind in {catalog.CONNECT_PROXY, catalog.MESH_GATEWAY}
                if not is_proxy and name != catalog.CONSUL_SERVICE:
                    changed += self._service(home, rows, failovers.get((home.name, name), []))
        return sorted(changed, key=lambda row: (OUTCOMES.index(row.outcome), row.name))

    def _service(
        self, home: DatacenterFacts, rows: InstanceList, failovers: list[Place]
    ) -> list[ChangedService]:
        """Returns one row if the service loses instances. `failovers` are those of the routes to it."""
        name = rows[0].service.service
        before = self.now.count_healthy(home, name)
        after = self.then.count_healthy(home, name)
        if before == after:
            return []
        remains_in = [
            other.name
            for other in self._remaining
            if self.then.count_healthy(other, name)
            and not other.separates(name, home.name, other.name)
        ]
        if after:
            return [ChangedService(name, home.name, REDUCED, before, after, [], remains_in)]
        places = [*dict.fromkeys(failovers + self._configured_failovers(home, name))]
        outcome = UNKNOWN if places else NOWHERE
        if any(place.healthy for place in places):
            outcome = FAILS_OVER
        return [ChangedService(name, home.name, outcome, before, 0, places, remains_in)]

    def _configured_failovers(self, home: DatacenterFacts, name: str) -> list[Place]:
        """Returns where the service's entries lead, whether or not a remaining service calls it."""
        if home.entry(SERVICE_RESOLVER, name) is None:
            if home.name not in self._loss.datacenters:
                return []  # the route of its DNS name has been followed
            others = dns_failover(
                name, ChainEntries.of(home.entry, home.roles), home.ranking, home.name
            )
            counts = {other.name: self.then.count_healthy(other, name) for other in self._remaining}
            healthy = [other.datacenter for other in others if counts.get(other.datacenter)]
            return [Place(name, "", nearest, counts[nearest]) for nearest in healthy[:1]]
        route = self.routes.follow(home, Wanted(name, home.name), [])
        places = []
        for path in route.paths:
            place = self.then.arrival(route, path)
            if place is not None and go_lower(path[0].service) == go_lower(name):
                places.append(place)
        return places
