"""Inspects the servers that the probes have reached, and adds the findings to their datacenter's row."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from copy import replace
from functools import partial

import msgspec

from proconsul.domain.base import decode, encode
from proconsul.domain.diagnosis.causes import health, replication, routes, storage
from proconsul.domain.diagnosis.findings import Cause, Component, Finding
from proconsul.domain.diagnosis.site_report import concerned_site
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.remedies import (
    GONE,
    Action,
    Remedy,
    Step,
    before_return,
    provided,
    run,
)
from proconsul.domain.federation.states import InspectRequest, ServerReport
from proconsul.federation.status.completion import of_health
from proconsul.federation.status.health.agreement import (
    branch_differences,
    dials_old_address,
    differences,
)
from proconsul.federation.status.probe import FederationProber
from proconsul.federation.status.probed_route import FoundBy, ProbedRoute, ProbeFinding
from proconsul.federation.status.reports import Beliefs, Inspection
from proconsul.federation.status.vantage import Vantage, WanServer
from proconsul.federation.transport.locator import Gateway
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination
from proconsul.runtime.scope import run_concurrently
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal


async def inspect_all(
    server: Vantage,
    prober: FederationProber,
    datacenter: str,
    reached: Sequence[WanServer],
    gateway: Gateway | None,
) -> list[Inspection | Refusal]:
    """Returns the inspection of each server, or why it gave none. Those of Consul are left out.

    If no known server was `reached`, as when gossip fails, any server behind a working `gateway` is asked.
    """
    body = InspectRequest(server.is_quiet, server.datacenter, server.beliefs().spokes_digest)
    request = (methods.STATUS_INSPECT.name, encode(body))
    deadline = prober.deadline
    calls: dict[str, Callable[[], Awaitable[bytes]]] = {
        f"the server {m.node}": partial(
            server.send, Destination(datacenter, m.node, m.address), *request, deadline
        )
        for m in reached
        if m.serves_reports
    }
    # The reports of a branch are checked only on pooled connections.
    if gateway and not reached and datacenter not in server.branches:
        calls["a server"] = partial(prober.call_through, gateway, datacenter, "", *request)

    async def inspect(
        name: str, call: Callable[[], Awaitable[bytes]]
    ) -> Inspection | Refusal | None:
        try:
            async with asyncio.timeout_at(deadline):
                document = decode(await call(), ServerReport).document
            return msgspec.json.decode(document, type=Inspection)
        except UnknownMethodError:
            return None
        except (ProconsulError, TimeoutError, msgspec.DecodeError) as error:
            return Refusal(f"{name} did not report on its health: {str(error) or 'timeout'}")

    results = await run_concurrently("inspect", [inspect(*pair) for pair in calls.items()])
    return [result for result in results if result]


def with_findings(
    route: ProbedRoute,
    ours: Beliefs,
    results: Sequence[Inspection | Refusal],
    *,
    expects_leader: bool,
    may_be_gone: bool,
) -> ProbedRoute:
    """`expects_leader` is True if all servers of the datacenter can be inspected.

    `may_be_gone` is True if its silence is a reason to mention its removal.
    """
    inspections = [result for result in results if isinstance(result, Inspection)]
    errors = [result.reason for result in results if isinstance(result, Refusal)]
    name = route.datacenter
    if expects_leader and not (
        errors or route.problems or any(found.is_leader for found in inspections)
    ):
        errors.append(f"the leader of {name} was not reached, so its health is unknown")
    own = [*_differences(route, ours, inspections), *_refused_servers(route)]
    if route.reachable:
        own += (health.UNCHECKED.found(error, datacenter=name) for error in errors)
    elif may_be_gone and not (inspections or route.local or route.primary or route.alive_servers):
        removal = provided(GONE, run("", "federation", "remove", name))
        route = _with_remedy(route, lambda steps: steps + removal)
    findings = [*route.findings, *_reported(route, inspections)]
    findings += (of_health(finding, name, ours.datacenter) for finding in own)
    moved = next((finding for finding in own if finding.cause is health.GATEWAYS_DIFFER), None)
    if moved and any(dials_old_address(found.beliefs, ours) for found in inspections):
        findings = [_explained(row, moved) for row in findings]
    has_peers = any(found.has_peers for found in inspections)
    route = replace(route, findings=tuple(dict.fromkeys(findings)), has_peers=has_peers)
    return _with_standing(_with_not_joined(route, ours, inspections), inspections)


def _with_not_joined(
    route: ProbedRoute, ours: Beliefs, inspections: Sequence[Inspection]
) -> ProbedRoute:
    """A server without a log knows no leader even if the others have one, so it must advise no recovery."""
    failure = route.failure
    if not (route.local and failure and failure.cause == routes.NO_LEADER.code) or route.awaited:
        return route
    if not any(found.beliefs.node == ours.node and not found.lineage for found in inspections):
        return route
    name = route.datacenter
    reason = f"{ours.node} has not joined the other servers of {name} yet"
    finding = storage.NOT_JOINED.found(reason, datacenter=name, node=ours.node)
    route = _with_remedy(route, lambda _: finding.remedy)
    return replace(route, findings=(*route.findings, of_health(finding, name, name)))


def with_findings_at_their_sites(probed: Sequence[ProbedRoute]) -> list[ProbedRoute]:
    """Moves each finding to the route of the datacenter that it concerns."""
    names = {route.datacenter for route in probed}
    primary = next((route.datacenter for route in probed if route.primary), "")
    placed = {
        route.datacenter: [row for row in route.findings if row.datacenter == route.datacenter]
        for route in probed
    }
    for route in probed:
        for row in route.findings:
            if row.datacenter != route.datacenter:
                site = concerned_site(row.datacenter, route.datacenter, primary, names)
                placed[site].append(replace(row, datacenter=site))
    return [replace(route, findings=tuple(placed[route.datacenter])) for route in probed]


def _with_remedy(route: ProbedRoute, change: Callable[[Remedy], Remedy]) -> ProbedRoute:
    """Changes the remedy for an unreachable datacenter."""
    findings = (
        row.with_steps(change(row.steps)) if row.found_by is FoundBy.CALL else row
        for row in route.findings
    )
    return replace(route, findings=tuple(findings))


def _with_standing(route: ProbedRoute, inspections: Sequence[Inspection]) -> ProbedRoute:
    """Adds the lineage, and corrects the remedies that were chosen without knowing the servers' disks."""
    failure = route.failure
    if (awaited := route.awaited) and failure and failure.cause == routes.NO_LEADER.code:
        route = _with_remedy(route, lambda _: awaited.steps)
    best = max(inspections, key=lambda found: (found.is_leader, bool(found.lineage)), default=None)
    if best is None:
        return route
    cautioned = *route.health_faults, *route.found_by(FoundBy.SERVER)
    findings = (_cautioned(row, best) if row in cautioned else row for row in route.findings)
    return replace(route, lineage=best.lineage, findings=tuple(findings))


