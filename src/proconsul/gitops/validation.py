"""Runs the servers' own checks on a copy of the entries, so that a plan is known to be accepted."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

from typing_extensions import override

from proconsul.domain.catalog.bounds import excess_in_entry
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.forms import from_map, make
from proconsul.domain.requirements import unsupported_fields_in
from proconsul.gitops.changes import PlannedChange
from proconsul.mesh.config_entries import admission
from proconsul.mesh.config_entries.extensions import check_guarded_protocol
from proconsul.mesh.config_entries.intentions import check_fit
from proconsul.mesh.config_entries.transition import EntryKey, place_entry
from proconsul.server.reads import refuse
from proconsul.state import config_graph, export_graph, intention_graph
from proconsul.state.store import Store
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal
from proconsul.util.steps import run_to_completion


def own_problem(change: PlannedChange) -> Refusal | None:
    """Returns what is wrong with the entry that a change writes, regardless of other entries."""
    entry = from_map(change.body()).normalize()
    for path in unsupported_fields_in(entry):
        return Refusal(f"proconsul does not have the field {path}: remove it")
    return excess_in_entry(entry) or next(map(Refusal, entry.problems()), None)


class Misfit(NamedTuple):
    """Why servers would refuse a write."""

    reason: str
    keys: frozenset[EntryKey]
    """The entries that the check has looked up."""
    has_scanned: bool
    """True if it has also gone through all entries."""


class _WatchedEntries(dict[EntryKey, kinds.ConfigEntry]):
    """Notes which entries a check looks at."""

    keys_read: set[EntryKey]
    is_scanned: bool

    def forget_reads(self) -> None:
        self.keys_read = set()
        self.is_scanned = False

    @override
    def __getattribute__(self, name: str) -> Any:
        if name in ("keys", "values", "items"):
            self.is_scanned = True
        return super().__getattribute__(name)

    @override
    def __iter__(self) -> Iterator[EntryKey]:
        self.is_scanned = True
        return super().__iter__()

    @override
    def __contains__(self, key: Any) -> bool:
        self.keys_read.add(key)
        return super().__contains__(key)

    @override
    def __getitem__(self, key: EntryKey) -> kinds.ConfigEntry:
        self.keys_read.add(key)
        return super().__getitem__(key)

    @override
    def get(self, key: EntryKey, default: Any = None, /) -> Any:
        self.keys_read.add(key)
        return super().get(key, default)


class TrialState:
    """A state that has nothing but config entries."""

    def __init__(self, entries: Mapping[EntryKey, kinds.ConfigEntry]) -> None:
        self._store = Store()
        self._entries = self._store.tables.config_entries = _WatchedEntries()
        self._entries.forget_reads()
        for key, entry in entries.items():
            self.place(key, entry)

    def place(self, key: EntryKey, entry: kinds.ConfigEntry | None) -> None:
        """Writes or deletes an entry without checks."""
        place_entry(self._store.tables, key, entry)

    def misfit(self, key: EntryKey, entry: kinds.ConfigEntry | None) -> Misfit | None:
        """Returns why servers would refuse the write, or None. An `entry` of None is a deletion."""
        entries = self._entries
        for check in self._checks(entry or entries[key], entry):
            entries.forget_reads()
            try:
                check()
            except ProconsulError as error:
                return Misfit(str(error), frozenset(entries.keys_read), entries.is_scanned)
        return None

    def _checks(
        self, named: kinds.ConfigEntry, entry: kinds.ConfigEntry | None
    ) -> Iterator[Callable[[], None]]:
        store = self._store
        kind = named.KIND
        name = named.name
        yield lambda: check_fit(store, entry or make(kind, name))
        if entry:
            yield lambda: check_guarded_protocol(store, entry)
            yield lambda: admission.check_ingress_policy(store, entry)
            yield lambda: admission.check_among_others(store, entry)
        if isinstance(named, kinds.EdgeEntry):
            return
        yield lambda: run_to_completion(
            admission.check_chain_sizes(store, named, deleted=not entry)
        )
        yield lambda: config_graph.check(store.tables, kind, name, entry)
        for destination in self._destinations(named):
            yield partial(self._check_intentions, destination, named, entry)
        yield lambda: export_graph.check(store.tables, kind, name, entry)

    def _destinations(self, named: kinds.ConfigEntry) -> list[str]:
        """Returns the services whose protocol the entry may decide. Servers look at all of them."""
        if named.KIND == kinds.PROXY_DEFAULTS:
            return [entry.name for entry in self._store.tables.intention_entries()]
        if named.KIND in admission.OF_SERVICES:
            return self._store.config_entries.leading_to(named.name)
        return [named.name] if named.KIND == kinds.SERVICE_INTENTIONS else []

    def _check_intentions(
        self, destination: str, named: kinds.ConfigEntry, entry: kinds.ConfigEntry | None
    ) -> None:
        def lookup(kind: str, name: str) -> kinds.ConfigEntry | None:
            is_proposed = (kind, name) == (named.KIND, named.name)
            return entry if is_proposed else self._store.config_entries.find(kind, name)

        intentions = lookup(kinds.SERVICE_INTENTIONS, destination)
        if isinstance(intentions, kinds.ServiceIntentionsConfigEntry):
            refuse(intention_graph.misfit(intentions, lookup))
