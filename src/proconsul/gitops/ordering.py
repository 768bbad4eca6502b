"""Finds an order of changes that servers accept, and that keeps the access rules in force.

No call passes that both the old and the new entries deny. If possible, no call fails that both allow.
The search is depth-first, with conflict-directed backjumping (Prosser, 1993): an obstacle names the entries
that cause it, and only their order is varied.
Unlike replication, it writes no stand-ins, because an interruption would leave them in place.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.http_route import HTTPMatch
from proconsul.domain.mesh.edge.binding import gateways_of
from proconsul.domain.mesh.edge.paths import normalize_path
from proconsul.gitops.flows import CallFlow, MeshTransition
from proconsul.gitops.validation import Misfit, TrialState
from proconsul.mesh.config_entries.transition import EntryKey

DEAD_ENDS_MAX = 300
"""The search gives up after this many, since their number can grow exponentially."""
_DEAD_ENDS_FOR_OUTAGES_MAX = 8


class NoSafeOrderError(Exception):
    """`reasons` says for each remaining change why it cannot be the next one."""

    def __init__(self, reasons: dict[EntryKey, str]) -> None:
        self.reasons = reasons


class SafeOrder(NamedTuple):
    """The keys of the changed entries, in the order of their writes."""

    keys: list[EntryKey]
    dependencies: dict[EntryKey, set[EntryKey]]
    """For each change, the other entries on which its safety depends."""
    outages: list[str]
    """Describes the calls that fail between two of the writes."""


class _Obstacle(NamedTuple):
    reason: str
    keys: frozenset[EntryKey]
    """It stands while none of these entries changes."""
    outage: CallFlow | None = None


@dataclass
class _Position:
    """The search for the next change after some others."""

    obstacles: dict[EntryKey, _Obstacle | None] = field(default_factory=dict)
    """The changes that were tried. Those with None were possible, but led to a dead end."""
    involved: set[EntryKey] = field(default_factory=set)
    """If none of these changes can be next, others cannot help."""


def find_order(transition: MeshTransition, preferred: Sequence[EntryKey]) -> SafeOrder:
    """Orders the changed keys, as near to `preferred` as it can. Raises `NoSafeOrderError`."""
    flows = defaultdict(list)
    for flow in transition.flows():
        for key in flow.changed:
            flows[key].append(flow)
    interruptible: set[CallFlow] = set()
    while True:
        search = _Search(transition, preferred, flows, interruptible)
        if search.run():
            break
        if not search.outages:
            raise NoSafeOrderError(search.reasons)
        interruptible |= search.outages
    order = list(search.done)
    outages = {
        flow.outage(set(order[: at + 1]))
        for at, key in enumerate(order)
        for flow in interruptible.intersection(flows[key])
    }
    dependencies = {
        key: {each for flow in flows[key] for each in flow.keys} - {key} for key in order
    }
    return SafeOrder(order, dependencies, sorted(filter(None, outages)))


class _Search:
    def __init__(
        self,
        transition: MeshTransition,
        preferred: Sequence[EntryKey],
        flows: dict[EntryKey, list[CallFlow]],
        interruptible: set[CallFlow],
    ) -> None:
        self._transition = transition
        self._preferred = preferred
        self._flows = flows
        self._interruptible = interruptible
        self._state = TrialState(transition.old)
        self._dead_ends: list[tuple[frozenset[EntryKey], frozenset[EntryKey]]] = []
        """Each has the involved changes, and those of them that were made."""
        self.done: dict[EntryKey, None] = {}
        self.outages: set[CallFlow] = set()
        """The flows whose failing calls have led to a dead end."""
        self.reasons: dict[EntryKey, str] = {}

    def run(self) -> bool:
        """Returns True if `done` has all changes."""
        path = [_Position()]
        while len(self.done) < len(self._preferred):
            here = path[-1]
            key = next(self._untried(here), None)
            if key is None:
                if not self._jump_back(path):
                    return False
            elif obstacle := self._obstacle(key):
                here.obstacles[key] = obstacle
                here.involved |= obstacle.keys & self._transition.changed | {key}
            else:
                here.obstacles[key] = None
                self.done[key] = None
                self._state.place(key, self._transition.new.get(key))
                path.append(_Position())
        return True

    def _untried(self, here: _Position) -> Iterator[EntryKey]:
        pending = (key for key in self._preferred if key not in self.done)
        if not here.involved:
            return pending
        return (key for key in pending if key in here.involved and key not in here.obstacles)

    def _jump_back(self, path: list[_Position]) -> bool:
        """Undoes changes up to the last one that is involved in a dead end. Returns False if none is."""
        here = path[-1]
        involved = frozenset(here.involved)
        self._dead_ends.append((involved, involved.intersection(self.done)))
        obstacles = {key: row for key, row in here.obstacles.items() if row and row.reason}
        self.outages.update(row.outage for row in obstacles.values() if row.outage)
        if len(obstacles) == len(here.obstacles):
            self.reasons = {key: row.reason for key, row in obstacles.items()}
        limit = _DEAD_ENDS_FOR_OUTAGES_MAX if self.outages else DEAD_ENDS_MAX
        while self.done and len(self._dead_ends) < limit:
            path.pop()
            key, _ = self.done.popitem()
            self._state.place(key, self._transition.old.get(key))
            if key in involved:
                path[-1].involved |= involved
                return True
        return False

    def _obstacle(self, key: EntryKey) -> _Obstacle | None:
        transition = self._transition
        after = {*self.done, key}
        for involved, made in self._dead_ends:
            if key in made and involved & after == made:
                return _Obstacle("", involved)
        if misfit := self._state.misfit(key, transition.new.get(key)):
            return _Obstacle(f"would be refused: {misfit.reason}", self._causes(key, misfit))
        for rival in self._older_rivals(key):
            reason = f"would outrank the http-route {rival[1]}, which has an equal match"
            return _Obstacle(reason, frozenset({rival}))
        for flow in self._flows[key]:
            if calls := flow.leak(after, key):
                return _Obstacle(f"would allow calls {calls}", flow.changed)
        for flow in self._flows[key]:
            if flow not in self._interruptible and (calls := flow.outage(after)):
                return _Obstacle(f"would interrupt calls {calls}", flow.changed, flow)
        return None

    def _causes(self, key: EntryKey, misfit: Misfit) -> frozenset[EntryKey]:
        """If a check has scanned the entries, this tries which changes make a difference to it."""
        if not misfit.has_scanned:
            return misfit.keys
        old = self._transition.old
        new = self._transition.new
        changed = self._transition.changed
        causes = set()
        for other in changed - {key}:
            present, opposite = (new, old) if other in self.done else (old, new)
            self._state.place(other, opposite.get(other))
            found = self._state.misfit(key, new.get(key))
            self._state.place(other, present.get(other))
            if found is None or found.reason != misfit.reason:
                causes.add(other)
        return frozenset(causes or changed)

    def _older_rivals(self, key: EntryKey) -> Iterator[EntryKey]:
        """Of routes with equal matches, the oldest wins. New ones get their ages in the order of names."""
        old = self._transition.old
        new = self._transition.new
        route = new.get(key)
        if key in old or not isinstance(route, kinds.HTTPRouteConfigEntry):
            return
        for other in sorted({each for flow in self._flows[key] for each in flow.changed}):
            rival = new.get(other)
            is_older = other < key and other not in old and other not in self.done
            if is_older and isinstance(rival, kinds.HTTPRouteConfigEntry) and _tie(route, rival):
                yield other


def _tie(*routes: kinds.HTTPRouteConfigEntry) -> bool:
    """Returns True if only their ages may decide which of two routes takes a request."""
    first, second = (
        {
            (host.lower(), (gateway, "" if path.match == "regex" else path.value, len(path.value)))
            for gateway in gateways_of(route)
            for host in route.hostnames or [""]
            for rule in route.rules or ()
            for path in [normalize_path(row.path) for row in rule.matches or [HTTPMatch()]]
        }
        for route in routes
    )
    return any(
        match == other_match and (host == other_host or "" in (host, other_host))
        for host, match in first
        for other_host, other_match in second
    )
