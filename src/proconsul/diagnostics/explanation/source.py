"""Finds where a call enters the mesh: at an upstream of a sidecar, or a listener of an ingress gateway."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from proconsul.diagnostics.explanation.facts import Facts, MeshCall
from proconsul.diagnostics.explanation.instances import (
    InstanceRows,
    first_lines,
    restart_sidecars,
    sidecar_remedy,
)
from proconsul.diagnostics.explanation.intentions import intention_hop
from proconsul.diagnostics.explanation.peers import hops_from_peer
from proconsul.diagnostics.explanation.report import DETAILS_MAX, Hop, Verdict, shortened
from proconsul.domain.catalog import types as catalog
from proconsul.domain.catalog.kubernetes import namespace_of
from proconsul.domain.mesh.requests import DiscoveryChainRequest
from proconsul.domain.mesh.virtual_ips import ImplicitUpstreamsRequest
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.domain.peering.report_names import imported_name
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.proxycfg.overrides import PREPARED_QUERY, overrides_of
from proconsul.rpc import methods
from proconsul.util.gocase import go_lower

_BY_RESOLVER = "If a service-resolver leads to the peer, ask for the local name without -peer."


class Entrance(NamedTuple):
    """Proxies of the source that treat the call alike. Without `overrides`, it cannot be followed."""

    hop: Hop
    overrides: DiscoveryChainRequest | None = None
    is_query: bool = False
    peer: str = ""
    """The peer that the upstream names. Our config entries do not apply to such a call."""
    earlier: tuple[Hop, ...] = ()
    """The hops before `hop`, for a call from a peer."""


def entrances(facts: Facts) -> list[Entrance]:
    """Returns at least one entrance."""
    name = facts.call.source
    hop = Hop("source", facts.call.datacenter)
    if peer := facts.call.source_peer:
        *earlier, last = hops_from_peer(facts, peer)
        is_exported = last.hop != "peering" and earlier[-1].verdict is Verdict.WORKS
        overrides = overrides_of(catalog.Upstream(), hop.datacenter, "local")
        return [Entrance(last, overrides if is_exported else None, earlier=tuple(earlier))]
    proxies = facts.instances(name, hop.datacenter, connect=True)
    plain = facts.instances(name, hop.datacenter, connect=False)
    if proxies.error or plain.error:
        return [Entrance((proxies if proxies.error else plain).unknown_hop(hop))]
    rows = [*(proxies.response.nodes or ()), *(plain.response.nodes or ())]
    if gateways := [row for row in rows if row.service.kind == catalog.INGRESS_GATEWAY]:
        return [_of_ingress(facts, hop, gateways)]
    sidecars = [
        row for row in proxies.response.nodes or () if row.service.kind == catalog.CONNECT_PROXY
    ]
    if sidecars:
        return _of_sidecars(facts, hop, _with_defaults(facts, sidecars))
    if any(row.service.connect.native for row in rows):
        reason = f"{name} speaks the mesh's TLS itself, so its own code chooses the route."
        return [Entrance(hop.unknown("native", reason, "Use `proconsul intention check`."))]
    if rows:
        remedy = "Register it with connect.sidecar_service, and run `proconsul connect envoy -sidecar-for`."
        return [
            Entrance(
                facts.absent(
                    hop, "no-sidecar", f"{name} has no sidecar.", sidecar_remedy(rows, remedy)
                )
            )
        ]
    reason = f"{name} is not registered in {hop.datacenter}."
    remedy = "Register it, or name the datacenter of the source with -datacenter."
    return [Entrance(facts.absent(hop, "not-registered", reason, remedy))]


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
    merged = facts.get(methods.HEALTH_SERVICE_NODES, request).response
    rows = [
        row for row in (merged and merged.nodes) or () if row.service.kind == catalog.CONNECT_PROXY
    ]
    return [*others, *(row for row in rows if namespace_of(row.service))] if rows else sidecars


def _of_sidecars(facts: Facts, hop: Hop, sidecars: InstanceRows) -> list[Entrance]:
    call = facts.call
    lacking = []
    groups: dict[Entrance, list[catalog.CheckServiceNode]] = {}
    for row in sidecars:
        upstreams = [up for up in row.service.proxy.upstreams or () if _is_for(call, up)]
        for upstream in upstreams:
            groups.setdefault(_of_upstream(hop, row.service.proxy, upstream), []).append(row)
        is_local = call.upstream_datacenter in {"", call.datacenter}
        is_named = any(call.upstream_peer or not up.destination_peer for up in upstreams)
        if not is_named and is_local and row.service.proxy.mode == catalog.TRANSPARENT:
            groups.setdefault(_of_transparent(facts, hop, row.service.proxy), []).append(row)
        elif not upstreams:
            lacking.append(row)
    found = [
        entrance._replace(hop=_running(facts, entrance.hop, rows))
        for entrance, rows in groups.items()
    ]
    if lacking:
        name = imported_name(call.destination, call.upstream_peer)
        wanted = " in ".join(filter(None, (name, call.upstream_datacenter)))
        reason = f"{len(lacking)} of {len(sidecars)} sidecars have no upstream for {wanted}."
        remedy = "Add it to proxy.upstreams of the sidecar, with a local_bind_port."
        if call.upstream_peer:
            remedy = f'{remedy[:-1]} and destination_peer = "{call.upstream_peer}". {_BY_RESOLVER}'
        elif namespace_of(lacking[0].service):
            value = f"{call.destination}:PORT:{call.upstream_datacenter}".removesuffix(":")
            remedy = (
                f"Add {value} to the annotation consul.hashicorp.com/connect-service-upstreams."
            )
        hop = _listed(hop, lacking)
        found.append(Entrance(hop.fails("no-upstream", reason, remedy)))
    return found


def _is_for(call: MeshCall, upstream: catalog.Upstream) -> bool:
    peer = upstream.destination_peer or ""
    datacenter = "" if peer else upstream.datacenter or call.datacenter
    return (
        go_lower(upstream.destination_name) == go_lower(call.destination)
        and call.upstream_datacenter in {"", datacenter}
        and go_lower(call.upstream_peer) in {"", go_lower(peer)}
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
            return Entrance(hop.unknown("escape-hatch", reason, "Look at Envoy's /config_dump."))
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
        return Entrance(found.unknown_hop(hop, f'service:read and intentions:read on "{source}"'))
    allowed = {go_lower(row.settings.destination_name): row for row in found.response.upstreams}
    if (upstream := allowed.get(go_lower(name))) is None:
        if (intention := intention_hop(facts, name, hop.datacenter, ())).cause == "denied":
            return Entrance(hop.fails(intention.cause, intention.reason, intention.remedy))
        reason = f"The sidecar is transparent, and no intention makes {name} one of its upstreams."
        remedy = f"Allow the call: `proconsul intention create {source} {name}`."
        return Entrance(facts.absent(hop, "no-upstream", reason, remedy))
    if upstream.destination:
        reason = f"The call is allowed, but {name} is a Destination, which has no health checks."
        remedy = "Look at /clusters of the Envoy of its terminating gateway."
        return Entrance(hop.unknown("external", reason, remedy))
    hop = hop.works(f"The sidecar accepts redirected calls for {upstream.addresses[0]}.")
    return Entrance(hop, overrides_of(upstream.settings, hop.datacenter, ""))


def _of_ingress(facts: Facts, hop: Hop, gateways: InstanceRows) -> Entrance:
    name = facts.call.source
    destination = facts.call.destination
    if facts.call.upstream_peer:
        reason = "A listener of an ingress gateway cannot name a peer."
        return Entrance(hop.fails("no-upstream", reason, _BY_RESOLVER))
    request = ServiceSpecificRequest(datacenter=hop.datacenter, service_name=name)
    found = facts.get(methods.CATALOG_GATEWAY_SERVICES, request)
    if found.error:
        return Entrance(found.unknown_hop(hop, f'service:read on "{name}"'))
    links = [
        link
        for link in found.response.services or ()
        if go_lower(link.service.name) == go_lower(destination)
    ]
    if not links:
        reason = f"No listener of the ingress gateway leads to {destination}."
        remedy = "Name it in the ingress-gateway entry. `*` covers only services of the listener's protocol."
        return Entrance(facts.absent(hop, "no-upstream", reason, remedy))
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
    hop = _running(facts, hop, gateways)
    return Entrance(hop, overrides_of(catalog.Upstream(), hop.datacenter, ""))


def _running(facts: Facts, hop: Hop, rows: InstanceRows) -> Hop:
    """A proxy makes calls even if its service is critical, so only checks of its port and agent count."""
    of_all = f"of {len(rows)} proxies of {facts.call.source}"
    down = _failing(rows, lambda check: check.type == "tcp" and bool(check.service_id))
    if down:
        hop = _listed(hop, down)
        conclude = hop.fails if len(down) == len(rows) else hop.depends
        remedy = f"Start Envoy: {restart_sidecars(down)}. If it runs, the agent's log says what it waits for."
        return conclude("proxy-down", f"{len(down)} {of_all} do not listen.", remedy)
    if alone := _failing(rows, lambda check: check.check_id == catalog.SERF_CHECK_ID):
        reason = (
            f"{len(alone)} {of_all} have lost their agent. If they run, their settings are old."
        )
        hop = _listed(hop, alone)
        return hop.unknown("agent-down", reason, "Start the agent.")
    return _listed(hop, rows)


def _failing(rows: InstanceRows, counts: Callable[[catalog.HealthCheck], bool]) -> InstanceRows:
    return [
        row
        for row in rows
        if any(check.status == catalog.CRITICAL and counts(check) for check in row.checks or ())
    ]


def _listed(hop: Hop, rows: InstanceRows) -> Hop:
    return hop.with_details(first_lines(rows), len(rows))
