"""Evaluates the instances on a call's route: mesh gateways, the destination's proxies, and external
services."""

from collections.abc import Mapping, Sequence
from copy import replace

from proconsul.diagnostics.calls.facts import Fact, Facts
from proconsul.diagnostics.calls.relays import next_hops, no_relay
from proconsul.diagnostics.calls.report import DETAILS_MAX, Hop, Verdict, shortened
from proconsul.domain.catalog import types as catalog
from proconsul.domain.catalog.kubernetes import kubectl, namespace_of
from proconsul.domain.diagnosis.causes import calls
from proconsul.domain.diagnosis.findings import Finding, sentence
from proconsul.domain.diagnosis.maintenance import maintenance_of
from proconsul.domain.federation.branch_gateways import CONCEALED_ADDRESS
from proconsul.domain.federation.remedies import (
    Clause,
    Remedy,
    fill_note,
    investigate,
    remedy_text,
    restart_agent,
)
from proconsul.domain.mesh.call.arrival import health_of
from proconsul.domain.mesh.call.route import first_gateways
from proconsul.domain.mesh.discovery_chain.types import DiscoveryTarget
from proconsul.domain.mesh.local_listeners import is_outbound_only
from proconsul.domain.mesh.shared_envoy import SECRET_DIGEST, SHARED_ID
from proconsul.domain.options import DCSpecificRequest, ServiceDumpRequest
from proconsul.domain.queries.gateways import UNSELECTED, gateway_choices, labels_of, reaches_only
from proconsul.mesh.envoy.external_target import device_of
from proconsul.rpc import methods
from proconsul.util.address import host_port
from proconsul.util.quoting import without_marks

type InstanceRows = Sequence[catalog.CheckServiceNode]


def are_pods(rows: InstanceRows) -> bool:
    """Returns True if the catalog sync of Kubernetes has registered one of the instances."""
    return any((row.service.meta or {}).get("external-source") == "kubernetes" for row in rows)


def first_lines(rows: InstanceRows, *, wan: bool = False) -> list[str]:
    """Returns a line for each of the first instances, as many as a hop shows."""
    return [_describe(row, wan=wan) for row in rows[:DETAILS_MAX]]


def _describe(row: catalog.CheckServiceNode, *, wan: bool) -> str:
    """Returns one line about an instance, with the checks that do not pass."""
    failing = [check for check in row.checks or () if check.status != catalog.PASSING]
    checks = "; ".join(
        f'"{check.name or check.check_id}" is {check.status} ({_output(check)})'
        for check in failing[:DETAILS_MAX]
    )
    address = row.best_address(wan=wan)
    place = "" if address == CONCEALED_ADDRESS else f" at {host_port(address)}"
    return without_marks(f"{row.service.id} on {row.node.node}{place}: {checks or 'passing'}")


def _output(check: catalog.HealthCheck) -> str:
    return shortened(check.notes if check.type == "maintenance" else check.output) or "no output"


def restart_sidecars(rows: InstanceRows) -> Clause:
    """Returns the remedy that starts the first of these proxies."""
    steps = (
        f"run `{kubectl('delete', row.service)}`"
        if namespace_of(row.service)
        else fill_note(
            f"on {{node}}, run `systemctl restart proconsul-sidecar@{SHARED_ID}`"
            if SECRET_DIGEST in (row.service.proxy.config or {})
            else "on {node}, restart the proxy as `proconsul connect envoy -proxy-id {id}`",
            {"node": row.node.node, "id": row.service.id},
        )
        for row in rows[:3]
        if row.service.kind
    )
    return Clause("; ".join(steps) or "restart it")


def _none_healthy(hop: Hop, rows: InstanceRows, remedy: Remedy | None = None) -> Finding:
    """Returns why none of the instances takes calls. Maintenance is the cause only if it covers all."""
    planned = [maintenance_of(row, hop.datacenter) for row in rows]
    if planned[0] and all(planned):
        return replace(planned[0], reason=f"{hop.reason} {sentence(planned[0].reason)}")
    return calls.UNHEALTHY.found(hop.reason, remedy=remedy)


