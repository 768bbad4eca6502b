"""Finds where a call enters the mesh: at an upstream of a sidecar, a gateway, or `connect dial`."""

from collections.abc import Callable
from copy import replace
from typing import NamedTuple

from proconsul.diagnostics.calls.dial import dial_hop
from proconsul.diagnostics.calls.evaluator import is_connect_proxy
from proconsul.diagnostics.calls.facts import Facts, MeshCall
from proconsul.diagnostics.calls.instances import are_pods, first_lines, restart_sidecars
from proconsul.diagnostics.calls.intentions import allowing_remedy, intention_hop
from proconsul.diagnostics.calls.measured import DIALS_MAX, answers_now
from proconsul.diagnostics.calls.peers import hops_from_peer
from proconsul.diagnostics.calls.report import DETAILS_MAX, Hop, Verdict, shortened
from proconsul.domain.catalog import types as catalog
from proconsul.domain.catalog.kubernetes import namespace_of
from proconsul.domain.diagnosis.causes import callers, calls, edge, intentions
from proconsul.domain.diagnosis.edge_summary import EdgeQuery
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.mesh.call.arrival import InstanceRows
from proconsul.domain.mesh.device_ports import with_device_port
from proconsul.domain.mesh.local_listeners import ALIASES
from proconsul.domain.mesh.report_names import imported_name
from proconsul.domain.mesh.requests import DiscoveryChainRequest
from proconsul.domain.mesh.virtual_ips import ImplicitUpstreamsRequest
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.proxycfg.overrides import PREPARED_QUERY, overrides_of
from proconsul.rpc import methods
from proconsul.util.gocase import go_lower
from proconsul.util.quoting import quoted_string


class Entrance(NamedTuple):
    """Proxies of the source that treat the call alike. Without `overrides`, it cannot be followed."""

    hop: Hop
    overrides: DiscoveryChainRequest | None = None
    is_query: bool = False
    peer: str = ""
    """The peer that the upstream names. Our config entries do not apply to such a call."""
    earlier: tuple[Hop, ...] = ()
    """The hops before `hop`, for a call from a peer."""
    is_sidecar: bool = False


def entrances(facts: Facts) -> list[Entrance]:
    """Returns at least one entrance."""
    name = facts.call.source
    hop = Hop("source", facts.call.datacenter)
    if peer := facts.call.source_peer:
        *earlier, last = hops_from_peer(facts, peer)
        is_exported = last.hop != "peering" and earlier[-1].verdict is Verdict.WORKS
        overrides = overrides_of(catalog.Upstream(), hop.datacenter, "local")
        return [Entrance(last, overrides if is_exported else None, earlier=tuple(earlier))]
    if facts.call.dial:
        hop = dial_hop(facts)
        upstream = catalog.Upstream(
            datacenter=facts.call.upstream_datacenter, config={"protocol": "tcp"}
        )
        is_possible = hop.verdict is not Verdict.FAILS
        return [Entrance(hop, overrides_of(upstream, hop.datacenter, "") if is_possible else None)]
    proxies = facts.instances(name, hop.datacenter, connect=True)
    plain = facts.instances(name, hop.datacenter, connect=False)
    if proxies.error or plain.error:
        return [Entrance((proxies if proxies.error else plain).unknown_hop(hop))]
    rows = [*proxies.rows, *plain.rows]
    if facts.call.device_port and any(row.service.is_gateway for row in plain.rows):
        reason = "A gateway names no port, so it reaches only the first port of a device."
        return [Entrance(hop.fails(calls.NO_PORT.found(reason, service=facts.call.destination)))]
    if gateways := [row for row in rows if row.service.kind == catalog.INGRESS_GATEWAY]:
        return [_of_ingress(facts, hop, gateways)]
    if gateways := [row for row in rows if row.service.kind == catalog.API_GATEWAY]:
        return [_of_api_gateway(facts, hop, gateways)]
    sidecars = [row for row in proxies.rows if row.service.kind == catalog.CONNECT_PROXY]
    sidecars = [row for row in sidecars if not is_connect_proxy(row)] or sidecars
    if sidecars:
        return _of_sidecars(facts, hop, _with_defaults(facts, sidecars))
    if any(row.service.connect.native for row in rows):
        reason = f"{name} speaks the mesh's TLS itself, so its own code chooses the route."
        return [Entrance(hop.unknown(callers.NATIVE.found(reason)))]
    if rows:
        cause = calls.NOT_INJECTED if are_pods(rows) else callers.NO_SIDECAR
        return [Entrance(facts.absent(hop, cause.found(f"{name} has no sidecar.")))]
    reason = f"{name} is not registered in {hop.datacenter}."
    return [Entrance(facts.absent(hop, callers.NOT_REGISTERED.found(reason)))]


def _with_defaults(facts: Facts, sidecars: InstanceRows) -> InstanceRows:
    """An agent registers its proxies with the central defaults. Servers add them for pods."""
    others = [row for row in sidecars if not namespace_of(row.service)]
    if len(others) == len(sidecars):
        return sidecars
    request = ServiceSpecificRequest(
        datacenter=facts.call.datacenter,
        service_name=facts.call.source,
        connect=True,
        merge_central_config=True,
    )
    merged = facts.listed(methods.HEALTH_SERVICE_NODES, request).rows
    rows = [row for row in merged if row.service.kind == catalog.CONNECT_PROXY]
    return [*others, *(row for row in rows if namespace_of(row.service))] if rows else sidecars


