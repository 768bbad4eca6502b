"""The connections of machines that have no valid certificate: how they are recognised and served.

They arrive through mesh gateways, so anybody on the internet may open them. Each carries one call.

Such a connection has the SNI `server.<dc>.<domain>`, which gateways already route, the ALPN name
`proconsul/enrol`, and a TLS context of their own. With optional client certificates on the whole port, one
missing check would expose RPC.

A call has at most 16 KiB, and deadlines. A server runs 64 of them, 32 from one host or from all gateways, and
evicts idle connections. A flood at a gateway can therefore delay enrolments, which only a firewall prevents.

See docs/design/certificates.md.
"""

import asyncio
from contextlib import suppress

from proconsul.net.stream import PeerInfo, PushStream
from proconsul.net.tcp import TcpStream
from proconsul.net.tls import RECORD_BYTES
from proconsul.rpc.dialer import Purpose
from proconsul.rpc.methods import policy_of
from proconsul.rpc.server.session import Dispatch
from proconsul.rpc.table import Access
from proconsul.runtime.scheduler import checkpoint
from proconsul.util.errors import ProconsulError, WireError
from proconsul.wire.netrpc import RpcRequest, encode_response, request_decoder

ALPN = Purpose.ENROLMENT.alpn
REQUEST_BYTES_MAX = 16 * 1024
"""The limit for the one call of a connection, whose sender has no certificate."""

# How long the request may take to arrive, and how long the whole call may take.
REQUEST_S = 5.0
CALL_S = 15.0

# How many calls run concurrently. Further ones wait. All gateways count as one host.
CALLS_MAX = 64
CALLS_OF_HOST_MAX = 32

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


async def read_request(stream: PushStream) -> RpcRequest | None:
    """Returns None if the request is late or malformed. That is not logged: it may contain a secret."""
    decoder = request_decoder(REQUEST_BYTES_MAX)
    left = REQUEST_BYTES_MAX
    with suppress(WireError, TimeoutError):
        async with asyncio.timeout(REQUEST_S):
            while (request := decoder.next()) is None:
                if not left or not (data := await stream.read(left)):
                    return None
                left -= len(data)
                decoder.feed(data)
            return request
    return None


async def respond(dispatch: Dispatch, request: RpcRequest, peer: PeerInfo) -> bytes:
    """Makes the call, and returns the encoded response or error."""
    try:
        if policy_of(request.method).access is not Access.ENROLMENT:
            raise ProconsulError("this connection serves only enrolment")
        await checkpoint()
        body = b"".join(await dispatch(request.method, request.body, peer))
    except ProconsulError as error:
        return encode_response(request.method, request.seq, b"", str(error) or type(error).__name__)
    return encode_response(request.method, request.seq, body, "")
