"""Collects what a sidecar in transparent mode needs: the upstreams that follow from intentions."""

import asyncio
from collections.abc import Iterable, Iterator
from copy import replace
from ipaddress import IPv4Network, ip_address
from typing import Any, NamedTuple

from proconsul.domain.catalog.types import (
    OUTBOUND_PORT,
    PERMISSIVE,
    TRANSPARENT,
    ConnectProxyConfig,
    NodeService,
    TransparentProxyConfig,
    Upstream,
)
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.mesh.config_entries.kinds import WILDCARD
from proconsul.domain.mesh.config_entries.messages import ServiceConfigResponse
from proconsul.domain.mesh.config_entries.resolve import merged_upstream
from proconsul.domain.mesh.requests import ServiceConfigRequest
from proconsul.domain.mesh.virtual_ips import (
    DEFAULT_NETWORK,
    ImplicitUpstream,
    ImplicitUpstreamsRequest,
    reserved_networks,
)
from proconsul.domain.options import DCSpecificRequest, ServiceSpecificRequest
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.sidecar import UPSTREAM_HATCHES
from proconsul.mesh.envoy.transparent import (
    OUTBOUND_LISTENER,
    Dialed,
    DirectTarget,
    Interception,
    OutboundTargets,
)
from proconsul.mesh.envoy.upstreams import ResolvedUpstream
from proconsul.mesh.proxycfg import fetch, imports
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import ProxyQuery
from proconsul.mesh.proxycfg.upstreams import Upstreams
from proconsul.rpc import methods
from proconsul.util.address import is_ip
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps

# Limits for the addresses from one service's registrations, because all upstreams share one listener.
TAGGED_MAX = 32
DIRECT_MAX = 1024

IMPORTED_MAX = 1024
"""The limit for the filter chains of imported services in that listener, which repeats them for each port of
a `Destination`. Each peer gets an equal share."""


class _Allowed(NamedTuple):
    """The defaults let no connection pass."""

    upstreams: tuple[ImplicitUpstream, ...] = ()
    mesh_destinations_only: bool = True
    mutual_tls_mode: str = ""
    is_from_consul: bool = False
    """True if the server lacks our query, so that Consul's queries have to be combined."""
    peers: tuple[str, ...] = ()
    network: IPv4Network = DEFAULT_NETWORK
    """The range of virtual IPs."""


class _Claim(NamedTuple):
    """An address that is to lead to a service."""

    dialed: Dialed
    service: str
    target: ResolvedUpstream | DirectTarget
    is_assigned: bool = False
    """True for a virtual IP from the servers. Other addresses are the service's own choice."""


async def allowed_upstreams(query: ProxyQuery, service: str, gateway_mode: str) -> _Allowed:
    """Waits for a change of intentions, addresses or config entries."""
    request = ImplicitUpstreamsRequest(service_name=service, gateway_mode=gateway_mode)
    is_first = query.value is None  # a follower that is cut off would keep permissive mode on
    if query.value and query.value.is_from_consul:
        await asyncio.sleep(fetch.UNKNOWN_KIND_S)
    try:
        found = await query.next(methods.INTERNAL_IMPLICIT_UPSTREAMS, request, allow_stale=is_first)
    except UnknownMethodError:
        query.index = 0
        return _Allowed(is_from_consul=True)
    return _Allowed(
        found.upstreams,
        found.mesh_destinations_only,
        found.mutual_tls_mode,
        peers=found.peers or (),
        network=IPv4Network(found.network) if found.network else DEFAULT_NETWORK,
    )


async def intention_upstreams(query: ProxyQuery, service: str, external: bool) -> list[str]:
    """Returns the names that a service may call: in the mesh, or those with a `Destination`."""
    method = (
        methods.INTERNAL_INTENTION_DESTINATIONS
        if external
        else methods.INTERNAL_INTENTION_UPSTREAMS
    )
    found = await query.next(method, ServiceSpecificRequest(service_name=service))
    return sorted(row.name for row in found.services or ())


async def importing_peers(query: ProxyQuery) -> tuple[str, ...]:
    """Returns the peers from which servers of Consul have imported a service with a virtual IP."""
    try:
        found = await query.next(methods.INTERNAL_PEERED_UPSTREAMS, DCSpecificRequest())
    except UnknownMethodError:
        await asyncio.sleep(0 if query.value is None else fetch.UNKNOWN_KIND_S)
        return ()
    return tuple(sorted({row.peer for row in found.services or ()} - {""}))


