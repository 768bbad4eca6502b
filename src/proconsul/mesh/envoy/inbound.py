"""How a sidecar or a terminating gateway accepts calls for a service: mutual TLS, then intentions.

Envoy can close connections only by their filter chain. So allowed sources have chains of their own, which end
with their intentions. A caller selects its chain by a hint in the handshake (ALPN). The hint grants nothing,
since each chain checks the certificate. See docs/design/envoy.md.

Envoy's RBAC filter evaluates a connection by the rules from its beginning. Rules as a separate resource
(ECDS) reach only new connections, and continuous enforcement looks only when the caller sends something. With
one chain for all callers, every new intention would disconnect them all.

The RBAC filter also waits for the caller's first byte, so a silent caller would hear all that a TCP service
sends. TCP chains therefore check the identity in the handshake, too. Envoy counts these denials in the
listener's `ssl.fail_verify_san`, and not in `rbac.denied`. A denied name of more than 256 characters is left
to the filter.

Retired chains share the routes, and so the intentions for HTTP. Four changes rename the routes: of the set
of JWT providers, of a device's first port, from HTTP to TCP, and the end of the last export. A connection
then keeps its earlier intentions for up to 45 s or one more HTTP/1 request, because the new rules would deny
tokens that the old chain cannot verify.
"""

from collections.abc import Iterator
from copy import replace

from envoy.config.listener.v3 import listener_components_pb2
from envoy.config.listener.v3.listener_components_pb2 import Filter
from envoy.config.rbac.v3.rbac_pb2 import RBAC
from envoy.extensions.filters.http.rbac.v3 import rbac_pb2 as http_rbac_pb2
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
)
from envoy.extensions.filters.network.rbac.v3 import rbac_pb2
from envoy.extensions.filters.network.tcp_proxy.v3.tcp_proxy_pb2 import TcpProxy
from envoy.extensions.transport_sockets.tls.v3.common_pb2 import CertificateValidationContext
from envoy.type.matcher.v3.string_pb2 import StringMatcher
from msgspec import Struct

from proconsul.domain.mesh.ca.anchors import Cutoffs
from proconsul.domain.mesh.call.access import allows_something
from proconsul.domain.mesh.config_entries.disconnects import Disconnect
from proconsul.domain.mesh.config_entries.load_balancer import LoadBalancer
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.mesh.envoy import forwarding, profile, tls, udp
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.balancing import balance_route
from proconsul.mesh.envoy.caller_leases import CallerLeases
from proconsul.mesh.envoy.clusters import duration
from proconsul.mesh.envoy.forged_headers import remove_forged_headers
from proconsul.mesh.envoy.http import RBAC_FILTER, http_filter, routes_resource, single_route
from proconsul.mesh.envoy.jwt import keys_cluster
from proconsul.mesh.envoy.leases import ANY, Leases, holding, set_leases
from proconsul.mesh.envoy.listeners import connect_after_handshake, network_filter, tcp_filter
from proconsul.mesh.envoy.names import NO_HINT, datacenter_hint, port_hint, source_hint
from proconsul.mesh.envoy.port_subsets import port_subset
from proconsul.mesh.envoy.rbac import allowed_identities, any_service, rules
from proconsul.mesh.envoy.resources import (
    RESOURCE_BYTES_MAX,
    ResourceTooLargeError,
    XdsResource,
    digest_of,
    edit_configs,
    encode,
    pack,
)
from proconsul.mesh.envoy.single_identity import identity_filter

_DIGEST_BYTES = 8
type ChainGroups = list[list[bytes]]
"""Several results of `add_inbound`."""


class ServedPort(Struct, frozen=True):
    """The port of a device to which an inbound leads."""

    number: int
    is_first: bool
    """True if the chains also take the calls that name no port."""
    knows_curve: bool
    """False if this Envoy lacks `tls.PORT_CURVE`, so that other Envoys cannot name the port."""
    is_udp: bool = False


