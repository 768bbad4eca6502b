"""How a sidecar or a terminating gateway accepts calls for a service: mutual TLS, then intentions.

Envoy closes the connections of a filter chain when that chain changes. This ends connections that are
no longer allowed. To spare the others, allowed sources have chains of their own. A caller selects its
chain by a hint in the handshake (ALPN). The hint grants nothing, since each chain checks the certificate.
docs/adr/0013 has the alternatives.
"""

from __future__ import annotations

import hashlib
from typing import Any

from envoy.config.listener.v3 import listener_components_pb2
from envoy.extensions.filters.http.rbac.v3 import rbac_pb2 as http_rbac_pb2
from envoy.extensions.filters.network.rbac.v3 import rbac_pb2
from msgspec import Struct

from proconsul.domain.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.envoy import tls
from proconsul.envoy.assembly import Assembly, PartWith
from proconsul.envoy.http import RBAC_FILTER, http_filter, routes_resource, single_route
from proconsul.envoy.listeners import network_filter, tcp_filter
from proconsul.envoy.names import source_hint, stat_prefix
from proconsul.envoy.rbac import Access, allowed_identities, rules
from proconsul.envoy.resources import Resource, packed
from proconsul.util.steps import Steps


class Inbound(Struct, frozen=True):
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


class _Guard(Struct, frozen=True):
    """How one filter chain enforces intentions. Services with equal intentions have equal guards."""

    hints: tuple[str, ...]
    digest: str
    """Streams are judged only when they begin. To end them too, the chain's name changes with the rules."""
    filters: tuple[Any, ...]
    validation: Any
    """The filter judges the caller's first byte, and a TCP service that speaks first would be heard before
    that. So the handshake checks the caller, too."""


def add_inbound(assembly: Assembly, inbound: Inbound) -> Steps[list[Any]]:
    """Returns the filter chains of a service, and adds its routes if it speaks HTTP."""
    name, access = f"the access to {inbound.cluster}", inbound.access
    is_http = inbound.protocol in HTTP_PROTOCOLS
    found = yield from assembly.share(name, (is_http, *access.sources), _guards, access, is_http)
    if found is None:
        return []
    key = (inbound.service, inbound.cluster)
    return (yield from assembly.share(name, key, _chains, inbound, *found)) or []


def connection_guard(access: Access) -> Steps[Any]:
    """Returns the filter that closes connections unless they are allowed as a whole."""
    return _rbac_filter((yield from rules(access.without_permissions())))


def _rbac_filter(allowed: Any) -> Any:
    return network_filter("rbac", rbac_pb2.RBAC(stat_prefix="connect_authz", rules=allowed))


def _guards(access: Access, is_http: bool) -> Steps[tuple[Any, list[_Guard]]]:
    """Returns the rules for all callers, and the guard of each filter chain."""
    access = access if is_http else access.without_permissions()
    allowed = yield from rules(access)
    # A denied HTTP caller gets 403, which says more than a closed connection.
    filters = () if is_http else (_rbac_filter(allowed),)
    identities = [] if is_http else (yield from allowed_identities(access))
    guards = [_Guard((), _digest(allowed), filters, tls.validation(identities))]
    for hint, names in _sources_by_hint(access).items():
        own = Access({name: access.sources[name] for name in names}, others=False)
        digest = _digest((yield from rules(own)))
        only_these = yield from connection_guard(Access(dict.fromkeys(names, True), others=False))
        identities = [] if is_http else (yield from allowed_identities(own))
        guards.append(_Guard((hint,), digest, (only_these,), tls.validation(identities)))
    return allowed, guards


def _digest(allowed: Any) -> str:
    return hashlib.blake2b(packed(allowed).value, digest_size=8).hexdigest()


def _sources_by_hint(access: Access) -> dict[str, list[str]]:
    """Returns nothing if unnamed sources may call, because any of them may share a hint with a named one."""
    sources: dict[str, list[str]] = {}
    for name in () if access.others else sorted(access.sources):
        sources.setdefault(source_hint(name), []).append(name)
    return sources


def _chains(inbound: Inbound, allowed: Any, guards: list[_Guard]) -> PartWith[list[Any]]:
    if inbound.protocol in HTTP_PROTOCOLS:
        yield _guarded_routes(inbound, allowed)
        proxy = http_filter(inbound.name, inbound.protocol, inbound.cluster, is_guarded=True)
    else:
        statistics = stat_prefix(inbound.name, "tcp")
        proxy = tcp_filter(statistics, inbound.cluster, inbound.connect_attempts)
    chains = []
    for guard in guards:
        match = {"server_names": inbound.server_names, "application_protocols": guard.hints}
        chain = listener_components_pb2.FilterChain(
            name="~".join((inbound.cluster, *guard.hints, guard.digest)),
            filter_chain_match=match,
            filters=[*guard.filters, proxy],
            transport_socket=tls.accepting(inbound.service, callers=guard.validation),
            transport_socket_connect_timeout={"seconds": 10},
        )
        chains.append(chain)
        yield None
    return chains


def _guarded_routes(inbound: Inbound, allowed: Any) -> Resource:
    """The rules are in the routes, where a change applies to the next request of every connection."""
    host = single_route(inbound.cluster, inbound.request_timeout_s)
    guard = http_rbac_pb2.RBACPerRoute(rbac={"rules": allowed})
    host.typed_per_filter_config[RBAC_FILTER].CopyFrom(packed(guard))
    return routes_resource(inbound.cluster, host)