async def central_config(query: ProxyQuery, service: str) -> ServiceConfigResponse:
    """Returns the settings of a transparent proxy, with the overrides and the defaults of its upstreams."""
    request = ServiceConfigRequest(name=service, mode=TRANSPARENT, upstream_service_names=None)
    found = await query.next(
        methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, request, allow_stale=query.value is None
    )
    return replace(found, index=0, last_contact_ns=0)


def _allowed(service: str, mode: str, inputs: ProxyInputs) -> _Allowed | None:
    allowed = inputs.get(allowed_upstreams, service, mode)
    if allowed is None or not allowed.is_from_consul:
        return allowed
    internal, external = (inputs.get(intention_upstreams, service, flag) for flag in (False, True))
    central = inputs.get(central_config, service)
    mesh = inputs.get(fetch.mesh)
    if internal is None or external is None or central is None or mesh is None:
        return None
    configs = _configs(central, mode)
    destinations = inputs.get(fetch.destinations) or {}
    upstreams = []
    for name in sorted({*internal, *external}):
        config = configs.get(name, configs.get(WILDCARD)) or {}
        if name in destinations:  # it has no chain, which would know the protocol
            own = inputs.get(fetch.central, name)
            config = {"protocol": own and own.protocol} | config
        settings = merged_upstream(Upstream(destination_name=name), mode, config)
        upstreams.append(ImplicitUpstream(settings, destination=destinations.get(name)))
    return _Allowed(
        tuple(upstreams),
        mesh.transparent_proxy.mesh_destinations_only,
        central.mutual_tls_mode or "",
        peers=inputs.get(importing_peers) or (),
    )


def _configs(
    central: ServiceConfigResponse, mode: str, peer: str = ""
) -> dict[str, dict[str, Any] | None]:
    """Returns the overrides for the local upstreams or for those in a peer, and under `*` the defaults."""
    defaults = central.configs_by_name().get(WILDCARD) or {}
    if mode != central.mesh_gateway.mode:  # the sidecar's own mode wins over the defaults
        defaults = {**defaults, "mesh_gateway": None}
    return central.configs_by_name(peer) | {WILDCARD: defaults}


def collect_transparent(
    sidecar: NodeService, collector: Upstreams, inputs: ProxyInputs
) -> Steps[tuple[OutboundTargets, Interception]]:
    """Returns how the sidecar treats redirected connections in both directions."""
    proxy = sidecar.proxy
    claims: list[_Claim] = []
    service = proxy.destination_service_name
    mode = proxy.mesh_gateway.mode
    with inputs.section(OUTBOUND_LISTENER) as section:
        section.value = _allowed(service, mode, inputs)
    allowed = section.value or _Allowed()
    for implicit in allowed.upstreams:
        with inputs.section(f"the upstream {implicit.settings.destination_name}") as section:
            section.value = list(_claims(implicit, collector, inputs))
        claims += section.value or ()
        yield
    ports = {0, *(claim.dialed.port for claim in claims)}
    for peer in allowed.peers:  # they come last, so that a local service keeps its address
        with inputs.section(f"the services of the peer {peer}") as section:
            limit = IMPORTED_MAX // (len(allowed.peers) * len(ports))
            section.value = yield from _peer_claims(
                proxy=proxy,
                peer=peer,
                network=allowed.network,
                limit=limit,
                collector=collector,
                inputs=inputs,
            )
        claims += section.value or ()
    targets = {claim.dialed: claim.target for claim in _granted(claims, inputs, allowed.network)}
    denied = {claim.dialed for claim in claims} - targets.keys()
    settings = proxy.transparent_proxy or TransparentProxyConfig()
    outbound = OutboundTargets(
        bind=Bind(OUTBOUND_LISTENER, "127.0.0.1", settings.outbound_listener_port or OUTBOUND_PORT),
        upstreams={key: to for key, to in targets.items() if isinstance(to, ResolvedUpstream)},
        instances={key: to for key, to in targets.items() if isinstance(to, DirectTarget)},
        mesh_destinations_only=allowed.mesh_destinations_only,
        ambiguous=tuple(
            sorted(key for key in denied if not _is_reserved(key.host, allowed.network))
        ),
        virtual_network=allowed.network,
    )
    is_permissive = allowed.mutual_tls_mode == PERMISSIVE
    return outbound, Interception(proxy.local_service_port, is_permissive, settings.dialed_directly)


