"""Collects a long byte string that arrives in chunks, without stopping other threads.

A growing buffer is copied again and again, and no other thread runs during such a copy. `bytes.join` lets
other threads run if the result has a megabyte or more.
"""

from __future__ import annotations

PIECE_BYTES_MIN = 4096
"""Shorter chunks are combined, since a peer that sends one byte at a time would multiply their memory."""


class Pieces:
    """The pieces of one byte string."""

    __slots__ = ("_pieces",)

    def __init__(self) -> None:
        self._pieces: list[bytes] = []

    def add(self, piece: bytes) -> int:
        """Appends a chunk, and returns its length."""
        if self._pieces and len(self._pieces[-1]) < PIECE_BYTES_MIN:
            self._pieces[-1] += piece
        else:
            self._pieces.append(piece)
        return len(piece)

    def joined(self) -> bytes:
        """Returns the whole byte string."""
        return b"".join(self._pieces)
