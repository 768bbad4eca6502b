"""Compresses response bodies with gzip."""

import asyncio
import zlib

from proconsul.net.http import Response
from proconsul.runtime.encoder import Chunks
from proconsul.runtime.workers import WorkerPool

LEVEL = 1
SCRIPT_LEVEL = 6
"""A browser loads the console's scripts once and waits for all, so their size counts more than our time."""
SHORT_BYTES = 32 * 1024
"""Longer bodies are compressed on a thread, since zlib releases the GIL."""
QUEUED_BYTES_MAX = 64 << 20
"""How many bytes may wait for that thread. Further responses are sent uncompressed."""
_GZIP_FORMAT = 16 + zlib.MAX_WBITS
_SCRIPT_TYPE = b"Content-Type: text/javascript"
_HEAD = b"Content-Encoding: gzip\r\n"


class Compressor:
    """Keeps its last result, because clients that wait for one change get the same body in a row."""

    def __init__(self) -> None:
        self._last_short = (b"", b"")
        self._last_long: tuple[object, asyncio.Future[Chunks] | None] = (None, None)
        self._queued_bytes = 0
        self._worker = WorkerPool("http-gzip")

    def compress_short(self, response: Response) -> bool:
        """Replaces the body by its gzip form. Returns False if it is too long: use `compress_long`."""
        body = response.body
        if response.chunks or len(body) > SHORT_BYTES:
            return False
        if body:
            if self._last_short[0] != body:
                level = SCRIPT_LEVEL if _SCRIPT_TYPE in response.head else LEVEL
                self._last_short = body, zlib.compress(body, level, _GZIP_FORMAT)
            response.body = self._last_short[1]
            response.head += _HEAD
        return True

    async def compress_long(self, response: Response) -> Response:
        """Replaces a body of any size by its gzip form, unless too many others are waiting."""
        body = response.chunks or response.body
        (last, work) = self._last_long
        if work is None or last is not body:
            if self._queued_bytes > QUEUED_BYTES_MAX:
                return response
            work = self._begin(response.chunks or (response.body,))
            self._last_long = body, work
        response.chunks = await asyncio.shield(work)
        response.body = b""
        response.head += _HEAD
        return response

    def _begin(self, chunks: Chunks) -> asyncio.Future[Chunks]:
        def finish(_: object) -> None:
            self._queued_bytes -= size

        size = sum(map(len, chunks))
        work = self._worker.run(_gzip, chunks)
        self._queued_bytes += size
        work.add_done_callback(finish)
        return work


def _gzip(chunks: Chunks) -> Chunks:
    compressor = zlib.compressobj(LEVEL, zlib.DEFLATED, _GZIP_FORMAT)
    return (*filter(None, map(compressor.compress, chunks)), compressor.flush())
