"""The table of intentions (`agent/consul/state/intention.go`), and reads of both forms (ADR 14)."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, TypeVar, cast

from msgspec.structs import replace

from proconsul.domain import intention as ixn
from proconsul.domain.config_entries.kinds import SERVICE_INTENTIONS, ServiceIntentionsConfigEntry
from proconsul.domain.intention import Intention, Ranked
from proconsul.domain.intention_entries import intention_of, intentions_of, merged
from proconsul.domain.unknown_fields import Unknown, decode_whole
from proconsul.state.errors import StateError
from proconsul.state.keys import require_uuid, uuid_key
from proconsul.state.table import INTENTIONS
from proconsul.state.tables import INTENTION_ENTRIES, Tables, entry_key
from proconsul.state.transaction import Transaction
from proconsul.state.watch import QueryResult, Watch, WatchRegistry
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps

T = TypeVar("T")

_INDEXES = (INTENTIONS.index, INTENTION_ENTRIES)


def apply(tx: Transaction, body: bytes) -> None:
    """Creates, updates or deletes an intention. `body` is a command, or an operation of a transaction."""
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


class IntentionQueries:
    """Reads of intentions."""

    __slots__ = ("_ranked", "_ranked_version", "_sources", "_tables", "_watches")

    def __init__(self, tables: Callable[[], Tables], watches: WatchRegistry) -> None:
        self._tables, self._watches = tables, watches
        self._ranked, self._ranked_version = Ranked(), (-1, 0)
        self._sources: dict[tuple[int, str, int], list[Intention]] = {}
        """The converted sources of each entry, by the state's generation and the entry's name and index."""

    def all(self) -> Steps[QueryResult[Ranked]]:
        """Returns all intentions in the order in which they decide. They are sorted once per change."""
        result = self._result(self._ranked)
        generation = self._watches.generation
        version = (generation, self._tables().max_index(*_INDEXES))
        if self._ranked_version == version:
            return result
        rows, entries = self.stored().value
        converted, sources = {}, []
        for entry in entries:
            key = (generation, entry.name, entry.modify_index)
            converted[key] = self._sources.get(key) or intentions_of(entry)
            sources += converted[key]
            yield
        self._sources = converted
        self._ranked = ixn.Ranked(merged(rows, sources) if sources else rows)
        self._ranked_version = version
        return result._replace(value=self._ranked)

    def stored(self) -> QueryResult[Stored]:
        """Returns both forms as they are stored."""
        t = self._tables()
        entries = [
            e for e in t.config_entries.values() if isinstance(e, ServiceIntentionsConfigEntry)
        ]
        return self._result(Stored(list(INTENTIONS.rows(t).values()), entries))

    def entry(self, destination: str) -> ServiceIntentionsConfigEntry | None:
        """Returns the entry of a destination. The case of letters does not matter."""
        entry = self._tables().config_entries.get(entry_key(SERVICE_INTENTIONS, destination))
        return cast("ServiceIntentionsConfigEntry | None", entry)

    def row_between(self, pair: Intention) -> Intention | None:
        """Returns the row with the same sides as `pair`, even if an entry hides it."""
        return INTENTIONS.named(self._tables(), INTENTIONS.name(pair))

    def source_between(self, pair: Intention) -> Intention | None:
        """Returns the source of an entry with the same sides as `pair`."""
        entry = self.entry(pair.destination_name) or ServiceIntentionsConfigEntry()
        for source in entry.sources or ():
            if go_lower(source.name) == go_lower(pair.source_name):
                intention = intention_of(entry, source)
                return intention if intention.sides == pair.sides else None
        return None

    def find(self, intention_id: str) -> Steps[QueryResult[Intention | None]]:
        """Returns the row, or the source of an entry, that has this ID."""
        if (result := self.get(intention_id)).value is not None:
            return result
        index, ranked, watch = yield from self.all()
        return QueryResult(index, ranked.by_id.get(uuid_key(intention_id)), watch)

    def get(self, intention_id: str) -> QueryResult[Intention | None]:
        """Returns one row by its ID. The case of letters does not matter."""
        return self._result(INTENTIONS.rows(self._tables()).get(uuid_key(intention_id)))

    def _result(self, value: T) -> QueryResult[T]:
        index = max(self._tables().max_index(*_INDEXES), 1)
        return QueryResult(index, value, Watch(self._watches, _INDEXES))