def _cautioned(row: ProbeFinding, leader: Inspection) -> ProbeFinding:
    steps: list[Step] = []
    for step in row.steps:
        if step.action == Action.RESTART_AGENT and step.datacenter == leader.beliefs.datacenter:
            for node in sorted(set(step.nodes).intersection(leader.left_behind)):
                steps += provided(step.condition, before_return(step.datacenter, node))
        steps.append(step)
    return row.with_steps(tuple(steps))


def _reported(route: ProbedRoute, inspections: Sequence[Inspection]) -> Iterator[ProbeFinding]:
    """Yields what the servers have found themselves. `with_findings_at_their_sites` checks the places."""
    name = route.datacenter
    for inspection in sorted(inspections, key=lambda found: not found.is_leader):
        for finding in inspection.found():
            # The reporter adds our own replication.
            if not (route.local and finding.cause is replication.FAILS):
                yield of_health(finding, finding.datacenter or name, name)


def _differences(
    route: ProbedRoute, ours: Beliefs, inspections: Sequence[Inspection]
) -> Iterator[Finding]:
    """Each kind of disagreement is shown for one server only, the leader if possible."""
    shown: set[Cause] = set()
    for inspection in sorted(inspections, key=lambda found: not found.is_leader):
        if route.branch and not route.local:
            differing = branch_differences(
                ours, replace(inspection.beliefs, datacenter=route.datacenter)
            )
        else:
            differing = differences(ours, inspection.beliefs)
        new = [found for found in differing if found.cause not in shown]
        shown.update(found.cause for found in new)
        yield from new


def _refused_servers(route: ProbedRoute) -> Iterator[Finding]:
    """A server with a bad certificate is a fault, although calls get around it."""
    for server in route.probes_of(FoundBy.SERVER) if route.reachable and not route.problems else ():
        row = route.failure_of(server) if server.status == "alive" else None
        if row and row.has_fault_in(Component.CERTIFICATE, Component.CLOCK):
            reason = f"TLS with the server {server.node} fails: {row.reason}"
            yield health.MACHINE_LOCKED_OUT.found(reason, remedy=row.steps)


def _explained(row: ProbeFinding, moved: Finding) -> ProbeFinding:
    """An outdated address explains a failed route back, so that no firewall is suspected."""
    if row.cause != routes.UNREACHABLE_FROM_OUTSIDE.code or not row.stops_calls:
        return row
    row = replace(row, cause=moved.cause.code, reason=moved.reason, suspects=())
    return row.with_steps(moved.remedy)