class Inbound(Struct, frozen=True):
    """The calls for one service, and the cluster to which they go."""

    name: str
    """The name in Envoy's statistics."""
    service: str
    protocol: str
    access: ServiceAccess
    cluster: str
    server_names: tuple[str, ...] = ()
    """Empty if the listener serves this service alone."""
    request_timeout_s: float = 0.0
    """0 leaves the limit to the caller's route."""
    connect_attempts: int = 1
    bytes_max: int = RESOURCE_BYTES_MAX
    """The limit for the filter chains, and for the rules in the routes."""
    idle_timeout_ms: int | None = None
    """How long an HTTP stream may be quiet. None and 0 leave the limit to the caller's route."""
    balancer: LoadBalancer | None = None
    rewrites_host: bool = False
    """True if the header `Host` becomes the name of the endpoint, in clusters that Envoy resolves by DNS."""
    peer: str = ""
    """The cluster peer whose roots verify the callers, instead of ours."""
    branch: str = ""
    """The branch whose roots verify the callers, instead of ours."""
    full_access: ServiceAccess | None = None
    """The access of all peers, if `access` has only those to which the service is exported."""
    variant: str = ""
    """Tells apart the filter chains and routes of several inbounds with one cluster."""
    disconnects: tuple[Disconnect, ...] = ()
    cutoffs: Cutoffs = Cutoffs()
    is_application_down: bool = False
    """If True, a TCP proxy connects first. The handshake then fails, and the caller tries elsewhere."""
    port: ServedPort | None = None
    """It is set for a device."""
    device_host: str = ""
    is_declared: bool = False
    """True if the connections end with `device_host`, as those of a declared device do."""

    @property
    def is_further_port(self) -> bool:
        return self.port is not None and not self.port.is_first

    @property
    def key(self) -> str:
        """The prefix for the names of the filter chains and of the routes."""
        port = self.port.number if self.port and self.is_further_port else None
        return "~".join(str(part) for part in (self.cluster, port, self.variant) if part)

    @property
    def routes(self) -> str:
        """The name of the routes. A retired chain must not get rules for tokens that it cannot verify."""
        names = sorted(provider.name for provider in self.access.providers)
        name = f"{self.key}~{self.port.number}" if self.port else self.key
        return f"{name}~{digest_of(ascii(names).encode(), _DIGEST_BYTES)}" if names else name


class _Guard(Struct, frozen=True):
    """How one filter chain enforces intentions. Services with equal intentions have equal guards."""

    hints: tuple[str, ...]
    filters: tuple[bytes, ...]
    """Cached messages are encoded, because they take a tenth of the memory that way."""
    validation: bytes
    """The filter runs at the caller's first byte, and a TCP service that speaks first would be heard before
    that. So the handshake checks the caller, too."""
    sources: tuple[str, ...] = ()
    """The callers, unless the chain is shared by all."""
    peer: str = ""
    """The peer whose requests our gateways forward on this chain."""
    datacenter: str = ""
    """The key in `ServiceAccess.datacenters`, if the chain is only for the `sources` from there."""


def add_inbound(assembly: Assembly, inbound: Inbound) -> list[bytes]:
    """Returns the encoded filter chains of a service, and adds its routes if it speaks HTTP.

    The first chain enforces all intentions even without the others. If the rules cannot be built, all
    callers are denied, because Envoy keeps routes that are removed, and with them the earlier rules.
    """
    if inbound.is_further_port and not inbound.access.admits_anybody:
        return []
    for provider in inbound.access.providers:
        assembly.add(f"the jwt-provider {provider.name}", keys_cluster, provider)
    if chains := _add_chains(assembly, f"the access to {inbound.key}", inbound):
        return chains
    nobody = ServiceAccess(
        {}, others=False, origin=inbound.access.origin, datacenter=inbound.branch
    )
    closed = replace(inbound, access=nobody, bytes_max=RESOURCE_BYTES_MAX)
    return _add_chains(assembly, f"the denial for {inbound.key}", closed)


def _add_chains(assembly: Assembly, name: str, inbound: Inbound) -> list[bytes]:
    access = inbound.access
    is_http = inbound.protocol in HTTP_PROTOCOLS
    found = assembly.share(
        name, (is_http, inbound.branch, *access.sources), _guards, access, is_http
    )
    if found is None:
        return []
    key = (inbound.service, name)
    chains, routes = assembly.share(name, key, _chains, inbound, *found) or ([], [])
    assembly.resources += routes
    if 0 < len(chains) < len(found[1]):
        assembly.leave_out(
            f"the filter chain of each caller of {inbound.service}", ResourceTooLargeError()
        )
    return chains


def fit_chains(
    assembly: Assembly, groups: ChainGroups, free_bytes: int, callers: str, access: str
) -> list[bytes]:
    """Returns all chains of several `add_inbound` if they fit, or else the first of each, or else none.

    `callers` and `access` name what is left out, for the log.
    """
    for count, part in ((None, f"the filter chain of each caller {callers}"), (1, access)):
        chains = [chain for group in groups for chain in group[:count]]
        if not chains or sum(map(len, chains)) <= free_bytes:
            return chains
        assembly.leave_out(part, ResourceTooLargeError())
    return []


