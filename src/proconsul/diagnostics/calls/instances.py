"""Describes the stages of a call: mesh gateways, the destination's proxies, and external services."""

from collections.abc import Callable
from copy import replace

from proconsul.diagnostics.calls.evaluator import Leg, Stage, stage_of
from proconsul.diagnostics.calls.facts import Facts
from proconsul.diagnostics.calls.relays import no_relay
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
from proconsul.domain.mesh.call.arrival import ArrivalReason, InstanceRows
from proconsul.domain.mesh.call.route import RouteReason
from proconsul.domain.mesh.discovery_chain.types import DiscoveryTarget
from proconsul.domain.mesh.shared_envoy import SECRET_DIGEST, SHARED_UNIT
from proconsul.domain.queries.gateways import UNSELECTED, gateway_choices, labels_of, reaches_only
from proconsul.mesh.envoy.external_target import device_of
from proconsul.util.address import host_port
from proconsul.util.quoting import without_marks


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
            f"on {{node}}, run `systemctl restart {SHARED_UNIT}`"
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


def stage_hop(
    facts: Facts,
    stage: Stage,
    noun: str,
    absence: Finding,
    *,
    wan: bool = False,
    unhealthy: Callable[[Hop, InstanceRows], Finding] = _none_healthy,
) -> Hop:
    """Returns the hop of a stage. It has the finding `absence` if the stage has no instances."""
    hop = Hop(stage.hop, stage.datacenter)
    if stage.listed.error:
        return stage.listed.unknown_hop(hop)
    if not stage.arrival.candidates:
        return facts.absent(hop, absence)
    hop = counted(stage, noun, wan=wan)
    if stage.verdict is Verdict.WORKS:
        return hop
    finding = unhealthy(hop, stage.arrival.candidates)
    if stage.verdict is Verdict.FAILS:
        return facts.absent(hop, finding)
    reason = f"{finding.reason} The gateway before them still tries them if calls reach it."
    return hop.unknown(replace(finding, reason=reason))


def counted(stage: Stage, noun: str, *, wan: bool = False) -> Hop:
    """Returns a hop without a problem, which lists the instances of a stage with the failing ones first."""
    _, rows, healthy = stage.arrival
    passing = set(map(id, healthy))
    lines = first_lines(sorted(rows, key=lambda row: id(row) in passing), wan=wan)
    hop = Hop(stage.hop, stage.datacenter).works(
        f"{len(healthy)} of {len(rows)} {noun} are healthy."
    )
    return hop.with_details(lines, len(rows))


def gateway_hops(facts: Facts, leg: Leg) -> list[Hop]:
    """Returns the hops between the datacenters of the source and of the target."""
    here = facts.call.datacenter
    there = leg.target.datacenter
    if here == there:
        return []
    if (states := facts.states(here)).error:
        return [states.unknown_hop(Hop("remote-gateway", here))]
    if not leg.route.has_gateways:
        return [_direct(facts, there)]
    first, *later = (gateways_hop(facts, stage) for stage in leg.gateways)
    if leg.route.reason is not RouteReason.MODE:
        first = replace(
            first, reason=f"{first.reason} The call takes them, because {leg.route.reason.value}."
        )
    if not (leg.is_linked or leg.route.has_own_gateways):
        return [no_relay(here, f"{here} and {there} have no direct link"), first]
    return [first, *later]


def gateways_hop(facts: Facts, stage: Stage) -> Hop:
    """Returns the hop of a datacenter's mesh gateways."""
    absence = calls.NO_GATEWAY.found(f"No mesh gateway of {stage.datacenter} is known.")
    wan = stage.datacenter != facts.call.datacenter
    return stage_hop(facts, stage, "mesh gateways", absence, wan=wan)


def _direct(facts: Facts, there: str) -> Hop:
    hop = Hop("network", there)
    reason = f"The gateway mode is none, so the caller dials the instances in {there} itself."
    gateways = facts.gateways(there, facts.call.datacenter).rows
    if not gateways and facts.authorizer.reads_whole_catalog():
        return hop.works(reason)
    return hop.unknown(calls.GATEWAYS_UNUSED.found(f"{reason} There may be no route to them."))


