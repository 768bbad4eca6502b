"""Requests a published page from an edge, as a visitor would.

The response must have the route's own header. Otherwise the route for `/` would pass the check for `/api`.
"""

import socket
from collections.abc import Collection
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse

from proconsul.net.trust import client_context
from proconsul.publishing.routes import REVISION_HEADER, SiteRoute
from proconsul.util.address import Address
from proconsul.util.printable import printable
from proconsul.util.refusal import Refusal

CONNECT_S = 3.0
RESPONSE_S = 10.0
_BODY_BYTES_MAX = 200
_DENIED = b"RBAC: access denied"


def sample_host(route: SiteRoute) -> str:
    """Returns a name that a visitor of the route could use."""
    return route.host.replace("*", "proconsul-probe")


def listens(address: Address) -> bool:
    """Returns True if the address accepts a connection."""
    try:
        socket.create_connection(address, CONNECT_S).close()
    except OSError:
        return False
    return True


def probe(address: Address, route: SiteRoute, leaves: Collection[bytes]) -> Refusal | None:
    """Returns why the route does not work at this address, or None. Raises `OSError` if it cannot connect.

    The edge must show one of `leaves`, in DER. So this machine need not trust their CA.
    """
    context = client_context(verify=False)
    host = sample_host(route)
    request = f"GET {route.path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: proconsul\r\n\r\n"
    with socket.create_connection(address, CONNECT_S) as plain:
        plain.settimeout(RESPONSE_S)
        try:
            with context.wrap_socket(plain, server_hostname=host) as secure:
                if secure.getpeercert(binary_form=True) not in leaves:
                    return Refusal("shows another certificate")
                secure.sendall(request.encode())
                with HTTPResponse(secure) as response:
                    response.begin()
                    return _evaluate(response, route)
        except (OSError, HTTPException) as error:
            return Refusal(f"does not respond by HTTPS: {error}")


def _evaluate(response: HTTPResponse, route: SiteRoute) -> Refusal | None:
    """An application may refuse the request, so only the errors of proxies and servers count."""
    status = response.status
    if route.backend and response.getheader(REVISION_HEADER) != route.revision:
        return Refusal(f"does not have the route yet, and responds with {status}")
    is_refused = status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.TOO_MANY_REQUESTS)
    if route.jwt_providers and not is_refused:
        return Refusal(f"responds with {status} to a request without a JWT")
    if status < HTTPStatus.BAD_REQUEST:
        return None
    if status == HTTPStatus.GATEWAY_TIMEOUT and route.timeout_ms:
        return Refusal(f"responds with {status}, so the service may need a longer -timeout")
    body = response.read(_BODY_BYTES_MAX)
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR or body == _DENIED:
        return Refusal(f"responds with {status} {printable(body.decode(errors='replace'))}".strip())
    return None
