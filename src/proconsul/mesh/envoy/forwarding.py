"""How a mesh gateway tells a sidecar which service of a peer has sent an HTTP request.

The gateway ends TLS, and describes the caller's certificate in `x-forwarded-client-cert`. Envoy copies names
into that header without escaping them, and the peer's CA chooses those names. So the patterns here match the
whole header, and allow a single URI. Consul's gateways and sidecars use the same header.

See docs/design/peering.md.
"""

import re

from envoy.config.core.v3.base_pb2 import HeaderValueOption
from envoy.config.route.v3.route_components_pb2 import HeaderMatcher, VirtualHost
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
)
from envoy.extensions.http.early_header_mutation.header_mutation.v3.header_mutation_pb2 import (
    HeaderMutation,
)

from proconsul.mesh.envoy.resources import pack
from proconsul.mesh.envoy.routes import header_matcher, string_matcher

CLIENT_CERT = "x-forwarded-client-cert"
RECEIVED_CERT = "x-proconsul-received-cert"
"""A sidecar's copy of the header as it arrived. Any caller can forge it, so only a gateway's counts."""
PEER_NAME = "x-proconsul-peer"
"""Our gateways add it, because peers that are datacenters of one federation share their trust domain."""
SEGMENT = "[A-Za-z0-9._~%$&+:=@-]+"
"""A segment of a SPIFFE ID's path, without the separators of the header."""

_BEFORE_URI = 'By=[^;,]+;Hash=[0-9a-f]+;(?:(?:Cert|Chain|Subject)="[^"]*";)*URI='
"""A subject cannot end its field early, since Envoy escapes `;` in it (RFC 2253)."""
_AFTER_URI = '(?:;DNS=[^;,"]*)*'


def header_pattern(identity: str) -> str:
    """Returns a regular expression for a whole header, given one for the URI of its only certificate."""
    return _BEFORE_URI + identity + _AFTER_URI


def describes(header: str, identity: str) -> HeaderMatcher:
    """Matches a header with one certificate, whose only URI fits the regular expression `identity`."""
    return header_matcher(header, string_matcher(regex=header_pattern(identity)))


def gateway_pattern(datacenter: str) -> str:
    """Returns a regular expression for our mesh gateways. The handshake has checked the trust domain."""
    return f"spiffe://[^/;,]+/gateway/mesh/dc/{re.escape(datacenter)}"


def gateway_hint(peer: str) -> str:
    """Returns the ALPN name by which a gateway selects the sidecar's filter chain for a peer's requests."""
    return f"proconsul-peer-{peer}"


def set_early(manager: HttpConnectionManager, header: str, value: str) -> None:
    """Makes a filter replace a header of each request, before it replaces `CLIENT_CERT`."""
    mutation = HeaderMutation(mutations=[{"remove": header}, {"append": _overwrite(header, value)}])
    manager.early_header_mutation_extensions.add(
        name="envoy.http.early_header_mutation.header_mutation", typed_config=pack(mutation)
    )


def pass_on(host: VirtualHost, datacenter: str) -> None:
    """Makes a sidecar's single route show the application both the peer's service and the gateway."""
    host.request_headers_to_remove.extend((RECEIVED_CERT, PEER_NAME))
    host.routes.add().CopyFrom(host.routes[0])
    forwarded = host.routes[0]
    forwarded.match.headers.append(describes(CLIENT_CERT, gateway_pattern(datacenter)))
    both = f"%REQ({RECEIVED_CERT})%,%REQ({CLIENT_CERT})%"
    forwarded.request_headers_to_add.append(_overwrite(CLIENT_CERT, both))


def _overwrite(header: str, value: str) -> HeaderValueOption:
    return HeaderValueOption(
        header={"key": header, "value": value}, append_action="OVERWRITE_IF_EXISTS_OR_ADD"
    )
