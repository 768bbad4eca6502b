"""How a sidecar or a terminating gateway accepts calls for a service: mutual TLS, then intentions.

Envoy closes the connections of a filter chain when that chain changes. This ends connections that are
no longer allowed. To spare the others, allowed sources have chains of their own. A caller selects its
chain by a hint in the handshake (ALPN). The hint grants nothing, since each chain checks the certificate.
docs/adr/0013 has the alternatives.
"""

from __future__ import annotations

import hashlib
from collections.abc import Generator
from dataclasses import dataclass
from typing import Any

from envoy.config.listener.v3 import listener_components_pb2
from envoy.extensions.filters.http.rbac.v3 import rbac_pb2 as http_rbac_pb2
from envoy.extensions.filters.network.rbac.v3 import rbac_pb2

from proconsul.domain.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.envoy import tls
from proconsul.envoy.http import RBAC_FILTER, http_filter, routes_resource, single_route
from proconsul.envoy.listeners import network_filter, tcp_filter
from proconsul.envoy.names import source_hint, stat_prefix
from proconsul.envoy.rbac import Access, allowed_identities, rules
from proconsul.envoy.resources import Resource, packed
from proconsul.util.steps import Steps


@dataclass(frozen=True, slots=True)
class Inbound:
    """The calls for one service, and the cluster to which they go."""

    name: str
    """The name in Envoy's statistics."""
    service: str
    protocol: str
    access: Access
    cluster: str
    server_names: tuple[str, ...] = ()
    """Empty if the listener serves this service alone."""
    request_timeout_s: float = 0.0
    """0 leaves the limit to the caller's route."""
    connect_attempts: int = 1


def inbound_chains(inbound: Inbound) -> Generator[Resource | None, None, list[Any]]:
    """Returns the filter chains of a service, and yields its routes if it speaks HTTP."""
    if inbound.protocol in HTTP_PROTOCOLS:
        access = inbound.access
        yield (yield from _guarded_routes(inbound))
        proxy = http_filter(inbound.name, inbound.protocol, inbound.cluster, is_guarded=True)
        filters = [proxy]  # a denied caller gets 403, which says more than a closed connection
    else:
        access = inbound.access.without_permissions()
        proxy = tcp_filter(
            stat_prefix(inbound.name, "tcp"), inbound.cluster, inbound.connect_attempts
        )
        filters = [(yield from connection_guard(access)), proxy]
    chains = [(yield from _chain(inbound, access, filters))]
    for hint, names in _sources_by_hint(access).items():
        guard = yield from connection_guard(Access(dict.fromkeys(names, True), others=False))
        own = Access({name: access.sources[name] for name in names}, others=False)
        chains.append((yield from _chain(inbound, own, [guard, proxy], hint)))
    return chains


def connection_guard(access: Access) -> Steps[Any]:
    """Returns the filter that closes connections unless they are allowed as a whole."""
    allowed = yield from rules(access.without_permissions())
    return network_filter("rbac", rbac_pb2.RBAC(stat_prefix="connect_authz", rules=allowed))


def _guarded_routes(inbound: Inbound) -> Steps[Resource]:
    """The rules are in the routes, where a change applies to the next request of every connection."""
    host = single_route(inbound.cluster, inbound.request_timeout_s)
    guard = http_rbac_pb2.RBACPerRoute(rbac={"rules": (yield from rules(inbound.access))})
    host.typed_per_filter_config[RBAC_FILTER].CopyFrom(packed(guard))
    return routes_resource(inbound.cluster, host)


def _sources_by_hint(access: Access) -> dict[str, list[str]]:
    """Returns nothing if unnamed sources may call, because any of them may share a hint with a named one."""
    sources: dict[str, list[str]] = {}
    for name in () if access.others else sorted(access.sources):
        sources.setdefault(source_hint(name), []).append(name)
    return sources


def _chain(inbound: Inbound, access: Access, filters: list[Any], *hints: str) -> Steps[Any]:
    # Streams are judged only when they begin. To end them too, the name changes with the rules.
    digest = hashlib.blake2b(packed((yield from rules(access))).value, digest_size=8).hexdigest()
    # The filter judges the caller's first byte. A TCP service that speaks first would be heard before that.
    identities = (
        [] if inbound.protocol in HTTP_PROTOCOLS else (yield from allowed_identities(access))
    )
    return listener_components_pb2.FilterChain(
        name="~".join((inbound.cluster, *hints, digest)),
        filter_chain_match={"server_names": inbound.server_names, "application_protocols": hints},
        filters=filters,
        transport_socket=tls.accepting(inbound.service, is_mutual=True, identities=identities),
        transport_socket_connect_timeout={"seconds": 10},
    )
