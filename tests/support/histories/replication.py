"""Checks each commit of each server in a site against the states that primaries have had.

- A unit at a site is its view of one of these states, except for tokens that a later state has deleted.
- It never returns to an earlier state of the same primary, and such a token does not return either.
- `Federation.Arrival` counts a site only if it has the primary's state at the call, or a later one.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from unittest import mock

from proconsul.domain.base import bytes_of, decode
from proconsul.domain.federation.token_ledger import TokenLedger
from proconsul.domain.log.batch import BATCHED_TYPES
from proconsul.domain.log.guard import Guard
from proconsul.domain.log.messages import MessageType
from proconsul.server.fsm import RaftFsm
from proconsul.server.membership_record.local_copy import MembershipTracker
from tests.support.histories.ledger import Ledger
from tests.support.histories.unit_states import Rows, Unit, UnitState, differences
from tests.support.simulation.kernel import current
from tests.support.simulation.replicas import server_of
from tests.support.simulation.safety import require

_REWINDING = re.compile(r"\b(restore|lose_\w+|return_disk|empty|recover|clone|replace|remove) ")
_FORKING = re.compile(r"\b(return_disk|empty|recover|clone) ")
_COPYING = {*BATCHED_TYPES, MessageType.BATCH} - {MessageType.CONNECT_CA}


class _PrimaryState(NamedTuple):
    datacenter: str
    state: UnitState


@dataclass
class _Position:
    """Where a site is in the list of the primaries' states."""

    earliest: dict[str, int] = field(default_factory=dict)
    """By primary: the earliest state that the site can have reached."""
    deleted: dict[tuple[Any, ...], int] = field(default_factory=dict)
    """The tokens that it has deleted early, each with the first state that lacks it."""


