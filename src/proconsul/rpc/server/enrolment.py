"""The connections of machines that have no valid certificate: how they are recognised and limited (ADR 20).

They arrive through mesh gateways, so anybody on the internet may open them. Each carries one call.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from proconsul.net.buffer import StreamError
from proconsul.net.stream import PushStream
from proconsul.net.tcp import TcpStream
from proconsul.net.tls import RECORD_BYTES
from proconsul.rpc.dialer import Purpose
from proconsul.rpc.methods import policy_of
from proconsul.rpc.server.session import Dispatch
from proconsul.rpc.table import Access
from proconsul.util.errors import ProconsulError, WireError
from proconsul.util.throttle import TokenBucket
from proconsul.wire.netrpc import encode_response, request_decoder

ALPN = Purpose.ENROLMENT.alpn
REQUEST_BYTES_MAX = 16 * 1024

# How long the request may take to arrive, and how long the whole call may take.
REQUEST_S = 5.0
CALL_S = 15.0

CONNECTIONS_MAX = 64
CONNECTIONS_OF_HOST_MAX = 32
CONNECTIONS_PER_S = 20.0
BURST = 200
_RECORD_HEADER_BYTES = 5
_HANDSHAKE_RECORD = b"\x16"


async def offers_enrolment(stream: TcpStream) -> bool:
    """Returns True if the ClientHello contains the ALPN name. Consumes nothing.

    Python cannot make the demand for a client certificate depend on ALPN within a handshake. A search
    is enough: after a false match, the handshake offers only enrolment.
    """
    header = await stream.peek_bytes(_RECORD_HEADER_BYTES)
    size = int.from_bytes(header[3:])
    if not header.startswith(_HANDSHAKE_RECORD) or size > RECORD_BYTES:
        return False
    hello = await stream.peek_bytes(_RECORD_HEADER_BYTES + size)
    return bytes((len(ALPN),)) + ALPN.encode() in hello


class EnrolmentLimits:
    """Limits the number and the rate of these connections on one server."""

    def __init__(self) -> None:
        self._hosts: list[str] = []
        self._rates = {kind: TokenBucket(CONNECTIONS_PER_S, BURST) for kind in (True, False)}
        """For gateways and for other hosts, so that a flood from outside leaves the LAN its share."""

    @contextmanager
    def slot(self, host: str, now: float, *, is_gateway: bool) -> Iterator[None]:
        """Counts a connection. All gateways count as one host. Raises `StreamError` beyond a limit."""
        host = "gateways" if is_gateway else host
        if (
            len(self._hosts) >= CONNECTIONS_MAX
            or self._hosts.count(host) >= CONNECTIONS_OF_HOST_MAX
            or not self._rates[is_gateway].take(now)
        ):
            raise StreamError("too many enrolment connections")
        self._hosts.append(host)
        try:
            yield
        finally:
            self._hosts.remove(host)


async def serve_enrolment(dispatch: Dispatch, stream: PushStream) -> None:
    """Answers one call. Malformed input closes the connection and is not logged: it may contain a secret."""
    decoder = request_decoder(REQUEST_BYTES_MAX)
    left = REQUEST_BYTES_MAX
    with suppress(WireError, TimeoutError):
        async with asyncio.timeout(REQUEST_S):
            while (request := decoder.next()) is None:
                if not left or not (data := await stream.read(left)):
                    return
                left -= len(data)
                decoder.feed(data)
        async with asyncio.timeout(CALL_S):
            body = b""
            problem = ""
            try:
                if policy_of(request.method).access is not Access.ENROLMENT:
                    raise ProconsulError("this connection serves only enrolment")
                body = b"".join(await dispatch(request.method, request.body, stream.peer))
            except ProconsulError as error:
                problem = str(error) or type(error).__name__
            await stream.write(encode_response(request.method, request.seq, body, problem))