def _of_sidecars(facts: Facts, hop: Hop, sidecars: InstanceRows) -> list[Entrance]:
    call = facts.call
    lacking = []
    groups: dict[Entrance, list[catalog.CheckServiceNode]] = {}
    for row in sidecars:
        upstreams = [up for up in row.service.proxy.upstreams or () if _is_for(call, up)]
        for upstream in upstreams:
            groups.setdefault(_of_upstream(hop, row.service.proxy, upstream), []).append(row)
        is_local = call.upstream_datacenter in {"", call.datacenter} and not call.upstream_port
        is_named = any(call.upstream_peer or not up.destination_peer for up in upstreams)
        if (
            not (is_named or call.device_port)
            and is_local
            and row.service.proxy.mode == catalog.TRANSPARENT
        ):
            groups.setdefault(_of_transparent(facts, hop, row.service.proxy), []).append(row)
        elif not upstreams:
            lacking.append(row)
    found = [
        entrance._replace(hop=_running(facts, entrance.hop, rows), is_sidecar=True)
        for entrance, rows in groups.items()
    ]
    if lacking:
        finding = _no_upstream(call, lacking, len(sidecars))
        found.append(Entrance(_listed(hop, lacking).fails(finding)))
    return found


def _no_upstream(call: MeshCall, lacking: InstanceRows, total: int) -> Finding:
    wanted = with_device_port(
        imported_name(call.destination, call.upstream_peer), call.device_port, is_udp=call.is_udp
    )
    wanted += call.upstream_datacenter and f" in {call.upstream_datacenter}"
    wanted += call.upstream_port and f" on port {call.upstream_port}"
    reason = f"{len(lacking)} of {total} sidecars have no upstream for {wanted}."
    if call.upstream_peer:
        return callers.NO_PEER_UPSTREAM.found(reason, peer=call.upstream_peer)
    if namespace_of(lacking[0].service):
        upstream = f"{call.destination}:PORT:{call.upstream_datacenter}".removesuffix(":")
        return callers.NO_POD_UPSTREAM.found(reason, values={"upstream": upstream})
    return callers.NO_UPSTREAM.found(reason)


def _is_for(call: MeshCall, upstream: catalog.Upstream) -> bool:
    peer = upstream.destination_peer or ""
    datacenter = "" if peer else upstream.datacenter or call.datacenter
    alias_ports = (alias.rpartition(":")[2] for alias in Settings(upstream.config).texts(ALIASES))
    return (
        go_lower(upstream.destination_name) == go_lower(call.destination)
        and call.upstream_datacenter in {"", datacenter}
        and go_lower(call.upstream_peer) in {"", go_lower(peer)}
        and call.upstream_port in {"", str(upstream.local_bind_port), *alias_ports}
        and call.device_port == (upstream.device_port or 0)
        and call.is_udp == bool(upstream.device_udp)
    )


def _of_upstream(
    hop: Hop, proxy: catalog.ConnectProxyConfig, upstream: catalog.Upstream
) -> Entrance:
    overrides = overrides_of(upstream, hop.datacenter, proxy.mesh_gateway.mode)
    address = upstream.local_bind_socket_path or f"port {upstream.local_bind_port}"
    hop = hop.works(f"The sidecar accepts the call on {address}.")
    for setting in ("envoy_listener_json", "envoy_cluster_json"):
        if Settings(upstream.config).text(setting):
            reason = f"The upstream sets {setting}, which may send the call anywhere."
            return Entrance(hop.unknown(callers.ESCAPE_HATCH.found(reason)))
    is_query = upstream.destination_type == PREPARED_QUERY
    return Entrance(hop, overrides, is_query, upstream.destination_peer or "")


def _of_transparent(facts: Facts, hop: Hop, proxy: catalog.ConnectProxyConfig) -> Entrance:
    source = proxy.destination_service_name
    name = facts.call.destination
    if peer := facts.call.upstream_peer:  # every imported service is an upstream
        hop = hop.works(
            f"The sidecar accepts redirected calls for {name}.virtual.{peer}.peer.consul."
        )
        overrides = overrides_of(catalog.Upstream(), hop.datacenter, proxy.mesh_gateway.mode)
        return Entrance(hop, overrides, peer=peer)
    request = ImplicitUpstreamsRequest(
        datacenter=hop.datacenter, service_name=source, gateway_mode=proxy.mesh_gateway.mode
    )
    found = facts.get(methods.INTERNAL_IMPLICIT_UPSTREAMS, request)
    if found.error:
        return Entrance(
            found.unknown_hop(hop, f"service:read and intentions:read on {quoted_string(source)}")
        )
    allowed = {go_lower(row.settings.destination_name): row for row in found.response.upstreams}
    if (upstream := allowed.get(go_lower(name))) is None:
        intention = intention_hop(facts, name, hop.datacenter, ())
        if intention.has_cause(intentions.DENIED):
            return Entrance(replace(intention, hop=hop.hop, details=()))
        reason = f"The sidecar is transparent, and no intention makes {name} one of its upstreams."
        remedy = allowing_remedy(facts, name, hop.datacenter)
        finding = callers.NO_IMPLICIT_UPSTREAM.found(reason, service=name, remedy=remedy)
        return Entrance(facts.absent(hop, finding))
    if upstream.destination:
        reason = f"The call is allowed, but {name} is a Destination, which has no health checks."
        return Entrance(hop.unknown(callers.EXTERNAL.found(reason)))
    hop = hop.works(f"The sidecar accepts redirected calls for {upstream.addresses[0]}.")
    return Entrance(hop, overrides_of(upstream.settings, hop.datacenter, ""))