def _peer_claims(
    *,
    proxy: ConnectProxyConfig,
    peer: str,
    network: IPv4Network,
    limit: int,
    collector: Upstreams,
    inputs: ProxyInputs,
) -> Steps[list[_Claim]]:
    central = inputs.get(central_config, proxy.destination_service_name)
    mode = proxy.mesh_gateway.mode
    imported = inputs.get(imports.services, peer) if collector.peers.roots(peer) else None
    if central is None or imported is None:
        return []
    names = sorted(
        name
        for name, found in imported.items()
        if found.virtual_ip and ip_address(found.virtual_ip) in network
    )
    if len(names) > limit:
        part = f"each service of the peer {peer} after the first {limit}"
        inputs.leave_out(part, "there are too many, so call it by an explicit upstream")
    configs = {go_lower(name): row for name, row in _configs(central, mode, peer).items()}
    claims = []
    for name in names[:limit]:
        wanted = Upstream(destination_name=name, destination_peer=peer)
        wanted = merged_upstream(wanted, mode, configs.get(name, configs[WILDCARD]))
        upstream = collector.of_peer(_without_listener_settings(wanted, inputs), imported[name])
        claims.append(_Claim(Dialed(imported[name].virtual_ip), name, upstream, is_assigned=True))
        yield
    return claims


def _without_listener_settings(wanted: Upstream, inputs: ProxyInputs) -> Upstream:
    name = wanted.destination_name
    config = dict(wanted.config or {})
    for setting in (*UPSTREAM_HATCHES, "balance_outbound_connections"):
        if config.pop(setting, None):
            inputs.leave_out(f"{setting} of {name}", "it needs an upstream with a local_bind_port")
    return replace(wanted, config=config)


def _claims(
    implicit: ImplicitUpstream, collector: Upstreams, inputs: ProxyInputs
) -> Iterator[_Claim]:
    name = implicit.settings.destination_name
    destination = implicit.destination
    wanted = _without_listener_settings(implicit.settings, inputs)
    if destination is not None:
        for address in destination.addresses or ():
            gateways = collector.of_destination(wanted, address)
            yield _Claim(_dialed(address, destination.port), name, gateways)
        return
    upstream = collector.collect(wanted)
    local = collector.local_instances(name)
    if upstream is not None:
        for address in implicit.addresses or upstream.chain.virtual_ips:
            yield _Claim(Dialed(address), name, upstream, is_assigned=True)
        for address in _limited(local.virtual, TAGGED_MAX, name, inputs):
            yield _Claim(_dialed(address), name, upstream)
    if local.dialed_directly:
        direct = collector.direct_target(name, upstream)
        for address in _limited(local.dialed_directly, DIRECT_MAX, name, inputs):
            yield _Claim(_dialed(address), name, direct)


def _limited(hosts: Iterable[str], limit: int, service: str, inputs: ProxyInputs) -> list[str]:
    addresses = sorted(filter(is_ip, hosts))
    if len(addresses) > limit:
        name = f"each address of {service} after the first {limit}"
        inputs.leave_out(name, "there are too many, so call the service by its virtual IP")
    return addresses[:limit]


def _is_reserved(host: str, virtual: IPv4Network) -> bool:
    return is_ip(host) and any(
        ip_address(host) in network for network in reserved_networks(virtual)
    )


def _dialed(host: str, port: int = 0) -> Dialed:
    """Returns the canonical form, because Envoy rejects a listener that has an address twice."""
    if is_ip(host):
        return Dialed(str(ip_address(ip_address(host).packed)), port)
    return Dialed(host.lower().removesuffix("."), port)


def _granted(
    claims: Iterable[_Claim], inputs: ProxyInputs, virtual: IPv4Network
) -> Iterator[_Claim]:
    """Yields at most one claim for an address, so that no service can take over the calls for another."""
    by_address: dict[Dialed, list[_Claim]] = {}
    by_host: dict[str, list[_Claim]] = {}
    for claim in claims:
        by_address.setdefault(claim.dialed, []).append(claim)
        by_host.setdefault(claim.dialed.host, []).append(claim)
    for dialed, rivals in sorted(by_address.items()):
        host = dialed.host
        # A claim for all ports overlaps with each claim for a single port.
        overlapping = by_address.get(Dialed(host), []) if dialed.port else by_host[host]
        services = sorted({claim.service for claim in (*rivals, *overlapping)})
        name = f"the address {host} of {' and '.join(services)}"
        if assigned := [claim for claim in rivals if claim.is_assigned]:
            yield assigned[0]
        elif _is_reserved(host, virtual):
            inputs.leave_out(name, "it is reserved, so choose another one")
        elif len(services) > 1:
            inputs.leave_out(name, "it is ambiguous, so give each service its own")
        else:
            yield rivals[0]