def _repair(rows: InstanceRows) -> Remedy | None:
    """Returns the remedy for unhealthy proxies if their checks show what is down."""
    for row in rows[:DETAILS_MAX]:
        failing = [check for check in row.checks or () if check.status == catalog.CRITICAL]
        if failing and namespace_of(row.service):
            command = Clause(kubectl("describe", row.service))
            return investigate("its pod is not ready: see `{command}`", command=command)
        if any(check.check_id == catalog.SERF_CHECK_ID for check in failing):
            restart = restart_agent(row.node.datacenter, [row.node.node])
            return investigate("its agent is down: {restart}", restart=Clause(remedy_text(restart)))
        if row.service.kind and any(check.type == "tcp" and check.service_id for check in failing):
            return investigate(
                "its Envoy does not listen: {restart}", restart=restart_sidecars([row])
            )
        if (address := device_of(row.service)) and any(check.type == "alias" for check in failing):
            return investigate(
                "start or repair the device at {address}, and make sure that it is reachable from {node}",
                address=address,
                node=row.node.node,
            )
    return None


def gateway_hops(facts: Facts, target: DiscoveryTarget) -> list[Hop]:
    """Returns the hops between the datacenters of the source and of the target."""
    here = facts.call.datacenter
    there = target.datacenter
    if here == there:
        return []
    states = facts.get(
        methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, DCSpecificRequest(datacenter=here)
    )
    if states.error:
        return [states.unknown_hop(Hop("remote-gateway", here))]
    registered = states.response.datacenter_nodes or {}
    hops = next_hops(facts, there)
    rows = registered.get(there) or ()
    first = first_gateways(target, here)
    remote = Hop("remote-gateway", there)
    if not first:
        return [_direct(facts, target, rows)]
    if first == here:  # gateways know each other only from the federation states
        local = own_gateways_hop(facts)
        relay = [] if there in hops else [_relay(facts, hops, registered)]
        return [local, *relay, _gateways(facts, remote, rows, is_behind_gateway=True)]
    relay = [] if there in hops else [no_relay(here, f"{here} and {there} have no direct link")]
    return [*relay, _gateways(facts, remote, rows) if rows else _catalog_gateways(facts, remote)]


def _relay(facts: Facts, relays: Sequence[str], registered: Mapping[str, InstanceRows]) -> Hop:
    """Returns the hop of the first relay with healthy gateways, or else of the most promising one."""
    hops = (
        _gateways(facts, Hop("relay", name), registered.get(name) or (), is_behind_gateway=True)
        for name in relays
    )
    return min(hops, key=lambda hop: list(Verdict).index(hop.verdict))


def _direct(facts: Facts, target: DiscoveryTarget, gateways: InstanceRows) -> Hop:
    hop = Hop("network", target.datacenter)
    reason = (
        f"The gateway mode is none, so the caller dials the instances in {hop.datacenter} itself."
    )
    if not gateways and facts.authorizer.reads_whole_catalog():
        return hop.works(reason)
    return hop.unknown(calls.GATEWAYS_UNUSED.found(f"{reason} There may be no route to them."))


def catalog_gateways(facts: Facts, datacenter: str) -> Fact:
    """Returns the mesh gateways in the catalog of a datacenter."""
    request = ServiceDumpRequest(
        datacenter=datacenter, service_kind=catalog.MESH_GATEWAY, use_service_kind=True
    )
    return facts.get(methods.INTERNAL_SERVICE_DUMP, request)


def own_gateways_hop(facts: Facts) -> Hop:
    """Evaluates the mesh gateways of the call's datacenter."""
    return _catalog_gateways(facts, Hop("local-gateway", facts.call.datacenter))


