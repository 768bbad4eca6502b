"""Collects a long byte string that arrives in chunks, without stopping other threads.

A growing buffer is copied again and again, and no other thread runs during such a copy. `bytes.join` lets
other threads run if the result has a megabyte or more.
"""

from __future__ import annotations

CHUNK_BYTES_MIN = 4096
"""Shorter chunks are combined, since a peer that sends one byte at a time would multiply their memory."""


class ChunkBuffer:
    """The chunks of one byte string."""

    __slots__ = ("_chunks",)

    def __init__(self) -> None:
        self._chunks: list[bytes] = []

    def add(self, chunk: bytes) -> int:
        """Appends a chunk, and returns its length."""
        if self._chunks and len(self._chunks[-1]) < CHUNK_BYTES_MIN:
            self._chunks[-1] += chunk
        else:
            self._chunks.append(chunk)
        return len(chunk)

    def to_bytes(self) -> bytes:
        """Returns the whole byte string."""
        return b"".join(self._chunks)
