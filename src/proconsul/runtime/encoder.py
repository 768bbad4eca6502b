"""Encodes response bodies with many rows: in batches, in bounded memory, and once for equal requests.

HTTP and RPC each have an `Encoder`, and supply the format as an iterator of bytes. Bodies that are being sent
are not counted here, because the listeners have budgets for them.
"""

import asyncio
import math
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from proconsul.runtime.budget import MODERATE_BYTES, Account, ByteBudget
from proconsul.runtime.clients import BusyError, client
from proconsul.runtime.scheduler import FairSemaphore, queue_steps, run_steps
from proconsul.runtime.single_flight import SingleFlight
from proconsul.runtime.sweeper import Sweeper
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import Steps

type Chunks = tuple[bytes, ...]
type Body = bytes | Chunks | SingleFlight[Chunks]
"""A short body, a long one, or a long one that has to be awaited."""
type Encode = Callable[[], Iterator[bytes]]
"""Yields a body from its beginning, with at most one batch of rows in each item."""

BATCH_ROWS_MAX = 32
CHUNK_BYTES = 32 * 1024
"""The intended size of a batch."""

# A body within both limits is encoded synchronously. Its largest batch does not count.
SHORT_ROWS = 64
SHORT_BYTES = 256 * 1024

ENCODING_BYTES_MAX = 64 << 20
"""The budget for partly encoded bodies. One body may use a quarter of it."""

# How many bodies may be encoded outside of that budget.
SLOTS = 4
SLOTS_OF_CLIENT = 2

BODY_BYTES_MAX = 512 << 20
"""A body can be far larger than the state, because each instance repeats its node and the node's checks."""
ROWS_MAX = 4_000_000
"""The limit for the rows that unfinished bodies keep alive. Most are only references to rows of tables."""
ROW_BYTES = 512
"""The estimated memory of such a row."""
CACHE_ENTRIES_MAX = 1024
CACHE_BYTES_MAX = 64 << 20


class ResponseTooLargeError(ProconsulError):
    """A body exceeds `BODY_BYTES_MAX`."""


def join_batches(rows: Iterable[bytes], separator: bytes = b"") -> Iterator[bytes]:
    """Joins encoded rows to batches. Rows are encoded one by one, since any of them may have megabytes."""
    batch = []
    size = 0
    for row in rows:
        batch.append(row)
        size += len(row)
        if size >= CHUNK_BYTES or len(batch) == BATCH_ROWS_MAX:
            yield separator.join(batch)
            batch = []
            size = 0
    if batch:
        yield separator.join(batch)


class _Entry(NamedTuple):
    value: object
    body: Body