def _catalog_gateways(facts: Facts, hop: Hop) -> Hop:
    found = catalog_gateways(facts, hop.datacenter)
    if found.error:
        return found.unknown_hop(hop)
    return _gateways(facts, hop, found.response.nodes or ())


def _gateways(
    facts: Facts, hop: Hop, rows: InstanceRows, *, is_behind_gateway: bool = False
) -> Hop:
    if not rows:
        reason = f"No mesh gateway of {hop.datacenter} is known."
        return facts.absent(hop, calls.NO_GATEWAY.found(reason))
    wan = hop.datacenter != facts.call.datacenter
    hop, healthy = count_healthy(hop, rows, "mesh gateways", wan=wan)
    if healthy:
        return hop
    return (
        _tried_anyway(hop, rows)
        if is_behind_gateway
        else facts.absent(hop, _none_healthy(hop, rows))
    )


def destination_hop(
    facts: Facts, target: DiscoveryTarget, proxies: Fact
) -> tuple[Hop, InstanceRows]:
    """Evaluates the proxies that accept calls for a target. Also returns the healthy ones."""
    hop = Hop("destination", target.datacenter)
    here = facts.call.datacenter
    if proxies.error:
        return proxies.unknown_hop(hop), ()
    if not (rows := proxies.response.nodes):
        return _without_proxies(facts, hop, target), ()
    if not (rows := [row for row in rows if not is_outbound_only(row.service.meta)]):
        reason = f"{target.service} only makes calls."
        return facts.absent(hop, calls.OUTBOUND_ONLY.found(reason)), ()
    names = {catalog.CONNECT_PROXY: "sidecars", catalog.TERMINATING_GATEWAY: "terminating gateways"}
    kinds = sorted(
        names.get(kind, "native instances") for kind in {row.service.kind for row in rows}
    )
    hop, healthy = count_healthy(
        hop,
        rows,
        " and ".join(kinds),
        wan=target.datacenter != here and not first_gateways(target, here),
        only_passing=target.subset.only_passing,
    )
    if not healthy:
        finding = _none_healthy(hop, _with_applications(facts, target, rows), _repair(rows))
        hop = facts.absent(hop, finding)
    elif _are_unchecked_devices(facts, target, healthy):
        reason = f"{hop.reason} The device behind them is not checked."
        hop = hop.unknown(calls.DEVICE_NOT_CHECKED.found(reason))
    return hop, healthy


def _are_unchecked_devices(facts: Facts, target: DiscoveryTarget, proxies: InstanceRows) -> bool:
    if not all(device_of(row.service) for row in proxies):
        return False
    found = facts.instances(target.service, target.datacenter, connect=False).response
    behind = {(row.node.node, row.service.proxy.destination_service_id) for row in proxies}
    rows = [
        row for row in (found and found.nodes) or () if (row.node.node, row.service.id) in behind
    ]
    return bool(rows) and not any(check.service_id for row in rows for check in row.checks or ())


def selection_hop(facts: Facts, target: DiscoveryTarget, hop: Hop, selected: InstanceRows) -> Hop:
    """Returns `hop`, unless a mesh gateway would choose instances that a prepared query has left out."""
    proxies = facts.instances(target.service, target.datacenter, connect=True)
    behind = facts.instances(target.service, target.datacenter, connect=False)
    if proxies.error or behind.error:
        return (proxies if proxies.error else behind).unknown_hop(hop)
    choices = gateway_choices(proxies.response.nodes or (), behind.response.nodes or ())
    if reaches_only(labels_of(selected), choices):
        return hop
    return hop.fails(calls.QUERY_BEHIND_GATEWAYS.found(f"Calls are refused, because {UNSELECTED}."))


