"""Reads of peerings, with the status of their streams (`PeeringRead`, `PeeringList`).

The status is in the leader's memory, so Consul's blocking queries miss its changes. Here, the leader commits
a Raft barrier when a state or a list of services has changed, and these reads report its index.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import NoReturn

from proconsul.domain.peering import requests as pr
from proconsul.domain.peering.types import Peering
from proconsul.peering.management import require_enabled
from proconsul.peering.tracker import StreamTracker
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.context import ServerContext
from proconsul.server.reads import read
from proconsul.state.watch import QueryResult

COMPARE_INTERVAL_S = 1.0
"""How often the streams are compared. This also limits the entries that a flapping peer adds to the log."""


class PeeringReads:
    """Reads and lists peerings. Both need `peering:read`."""

    def __init__(
        self, context: ServerContext, tracker: StreamTracker, applied_index: Callable[[], int]
    ) -> None:
        self._context = context
        self._tracker = tracker
        self._applied_index = applied_index
        self._peerings = context.store.peerings

    async def get(self, request: pr.PeeringQuery, call: Call) -> pr.IndexedPeering:
        self._admit(call)
        return await read(
            self._context,
            request,
            partial(self._with_streams, partial(self._peerings.get, request.name)),
            lambda row: pr.IndexedPeering(peering=row and self._tracker.shown(row)),
        )

    async def all(self, request: pr.PeeringQuery, call: Call) -> pr.IndexedPeerings:
        self._admit(call)
        return await read(
            self._context,
            request,
            partial(self._with_streams, self._peerings.all),
            lambda rows: pr.IndexedPeerings(peerings=list(map(self._tracker.shown, rows))),
        )

    async def announce_changes(self) -> NoReturn:
        """A leader routine that wakes blocking reads. The times of the last messages do not count."""
        # Readers may still have the streams of the former leader.
        announced: dict[str, object] | None = None if self._peerings.all().value else {}
        while True:
            _, peerings, watch = self._peerings.all()
            if (current := dict(self._streams(peerings))) != announced:
                await self._context.barrier()
                self._peerings.note_stream_change(self._applied_index())
                announced = current
            await next_change([watch], COMPARE_INTERVAL_S if peerings else None)

    def endpoints(self) -> list[Endpoint]:
        return [
            Endpoint(methods.PEERING_READ, Cost.POINT, self.get),
            Endpoint(methods.PEERING_LIST, Cost.ROWS, self.all),
        ]

    def _admit(self, call: Call) -> None:
        require_enabled(self._context)
        call.authorizer.require("peering:read")

    def _with_streams[T](self, query: Callable[[], QueryResult[T]]) -> QueryResult[T]:
        (index, value, watch) = query()
        streams = self._peerings.streams_version()
        return QueryResult(max(index, streams.index), value, watch.merged(streams.watch))

    def _streams(self, peerings: Iterable[Peering]) -> Iterator[tuple[str, object]]:
        """Yields what the streams add to the rows, by ID. A write of a row wakes the readers itself."""
        for peering in peerings:
            status = self._tracker.status(peering.id)
            state = self._tracker.state(peering)
            if state != peering.state or status.imported or status.exported:
                yield peering.id, (state, set(status.imported), set(status.exported))
