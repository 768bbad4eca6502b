"""Encoded answers that many clients share, and their gzip forms."""

from __future__ import annotations

import asyncio
import zlib
from collections import OrderedDict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeAlias

from msgspec import Struct

from proconsul.interfaces.http.long_json import Portions, same
from proconsul.net.http import Response
from proconsul.runtime.long_answers import Encoding, LongAnswers
from proconsul.runtime.scheduler import run_steps
from proconsul.util.steps import Steps, Tally

Encode: TypeAlias = Callable[[Tally], Steps[Portions]]
"""Encodes an answer from its beginning, and adds the bytes to the tally."""

ENTRIES_MAX = 1024
BYTES_MAX = 64 << 20
GZIP_LEVEL = 1
GZIP_AT_ONCE_BYTES = 32 * 1024
"""Longer bodies are compressed on a thread, as they would keep the event loop busy for too long."""
TO_ZIP_BYTES_MAX = 64 << 20
"""How many bytes may wait for compression. Further answers are sent uncompressed."""
_GZIP_FORM = 16 + zlib.MAX_WBITS


class _Entry(Struct, eq=False):
    """An encoded answer. If it is long, its encoding may still be in progress."""

    index: int
    value: object
    body: bytes | Encoding[Portions]
    size: int = 0


class SharedEncodings:
    """Encoded answers to recent requests, so that many clients with one question cost one encoding.

    An entry is used only if both its index and its value are equal to what the query has just
    returned. Rows of tables are immutable and shared, so the comparison is mostly one of pointers.
    It keeps the cache correct where the index is no proof: after a restore, with answers of other
    servers, and with ACL filters.
    """

    def __init__(self, entries_max: int = ENTRIES_MAX, bytes_max: int = BYTES_MAX) -> None:
        self._entries: OrderedDict[object, _Entry] = OrderedDict()
        self._entries_max, self._bytes_max = entries_max, bytes_max
        self._bytes = 0
        self._long = LongAnswers()
        self._last_zipped = (b"", b"")
        self._zipping: tuple[bytes | Portions, asyncio.Future[Portions] | None] = (b"", None)
        self._to_zip = 0
        """The number of bytes that wait for compression."""
        self._threads: ThreadPoolExecutor | None = None
        self.hits = 0

    def kept(self, key: object, index: int, value: object) -> bytes | None:
        """Returns the stored encoding of exactly this value, if there is one and it is short."""
        entry = self._entries.get(key)
        if (
            entry is None
            or not isinstance(entry.body, bytes)
            or entry.index != index
            or (entry.value is not value and entry.value != value)
        ):
            return None
        self.hits += 1
        self._entries.move_to_end(key)
        return entry.body

    def encoded(
        self, key: object, index: int, value: object, encode: Callable[[Any], bytes]
    ) -> bytes:
        """Returns `encode(value)`, or its stored result from an equal request. For short values."""
        body = self.kept(key, index, value)
        return self.keep(key, index, value, encode(value)) if body is None else body

    def keep(self, key: object, index: int, value: object, body: bytes) -> bytes:
        """Stores an encoding for later requests and returns it."""
        self._keep(key, _Entry(index, value, body, len(body)))
        return body

    async def portions(
        self, key: object, index: int, value: object, encode: Encode, rows: int
    ) -> Portions:
        """Does the same for long values. Requests that come during an encoding wait for its result."""
        entry = self._entries.get(key)
        if (
            entry is not None
            and isinstance(entry.body, Encoding)
            and entry.index == index
            and (entry.value is value or await run_steps(same(entry.value, value)))
        ):
            self.hits += 1
            return await self._made(key, entry, entry.body)
        body = self._long.encoding(encode, rows)
        entry = _Entry(index, value, body)
        self._keep(key, entry)
        try:
            return await self._made(key, entry, body)
        finally:
            # An unfinished entry has no size, so nothing else would limit the rows that it holds.
            if not entry.size and self._entries.get(key) is entry:
                del self._entries[key]

    async def _made(self, key: object, entry: _Entry, body: Encoding[Portions]) -> Portions:
        made = await body.result()
        if not entry.size and self._entries.get(key) is entry:
            entry.size = sum(map(len, made))
            self._bytes += entry.size
            self._keep(key, entry)
        return made

    async def long(self, encode: Encode, rows: int = 0) -> Portions:
        """Makes a long answer that is not shared. It waits if too many others are being made."""
        return await self._long.encoding(encode, rows).result()

    def _keep(self, key: object, entry: _Entry) -> None:
        if (old := self._entries.pop(key, None)) is not None:
            self._bytes -= old.size
        if entry.size * 4 > self._bytes_max:  # it would drive out all others
            return
        self._entries[key] = entry
        self._bytes += entry.size
        while len(self._entries) > self._entries_max or self._bytes > self._bytes_max:
            _, dropped = self._entries.popitem(last=False)
            self._bytes -= dropped.size

    # -- gzip

    def compress(self, response: Response) -> bool:
        """Replaces the body by its gzip form. Returns False if it is too large: use `compress_large`.

        The gzip form of the last body is kept, because clients that wait for the same change get
        the same body one after another.
        """
        if response.portions or len(response.body) > GZIP_AT_ONCE_BYTES:
            return False
        plain, zipped = self._last_zipped
        if response.body:
            if plain is not response.body:
                plain, zipped = response.body, zlib.compress(response.body, GZIP_LEVEL, _GZIP_FORM)
                self._last_zipped = (plain, zipped)
            response.body = zipped
            response.head += b"Content-Encoding: gzip\r\n"
        return True

    async def compress_large(self, response: Response) -> Response:
        """Does the same on a thread, since zlib releases the interpreter lock."""
        plain = response.portions or response.body
        last, zipping = self._zipping
        if zipping is None or last is not plain or zipping.cancelled():
            if self._to_zip > TO_ZIP_BYTES_MAX:
                return response
            if self._threads is None:
                self._threads = ThreadPoolExecutor(1, "http-gzip")
            portions = response.portions or (response.body,)
            size = sum(map(len, portions))
            self._to_zip += size
            loop = asyncio.get_running_loop()
            zipping = loop.run_in_executor(self._threads, _zipped, portions)
            zipping.add_done_callback(lambda _: self._zipped_so_many(size))
            self._zipping = (plain, zipping)
        response.portions = await asyncio.shield(zipping)
        response.body = b""
        response.head += b"Content-Encoding: gzip\r\n"
        return response

    def _zipped_so_many(self, size: int) -> None:
        self._to_zip -= size


def _zipped(portions: Portions) -> Portions:
    packer = zlib.compressobj(GZIP_LEVEL, zlib.DEFLATED, _GZIP_FORM)
    made = [packer.compress(portion) for portion in portions]
    return (*(piece for piece in made if piece), packer.flush())
