"""Plans the writes that lead to the primary's config entries when no order of the plain changes is valid.

The state checks each write alone, as Consul's does. Two services that a failover links can therefore not
change their protocol one after the other. The plan replaces the linking entry by a stand-in without links,
makes the changes, and writes the entry again. It never deletes an entry that the primary has.
"""

from collections.abc import Iterable
from copy import replace
from typing import Any

from msgspec import structs

from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.content import content
from proconsul.domain.mesh.config_entries.keys import EntryKey, entry_key, key_of
from proconsul.domain.mesh.config_entries.service_defaults import protocol_of
from proconsul.state import config_graph
from proconsul.state.errors import StateError
from proconsul.state.tables import Tables

type EntriesByKey = dict[EntryKey, c.ConfigEntry]
type EntryOperation = tuple[str, c.ConfigEntry]


def plan(local: Iterable[c.ConfigEntry], remote: Iterable[c.ConfigEntry]) -> list[EntryOperation]:
    """Returns operations that bring `local` closer to `remote`, with few stand-ins. May return none.

    Afterwards each entry is either the primary's or unchanged, so no stand-in remains.
    """
    start, goal = ({key_of(row): content(row) for row in rows} for rows in (local, remote))
    replaced = {key for key in start | goal if key[0] in c.LINKING_KINDS}
    replaced |= _tcp_defaults(goal.values(), goal).keys()
    replaced |= _http_defaults(start).keys() | _http_defaults(goal).keys()
    best = _Trial(start, goal, replaced)
    while best.leftovers:
        replaced -= best.leftovers
        best = _Trial(start, goal, replaced)
    # Each stand-in disturbs traffic for a moment. Bisection finds those that are not needed.
    batches = [sorted(replaced)]
    while batches:
        batch = batches.pop()
        trial = _Trial(start, goal, replaced.difference(batch))
        if not trial.leftovers and trial.missed <= best.missed:
            best = trial
            replaced = replaced.difference(batch)
        elif half := len(batch) // 2:
            batches += [batch[half:], batch[:half]]
    return best.operations


class _Trial:
    """Simulates the transition on a copy of the entries, with stand-ins for the keys in `replaced`."""

    def __init__(self, start: EntriesByKey, goal: EntriesByKey, replaced: set[EntryKey]) -> None:
        self._start = start
        self._goal = goal
        self._replaced = replaced
        self._tables = Tables()
        self._entries = self._tables.config_entries
        self.operations: list[EntryOperation] = []
        for key, entry in start.items():
            config_graph.place_entry(self._tables, key, entry)
        self._approach(self._with_stand_ins(start))
        self._write_gateways(self._with_stand_ins(goal))
        self._approach(goal)
        self.missed = self._differing(goal)
        self.leftovers = self.missed & self._differing(start)

    def _with_stand_ins(self, entries: EntriesByKey) -> EntriesByKey:
        rows = entries | _http_defaults(entries)
        return entries | {key: self._stand_in(rows[key]) for key in self._replaced & set(rows)}

    def _stand_in(self, entry: c.ConfigEntry) -> c.ConfigEntry:
        match entry:
            case c.ServiceResolverConfigEntry():
                return replace(entry, failover=None, redirect=None)
            case c.ServiceSplitterConfigEntry():
                return replace(entry, splits=[c.ServiceSplit(weight=100.0)])
            case c.ServiceRouterConfigEntry():
                return replace(entry, routes=None)
            case c.IngressGatewayConfigEntry():
                return replace(entry, listeners=[*filter(self._is_stable, entry.listeners or ())])
            case _:
                return entry

    def _is_stable(self, listener: c.IngressListener) -> bool:
        """Returns True if the listener's services have its protocol during the whole transition."""
        return all(
            _protocol(name, self._start) == _protocol(name, self._goal) == listener.protocol
            and entry_key(c.SERVICE_DEFAULTS, name) not in self._replaced
            for name in {service.name for service in listener.services or ()} - {c.WILDCARD}
        )

    def _write_gateways(self, unlinked: EntriesByKey) -> None:
        """A TCP listener may keep a service that became HTTP, but can be written only while it is TCP."""
        gateways = {key: row for key, row in self._goal.items() if key[0] == c.INGRESS_GATEWAY}
        before = None
        while (missing := self._differing(gateways) & set(gateways)) != before:
            defaults = _tcp_defaults((gateways[key] for key in missing), self._goal)
            wanted = unlinked | {key: defaults[key] for key in self._replaced & set(defaults)}
            self._approach(wanted | {key: gateways[key] for key in set(gateways) - missing})
            self._approach(wanted | gateways)
            before = missing

    def _differing(self, wanted: EntriesByKey) -> set[EntryKey]:
        return {key for key in self._entries | wanted if self._entries.get(key) != wanted.get(key)}

    def _approach(self, wanted: EntriesByKey) -> None:
        """Makes every change towards `wanted` that the state accepts, and retries refused ones."""
        pending = sorted(self._differing(wanted))
        before = None
        while pending != before:
            before, pending = (
                pending,
                [key for key in pending if not self._try(key, wanted.get(key))],
            )

    def _try(self, key: EntryKey, entry: c.ConfigEntry | None) -> bool:
        named = entry or self._entries[key]
        try:
            config_graph.check(self._tables, named.kind, named.name, entry)
        except StateError:
            return False
        self.operations.append((c.UPSERT if entry else c.DELETE, named))
        config_graph.place_entry(self._tables, key, entry)
        return True


def _tcp_defaults(entries: Iterable[c.ConfigEntry], goal: EntriesByKey) -> EntriesByKey:
    """Returns stand-ins with the protocol TCP for the services of TCP listeners that have another one."""
    names = [
        service.name
        for entry in entries
        if isinstance(entry, c.IngressGatewayConfigEntry)
        for listener in entry.listeners or ()
        for service in listener.services or ()
        if listener.protocol == "tcp" != _protocol(service.name, goal)
    ]
    return _defaults(names, "tcp", goal)


def _http_defaults(entries: EntriesByKey) -> EntriesByKey:
    """A TCP service may be split among HTTP services. The splitter's stand-in needs it to be HTTP itself."""
    split = [entry.name for entry in entries.values() if entry.kind == c.SERVICE_SPLITTER]
    return _defaults([name for name in split if _protocol(name, entries) == "tcp"], "http", entries)


def _defaults(names: list[str], protocol: str, entries: EntriesByKey) -> EntriesByKey:
    blank = [c.ServiceConfigEntry(kind=c.SERVICE_DEFAULTS, name=name) for name in names]
    return {
        key_of(row): structs.replace(entries.get(key_of(row), row), protocol=protocol)
        for row in blank
    }


def _protocol(service: str, entries: EntriesByKey) -> str:
    defaults: Any = entries.get(entry_key(c.SERVICE_DEFAULTS, service))
    proxy: Any = entries.get(entry_key(c.PROXY_DEFAULTS, c.PROXY_CONFIG_GLOBAL))
    return protocol_of(defaults, proxy)
