"""Removes a caller's values of the headers for which proxies vouch (docs/design/calls.md).

These are the caller's certificate, the claims of a JWT, and the headers that a gateway sets. Many
applications read `x_user` as `x-user`, so such twins go too. All other names with underscores pass.

A sidecar or terminating gateway keeps the claims only if the caller has the name of an `api-gateway` entry,
and is in neither a peer nor another datacenter that is a branch. Forwarding headers such as `X-Forwarded-For`
pass inside the mesh, because a caller may be a proxy itself.

Signing the header for claims would not help, since an application that verifies it could verify the token
instead. With servers of Consul, a sidecar protects only the headers of its own intentions' providers.
"""

import re
from collections.abc import Collection, Iterator
from copy import deepcopy
from itertools import accumulate

from envoy.config.route.v3.route_components_pb2 import HeaderMatcher, Route, VirtualHost
from envoy.extensions.filters.http.header_mutation.v3.header_mutation_pb2 import (
    HeaderMutation,
    HeaderMutationPerRoute,
)
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
    HttpFilter,
)

from proconsul.domain.mesh.ca.spiffe import DEFAULT_NAMESPACE, SpiffeServiceId
from proconsul.domain.mesh.config_entries.jwt_provider import claim_headers
from proconsul.domain.mesh.spellings import PATH_HEADERS, header_twins
from proconsul.mesh.envoy import forwarding
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.resources import pack
from proconsul.mesh.envoy.routes import header_matcher, string_matcher

TWINS_MAX = 4096
"""For one route. The owner of a service chooses the headers of its router."""
_CLAIMS_FILTER = "proconsul.forged_claims"
_CALLER = "x-proconsul-caller"
"""The caller's SPIFFE ID. It counts only without `CLIENT_CERT`, since a proxy always sets one of the two."""


def remove_twins(message: Route | VirtualHost) -> None:
    """Makes a route or a host also remove the twins of the request headers that it changes.

    Raises ValueError if they are too many.
    """
    added = (option.header.key for option in message.request_headers_to_add)
    removed = message.request_headers_to_remove
    removed.extend(bounded_twins({*added, *removed}))


def bounded_twins(names: Collection[str]) -> list[str]:
    """Returns the twins of the names of headers. Raises ValueError if they are too many for a route."""
    if any(count > TWINS_MAX for count in accumulate(len(header_twins(name)) for name in names)):
        raise ValueError("change or compare fewer request headers, or use names with fewer dashes")
    return header_twins(*names)


def remove_claims(route: Route, names: Collection[str]) -> None:
    """Makes a route hide these headers from the application, and from filters after `claims_filter`."""
    if names:
        route.request_headers_to_remove.extend(sorted(names))
        removal = HeaderMutationPerRoute()
        for name in sorted(names):
            removal.mutations.request_mutations.add(remove=name)
        route.typed_per_filter_config[_CLAIMS_FILTER].CopyFrom(pack(removal))


def claims_filter() -> HttpFilter:
    """Returns the filter that removes forged claims. A route does that only after all filters."""
    return HttpFilter(name=_CLAIMS_FILTER, typed_config=pack(HeaderMutation()))


def remove_forged_headers(host: VirtualHost, access: ServiceAccess) -> None:
    """Makes the inbound routes of a service accept claims only from our own API gateways.

    The last route must take all requests.
    """
    verified = claim_headers(access.providers)  # The proxy's own filter replaces these.
    twins = header_twins(forwarding.CLIENT_CERT, *verified, *access.claims.headers)
    host.request_headers_to_remove.extend((_CALLER, *twins))
    if access.depends_on_paths:
        host.request_headers_to_remove.extend(PATH_HEADERS)
    if not (unverified := set(access.claims.headers) - verified):
        return
    trusting = deepcopy(host.routes[-1])
    for route in host.routes:
        remove_claims(route, unverified)
    # The CA of a branch or of a peer signs any name.
    if access.claims.gateways and not access.origin:
        for conditions in _is_one_of(access.claims.gateways):
            host.routes.insert(0, trusting)
            host.routes[0].match.headers.extend(conditions)


def _is_one_of(services: tuple[str, ...]) -> Iterator[list[HeaderMatcher]]:
    """Yields alternative conditions for the caller. The handshake has checked its trust domain."""
    uris = (SpiffeServiceId("", DEFAULT_NAMESPACE, "", name).uri for name in services)
    names = "|".join(re.escape(uri.partition("/svc/")[2]) for uri in uris)
    identity = f"spiffe://{forwarding.SEGMENT}/ns/default/dc/{forwarding.SEGMENT}/svc/(?:{names})"
    yield [forwarding.describes(forwarding.CLIENT_CERT, identity)]
    yield [
        header_matcher(forwarding.CLIENT_CERT, None, invert=True),
        header_matcher(_CALLER, string_matcher(regex=identity)),
    ]


def name_caller(manager: HttpConnectionManager) -> None:
    """Lets inbound routes recognise a gateway although the filter sets no `CLIENT_CERT`."""
    forwarding.set_early(manager, _CALLER, "%DOWNSTREAM_PEER_URI_SAN%")
