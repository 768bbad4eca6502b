"""Converts the instances of a service to the form that answers need, once per change of the service.

This takes long for services with many instances. So it is done in steps, and once for all clients.
"""

from collections.abc import Hashable
from functools import partial
from typing import NamedTuple

from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.interfaces.dns import addresses
from proconsul.interfaces.dns.instances import InstanceRecords, Shape, instances_of
from proconsul.interfaces.dns.srv_entries import SrvEntries, entries_of
from proconsul.runtime.scheduler import unlimited
from proconsul.runtime.single_flight import SingleFlight
from proconsul.runtime.sweeper import Sweeper
from proconsul.util.steps import Steps, filter_rows
from proconsul.wire import dns

# The most answers that are stored, and their most instances in total. Each takes 1 to 2 KB.
PREPARED_MAX = 512
PREPARED_ROWS_MAX = 100_000


class Prepared(NamedTuple):
    """The instances of an answer."""

    any_rows: bool
    """True if there are healthy instances."""
    instances: list[InstanceRecords]
    plain: bool
    """True if the instances are only different addresses, so that any choice of them is an answer."""
    address_bytes: int
    """The size of each of these addresses, or 0 if there are several sizes."""
    entries: SrvEntries | None
    """The encoded instances, for SRV records."""


_NO_INSTANCES = Prepared(any_rows=False, instances=[], plain=False, address_bytes=0, entries=None)


class Preparation:
    """Converts instances and stores the result until they change."""

    def __init__(self, *, only_passing: bool) -> None:
        self._only_passing = only_passing
        self._cache: dict[Hashable, tuple[list[CheckServiceNode], SingleFlight[Prepared]]] = {}
        """The rows and the result for each question."""
        self._row_count = 0
        self._sweeper = Sweeper(self._clear)

    async def prepare(
        self,
        shape: Shape,
        rows: list[CheckServiceNode] | None,
        key: Hashable,
        *,
        healthy: bool,
        ordered: bool,
    ) -> Prepared:
        """Returns the healthy instances of `rows` in the form that answers need.

        `key` identifies the question. With None the result is not stored. `healthy` means that all rows
        are known to be healthy, and `ordered` that the answer shows them in this order.

        While the state does not change, the rows are the same list. After changes of other services they
        are another list of the same objects, which is quick to compare.
        """
        if not rows:
            return _NO_INSTANCES
        cached = self._cache.get(key)
        if cached is not None and _are_same(cached[0], rows):
            self._cache[key] = rows, cached[1]
            with unlimited():
                return await cached[1]
        steps = partial(self._convert, shape, rows, healthy=healthy, ordered=ordered)
        work = SingleFlight.of_steps(steps)
        if key is not None:
            if len(self._cache) >= PREPARED_MAX or self._row_count + len(rows) > PREPARED_ROWS_MAX:
                self._clear()
            self._row_count += len(rows)
            self._cache[key] = rows, work
            self._sweeper.schedule()
        with unlimited():
            return await work

    def _clear(self) -> None:
        self._cache.clear()
        self._row_count = 0

    def _convert(
        self, shape: Shape, rows: list[CheckServiceNode], *, healthy: bool, ordered: bool
    ) -> Steps[Prepared]:
        if not healthy:
            is_healthy = partial(addresses.is_healthy, only_passing=self._only_passing)
            rows = yield from filter_rows(rows, is_healthy)
        if shape.port:
            rows = yield from filter_rows(rows, lambda row: row.service.named_port(shape.port) > 0)
        instances = yield from instances_of(shape, rows)
        plain = not ordered and shape.qtype != dns.SRV
        plain = plain and all(instance.alias is None for instance in instances)
        if plain or shape.qtype == dns.SRV:
            instances = list({instance.key: instance for instance in instances}.values())
        entries = None
        if shape.qtype == dns.SRV and not ordered:
            entries = yield from entries_of(instances)
        sizes = {len(instance.answer[0].data[0]) for instance in instances} if plain else set()
        address_bytes = sizes.pop() if len(sizes) == 1 else 0
        return Prepared(bool(rows), instances, plain, address_bytes, entries)


def _are_same(before: list[CheckServiceNode], now: list[CheckServiceNode]) -> bool:
    """Returns True if nothing has changed in these instances."""
    return before is now or (
        len(before) == len(now)
        and all(
            a.node is b.node and a.service is b.service and a.checks == b.checks
            for a, b in zip(before, now, strict=True)
        )
    )
