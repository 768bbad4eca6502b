"""TLS on any `PushStream`, with `ssl.SSLObject` and two memory BIOs.

The TLS of asyncio and uvloop cannot close only one side, which the snapshot RPC needs. Here, `write_eof`
sends close_notify, and reading continues. Records are decrypted one at a time, when the scheduler has
time. OpenSSL verifies the certificate chain, and `client_handshake` the peer's name, before any application
data.
"""

import asyncio
import hashlib
import ssl
from collections.abc import Callable, Collection
from typing import cast

from proconsul.domain.federation.server_names import URI_PREFIX
from proconsul.net.buffer import ReceiveBuffer, StreamError, copy_error
from proconsul.net.host_names import name_matches
from proconsul.net.stream import PeerCheck, PeerInfo, PushStream, Receiver, admit_all
from proconsul.net.tls_config import filter_of, requested_name, withdrawal_of
from proconsul.net.tls_errors import (
    TlsAlpnError,
    TlsEofError,
    TlsError,
    TlsNameError,
    TlsTimeoutError,
    TlsUnlistedError,
    translate,
)
from proconsul.net.tls_handshake import QUEUED_SHARE, HandshakeInput, handshake_step
from proconsul.util.address import is_resolvable
lazy from proconsul.pki import certificates

RECORD_BYTES = 16384
"""The largest TLS record. One read never returns more."""
READ_HIGH_WATER = 256 * 1024
READ_LOW_WATER = 64 * 1024
_HEADER_BYTES = 5
"""A record begins with its type, its version, and its length in two bytes (RFC 8446, section 5.1)."""

# OpenSSL also accepts a first record in the format of SSL 2. After one, chunks have a fixed size.
_SSL2_BIT = 0x80
_FIXED_CHUNK_BYTES = 512

_WITHDRAWN = "connection closed, because it is older than the last rotation of the CA"


async def client_handshake(
    stream: PushStream,
    context: ssl.SSLContext,
    *,
    deadline: float,
    server_name: str | None = None,
    needed_name: str | None = None,
    alpn: str | None = None,
    needed_alpns: Collection[str] = (),
) -> TlsStream:
    """Starts TLS as the client on `stream`, with `server_name` as SNI.

    `needed_name` must be in the peer's certificate (`TlsNameError`). `alpn` is the protocol that `context`
    offers and the peer must choose (`TlsAlpnError`). After a failure, closes `stream` and raises a
    `TlsError`. Raises ValueError immediately if `server_name` is not a host name.

    With `needed_alpns`, a peer that chooses none of them (`TlsAlpnError`) does not even get the end of a
    handshake of TLS 1.3, so it cannot act on the connection.
    """
    if server_name and not is_resolvable(server_name):
        raise ValueError("it must be ASCII, with at most 253 characters and 63 between two dots")
    tls = TlsStream(stream, context, server_side=False, server_name=server_name)
    try:
        await tls.handshake(deadline, needed_alpns)
        if needed_name is not None and not name_matches(needed_name, tls.peer.dns_names):
            raise TlsNameError(needed_name, tls.peer.dns_names)
        if alpn is not None and tls.peer.alpn != alpn:
            raise TlsAlpnError(f"the peer did not agree on application protocol {alpn!r}")
    except BaseException:
        await _close_after_failure(tls)
        raise
    return tls


async def server_handshake(
    stream: PushStream,
    context: ssl.SSLContext,
    *,
    deadline: float,
    alpn: bool = False,
) -> TlsStream:
    """Starts TLS as the server on `stream`. With `alpn`, the peers must agree on one of the context's
    protocols.

    After a failure, closes `stream` and raises a `TlsError`.
    """
    tls = TlsStream(stream, context, server_side=True)
    try:
        await tls.handshake(deadline)
        if alpn and tls.peer.alpn is None:
            raise TlsAlpnError("the client offered no application protocol that is served here")
    except BaseException:
        await _close_after_failure(tls)
        raise
    return tls