def caller_leases(inbound: Inbound) -> CallerLeases:
    """Returns the leases for the callers that show their own certificates."""
    is_http = inbound.protocol in HTTP_PROTOCOLS
    access = inbound.access if is_http else inbound.access.without_permissions()
    return CallerLeases(
        service=inbound.service,
        peer=inbound.peer,
        access=access,
        disconnects=inbound.disconnects,
        is_http=is_http,
        cutoffs=inbound.cutoffs,
    )


def connection_guard(access: ServiceAccess) -> Filter:
    """Returns the filter that closes connections unless they are allowed as a whole."""
    return _rbac_filter(rules(access.without_permissions()))


def caller_check(access: ServiceAccess, *, is_http: bool = False) -> CertificateValidationContext:
    """Returns the check of a caller's certificate. HTTP callers are authorized per request."""
    if is_http and access.datacenter:
        return tls.validation([StringMatcher(safe_regex={"regex": any_service(access)})])
    return tls.validation([] if is_http else allowed_identities(access))


def _rbac_filter(allowed: RBAC) -> Filter:
    return network_filter("rbac", rbac_pb2.RBAC(stat_prefix="connect_authz", rules=allowed))


def _guards(access: ServiceAccess, is_http: bool) -> tuple[bytes, list[_Guard]]:
    """Returns the encoded rules for all callers, and the guard of each filter chain."""
    access = access if is_http else access.without_permissions()
    allowed = rules(access)
    # A denied HTTP caller gets 403, which says more than a closed connection.
    filters = () if is_http else (encode(_rbac_filter(allowed)),)
    hints = (datacenter_hint(access.datacenter),) if access.datacenter else ()
    guards = [_Guard(hints, filters, encode(caller_check(access, is_http=is_http)))]
    if access.gateway_datacenter:
        return encode(allowed), [*guards, *_gateway_guards(access)]
    for datacenter, part in {"": access, **access.datacenters}.items():
        for hint, names in sources_by_hint(part).items():
            if datacenter and any(map(access.admits, names)):
                continue  # The chain for all datacenters serves them.
            own = part.only(names)
            only_these = (encode(connection_guard(own)),)
            check = encode(caller_check(own, is_http=is_http))
            guards.append(_Guard((hint,), only_these, check, tuple(names), datacenter=datacenter))
    return encode(allowed), guards


def _gateway_guards(access: ServiceAccess) -> Iterator[_Guard]:
    """Yields a chain for each peer's requests, which ends with that peer's access."""
    gateways = StringMatcher(
        safe_regex={"regex": forwarding.gateway_pattern(access.gateway_datacenter)}
    )
    check = encode(tls.validation([gateways]))
    for peer in sorted(access.peers):
        yield _Guard((forwarding.gateway_hint(peer),), (), check, peer=peer)


def sources_by_hint(access: ServiceAccess) -> dict[str, list[str]]:
    """Returns the callers that get filter chains of their own, by their ALPN names.

    There are none if unnamed sources may call, because any of them may share a hint with a named one.
    """
    sources: dict[str, list[str]] = {}
    for name in () if access.others else sorted(access.sources):
        if allows_something(access.sources[name]):
            place = access.datacenter
            hint = datacenter_hint(place, name) if place else source_hint(name)
            sources.setdefault(hint, []).append(name)
    return sources


def _chains(
    inbound: Inbound, allowed: bytes, guards: list[_Guard]
) -> tuple[list[bytes], list[XdsResource]]:
    """Returns the chains, or only the first if all are too large, and the routes. Raises
    `ResourceTooLargeError`."""
    if len(allowed) > inbound.bytes_max:
        raise ResourceTooLargeError
    if inbound.protocol in HTTP_PROTOCOLS:
        routes = [_guarded_routes(inbound, allowed)]
        proxies = [_guarded_filter(inbound)]
    elif inbound.port and inbound.port.is_udp:
        routes = []
        proxies = udp.device_filters(inbound.port.number)
    else:
        routes = []
        proxies = [_tcp_proxy(inbound)]
    callers = caller_leases(inbound)
    chains = []
    size = 0
    for guard in guards:
        chains.append(_chain(inbound, guard, proxies, _leases(callers, guard, inbound)))
        size += len(chains[-1])
        if size > inbound.bytes_max:
            if len(chains) == 1:
                raise ResourceTooLargeError
            return chains[:1], routes
    return chains, routes


def _tcp_proxy(inbound: Inbound) -> Filter:
    proxy = tcp_filter(
        inbound.name, inbound.cluster, inbound.connect_attempts, balancer=inbound.balancer
    )
    if not inbound.is_application_down:
        connect_after_handshake([proxy])
    if inbound.port:
        for settings in edit_configs([proxy], TcpProxy):
            settings.metadata_match.CopyFrom(port_subset(inbound.port.number))
    return proxy