class ReplicationChecks:
    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._primaries: dict[Unit, list[_PrimaryState]] = {unit: [] for unit in Unit}
        """In the order in which leaders first had them. A restore adds a state."""
        self._served: dict[tuple[Any, Unit], UnitState] = {}
        self._stored: dict[tuple[Any, Unit], UnitState] = {}
        self._positions: dict[tuple[Any, Unit], _Position] = defaultdict(_Position)
        """The keys of these three begin with a server's store."""
        self._results: dict[tuple[Any, ...], tuple[UnitState, _Position]] = {}
        """By log entry, for the followers and for a server that applies its log again."""
        self._committed: dict[tuple[str, Unit], list[UnitState]] = defaultdict(list)
        self._copying_entries: dict[str, set[int]] = defaultdict(set)
        self._may_rewind = False
        """True once a site may have lost what it has reported."""
        self._may_fork = False
        """True once a datacenter may have had two leaders with different logs."""
        self._violations: list[str] = []
        self.counts = Counter[str]()

    def note(self, step: str) -> None:
        self._may_rewind |= bool(_REWINDING.search(step))
        self._may_fork |= bool(_FORKING.search(step))

    def verify(self) -> None:
        require(not self._violations, "".join(self._violations[:1]))

    @contextmanager
    def observing(self) -> Iterator[None]:
        apply = RaftFsm.apply
        learn = MembershipTracker.learn

        def applied(
            fsm: Any, index: int, data: bytes, extensions: bytes = b"", term: int = 0
        ) -> Any:
            if (context := _context_of(fsm)) is None:
                return apply(fsm, index, data, extensions, term)
            store = fsm._fsm._written  # During a rebuild, it is not yet the one that readers see.
            self._sample(context)
            for unit in Unit:
                self._note_restore(context, store, unit)
            result = apply(fsm, index, data, extensions, term)
            self._sample(context)
            for unit in Unit:
                self._note_commit(context, store, unit, (index, term, hash(data)))
            if _type_of(data) in _COPYING:
                self._copying_entries[context.datacenter].add(index)
            return result

        def learned(tracker: Any, *arguments: Any, **options: Any) -> None:
            learn(tracker, *arguments, **options)
            self._sample(tracker._context)

        with (
            mock.patch.object(RaftFsm, "apply", applied),
            mock.patch.object(MembershipTracker, "learn", learned),
        ):
            yield

    # -- the primaries

    def _sample(self, context: Any) -> None:
        """Notes the state of a primary's leader. One that still applies its earlier log has none to serve."""
        if not (context.config.identity.is_primary and context._readiness.is_whole):
            return
        store = context.store
        ledger = context.membership.ledger
        for unit in Unit:
            last = self._served.get((store, unit))
            if not (last and last.ledger is ledger and last.is_in(store.tables)):
                self._served[store, unit] = state = UnitState(unit, store.tables, ledger)
                self._primaries[unit].append(_PrimaryState(context.datacenter, state))

    def _contexts(self) -> Iterator[Any]:
        for machine in self._ledger.machines:
            with suppress(KeyError, AttributeError):  # It is no server, or does not run yet.
                if context := server_of(machine).context:
                    yield context

    # -- the sites

    def _note_restore(self, context: Any, store: Any, unit: Unit) -> None:
        """A snapshot has a state that was checked when it was committed."""
        last = self._stored.get((store, unit))
        if not (last and last.is_in(store.tables)):
            self._stored[store, unit] = UnitState(unit, store.tables, context.membership.ledger)
            self._committed[context.datacenter, unit].append(self._stored[store, unit])
            self._positions[store, unit] = _Position()

    def _note_commit(self, context: Any, store: Any, unit: Unit, entry: tuple[int, ...]) -> None:
        before = self._stored[store, unit]
        if before.is_in(store.tables):
            return
        site = context.datacenter
        known = self._results.get((site, unit, *entry))
        if known and known[0].is_in(store.tables):
            self._stored[store, unit], self._positions[store, unit] = known
            return
        self._stored[store, unit] = state = UnitState(unit, store.tables, context.membership.ledger)
        self._committed[site, unit].append(state)
        if context.config.identity.is_primary:
            self._positions[store, unit] = _Position()
        elif state.replicated(site) != before.replicated(site):
            for other in self._contexts():
                self._sample(other)
            position = _Position() if self._may_fork else self._positions[store, unit]
            self._positions[store, unit] = self._advance(site, state, position, entry[0])
        self._results[site, unit, *entry] = state, self._positions[store, unit]

    def _advance(self, site: str, state: UnitState, position: _Position, index: int) -> _Position:
        rows = state.replicated(site)
        primaries = self._primaries[state.unit]
        # A token that has only left a branch's view, and has entered it again, was not deleted.
        returned = [
            number
            for key, number in position.deleted.items()
            if key in rows and not any(key in row.state.view(site) for row in primaries[number:])
        ]
        start = min(position.earliest.get(row.datacenter, 0) for row in primaries)
        matches = dict(self._matches(site, state, start))
        reached: dict[str, int] = {}
        for number in matches:
            datacenter = primaries[number].datacenter
            limits = [n for n in returned if primaries[n].datacenter == datacenter]
            if number >= max([position.earliest.get(datacenter, 0), *limits]):
                reached.setdefault(datacenter, number)
        self.counts["site states"] += 1
        if not reached:
            self._violations.append(
                f"at {self._ledger.federation.now:.3f}, entry {index} gives {current().host}"
                f" {state.unit} {self._explain(site, state)}"
            )
            return _Position()
        deleted = matches[max(reached.values())]
        self.counts["early deletions"] += len(deleted.keys() - position.deleted.keys())
        return _Position(position.earliest | reached, deleted)

    def _matches(
        self, site: str, state: UnitState, start: int = 0
    ) -> Iterator[tuple[int, dict[tuple[Any, ...], int]]]:
        """Yields the number of each state of which the site has its view, with the early deletions."""
        rows = state.replicated(site)
        primaries = self._primaries[state.unit]
        for number in range(start, len(primaries)):
            view = primaries[number].state.view(site)
            if not rows.items() <= view.items():
                continue
            missing = _missing(view, rows, state.ledger)
            if any(key[0] != "token" for key in missing):
                continue
            later = range(number + 1, len(primaries))
            deleted = {
                key: next((n for n in later if key not in primaries[n].state.view(site)), 0)
                for key in missing
            }
            if all(deleted.values()):
                yield number, deleted

    def _explain(self, site: str, state: UnitState) -> str:
        if any(self._matches(site, state)):
            return "of an earlier state than it has had"
        rows = state.replicated(site)
        found = (differences(rows, row.state.view(site)) for row in self._primaries[state.unit])
        nearest = min(found, key=len, default=[])
        return "that no primary has had. The nearest state differs in\n" + "\n".join(nearest[:5])

    # -- arrival and convergence

    def mark(self, context: Any, unit: Unit) -> dict[str, int]:
        """Returns the number of the present state of this primary and of each site, for `has_arrived`."""
        self._sample(context)
        sites = {name: len(self._committed[name, unit]) - 1 for name in self._ledger.datacenters}
        served = self._served[context.store, unit]
        numbers = (n for n, row in enumerate(self._primaries[unit]) if row.state is served)
        return sites | {"": next(numbers)}

    def has_arrived(self, site: str, unit: Unit, mark: dict[str, int]) -> None:
        """Notes a violation unless the site has had the marked state, or a later one, since the mark."""
        for context in self._contexts():
            self._sample(context)
        states = self._committed[site, unit][0 if self._may_rewind else max(mark[site], 0) :]
        self.counts["arrivals"] += 1
        if not any(next(self._matches(site, state, mark[""]), None) for state in reversed(states)):
            now = self._ledger.federation.now
            self._violations.append(f"at {now:.3f}, {site} lacks {unit} that count as arrived")

    def copies_agree(self) -> None:
        """Each server has its view of the primary's present state."""
        federation = self._ledger.federation
        primary = server_of(federation.leader(federation.primary)).context
        for unit in Unit:
            original = UnitState(unit, primary.store.tables, primary.membership.ledger)
            for context in self._contexts():
                site = context.datacenter
                ledger = context.membership.ledger
                rows = UnitState(unit, context.store.tables, ledger).replicated(site)
                found = differences(rows, original.view(site))
                assert not found, f"a server of {site} has other {unit}: {found[0]}"

    def copies_rest(self) -> None:
        """A new policy and a new entry cost each site's log two commands."""
        federation = self._ledger.federation
        federation.until(lambda: self.copies_agree() is None, 30)
        self._copying_entries.clear()
        federation.server().put("/v1/acl/policy", {"Name": "unrelated"})
        federation.server().put("/v1/config", {"Kind": "service-defaults", "Name": "unrelated"})
        federation.sleep(15)
        self.copies_agree()
        counts = {site: len(self._copying_entries[site]) for site in self._ledger.datacenters}
        require(set(counts.values()) == {2}, f"two changes have cost these commands: {counts}")


def _missing(view: Rows, rows: Rows, ledger: TokenLedger) -> list[tuple[Any, ...]]:
    """A site deletes a revoked token by itself, and makes those of its machines local when it is confined."""
    return [
        key
        for key in view.keys() - rows.keys()
        if key[0] != "token"
        or not (ledger.is_revoked(view[key]) or ledger.is_issued_here(view[key]))
    ]


def _context_of(fsm: RaftFsm) -> Any:
    """Returns None for a state that a command or a recovery builds outside a running server."""
    with suppress(AttributeError):
        context = current().program._agent.core.server.context
        return context if context.store is fsm.store else None
    return None


def _type_of(data: bytes) -> int:
    if data[:1] == bytes([MessageType.GUARD]):
        data = bytes_of(decode(data[1:], Guard).command)
    return data[0] if data else -1
