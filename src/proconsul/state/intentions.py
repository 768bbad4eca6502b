"""The table of intentions (`agent/consul/state/intention.go`), and reads of both forms.

See docs/design/envoy.md.
"""

from collections.abc import Callable, Hashable, Iterable
from itertools import chain
from typing import NamedTuple, cast

from msgspec.structs import replace

from proconsul.domain.codec.decoding import decode_large
from proconsul.domain.codec.unknown_fields import Unknown, decode_whole
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.kinds import (
    DELETE,
    SERVICE_INTENTIONS,
    UPSERT,
    ServiceIntentionsConfigEntry,
)
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import (
    has_sites_of,
    intention_of,
    intentions_of,
    merged,
)
from proconsul.domain.mesh.intentions.mutation import mutated
from proconsul.domain.mesh.intentions.types import Intention, Ranked
from proconsul.domain.mesh.requests import IntentionMatchEntry, IntentionQueryExact
from proconsul.state import config_entries, intention_index, intention_migration
from proconsul.state.errors import StateError
from proconsul.state.intention_converter import SourceConverter
from proconsul.state.keys import require_uuid, uuid_key
from proconsul.state.table import INTENTIONS, METADATA
from proconsul.state.tables import (
    CONFIG_ENTRIES,
    INTENTION_ENTRIES,
    INTENTIONS_FROM,
    INTENTIONS_TO,
    Tables,
)
from proconsul.state.transaction import Transaction
from proconsul.state.watch import QueryResult, Watch, WatchRegistry
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps

_INDEXES = (INTENTIONS.index, INTENTION_ENTRIES)
_INTENTIONS_PER_STEP = 16


def apply(tx: Transaction, body: bytes) -> None:
    """Applies a command for intentions. Raises `StateError` if it is for the other form."""
    request = decode_large(body, ixn.IntentionRequest)
    if request.mutation or request.op == ixn.DELETE_ALL:
        intention_migration.catch_up(tx)
    if request.op == ixn.DELETE_ALL and not request.mutation:
        intention_migration.finish(tx)
    elif bool(request.mutation) != tx.t.intentions_migrated:
        raise StateError("the intentions were being migrated to config entries: try again")
    elif request.mutation:
        _mutate(tx, request.op, request.mutation)
    else:
        change_row(tx, body)


def _mutate(tx: Transaction, op: str, mutation: ixn.IntentionMutation) -> None:
    if op not in (ixn.CREATE, ixn.UPDATE, ixn.UPSERT, ixn.DELETE):
        raise StateError(f"Invalid Intention mutation operation '{op}'")
    name = mutation.destination.name
    if mutation.id and op in (ixn.UPDATE, ixn.DELETE):
        owners = (
            entry.name
            for entry in tx.t.intention_entries()
            if any(source.legacy_id == mutation.id for source in entry.sources or ())
        )
        name = next(owners, "")
    key = entry_key(SERVICE_INTENTIONS, name)
    stored = cast("ServiceIntentionsConfigEntry | None", tx.t.config_entries.get(key))
    try:
        entry = mutated(stored or ServiceIntentionsConfigEntry(name=name), op, mutation)
    except ixn.InvalidIntentionError as error:
        raise StateError(str(error)) from error
    if entry is not None:
        # This drops Consul's `Hash`. With the old one, its secondaries would skip the change.
        op = UPSERT if entry.sources else DELETE
        request = ConfigEntryRequest(op, "", entry, protects_exports=True)
        config_entries.apply(tx, request.to_wire())


def change_row(tx: Transaction, body: bytes) -> None:
    """Creates, updates or deletes a row. `body` is a command, or an operation of a transaction."""
    request, unknown = decode_whole(body, ixn.IntentionRequest)
    intention = request.intention or Intention()
    match request.op:
        case ixn.CREATE | ixn.UPDATE:
            _set(tx, intention, unknown.get(b"Intention"))
        case ixn.DELETE:
            INTENTIONS.delete(tx, require_uuid(intention.id, "intention"))
        case other:
            raise StateError(f"Invalid Intention operation '{other}'")


def _set(tx: Transaction, intention: Intention, unknown: Unknown | None) -> None:
    if not intention.id:
        raise StateError("Missing Intention ID")
    existing = INTENTIONS.rows(tx.t).get(require_uuid(intention.id, "intention"))
    if existing is not None:
        intention = replace(intention, raw_created_at=existing.raw_created_at)
    other = INTENTIONS.named(tx.t, INTENTIONS.name(intention))
    if other is not None and other.id != intention.id:
        raise StateError(f"duplicate intention found: {other.summary}")
    intention = replace(intention, precedence=ixn.precedence(intention), meta=intention.meta or {})
    INTENTIONS.put(tx, intention, unknown)