def _with_applications(
    facts: Facts, target: DiscoveryTarget, proxies: InstanceRows
) -> InstanceRows:
    """Adds the checks of their applications, since a sidecar's alias check does not say why it fails."""
    found = facts.instances(target.service, target.datacenter, connect=False).response
    checks = {(row.node.node, row.service.id): row.checks for row in (found and found.nodes) or ()}
    merged = []
    for proxy in proxies:
        behind = checks.get((proxy.node.node, proxy.service.proxy.destination_service_id))
        merged.append(replace(proxy, checks=[*(proxy.checks or ()), *(behind or ())]))
    return merged


def _without_proxies(facts: Facts, hop: Hop, target: DiscoveryTarget) -> Hop:
    name = target.service
    proxies = facts.instances(name, hop.datacenter, connect=True)
    plain = facts.instances(name, hop.datacenter, connect=False)
    if proxies.error or plain.error:
        return (proxies if proxies.error else plain).unknown_hop(hop)
    if proxies.response.nodes:
        selector = shortened(target.subset.filter) or "the prepared query"
        reason = f"No proxy of {name} matches {selector}."
        return facts.absent(hop, calls.EMPTY_SUBSET.found(reason))
    if plain.response.nodes:
        cause = calls.NOT_INJECTED if are_pods(plain.response.nodes) else calls.NO_SIDECAR
        return facts.absent(hop, cause.found(f"{name} is registered, but has no proxy."))
    reason = f"{name} is not registered in {hop.datacenter}."
    return facts.absent(hop, calls.NOT_REGISTERED.found(reason, service=name))


def external_hop(facts: Facts, target: DiscoveryTarget) -> Hop:
    """Evaluates the instances behind a terminating gateway."""
    hop = Hop("external-service", target.datacenter)
    subset = target.subset
    found = facts.instances(target.service, hop.datacenter, connect=False, subset=subset.filter)
    if found.error:
        return found.unknown_hop(hop)
    if not (rows := found.response.nodes):
        matching = subset.filter and f" with {shortened(subset.filter)}"
        reason = f"The terminating gateway has no instance of {target.service}{matching} to call."
        return facts.absent(hop, calls.NO_EXTERNAL_INSTANCE.found(reason))
    hop, healthy = count_healthy(hop, rows, "instances", only_passing=subset.only_passing)
    return hop if healthy else _tried_anyway(hop, rows)


def instances_hop(facts: Facts, service: str, datacenter: str) -> Hop:
    """Evaluates what a lookup of a service finds, whether or not it is in the mesh."""
    hop = Hop("instances", datacenter)
    found = facts.instances(service, datacenter, connect=False)
    if found.error:
        return found.unknown_hop(hop)
    if not (rows := found.response.nodes):
        reason = f"{service} is not registered in {datacenter}."
        return facts.absent(hop, calls.NOT_REGISTERED.found(reason, service=service))
    hop, healthy = count_healthy(hop, rows, f"instances of {service}")
    return hop if healthy else facts.absent(hop, _none_healthy(hop, rows))


def _tried_anyway(hop: Hop, rows: InstanceRows) -> Hop:
    """Unlike sidecars, gateways use unhealthy endpoints if they have no others (Envoy's panic mode)."""
    finding = _none_healthy(hop, rows)
    reason = f"{finding.reason} The gateway before them still tries them if calls reach it."
    return hop.unknown(replace(finding, reason=reason))


def count_healthy(
    hop: Hop, rows: InstanceRows, kind: str, *, wan: bool = False, only_passing: bool = False
) -> tuple[Hop, InstanceRows]:
    """Returns the hop with its instances, failing ones first, and the healthy instances."""
    healthy: list[catalog.CheckServiceNode] = []
    failing: list[catalog.CheckServiceNode] = []
    for row in rows:
        (healthy if health_of(row, only_passing=only_passing)[0] else failing).append(row)
    lines = first_lines([*failing[:DETAILS_MAX], *healthy[:DETAILS_MAX]], wan=wan)
    hop = hop.works(f"{len(healthy)} of {len(rows)} {kind} are healthy.")
    return hop.with_details(lines, len(rows)), healthy
