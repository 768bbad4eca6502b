"""A TLS handshake with a proxy, which tests the route to it and its certificate.

It shows no client certificate, so the proxy lets no data through to the application.
"""

import asyncio
import ssl
from enum import Enum, auto
from typing import NamedTuple

from proconsul.domain.federation.gateway_banner import GatewayAdmission
from proconsul.net import trust
from proconsul.net.buffer import StreamError
from proconsul.net.gateway_probes import is_refused
from proconsul.net.tcp import ConnectError, connect
from proconsul.net.tls import client_handshake
from proconsul.net.tls_errors import (
    TlsAlpnError,
    TlsClientCertificateError,
    TlsEofError,
    TlsError,
    TlsHandshakeAlertError,
    TlsProtocolError,
    TlsTimeoutError,
)
from proconsul.runtime.workers import compute
from proconsul.util.address import Address
from proconsul.util.errors import ConfigError

HANDSHAKE_S = 2.5


class Handshake(NamedTuple):
    """The proxy or gateway to dial, the name by which gateways route, and the trusted roots as PEM."""

    address: Address
    server_name: str
    roots: str
    leaves_datacenter: bool = False
    """True if the address is that of our gateway, and the name is in another datacenter."""
    port_hints: tuple[str, ...] = ()
    """The ALPN names that ask for a port of a device. The proxy must choose one of them."""


class Reach(Enum):
    """How far a handshake got."""

    NOT_CONNECTED = auto()
    REFUSED = auto()
    """Our gateway does not let this machine call other datacenters."""
    NOT_ANSWERED = auto()
    CLOSED = auto()
    """A gateway closes if it has no route, and a TCP proxy if its application has stopped listening."""
    BAD_CERTIFICATE = auto()
    NO_PORT = auto()
    """The proxy has ignored the `port_hints`."""
    VERIFIED = auto()


class HandshakeResult(NamedTuple):
    reach: Reach
    detail: str = ""
    """What the network or TLS has reported."""


async def shake_hands(request: Handshake) -> HandshakeResult:
    """Makes the handshake. Raises OSError or ValueError for unusable roots or names."""
    context = await compute(_context, request.roots)
    if request.port_hints:
        context.set_alpn_protocols(request.port_hints)
    deadline = asyncio.get_running_loop().time() + HANDSHAKE_S
    reach, error = await _attempt(request, context, deadline)
    may_be_refused = reach is Reach.CLOSED and request.leaves_datacenter
    if may_be_refused and await is_refused(request.address, GatewayAdmission.PROXIES, deadline):
        return HandshakeResult(Reach.REFUSED, error)
    return HandshakeResult(reach, error)


async def _attempt(request: Handshake, context: ssl.SSLContext, deadline: float) -> HandshakeResult:
    try:
        raw = await connect(request.address, deadline)
    except ConnectError as error:
        return HandshakeResult(Reach.NOT_CONNECTED, str(error))
    try:
        await client_handshake(
            raw,
            context,
            deadline=deadline,
            server_name=request.server_name or None,
            needed_alpns=request.port_hints,
        )
    except TlsAlpnError as error:
        return HandshakeResult(Reach.NO_PORT, str(error))
    except TlsEofError as error:
        return HandshakeResult(Reach.CLOSED, str(error))
    except TlsTimeoutError as error:
        return HandshakeResult(Reach.NOT_ANSWERED, str(error))
    except TlsClientCertificateError, TlsHandshakeAlertError:
        pass  # in TLS 1.2, the proxy ends the handshake for lack of our certificate, after showing its own
    except TlsProtocolError as error:
        return HandshakeResult(Reach.CLOSED, str(error))
    except TlsError as error:
        # The rest of the message is advice for agents.
        return HandshakeResult(Reach.BAD_CERTIFICATE, str(error).partition(" (")[0])
    except StreamError as error:
        return HandshakeResult(Reach.CLOSED, str(error))
    finally:
        raw.abort()
    return HandshakeResult(Reach.VERIFIED)


def _context(roots: str) -> ssl.SSLContext:
    try:
        return trust.client_context([roots], check_name=False)  # a leaf has a SPIFFE ID instead
    except ConfigError as error:
        raise ValueError(str(error)) from error
