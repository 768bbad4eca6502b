"""Evaluates equal queries once per commit, however many callers send them.

If one write wakes many blocking queries, they cost one evaluation. All callers get the same objects, so
`runtime.encoder` cheaply recognises rows that it has already encoded.

One cache of bytes could not replace this one and the encoder's, because RPC and HTTP have different bytes,
and ACLs remove rows between evaluation and encoding. The two gain nothing under ordinary reads, and exist to
bound the cost of many watchers. Waking 1,000 equal queries at one agent takes about 120 ms.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple, replace

from proconsul.acl.filtering import AclFilter
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import encode
from proconsul.domain.options import QueryMeta, QueryOptions
from proconsul.runtime.single_flight import SingleFlight
from proconsul.runtime.sweeper import Sweeper
from proconsul.state.store import Store
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps

type Scan[ResultT: QueryMeta] = Callable[
    [AclFilter], QueryResult[ResultT] | Steps[QueryResult[ResultT]]
]
"""Each evaluation gets a new filter for the caller."""

ENTRIES_MAX = 512
"""How many results are cached between two commits."""
ROWS_MAX = 250_000
"""The limit for all results together. Some rows are built for each query, at half a kilobyte each."""
REQUEST_BYTES_MAX = 4096
"""Larger requests are not cached, since anybody may send them. This is their encoded size."""


class QueryCache:
    """The queries that were evaluated since the last commit, or are in flight."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._version = -1
        self._flights: dict[
            tuple[str, Authorizer, bool, bytes], SingleFlight[QueryResult[Any]]
        ] = {}
        self._sweeper = Sweeper(self._clear)
        self._rows = 0

    def __len__(self) -> int:
        return len(self._flights)

    def get[ResultT: QueryMeta](
        self, method: str, request: QueryOptions, authorizer: Authorizer, query: Scan[ResultT]
    ) -> SingleFlight[QueryResult[ResultT]]:
        """Returns an evaluation of `query` on the present state or a later one. Awaiting it starts it."""
        if self._version != self._store.version:
            self._clear()
        encoded = encode(replace(request, token="", min_query_index=0, max_query_time_ns=0))
        acl = AclFilter(authorizer, request.token)
        key = method, authorizer, acl.reports, encoded  # another authorizer may see other rows
        if (flight := self._flights.get(key)) is None:
            if len(self._flights) >= ENTRIES_MAX or self._rows > ROWS_MAX:
                self._clear()
            flight = SingleFlight.of_steps(partial(self._evaluate, query, acl))
            if len(encoded) <= REQUEST_BYTES_MAX:
                self._flights[key] = flight
                self._sweeper.schedule()
        return flight

    def _clear(self) -> None:
        self._flights = {}
        self._rows = 0
        self._version = self._store.version

    def _evaluate[ResultT: QueryMeta](
        self, query: Scan[ResultT], acl: AclFilter
    ) -> Steps[QueryResult[ResultT]]:
        result = query(acl)
        if not isinstance(result, QueryResult):
            result = yield from result
        self._rows += _count_rows(result.value)
        return result


def _count_rows(response: Struct) -> int:
    """Returns the number of rows in its lists and maps, and in those of a field such as `NodeServices`."""
    count = 0
    for field in filter(None, astuple(response)):
        if isinstance(field, (list, dict, tuple)):
            count += len(field)
        elif isinstance(field, Struct):
            count += _count_rows(field)
    return count