def _guarded_filter(inbound: Inbound) -> Filter:
    access = inbound.access
    proxy = http_filter(
        inbound.name, inbound.protocol, inbound.routes, is_guarded=True, providers=access.providers
    )
    for manager in edit_configs([proxy] if inbound.variant else [], HttpConnectionManager):
        details = manager.set_current_client_cert_details
        if inbound.branch:  # Only the URI is verified, so the application gets no other name.
            details.subject.value = details.dns = details.cert = details.chain = False
        elif inbound.peer:  # the application gets no names that a peer's CA has chosen freely
            details.subject.value = details.dns = details.uri = details.chain = False
        else:
            forwarding.set_early(
                manager, forwarding.RECEIVED_CERT, f"%REQ({forwarding.CLIENT_CERT})%"
            )
    return proxy


def _leases(callers: CallerLeases, guard: _Guard, inbound: Inbound) -> Leases:
    leases = _leases_of_callers(callers, guard, inbound)
    if inbound.port is None:
        return leases
    # An added device holds this lease, too, because an entry may adopt it with its connections.
    leases |= holding("host", inbound.device_host)
    if not inbound.is_declared:
        leases |= Leases(renewed={f"host/{ANY}": 0})
    if inbound.port.is_first:
        return leases | holding("first-port", str(inbound.port.number))
    # The first port's chains renew the callers' leases, because only they know the permissions.
    return Leases(leases.held) | holding(
        "udp-port" if inbound.port.is_udp else "further-port", str(inbound.port.number)
    )


def _leases_of_callers(callers: CallerLeases, guard: _Guard, inbound: Inbound) -> Leases:
    if guard.peer:
        return callers.of_forwarded(guard.peer)
    if guard.datacenter:
        return callers.of_sources_in(guard.datacenter, guard.sources)
    leases = callers.of_sources(guard.sources) if guard.sources else callers.of_shared_chain()
    if callers.peer:
        return leases | holding(inbound.variant)  # the variant names the export
    if guard.sources or not callers.is_http:
        return leases
    return leases | replace(callers, access=inbound.full_access or inbound.access).renew_forwarded()


def _chain(inbound: Inbound, guard: _Guard, proxies: list[Filter], leases: Leases) -> bytes:
    callers = CertificateValidationContext.FromString(guard.validation)
    port = None if guard.peer else inbound.port  # Our gateways name no port.
    hints = guard.hints
    for_port: tuple[str, ...] = ()
    if port:
        hints = hints or (NO_HINT,)
        for_port = tuple(port_hint(port.number, hint, is_udp=port.is_udp) for hint in hints)
    chain = listener_components_pb2.FilterChain(
        name="~".join((inbound.key, *guard.hints)),
        filter_chain_match={
            "server_names": inbound.server_names,
            "application_protocols": for_port if inbound.is_further_port else hints + for_port,
        },
        transport_socket_connect_timeout=duration(10),
        transport_socket=tls.accepting(
            inbound.service,
            inbound.protocol,
            callers=callers,
            peer=inbound.peer,
            branch=inbound.branch,
            port_hints=for_port,
            has_port_curve=bool(port and port.knows_curve),
        ),
        filters=[*map(Filter.FromString, guard.filters), *proxies],
    )
    if inbound.branch or inbound.peer:
        chain.filters.insert(0, identity_filter(any_service(inbound.access)))
    set_leases(chain, leases)
    return encode(chain)


def _guarded_routes(inbound: Inbound, allowed: bytes) -> XdsResource:
    """The rules are in the routes, where a change applies to the next request of every connection."""
    host = single_route(inbound.cluster, inbound.request_timeout_s)
    action = host.routes[0].route
    action.idle_timeout.CopyFrom(duration((inbound.idle_timeout_ms or 0) / 1000))
    balance_route(action, inbound.balancer)
    if inbound.port:
        action.metadata_match.CopyFrom(port_subset(inbound.port.number))
    if inbound.protocol in profile.HTTP2_PROTOCOLS:
        # The request has crossed the application's GOAWAY, and was not executed (RFC 9113, 8.7).
        action.retry_policy.retry_on = "refused-stream"
    if inbound.rewrites_host:
        action.auto_host_rewrite.value = True
    if datacenter := inbound.access.gateway_datacenter:
        forwarding.pass_on(host, datacenter)
    remove_forged_headers(host, inbound.access)
    guard = http_rbac_pb2.RBACPerRoute(rbac={"rules": RBAC.FromString(allowed)})
    host.typed_per_filter_config[RBAC_FILTER].CopyFrom(pack(guard))
    return routes_resource(inbound.routes, [host])
