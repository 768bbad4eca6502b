"""Collects what a sidecar in transparent mode needs: the upstreams that follow from intentions."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from ipaddress import ip_address
from typing import NamedTuple

from msgspec.structs import replace

from proconsul.domain.catalog.types import (
    OUTBOUND_PORT,
    PERMISSIVE,
    TRANSPARENT,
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
    RESERVED_NETWORKS,
    ImplicitUpstream,
    ImplicitUpstreamsRequest,
)
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.sidecar import UPSTREAM_HATCHES
from proconsul.mesh.envoy.transparent import (
    OUTBOUND_LISTENER,
    Dialed,
    DirectTarget,
    Interception,
    Outbound,
)
from proconsul.mesh.envoy.upstreams import ResolvedUpstream
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import ProxyQuery
from proconsul.mesh.proxycfg.upstreams import Upstreams
from proconsul.rpc import methods
from proconsul.util.address import is_ip
from proconsul.util.steps import Steps

TAGGED_MAX, DIRECT_MAX = 32, 1024
"""Limits for the addresses from one service's registrations, because all upstreams share one listener."""


class _Allowed(NamedTuple):
    """The defaults let no connection pass."""

    upstreams: tuple[ImplicitUpstream, ...] = ()
    mesh_destinations_only: bool = True
    mutual_tls_mode: str = ""
    is_from_consul: bool = False
    """True if the server lacks our query, so that Consul's queries have to be combined."""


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
    return _Allowed(found.upstreams, found.mesh_destinations_only, found.mutual_tls_mode)


async def intention_upstreams(query: ProxyQuery, service: str, external: bool) -> list[str]:
    """Returns the names that a service may call: in the mesh, or those with a `Destination`."""
    method = (
        methods.INTERNAL_INTENTION_DESTINATIONS
        if external
        else methods.INTERNAL_INTENTION_UPSTREAMS
    )
    found = await query.next(method, ServiceSpecificRequest(service_name=service))
    return sorted(row.name for row in found.services or ())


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
    central, mesh = inputs.get(central_config, service), inputs.get(fetch.mesh)
    if internal is None or external is None or central is None or mesh is None:
        return None
    configs, destinations = central.configs_by_name(), inputs.get(fetch.destinations) or {}
    if mode != central.mesh_gateway.mode:  # the sidecar's own mode wins over the defaults
        configs[WILDCARD] = {**(configs.get(WILDCARD) or {}), "mesh_gateway": None}
    upstreams = []
    for name in sorted({*internal, *external}):
        config = configs.get(name, configs.get(WILDCARD)) or {}
        if name in destinations:  # it has no chain, which would know the protocol
            config = {"protocol": inputs.get(fetch.protocol, name)} | config
        settings = merged_upstream(Upstream(destination_name=name), mode, config)
        upstreams.append(ImplicitUpstream(settings, destination=destinations.get(name)))
    return _Allowed(
        tuple(upstreams),
        mesh.transparent_proxy.mesh_destinations_only,
        central.mutual_tls_mode or "",
    )


def collect_transparent(
    sidecar: NodeService, collector: Upstreams, inputs: ProxyInputs
) -> Steps[tuple[Outbound, Interception]]:
    """Returns how the sidecar treats redirected connections in both directions."""
    proxy, claims = sidecar.proxy, list[_Claim]()
    service, mode = proxy.destination_service_name, proxy.mesh_gateway.mode
    with inputs.section(OUTBOUND_LISTENER) as section:
        section.value = _allowed(service, mode, inputs)
    allowed = section.value or _Allowed()
    for implicit in allowed.upstreams:
        with inputs.section(f"the upstream {implicit.settings.destination_name}") as section:
            section.value = list(_claims(implicit, collector, inputs))
        claims += section.value or ()
        yield
    targets = {claim.dialed: claim.target for claim in _granted(claims, inputs)}
    denied = {claim.dialed for claim in claims} - targets.keys()
    settings = proxy.transparent_proxy or TransparentProxyConfig()
    outbound = Outbound(
        Bind(OUTBOUND_LISTENER, "127.0.0.1", settings.outbound_listener_port or OUTBOUND_PORT),
        {key: to for key, to in targets.items() if isinstance(to, ResolvedUpstream)},
        {key: to for key, to in targets.items() if isinstance(to, DirectTarget)},
        allowed.mesh_destinations_only,
        tuple(sorted(key for key in denied if not _is_reserved(key.host))),
    )
    is_permissive = allowed.mutual_tls_mode == PERMISSIVE
    return outbound, Interception(proxy.local_service_port, is_permissive, settings.dialed_directly)


def _claims(
    implicit: ImplicitUpstream, collector: Upstreams, inputs: ProxyInputs
) -> Iterator[_Claim]:
    name, destination = implicit.settings.destination_name, implicit.destination
    config = dict(implicit.settings.config or {})
    for setting in (*UPSTREAM_HATCHES, "balance_outbound_connections"):
        if config.pop(setting, None):
            inputs.leave_out(f"{setting} of {name}", "it needs an upstream with a local_bind_port")
    wanted = replace(implicit.settings, config=config)
    if destination is not None:
        for address in destination.addresses or ():
            gateways = collector.of_destination(wanted, address)
            yield _Claim(_dialed(address, destination.port), name, gateways)
        return
    upstream, local = collector.collect(wanted), collector.local_instances(name)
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


def _is_reserved(host: str) -> bool:
    return is_ip(host) and any(ip_address(host) in network for network in RESERVED_NETWORKS)


def _dialed(host: str, port: int = 0) -> Dialed:
    """Returns the canonical form, because Envoy rejects a listener that has an address twice."""
    if is_ip(host):
        return Dialed(str(ip_address(ip_address(host).packed)), port)
    return Dialed(host.lower().removesuffix("."), port)


def _granted(claims: Iterable[_Claim], inputs: ProxyInputs) -> Iterator[_Claim]:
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
        elif _is_reserved(host):
            inputs.leave_out(name, "it is reserved, so choose another one")
        elif len(services) > 1:
            inputs.leave_out(name, "it is ambiguous, so give each service its own")
        else:
            yield rivals[0]
