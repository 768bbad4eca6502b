"""The table of prepared queries, and how a name leads to one (`agent/consul/state/prepared_query.go`)."""

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from proconsul.domain.catalog.validate import is_uuid
from proconsul.domain.codec.unknown_fields import decode_whole
from proconsul.domain.errors import DomainError
from proconsul.domain.kv.session import id_problem
from proconsul.domain.queries import types as q
from proconsul.domain.queries.template import (
    CompiledTemplate,
    TemplateError,
    UnsupportedTemplate,
    compile_template,
)
from proconsul.domain.queries.types import PreparedQuery
from proconsul.state.errors import StateError
from proconsul.state.keys import session_key, uuid_key
from proconsul.state.table import QUERIES
from proconsul.state.tables import Tables
from proconsul.state.transaction import Transaction
from proconsul.state.watch import QueryResult, Watch, WatchRegistry
from proconsul.util.gocase import go_lower

_BY_ID = "prepared query templates can only be resolved up by name, not by ID"


class QueryError(DomainError):
    """The requested query cannot be resolved. The message is Consul's."""


def apply(tx: Transaction, body: bytes) -> None:
    """Creates, updates or deletes a query."""
    request, unknown = decode_whole(body, q.PreparedQueryRequest)
    query = request.query or PreparedQuery()
    match request.op:
        case q.CREATE | q.UPDATE:
            _check(tx.t, query)
            QUERIES.put(tx, query, unknown.get(b"Query"))
        case q.DELETE:
            QUERIES.delete(tx, uuid_key(query.id))
        case other:
            raise StateError(f"Invalid PreparedQuery operation '{other}'")


def _check(tables: Tables, query: PreparedQuery) -> None:
    """Refuses what Consul's servers refuse. Templates that only we cannot render are stored nevertheless."""
    if not query.id:
        raise StateError("Missing Query ID")
    own = uuid_key(query.id)
    name = go_lower(query.name)
    rows = QUERIES.rows(tables)
    named = QUERIES.named(tables, name)
    if named is not None and uuid_key(named.id) != own:
        raise StateError(f"name '{query.name}' aliases an existing query name")
    is_catch_all = query.is_template and not name
    if is_catch_all and any(
        other.is_template and not other.name for key, other in rows.items() if key != own
    ):
        raise StateError("a query template with an empty name already exists")
    if is_uuid(name) and name in rows:
        raise StateError(f"name '{query.name}' aliases an existing query ID")
    if query.session and session_key(tables, query.session) not in tables.sessions:
        raise StateError(f'invalid session "{query.session}"')
    if query.is_template:
        try:
            compile_template(query)
        except TemplateError as error:
            raise StateError(f"failed compiling template: {error}") from error
        except UnsupportedTemplate:
            return


class _Entry:
    """A query with its template, which is compiled when it is first used."""

    __slots__ = ("_template", "counted_bytes", "query")

    def __init__(self, query: PreparedQuery) -> None:
        self.query = query
        self.counted_bytes = 0
        """The size of the query for the limits; 0 until it is first needed."""
        self._template: CompiledTemplate | DomainError | None = None

    def template(self) -> CompiledTemplate:
        """Returns the compiled template of a query that is one. Raises `DomainError`."""
        if self._template is None:
            try:
                self._template = compile_template(self.query)
            except DomainError as error:
                self._template = error
        if isinstance(self._template, DomainError):
            # The error is kept. Without this, it would also keep the frames of each time it was raised.
            raise self._template.with_traceback(None)
        return self._template


class _Index(NamedTuple):
    """Queries by their names in lower case. The names of templates are prefixes."""

    ids: dict[str, _Entry]
    names: dict[str, _Entry]
    prefixes: dict[str, _Entry]
    lengths: list[int]
    """The different lengths of the prefixes, the longest first."""


class PreparedQueries:
    """Reads of prepared queries. A template is compiled once per change."""

    __slots__ = ("_index", "_tables", "_version", "_watches")

    def __init__(self, tables: Callable[[], Tables], watches: WatchRegistry) -> None:
        self._tables = tables
        self._watches = watches
        self._index = _Index({}, {}, {}, [])
        self._version = (-1, 0)

    def get(self, query_id: str) -> QueryResult[PreparedQuery | None]:
        """Returns one query. Raises `QueryError` if `query_id` does not look like an ID."""
        if problem := id_problem(query_id, "failed prepared query lookup"):
            raise QueryError(problem.reason)
        return self._result(QUERIES.rows(self._tables()).get(uuid_key(query_id)))

    def all(self) -> QueryResult[list[PreparedQuery]]:
        """Returns all queries, sorted by ID."""
        rows = QUERIES.rows(self._tables())
        return self._result([rows[key] for key in sorted(rows)])

    def _result[T](self, value: T) -> QueryResult[T]:
        watch = Watch(self._watches, (QUERIES.index,))
        return QueryResult(max(self._tables().max_index(QUERIES.index), 1), value, watch)

    def resolve(self, id_or_name: str, segment: str = "") -> PreparedQuery | None:
        """Returns the query with this ID or name. Otherwise, renders the template with the longest prefix.

        Raises `QueryError`, and `DomainError` if the template cannot be rendered.
        """
        if not id_or_name:
            raise QueryError("Missing Query ID")
        index = self._current()
        name = go_lower(id_or_name)
        if is_uuid(id_or_name) and (found := index.ids.get(name)) is not None:
            if found.query.is_template:
                raise QueryError(_BY_ID)
            return found.query
        found = index.names.get(name)
        if found is None:
            prefixes = (name[:length] for length in index.lengths if length <= len(name))
            found = next(
                (index.prefixes[prefix] for prefix in prefixes if prefix in index.prefixes), None
            )
        if found is None or not found.query.is_template:
            return None if found is None else found.query
        return found.template().render(id_or_name, segment)

    def unnamed_bytes(self, *, without: str) -> Counter[str]:
        """Returns the bytes of the queries that need no permissions, by session. `without` is an ID to
        skip."""
        index = self._current()
        found = Counter[str]()
        without = uuid_key(without)
        for key, entry in index.ids.items():
            if entry.query.acl_prefix is None and key != without:
                if not entry.counted_bytes:
                    entry.counted_bytes = q.counted_bytes(entry.query)
                found[uuid_key(entry.query.session)] += entry.counted_bytes
        return found

    def _current(self) -> _Index:
        """Returns the index of all queries. It is renewed after a change."""
        version = (self._watches.generation, self._tables().index.get(QUERIES.index, 0))
        if self._version == version:
            return self._index
        known = self._index.ids
        (ids, names, prefixes, _) = _Index({}, {}, {}, [])
        for key, query in QUERIES.rows(self._tables()).items():
            entry = known.get(key)
            entry = ids[key] = (
                entry if entry is not None and entry.query is query else _Entry(query)
            )
            if query.name:
                names[go_lower(query.name)] = entry
            if query.is_template:
                prefixes[go_lower(query.name)] = entry
        lengths = sorted({len(prefix) for prefix in prefixes}, reverse=True)
        self._index = _Index(ids, names, prefixes, lengths)
        self._version = version
        return self._index