def destination_hop(facts: Facts, leg: Leg) -> Hop:
    """Returns the hop of the proxies that accept calls for a target."""
    target = leg.target
    reason, rows, healthy = leg.proxies.arrival
    if reason is ArrivalReason.NO_INSTANCE and not leg.proxies.listed.error:
        return _without_proxies(facts, Hop("destination", target.datacenter), target)
    names = {catalog.CONNECT_PROXY: "sidecars", catalog.TERMINATING_GATEWAY: "terminating gateways"}
    nouns = {names.get(row.service.kind, "native instances") for row in rows}
    hop = stage_hop(
        facts,
        leg.proxies,
        " and ".join(sorted(nouns)),
        calls.OUTBOUND_ONLY.found(f"{target.service} only makes calls."),
        wan=target.datacenter != facts.call.datacenter and not leg.route.has_gateways,
        unhealthy=lambda hop, _: _none_healthy(
            hop, _with_applications(facts, target, rows), _repair(rows)
        ),
    )
    if healthy and _are_unchecked_devices(facts, target, healthy):
        return hop.unknown(
            calls.DEVICE_NOT_CHECKED.found(f"{hop.reason} The device behind them is not checked.")
        )
    return hop


def _are_unchecked_devices(facts: Facts, target: DiscoveryTarget, proxies: InstanceRows) -> bool:
    if not all(device_of(row.service) for row in proxies):
        return False
    found = facts.instances(target.service, target.datacenter, connect=False).rows
    behind = {(row.node.node, row.service.proxy.destination_service_id) for row in proxies}
    rows = [row for row in found if (row.node.node, row.service.id) in behind]
    return bool(rows) and not any(check.service_id for row in rows for check in row.checks or ())


def selection_hop(facts: Facts, target: DiscoveryTarget, hop: Hop, selected: InstanceRows) -> Hop:
    """Returns `hop`, unless a mesh gateway would choose instances that a prepared query has left out."""
    proxies = facts.instances(target.service, target.datacenter, connect=True)
    behind = facts.instances(target.service, target.datacenter, connect=False)
    if proxies.error or behind.error:
        return (proxies if proxies.error else behind).unknown_hop(hop)
    choices = gateway_choices(proxies.rows, behind.rows)
    if reaches_only(labels_of(selected), choices):
        return hop
    return hop.fails(calls.QUERY_BEHIND_GATEWAYS.found(f"Calls are refused, because {UNSELECTED}."))


def _with_applications(
    facts: Facts, target: DiscoveryTarget, proxies: InstanceRows
) -> InstanceRows:
    """Adds the checks of their applications, since a sidecar's alias check does not say why it fails."""
    found = facts.instances(target.service, target.datacenter, connect=False).rows
    checks = {(row.node.node, row.service.id): row.checks for row in found}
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
    if proxies.rows:
        selector = shortened(target.subset.filter) or "the prepared query"
        reason = f"No proxy of {name} matches {selector}."
        return facts.absent(hop, calls.EMPTY_SUBSET.found(reason))
    if plain.rows:
        cause = calls.NOT_INJECTED if are_pods(plain.rows) else calls.NO_SIDECAR
        return facts.absent(hop, cause.found(f"{name} is registered, but has no proxy."))
    reason = f"{name} is not registered in {hop.datacenter}."
    return facts.absent(hop, calls.NOT_REGISTERED.found(reason, service=name))


def external_hop(facts: Facts, target: DiscoveryTarget, stage: Stage) -> Hop:
    """Returns the hop of the instances behind a terminating gateway."""
    matching = target.subset.filter and f" with {shortened(target.subset.filter)}"
    reason = f"The terminating gateway has no instance of {target.service}{matching} to call."
    return stage_hop(facts, stage, "instances", calls.NO_EXTERNAL_INSTANCE.found(reason))


def instances_hop(facts: Facts, service: str, datacenter: str) -> Hop:
    """Evaluates what a lookup of a service finds, whether or not it is in the mesh."""
    stage = stage_of("instances", datacenter, facts.instances(service, datacenter, connect=False))
    absence = calls.NOT_REGISTERED.found(
        f"{service} is not registered in {datacenter}.", service=service
    )
    return stage_hop(facts, stage, f"instances of {service}", absence)