class Encoder:
    """Encodes the bodies of one interface, and caches recent ones for at most `cache_s`."""

    def __init__(self, cache_s: float = math.inf) -> None:
        self._cache_s = cache_s
        self._entries = OrderedDict[Hashable, _Entry]()
        """The least recently used entry is first."""
        self._sweeper = Sweeper(self._clear)
        self._cached = ByteBudget[Hashable](CACHE_BYTES_MAX)
        self._rows = ByteBudget[Hashable](ROWS_MAX * ROW_BYTES)
        self._encoding = ByteBudget[Hashable](ENCODING_BYTES_MAX)
        self._slots = FairSemaphore(SLOTS, of_client=SLOTS_OF_CLIENT)

    def encode(
        self,
        value: object,
        rows: int,
        encode: Encode,
        key: Hashable = None,
        *,
        is_watched: bool = True,
    ) -> Body:
        """Returns the body for `value`, which has `rows` rows. Raises `BusyError`, also when it is awaited.

        With a `key`, the body is cached, and `value` must never change. An entry is used only for an equal
        value, so the key need not tell tokens or states apart. Comparing rows mostly compares pointers.
        A body within one chunk is worth caching only if it `is_watched`, as many may then wake together.
        """
        if (entry := self._entries.get(key)) and (entry.value is value or entry.value == value):
            self._entries.move_to_end(key)
            return entry.body
        if rows <= SHORT_ROWS and (body := _join_short(encode())) is not None:
            if is_watched or len(body) > CHUNK_BYTES:
                self._store(key, _Entry(value, body), len(body))
            return body
        flight = SingleFlight(partial(self._begin, key, value, rows, encode))
        work = flight.start()  # now, so that a refused body does not enter the cache
        self._store(key, _Entry(value, flight), 0)
        return work.result() if work.done() else flight

    def _begin(
        self, key: Hashable, value: object, rows: int, encode: Encode
    ) -> asyncio.Task[Chunks]:
        owner = client.get()
        size = max(rows * ROW_BYTES, MODERATE_BYTES)
        if not self._rows.try_add(owner, size, is_moderate=size <= MODERATE_BYTES):
            raise BusyError

        def finish(task: asyncio.Task[Chunks]) -> None:
            self._rows.add(owner, -size)
            chunks = None if task.cancelled() or task.exception() else task.result()
            if (entry := self._entries.get(key)) and entry.value is value:
                self._evict(key)
                if chunks:
                    self._store(key, _Entry(value, chunks), sum(map(len, chunks)))

        # It starts eagerly, so that a body that fits the present loop iteration needs no waiting.
        task = asyncio.Task(
            self._encode_long(encode), loop=asyncio.get_running_loop(), eager_start=True
        )
        task.add_done_callback(finish)
        return task

    async def _encode_long(self, encode: Encode) -> Chunks:
        """The size is not known in advance. A body that outgrows the budget starts again in a slot."""
        with suppress(BusyError), Account(self._encoding) as account:
            return await run_steps(_collect(encode(), account))
        async with self._slots.slot():
            # It gets a flow of its own, or it would starve the client's other work.
            client.set((Encoder, client.get()))
            return await queue_steps(_collect(encode(), None))

    def _store(self, key: Hashable, entry: _Entry, size: int) -> None:
        if key is None or size > self._cached.limit // 4:  # it would displace most others
            return
        self._evict(key)
        self._entries[key] = entry
        self._cached.set(key, size)
        self._sweeper.schedule()
        if size and self._cache_s < math.inf:
            asyncio.get_running_loop().call_later(self._cache_s, self._evict, key)
        while len(self._entries) > CACHE_ENTRIES_MAX or self._cached.total > self._cached.limit:
            self._evict(next(iter(self._entries)))

    def _clear(self) -> None:
        for key in list(self._entries):
            self._evict(key)

    def _evict(self, key: Hashable) -> None:
        self._entries.pop(key, None)
        self._cached.release(key)


def _join_short(parts: Iterator[bytes]) -> bytes | None:
    """Returns the whole body, or None as soon as it has turned out to be long."""
    body = []
    size = 0
    for part in parts:
        body.append(part)
        size += len(part)
        if size > SHORT_BYTES and size - max(map(len, body)) > SHORT_BYTES:
            return None
    return b"".join(body)


def _collect(parts: Iterator[bytes], account: Account | None) -> Steps[Chunks]:
    """Joins small parts to chunks. Raises `BusyError` if `account` cannot hold them."""
    chunks = []
    chunk = b""
    size = 0
    for part in parts:
        if len(chunk) >= CHUNK_BYTES:
            chunks.append(chunk)
            chunk = b""
        chunk += part
        size += len(part)
        if size > BODY_BYTES_MAX:
            chunks.clear()  # the error's traceback would keep them
            raise ResponseTooLargeError(
                f"the response exceeds {BODY_BYTES_MAX >> 20} MiB: use a filter or a longer prefix"
            )
        if account is not None:
            if size > ENCODING_BYTES_MAX // 4:
                raise BusyError
            account.grow_to(size, client.get())
        yield
    return (*chunks, chunk)
