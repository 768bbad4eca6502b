"""Explains the calls of `connect dial`, whose source is only an identity. There is no I/O here.

`domain/mesh/call/route.py` has their routes. They follow the chain for TCP, which has neither routers nor
splitters. See docs/design/calls.md.
"""

from collections.abc import Sequence
from copy import replace

from proconsul.diagnostics.calls.evaluator import is_connect_proxy
from proconsul.diagnostics.calls.facts import Dial, Facts, MeshCall
from proconsul.diagnostics.calls.instances import are_pods
from proconsul.diagnostics.calls.report import Hop, Report, Verdict, worst
from proconsul.domain.catalog.types import CONNECT_PROXY, CRITICAL
from proconsul.domain.diagnosis.causes import callers
from proconsul.domain.federation.remedies import investigate
from proconsul.domain.mesh.call.route import built_in_targets
from proconsul.domain.mesh.device_ports import with_device_port
from proconsul.domain.mesh.discovery_chain.types import DiscoveryTarget


def dial_of(facts: Facts) -> Dial:
    """Assumes `connect dial` if the source is known to have no proxy, and could call the destination so.

    A proxy may only be hidden from the token, or be missing from the catalog although this agent has it.
    Pods and calls to peers need a sidecar.
    """
    call = facts.call
    if call.dial or call.source_peer or call.upstream_peer:
        return call.dial
    proxies = facts.instances(call.source, call.datacenter, connect=True)
    local = set(facts.sidecars) if facts.home == call.datacenter else set()
    if proxies.rows and all(map(is_connect_proxy, proxies.rows)):
        return Dial.NO if local - {row.service.id for row in proxies.rows} else Dial.PROXY
    rows, error = facts.instances(call.source, call.datacenter, connect=False)
    if local or proxies.rows or proxies.error or error:
        return Dial.NO
    if are_pods(rows) or any(row.service.kind for row in rows):
        return Dial.NO
    absence = facts.absent(Hop("source", call.datacenter), callers.NOT_REGISTERED.found())
    return Dial.ASSUMED if absence.verdict is Verdict.FAILS else Dial.NO


def has_connect_proxy(facts: Facts) -> bool:
    """Returns True if a registered `connect proxy` of the source may have an upstream for the call."""
    call = facts.call
    proxies = facts.instances(call.source, call.datacenter, connect=True).rows
    return not call.upstream_peer and any(map(is_connect_proxy, proxies))


def may_hide_connect_proxy(facts: Facts) -> bool:
    """Returns True if the call may use a `connect proxy` that runs beside the source's sidecars.

    Without `-register`, no server knows of it. Pods have none, it calls no peer, and a port names a sidecar.
    """
    call = facts.call
    proxies = facts.instances(call.source, call.datacenter, connect=True).rows
    has_sidecar = any(row.service.kind == CONNECT_PROXY for row in proxies)
    return has_sidecar and not (call.upstream_peer or call.upstream_port or are_pods(proxies))


def with_unseen_proxy(report: Report, place: str) -> Report:
    """Turns a failure into `unknown`, because an unregistered proxy could call the destination in `place`."""
    failure = report.problem
    assert failure
    reason = (
        f"{failure.reason} The call works only if {report.source} uses an unregistered connect proxy"
        f" for {report.destination}.{place}."
    )
    problem = replace(failure, verdict=Verdict.UNKNOWN, reason=reason)
    paths = []
    for path in report.paths:
        hops = tuple(problem if hop == failure else hop for hop in path.hops)
        paths.append(replace(path, hops=hops, verdict=worst(hop.verdict for hop in hops)))
    return replace(report, verdict=Verdict.UNKNOWN, problem=problem, paths=tuple(paths))


def dial_hop(facts: Facts) -> Hop:
    """Evaluates the source of a dialled call."""
    call = facts.call
    hop = Hop("source", call.datacenter)
    if call.upstream_peer:
        return hop.fails(callers.DIAL_TO_PEER.found())
    if call.dial is Dial.GIVEN:
        return hop.works(f"{call.source} calls with connect dial, which needs no registration.")
    if call.dial is Dial.PROXY:
        return _of_connect_proxy(facts, hop)
    if _is_registered(facts):
        reason = f"{call.source} has no sidecar, so only its calls with connect dial or proxy enter the mesh."
        return hop.depends(callers.NO_SIDECAR.found(reason))
    return hop.works(f"{call.source} is not registered, so this is its call with connect dial.")


def _of_connect_proxy(facts: Facts, hop: Hop) -> Hop:
    """A critical heartbeat proves no failure, because that of a new proxy is critical too."""
    name = facts.call.source
    if any(
        check.check_id == f"{row.service.id}-ttl" and check.status != CRITICAL
        for row in facts.instances(name, hop.datacenter, connect=True).rows
        for check in row.checks or ()
    ):
        return hop.works(f"{name} calls with connect proxy, which registers no upstreams.")
    reason = f"No connect proxy of {name} sends its heartbeat."
    remedy = investigate("start its `proconsul connect proxy`, unless it has just started")
    return hop.unknown(callers.PROXY_DOWN.found(reason, remedy=remedy))


def dial_assumption(facts: Facts) -> str:
    """Returns the warning for a source that the catalog lacks, whose name may be misspelt, or else ""."""
    call = facts.call
    if call.dial is not Dial.ASSUMED or _is_registered(facts):
        return ""
    return (
        f"{call.source} is not registered in {call.datacenter},"
        " so the verdict holds only for `connect dial`."
    )


def dial_caveat(call: MeshCall) -> str:
    """Returns what the verdict `works` does not cover."""
    caveat = f"The caller's token needs service:write on {call.source}. No proxy counts such calls."
    if call.dial is Dial.GIVEN:
        return caveat
    if call.dial is Dial.PROXY:
        upstream = f"{call.destination}.{call.upstream_datacenter}".removesuffix(".")
        upstream = with_device_port(upstream, call.device_port)
        return f"Its connect proxy needs an -upstream for {upstream}. {caveat}"
    return f"If {call.source} should have a sidecar, check its name and its datacenter. {caveat}"


def _is_registered(facts: Facts) -> bool:
    return bool(facts.instances(facts.call.source, facts.call.datacenter, connect=False).rows)


def dialled_targets(
    facts: Facts, hop: Hop, targets: Sequence[DiscoveryTarget]
) -> tuple[Hop, list[DiscoveryTarget]]:
    """Returns the hop of the chain and the targets that the command tries. Without targets, the hop fails."""
    named = facts.call.upstream_datacenter
    usable = built_in_targets(targets, is_pinned=bool(named))
    if not usable:
        return hop.fails(callers.DIAL_TO_PEER.found()), []
    if named and (other := usable[0].datacenter) != named:
        reason = f"A config entry redirects {facts.call.destination} in {named} to {other}."
        return hop.fails(callers.DIAL_REDIRECTED.found(reason, datacenter=other)), []
    return hop, usable