async def _close_after_failure(tls: TlsStream) -> None:
    if isinstance(tls.failure, TlsTimeoutError):
        tls.abort()
    else:
        await tls.aclose()  # not `abort`, so that the peer gets the alert with the reason


class TlsStream:
    """A TLS connection as a `PushStream`. `client_handshake` and `server_handshake` create it."""

    def __init__(
        self,
        lower: PushStream,
        context: ssl.SSLContext,
        *,
        server_side: bool,
        server_name: str | None = None,
    ) -> None:
        self._lower = lower
        self.context = context
        self._is_withdrawn = withdrawal_of(context)
        self._filter = filter_of(context)
        self._admitted_by: PeerCheck = admit_all

        # The received part of the next record's header, and how many bytes the current record lacks.
        self._head = b""
        self._record_left = 0

        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._ssl = context.wrap_bio(
            self._incoming, self._outgoing, server_side=server_side, server_hostname=server_name
        )
        self._server_side = server_side
        self._server_name = server_name
        self._peer = lower.peer
        self._buffer = ReceiveBuffer(self._consumed)
        self._receiver: Receiver | None = None
        self._handshake_input: HandshakeInput | None = HandshakeInput(lower)
        """None once the handshake has succeeded. Until then, only `handshake` uses OpenSSL."""
        self._eof_seen = self._eof_sent = self._closing = False
        self.failure: StreamError | None = None
        """The reason why the connection failed; None while it works."""

    async def handshake(self, deadline: float, needed_alpns: Collection[str] = ()) -> None:
        """Completes the handshake before `deadline`. Raises `TlsError`."""
        try:
            self._lower.attach(self)
            async with asyncio.timeout_at(deadline):
                await self._drive_handshake(deadline, needed_alpns)
        except TimeoutError:
            self.failure = TlsTimeoutError("TLS handshake timed out")
        # In TLS 1.3, the server may also refuse our certificate after the handshake has ended for us.
        if self.failure is not None:
            raise copy_error(self.failure)

    # -- Receiver, called by the stream below

    def chunk_end(self, data: bytes, start: int) -> int:
        """Returns where the present record ends in `data`. OpenSSL would handle all records in one call."""
        if not self._record_left:
            known = len(self._head)
            head = self._head = self._head + data[start : start + _HEADER_BYTES - known]
            # Such a header stays in `_head`, because the ends of records are now unknown.
            if head[0] & _SSL2_BIT:
                return min(start + _FIXED_CHUNK_BYTES, len(data))
            if len(head) < _HEADER_BYTES:
                return len(data)
            self._head = b""
            self._record_left = _HEADER_BYTES - known + (head[3] << 8 | head[4])
        end = min(start + self._record_left, len(data))
        self._record_left -= end - start
        return end

    def data_received(self, data: bytes) -> None:
        if self._eof_seen or self.failure is not None:
            return  # nothing would ever read these bytes
        if self._handshake_input is not None:
            self._handshake_input.add(data)
            return
        if error := self._objection():
            self._fail(error)
            self._lower.abort()
            return
        self._incoming.write(data)
        self._pump()

    def eof_received(self) -> None:
        if self._handshake_input is not None:
            self._handshake_input.end()
            return
        self._incoming.write_eof()
        if not self._eof_seen:
            self._pump()
            if not self._eof_seen and self.failure is None:
                self._fail(TlsEofError("connection ended without close_notify"))

    def connection_lost(self, error: StreamError) -> None:
        if self._handshake_input is not None:
            self._handshake_input.end(error)
        else:
            self._fail(error)

    # -- Stream

    @property
    def peer(self) -> PeerInfo:
        return self._peer

    async def peek(self) -> int | None:
        """Returns the first byte without consuming it; None if the peer has closed."""
        return await self._buffer.peek()

    async def read(self, limit: int = 65536) -> bytes:
        return await self._buffer.read(limit)

    async def read_exactly(self, count: int) -> bytes:
        return await self._buffer.read_exactly(count)

    async def write(self, data: bytes) -> None:
        self.write_nowait(data)
        if self._lower.write_paused:
            await self._lower.drain()

    async def write_eof(self) -> None:
        if self.failure is not None or self._closing:
            raise StreamError("stream is closed")
        self._send_close_notify()

    def close_write(self) -> None:
        """Does the same as `write_eof`, and nothing if the stream has ended."""
        if self.failure is None and not self._closing:
            self._send_close_notify()

    async def aclose(self) -> None:
        if not self._closing:
            self._closing = True
            if self.failure is None and self._handshake_input is None:
                try:
                    self._send_close_notify()
                except StreamError:
                    pass  # lost in the meantime, so there is nobody to notify
            self._buffer.fail(StreamError("stream is closed"), discard=True)
        await self._lower.aclose()

    def abort(self) -> None:
        self._closing = True
        self._buffer.fail(StreamError("stream is closed"), discard=True)
        self._lower.abort()

    # -- PushStream

    def attach(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self._lower.resume_reading()
        self._buffer.hand_over(receiver)  # the receiver may pause reading again

    async def read_unhandled(self, handle: Callable[[bytes], bool], limit: int) -> bytes:
        return await self._buffer.read_unhandled(handle, limit)

    def write_nowait(self, data: bytes) -> None:
        if self.failure is not None:
            raise copy_error(self.failure)
        if self._closing or self._eof_sent:
            raise StreamError("stream is closed")
        if objection := self._objection():
            self._lower.abort()
            raise objection
        try:
            written = self._ssl.write(data)
            if written < len(data):
                view = memoryview(data)
                while written < len(data):
                    written += self._ssl.write(view[written:])
        except ssl.SSLError as error:
            self._fail(translate(error))
            raise StreamError(f"TLS write failed: {error.reason}") from error
        self._lower.write_nowait(self._outgoing.read())

    @property
    def write_paused(self) -> bool:
        return self._lower.write_paused

    @property
    def write_buffer_size(self) -> int:
        return self._lower.write_buffer_size

    async def drain(self) -> None:
        await self._lower.drain()

    def pause_reading(self) -> None:
        self._lower.pause_reading()

    def resume_reading(self) -> None:
        self._lower.resume_reading()

    def on_end(self, callback: Callable[[], None] | None) -> None:
        self._buffer.on_end = callback

    # -- inner workings

    def _objection(self) -> StreamError | None:
        """Returns the reason if the peer may no longer be trusted."""
        if (check := self._filter.refusal) is not self._admitted_by:
            if refusal := check(self._peer):
                return TlsUnlistedError(refusal.reason)
            self._admitted_by = check
        return StreamError(_WITHDRAWN) if self._is_withdrawn() else None

    async def _drive_handshake(self, deadline: float, needed_alpns: Collection[str]) -> None:
        """Continues the handshake until it has succeeded or `failure` is set."""
        received = self._handshake_input
        assert received is not None
        speaks_first = not self._server_side
        now = asyncio.get_running_loop().time()
        begin_by: float | None = now + QUEUED_SHARE * (deadline - now)
        while speaks_first or await received.wait_for_bytes():
            self._incoming.write(received.take())
            error = await handshake_step(self._ssl, self._peer.address[0], begin_by)
            speaks_first = False
            begin_by = None
            is_chosen = not needed_alpns or self._ssl.selected_alpn_protocol() in needed_alpns
            if error is None and not is_chosen:  # Our last flight is never sent.
                self.failure = TlsAlpnError("the peer chose none of the needed protocols")
                return
            self._flush()
            if error is None:
                self._establish(received)
                return
            if not isinstance(error, ssl.SSLWantReadError):
                self.failure = translate(error)
                self.failure.__cause__ = error
                return
        self.failure = self._eof_in_handshake(received)

    def _establish(self, received: HandshakeInput) -> None:
        """Ends the handshake, and handles what has arrived behind it."""
        self._handshake_input = None
        self._peer = self._describe()
        self.data_received(received.take())
        if received.error is not None:
            self._fail(received.error)
        elif received.has_ended:
            self.eof_received()
        if self._buffer.size <= READ_HIGH_WATER:
            self._lower.resume_reading()

    def _pump(self) -> None:
        """Decrypts received records and passes them on."""
        decrypt = self._ssl.read
        incoming = self._incoming
        try:
            while not self._closing and not self._eof_seen:
                data = decrypt(RECORD_BYTES)
                if not data:
                    self._peer_closed()
                    break
                if self._receiver is not None:
                    self._receiver.data_received(data)
                else:
                    self._buffer.feed(data)
                if not incoming.pending and not self._ssl.pending():
                    break
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self._peer_closed()
        except ssl.SSLEOFError:
            self._fail(TlsEofError("connection ended without close_notify"))
        except ssl.SSLError as error:
            self._fail(translate(error))
        if self._outgoing.pending:
            self._flush()
        if self._receiver is None and self._buffer.size > READ_HIGH_WATER:
            self._lower.pause_reading()

    def _peer_closed(self) -> None:
        if self._eof_seen:
            return
        self._eof_seen = True
        if self._receiver is not None:
            self._receiver.eof_received()
        else:
            self._buffer.feed_eof()

    def _flush(self) -> None:
        if self._outgoing.pending:
            try:
                self._lower.write_nowait(self._outgoing.read())
            except StreamError:
                pass  # `connection_lost` reports this

    def _send_close_notify(self) -> None:
        if self._eof_sent:
            return
        self._eof_sent = True
        try:
            self._ssl.unwrap()
        except ssl.SSLError:
            pass  # usually "want read", because OpenSSL also waits for the peer's close_notify
        self._flush()

    def _fail(self, error: StreamError) -> None:
        if self.failure is not None:
            return
        self.failure = error
        if (receiver := self._receiver) is not None:
            self._receiver = None  # it refers to this stream, and cycles are freed late
            receiver.connection_lost(error)
        self._buffer.fail(error, discard=False)

    def _eof_in_handshake(self, received: HandshakeInput) -> TlsError:
        is_unanswered = not received.has_received and not self._server_side
        when = "before any response to the ClientHello" if is_unanswered else "within the handshake"
        detail = "" if received.error is None else f": {received.error}"
        return TlsEofError(f"connection ended {when}{detail}", before_server_hello=is_unanswered)

    def _consumed(self, _count: int) -> None:
        if self._buffer.size < READ_LOW_WATER and self._receiver is None:
            self._lower.resume_reading()

    def _describe(self) -> PeerInfo:
        """Returns what the handshake proved about the peer."""
        pairs: tuple[tuple[str, str], ...] = ()
        binary = b""
        if certificate := self._ssl.getpeercert():  # empty unless the certificate was verified
            pairs = cast("tuple[tuple[str, str], ...]", certificate.get("subjectAltName", ()))
            binary = self._ssl.getpeercert(binary_form=True) or b""
        is_managed = any(value.startswith(URI_PREFIX) for _, value in pairs)
        return PeerInfo(
            address=self._lower.peer.address,
            dns_names=tuple(value for kind, value in pairs if kind == "DNS"),
            uris=tuple(value for kind, value in pairs if kind == "URI"),
            alpn=self._ssl.selected_alpn_protocol(),
            server_name=requested_name(self._ssl) if self._server_side else self._server_name,
            tls=True,
            certificate_id=hashlib.sha256(binary).hexdigest() if binary else "",
            key_id=_key_id(binary) if is_managed else "",
        )


def _key_id(der: bytes) -> str:
    """Returns "" unless a strict parser accepts the certificate. A lax one might find another key."""
    try:
        certificate = certificates.load_certificate(ssl.DER_cert_to_PEM_cert(der))
        return certificates.key_id(certificates.public_key_of(certificate)).hex()
    except certificates.CertificateError:
        return ""