def _of_ingress(facts: Facts, hop: Hop, gateways: InstanceRows) -> Entrance:
    name = facts.call.source
    destination = facts.call.destination
    if peer := facts.call.upstream_peer:
        reason = "A listener of an ingress gateway cannot name a peer."
        return Entrance(hop.fails(callers.NO_PEER_UPSTREAM.found(reason, peer=peer)))
    request = ServiceSpecificRequest(datacenter=hop.datacenter, service_name=name)
    found = facts.get(methods.CATALOG_GATEWAY_SERVICES, request)
    if found.error:
        return Entrance(found.unknown_hop(hop, f"service:read on {quoted_string(name)}"))
    links = [
        link
        for link in found.response.services or ()
        if go_lower(link.service.name) == go_lower(destination)
        and facts.call.upstream_port in {"", str(link.port)}
    ]
    if not links:
        reason = f"No listener of the ingress gateway leads to {destination}."
        return Entrance(facts.absent(hop, callers.NO_LISTENER.found(reason)))
    ports = ", ".join(
        f"port {link.port}"
        + (
            ""
            if link.protocol == "tcp"
            else f" for the host {(link.hosts or [f'{destination}.ingress.*'])[0]}"
        )
        for link in links[:DETAILS_MAX]
    )
    hop = hop.works(f"The ingress gateway accepts the call on {shortened(ports)}.")
    return gateway_entrance(_running(facts, hop, gateways))


def _of_api_gateway(facts: Facts, hop: Hop, gateways: InstanceRows) -> Entrance:
    call = facts.call
    if peer := call.upstream_peer:
        reason = "A route of an API gateway cannot name a peer."
        return Entrance(hop.fails(callers.NO_PEER_UPSTREAM.found(reason, peer=peer)))
    found = facts.get(methods.EDGE_DESCRIBE, EdgeQuery(datacenter=hop.datacenter))
    if found.error:
        return Entrance(found.unknown_hop(hop))
    ports = [
        f"port {listener.port}"
        for gateway in found.response.gateways
        for listener in gateway.listeners
        if go_lower(gateway.name) == go_lower(call.source)
        and go_lower(call.destination) in map(go_lower, listener.backends)
        and call.upstream_port in {"", str(listener.port)}
    ]
    if not ports:
        reason = f"No route on an open listener of the API gateway leads to {call.destination}."
        return Entrance(hop.fails(edge.NO_ROUTE.found(reason)))
    hop = hop.works(
        f"The API gateway takes calls for {call.destination} on {shortened(', '.join(ports))}."
    )
    return gateway_entrance(_running(facts, hop, gateways))


def gateway_entrance(hop: Hop) -> Entrance:
    """Returns the entrance of an ingress or API gateway, which overrides nothing in the chain."""
    return Entrance(hop, overrides_of(catalog.Upstream(), hop.datacenter, ""))


def _running(facts: Facts, hop: Hop, rows: InstanceRows) -> Hop:
    """A proxy makes calls even if its service is critical, so only checks of its port and agent count."""
    of_all = f"of {len(rows)} proxies of {facts.call.source}"
    down = _failing(rows, lambda check: check.type == "tcp" and bool(check.service_id))
    down = [row for i, row in enumerate(down) if i >= DIALS_MAX or not answers_now(facts, row)]
    if down:
        hop = _listed(hop, down)
        conclude = hop.fails if len(down) == len(rows) else hop.depends
        reason = f"{len(down)} {of_all} do not listen."
        return conclude(
            callers.PROXY_DOWN.found(reason, values={"restart": restart_sidecars(down)})
        )
    if alone := _failing(rows, lambda check: check.check_id == catalog.SERF_CHECK_ID):
        reason = (
            f"{len(alone)} {of_all} have lost their agent. If they run, their settings are old."
        )
        hop = _listed(hop, alone)
        return hop.unknown(callers.AGENT_DOWN.found(reason))
    return _listed(hop, rows)


def _failing(rows: InstanceRows, counts: Callable[[catalog.HealthCheck], bool]) -> InstanceRows:
    return [
        row
        for row in rows
        if any(check.status == catalog.CRITICAL and counts(check) for check in row.checks or ())
    ]


def _listed(hop: Hop, rows: InstanceRows) -> Hop:
    return hop.with_details(first_lines(rows), len(rows))
