"""The interface of byte streams. Plain TCP, TLS and yamux streams all implement `Stream`.

All code above `net` reads and writes `Stream`s.
The same tests run with every implementation (`tests/unit/net/test_stream_conformance.py`).
"""

import logging
from collections.abc import Callable
from typing import Protocol, runtime_checkable

from msgspec import Struct

from proconsul.net.buffer import EndOfStream, StreamError
from proconsul.runtime.budget import ByteBudget
from proconsul.util.address import host_port
from proconsul.util.refusal import Refusal

__all__ = ["EndOfStream", "PeerInfo", "PushStream", "Receiver", "Stream", "StreamError"]


log = logging.getLogger("proconsul.rpc")

UNFINISHED_BYTES_MAX = 256 << 20
"""The limit for unfinished messages on all connections of the server port, for each event loop."""


class PeerInfo(Struct, frozen=True):
    """The other end of a stream.

    `address` is (host, port) of the connected socket, which may be a mesh gateway's. `dns_names` are the
    names in the verified certificate, empty without one. `alpn` is the negotiated protocol, None without one.
    """

    address: tuple[str, int]
    dns_names: tuple[str, ...] = ()
    alpn: str | None = None
    server_name: str | None = None
    tls: bool = False
    certificate_id: str = ""
    """SHA-256 of the verified certificate (hex), by which connection limits count native TLS."""
    uris: tuple[str, ...] = ()
    """The URIs in the verified certificate, which identify services of the mesh."""
    key_id: str = ""
    """SHA-256 of the public key (hex), if the verified certificate is from the agents' managed CA."""


type PeerCheck = Callable[[PeerInfo], Refusal | None]
"""Describes a peer that is refused, such as "a machine that is revoked". Returns None for any other."""


def admit_all(_peer: PeerInfo) -> Refusal | None:
    """The `PeerCheck` that refuses nobody."""
    return None


@runtime_checkable
class Stream(Protocol):
    """A reliable byte stream. All methods may raise `StreamError`. None blocks the event loop."""

    @property
    def peer(self) -> PeerInfo: ...

    async def read(self, limit: int = 65536) -> bytes:
        """Returns at least one byte and at most `limit`; b"" once the peer has closed its side."""
        ...

    async def read_exactly(self, count: int) -> bytes:
        """Returns exactly `count` bytes. Raises `EndOfStream` if there are fewer."""
        ...

    async def write(self, data: bytes) -> None:
        """Queues `data`, and waits while the peer does not keep up."""
        ...

    async def write_eof(self) -> None:
        """Closes our side. The peer reads b"" after everything that was written. We can still read."""
        ...

    async def aclose(self) -> None:
        """Closes both sides after sending what was written, within a limited time. Idempotent."""
        ...

    def abort(self) -> None:
        """Drops the stream immediately. Idempotent, and never raises."""
        ...


class Receiver(Protocol):
    """A protocol on top of a `PushStream`, such as TLS or a yamux session. Its methods must not block."""

    def data_received(self, data: bytes) -> None: ...

    def eof_received(self) -> None:
        """The peer has closed its side. Writing is still possible."""
        ...

    def connection_lost(self, error: StreamError) -> None:
        """The stream has ended in both directions."""
        ...


@runtime_checkable
class PushStream(Stream, Protocol):
    """A stream on which another protocol can run without a task in between.

    In such a stack (TCP, TLS, yamux), a record passes from the TCP stream to its reader in a single chain
    of calls, without switching tasks. All streams in this package and all yamux streams are `PushStream`s.
    """

    def attach(self, receiver: Receiver) -> None:
        """Passes all data to `receiver` from now on, beginning with the buffer.

        Do not call `read` afterwards.
        """
        ...

    async def read_unhandled(self, handle: Callable[[bytes], bool], limit: int) -> bytes:
        """Does the same as `read`, but bytes that arrive while it waits are first offered to `handle`.

        If `handle` returns True, they count as read and the task is not woken. Waking it is a large part
        of the cost of a short message. `handle` must not block. Its errors are raised here.
        """
        ...

    def write_nowait(self, data: bytes) -> None:
        """Queues `data` without waiting. Raises `StreamError` if the stream is closed.

        Use `drain` to wait.
        """
        ...

    @property
    def write_paused(self) -> bool:
        """True while the peer does not keep up, so that `drain` would wait."""
        ...

    @property
    def write_buffer_size(self) -> int:
        """The number of bytes that are queued and not sent yet."""
        ...

    async def drain(self) -> None:
        """Waits until the peer keeps up again."""
        ...

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...

    def on_end(self, callback: Callable[[], None] | None) -> None:
        """Calls back once when the peer closes its side or the stream fails. None removes the callback."""
        ...


class Holder(Protocol):
    """A stream or a session that keeps messages in memory."""

    @property
    def peer(self) -> PeerInfo: ...

    def abort(self) -> None:
        """Closes the connection and frees its memory."""
        ...


def hold_unfinished(budget: ByteBudget[Holder], holder: Holder, size: int) -> None:
    """Sets the bytes of a holder's unfinished messages. Beyond the limit, the largest holders are closed."""
    budget.set(holder, size)
    for largest in budget.evict_largest():
        log.error(
            "closing the RPC connection that holds most of over %d bytes of unfinished messages: from=%s",
            budget.limit, host_port(largest.peer.address),
        )  # fmt: skip
        largest.abort()