class Stored(NamedTuple):
    """Both forms of intentions. `rows` includes those that an entry hides."""

    rows: list[Intention]
    entries: list[ServiceIntentionsConfigEntry]

    def intentions(self) -> list[Intention]:
        """Returns the intentions that apply, in no particular order."""
        return merged(self.rows, [row for entry in self.entries for row in intentions_of(entry)])

    def differences(self, later: Stored) -> tuple[list[Intention], list[Intention]]:
        """Returns the intentions of one destination now and `later`, in the order in which they decide.

        It may leave out those that are in both, since converting a source is slow.
        """
        first = self
        if self.entries and later.entries and not (self.rows or later.rows):
            old, new = intention_index.without_common_sources(self.entries[0], later.entries[0])
            first = Stored([], [old])
            later = Stored([], [new])
        return sorted(first.intentions(), key=ixn.rank), sorted(later.intentions(), key=ixn.rank)


class IntentionQueries:
    """Reads of intentions. They include those for other called sites, which `GroupNames` can resolve."""

    __slots__ = (
        "_converter",
        "_empty",
        "_ranked",
        "_ranked_parts",
        "_ranked_version",
        "_tables",
        "_watches",
    )

    def __init__(self, tables: Callable[[], Tables], watches: WatchRegistry) -> None:
        self._tables = tables
        self._watches = watches
        self._converter = SourceConverter()
        self._empty = Ranked()
        self._ranked = self._empty
        self._ranked_parts: set[Ranked] = set()
        """The results of `to` of which `_ranked` consists. A change of a destination replaces its object."""
        self._ranked_version = (-1, 0)

    @property
    def is_migrated(self) -> bool:
        """True if this datacenter has only entries, and can no longer have rows."""
        return self._tables().intentions_migrated

    def all(self) -> Steps[QueryResult[Ranked]]:
        """Returns all intentions in the order in which they decide. Only changed ones are sorted."""
        if self._ranked_version != self._version():
            yield from self._prepare(self.destinations())
        if self._ranked_version != self._version():
            # The order of the parts does not matter, since rows of equal rank have the same destination.
            parts = set(map(self.to, self.destinations()))
            self._ranked = self._ranked.updated(
                (row for part in self._ranked_parts - parts for row in part.all),
                [row for part in parts - self._ranked_parts for row in part.all],
                is_migrated=self.is_migrated,
            )
            self._ranked_parts = parts
            self._ranked_version = self._version()
        return self._result(self._ranked)

    def matching(
        self, side: str, entry: IntentionMatchEntry, *, only_verdicts: bool = False
    ) -> Steps[QueryResult[list[Intention]]]:
        """Returns the intentions that match a source or a destination, in the order in which they decide.

        The result is that of the last step. With `only_verdicts`, the watch of a source ignores the other
        sources of its entries, although they change the modify index of its intentions.
        """
        names = (go_lower(entry.name), ixn.WILDCARD)
        is_source = side == ixn.MATCH_SOURCE

        def destinations() -> Iterable[str]:
            if not is_source:
                return dict.fromkeys(names)
            by_source = self._tables().intention_sources
            return dict.fromkeys([to for name in names for to, _ in by_source.get(name, ())])

        yield from self._prepare(destinations())
        called = destinations()
        parts = [rows for name in called if (rows := self.to(name).matching(side, entry))]
        rows = parts[0] if len(parts) == 1 else sorted(chain.from_iterable(parts), key=ixn.rank)
        keys = [(INTENTIONS_FROM, name) for name in names if is_source]
        if not (is_source and only_verdicts):
            keys += [(INTENTIONS_TO, name) for name in called]
        return self._result(rows, (*keys, (METADATA.index, ixn.FORMAT_KEY)))

    def to(self, destination: str) -> Ranked:
        """Returns the intentions for all spellings of a name in lower case, without those for `*`."""
        t = self._tables()
        key = (destination, t.intentions_migrated)
        if (ranked := t.ranked_intentions.get(key)) is None:
            rows, entries = self.stored_to(destination)
            sources = self._converter.intentions_of(entries[0]) if entries else []
            # Callers can ask for any number of missing names, but every query asks for `*`.
            if not (rows or sources or destination == ixn.WILDCARD):
                return self._empty
            ranked = Ranked(merged(rows, sources), is_migrated=t.intentions_migrated)
            t.ranked_intentions[key] = ranked
        return ranked

    def stored_to(self, destination: str) -> Stored:
        """Returns both forms for a name in lower case. There is at most one entry."""
        rows = {} if self.is_migrated else self._tables().intention_rows.get(destination, {})
        entry = self.entry(destination)
        return Stored(list(rows.values()), [entry] if entry else [])

    def _prepare(self, destinations: Iterable[str]) -> Steps[None]:
        """Converts entries in steps, so that a consistent result can then be collected in one."""
        t = self._tables()
        is_migrated = t.intentions_migrated
        ready = t.ranked_intentions
        converted = 0
        for name in [name for name in destinations if (name, is_migrated) not in ready]:
            converted += len(self.to(name).all) or 1
            if converted >= _INTENTIONS_PER_STEP:
                converted = 0
                yield

    def named_datacenters(self) -> Iterable[str]:
        """Returns the datacenters that intentions name on either side."""
        return self._tables().intention_sites.keys()

    def destinations(self) -> Iterable[str]:
        """Returns the names that have intentions, in lower case."""
        t = self._tables()
        of_entries = (name for kind, name in t.config_entries if kind == SERVICE_INTENTIONS)
        return dict.fromkeys((*t.intention_rows, *of_entries))

    def _version(self) -> tuple[int, int]:
        return self._watches.generation, self._tables().max_index(*_INDEXES)

    def version(self) -> QueryResult[None]:
        """Returns the index of all intentions, and a watch that fires only after a restore."""
        return self._result(None, ())

    def watch(self) -> Watch:
        """Returns a watch for all intentions."""
        return self._result(None).watch

    def stored(self) -> QueryResult[Stored]:
        """Returns both forms as they are stored."""
        t = self._tables()
        rows = [] if t.intentions_migrated else list(INTENTIONS.rows(t).values())
        return self._result(Stored(rows, t.intention_entries()))

    def entry(self, destination: str) -> ServiceIntentionsConfigEntry | None:
        """Returns the stored entry for any spelling of a destination, without its rows."""
        entry = self._tables().config_entries.get(entry_key(SERVICE_INTENTIONS, destination))
        return cast("ServiceIntentionsConfigEntry | None", entry)

    def row_between(self, pair: Intention) -> Intention | None:
        """Returns the row with the same sides as `pair`, even if an entry hides it. No row names a site."""
        if pair.names_site:
            return None
        return INTENTIONS.named(self._tables(), INTENTIONS.name(pair))

    def source_between(self, pair: Intention) -> Intention | None:
        """Returns the source of an entry with the same sides and sites as `pair`."""
        entry = self.entry(pair.destination_name) or ServiceIntentionsConfigEntry()
        name = go_lower(pair.source_name)
        for source in entry.sources or ():
            if go_lower(source.name) == name and has_sites_of(source, pair):
                intention = intention_of(entry, source)
                return intention if intention.sides == pair.sides else None
        return None

    def find(self, intention_id: str) -> QueryResult[Intention | None]:
        """Returns the row, or the source of an entry, that has this ID."""
        if (result := self.get(intention_id)).value is not None:
            return result
        key = uuid_key(intention_id)
        destinations = self._tables().intention_ids.get(key, ())
        found = (row for name in destinations if (row := self.to(name).by_id.get(key)))
        return self._result(max(found, key=ixn.rank, default=None))

    def find_exact(self, names: IntentionQueryExact) -> QueryResult[Intention | None]:
        """Returns the intention between two services."""
        to = IntentionMatchEntry(ixn.DEFAULT_NAMESPACE, names.destination_name)
        found = (
            row
            for row in self.to(go_lower(to.name)).matching(ixn.MATCH_DESTINATION, to)
            if (row.source_name, row.destination_name) == (names.source_name, to.name)
            and (row.source_peer or "") == names.source_peer
            and not row.names_site
        )
        return self._result(next(found, None))

    def get(self, intention_id: str) -> QueryResult[Intention | None]:
        """Returns one row by its ID. The case of letters does not matter."""
        return self._result(INTENTIONS.rows(self._tables()).get(uuid_key(intention_id)))

    def _result[T](self, value: T, keys: tuple[Hashable, ...] = _INDEXES) -> QueryResult[T]:
        # Consul maintains only the index of all config entries, and its snapshots have only that one.
        names = (*_INDEXES, CONFIG_ENTRIES) if self.is_migrated else _INDEXES
        index = max(self._tables().max_index(*names), 1)
        return QueryResult(index, value, Watch(self._watches, keys))
