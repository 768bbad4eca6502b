"""Inspects the servers that the probes have reached, and adds the findings to their datacenter's row."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import TypeVar

import msgspec
from msgspec.structs import asdict, replace

from proconsul.domain.base import decode, encode, prepared
from proconsul.domain.diagnosis.causes import health, replication, routes
from proconsul.domain.diagnosis.findings import Cause, Component
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.remedies import (
    GONE,
    Action,
    Step,
    before_return,
    provided,
    run,
)
from proconsul.domain.federation.states import InspectRequest, ServerReport
from proconsul.federation.status.health.agreement import (
    branch_differences,
    dials_old_address,
    differences,
)
from proconsul.federation.status.probe import FederationProber
from proconsul.federation.status.reports import Beliefs, Inspection, Probe
from proconsul.federation.status.status_report import DatacenterRow, ProblemRow, WarningRow
from proconsul.federation.status.vantage import Vantage, WanServer
from proconsul.federation.transport.locator import Gateway
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination
from proconsul.runtime.scope import run_concurrently
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal

ProbeT = TypeVar("ProbeT", bound=Probe)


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
            return msgspec.json.decode(document, type=prepared(Inspection))
        except UnknownMethodError:
            return None
        except (ProconsulError, TimeoutError, msgspec.DecodeError) as error:
            return Refusal(f"{name} did not report on its health: {str(error) or 'timeout'}")

    results = await run_concurrently("inspect", [inspect(*pair) for pair in calls.items()])
    return [result for result in results if result]


def with_findings(
    row: DatacenterRow,
    ours: Beliefs,
    results: Sequence[Inspection | Refusal],
    *,
    expects_leader: bool,
    are_we_cut_off: bool,
) -> DatacenterRow:
    """`expects_leader` is True if all servers of the datacenter can be inspected.

    `are_we_cut_off` is True if our own gateways fail. Its silence is then no reason to remove a datacenter.
    """
    inspections = [result for result in results if isinstance(result, Inspection)]
    errors = [result.reason for result in results if isinstance(result, Refusal)]
    if expects_leader and not (
        errors or row.problems or any(found.is_leader for found in inspections)
    ):
        errors.append(f"the leader of {row.datacenter} was not reached, so its health is unknown")
    findings = [*_findings(row, ours, inspections), *_refused_servers(row)]
    if row.reachable:
        findings += (
            Probe.of_health(health.UNCHECKED.found(error, datacenter=row.datacenter))
            for error in errors
        )
    elif not (inspections or row.local or row.primary or row.alive_servers or are_we_cut_off):
        steps = row.steps + provided(GONE, run("", "federation", "remove", row.datacenter))
        row = row.with_steps(steps)
    moved = next((found for found in findings if found.cause == health.GATEWAYS_DIFFER.code), None)
    if moved and any(dials_old_address(found.beliefs, ours) for found in inspections):
        row = replace(row, problems=tuple(_explained(problem, moved) for problem in row.problems))
    has_peers = any(found.has_peers for found in inspections)
    distinct = {warning.reason: warning for found in inspections for warning in found.warnings}
    warnings = *row.warnings, *(WarningRow(**asdict(warning)) for warning in distinct.values())
    row = replace(row, findings=tuple(findings), warnings=warnings, has_peers=has_peers)
    return _with_standing(row, inspections)


def with_warnings_at_their_sites(rows: Sequence[DatacenterRow]) -> list[DatacenterRow]:
    """Moves each of the primary's warnings about another datacenter to the row of that datacenter.

    Only the primary may report about others. It alone knows whose shared keys lag, or whose new machine it
    refuses. The warning of any other site stays in that site's row, whichever datacenter it names.
    """
    others = {row.datacenter for row in rows if not row.primary}
    moved: dict[str, list[WarningRow]] = {name: [] for name in others}
    kept: list[WarningRow] = []
    for warning in (warning for row in rows if row.primary for warning in row.warnings):
        moved.get(warning.datacenter, kept).append(warning)
    return [
        replace(row, warnings=(*kept,) if row.primary else (*row.warnings, *moved[row.datacenter]))
        for row in rows
    ]


def _with_standing(row: DatacenterRow, inspections: Sequence[Inspection]) -> DatacenterRow:
    """Adds the lineage, and corrects the remedies that were chosen without knowing the servers' disks."""
    if (awaited := row.awaited) and row.cause == routes.NO_LEADER.code:
        row = replace(row, steps=awaited.steps, remedy=awaited.remedy)
    best = max(inspections, key=lambda found: (found.is_leader, bool(found.lineage)), default=None)
    if best is None:
        return row
    return replace(
        row,
        lineage=best.lineage,
        findings=tuple(_cautioned(found, best) for found in dict.fromkeys(row.findings)),
        servers=tuple(_cautioned(server, best) for server in row.servers),
    )


def _cautioned(probe: ProbeT, leader: Inspection) -> ProbeT:
    steps: list[Step] = []
    for step in probe.steps:
        if step.action == Action.RESTART_AGENT and step.datacenter == leader.beliefs.datacenter:
            for node in sorted(set(step.nodes).intersection(leader.left_behind)):
                steps += provided(step.condition, before_return(step.datacenter, node))
        steps.append(step)
    if len(steps) == len(probe.steps):
        return probe
    return probe.with_steps(tuple(steps))


def _findings(
    row: DatacenterRow, ours: Beliefs, inspections: Sequence[Inspection]
) -> Iterator[Probe]:
    """Each kind of disagreement is shown for one server only, the leader if possible."""
    shown: set[Cause] = set()
    for inspection in sorted(inspections, key=lambda found: not found.is_leader):
        for found in inspection.findings:
            # The report's head has our own replication.
            if not (row.local and found.cause == replication.FAILS.code):
                yield found
        if row.branch and not row.local:
            differing = branch_differences(
                ours, replace(inspection.beliefs, datacenter=row.datacenter)
            )
        else:
            differing = differences(ours, inspection.beliefs)
        new = [found for found in differing if found.cause not in shown]
        shown.update(found.cause for found in new)
        yield from map(Probe.of_health, new)


def _refused_servers(row: DatacenterRow) -> Iterator[Probe]:
    """A server with a bad certificate is a fault, although calls get around it."""
    for server in row.servers if row.reachable and not row.problems else ():
        if server.status == "alive" and server.fault.startswith(
            (Component.CERTIFICATE, Component.CLOCK)
        ):
            reason = f"TLS with the server {server.node} fails: {server.reason}"
            yield Probe.of_health(health.MACHINE_LOCKED_OUT.found(reason, remedy=server.steps))


def _explained(problem: ProblemRow, moved: Probe) -> ProblemRow:
    """An outdated address explains a failed route back, so that no firewall is suspected."""
    if problem.cause != routes.UNREACHABLE_FROM_OUTSIDE.code:
        return problem
    return replace(
        problem,
        cause=moved.cause,
        reason=moved.reason,
        remedy=moved.remedy,
        steps=moved.steps,
        suspects=(),
    )
