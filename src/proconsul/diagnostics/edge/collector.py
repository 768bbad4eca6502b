"""Combines the datacenters' summaries, and evaluates each backend as `mesh why` does, without measuring."""

from collections.abc import Iterator, Mapping, Sequence
from copy import replace
from functools import partial

from proconsul.diagnostics.calls.collector import collect
from proconsul.diagnostics.calls.diagnosis import diagnose
from proconsul.diagnostics.calls.facts import Facts, MeshCall
from proconsul.diagnostics.calls.report import Hop
from proconsul.diagnostics.calls.source import gateway_entrance
from proconsul.diagnostics.edge.report import BACKEND, EdgeReport
from proconsul.diagnostics.edge.sites import fetch_summaries
from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.domain.catalog.types import API_GATEWAY
from proconsul.domain.diagnosis.causes import edge as causes
from proconsul.domain.diagnosis.causes import intentions
from proconsul.domain.diagnosis.edge_summary import EdgeFault, EdgeSummary
from proconsul.domain.diagnosis.findings import FindingRow, Severity, sentence
from proconsul.domain.diagnosis.ordering import root_causes_first
from proconsul.rpc.caller import RpcCaller

BACKENDS_PER_BATCH = 16
"""The requests about this many backends are in flight together."""


async def report_edge(facts: Facts, token: str, rpc: RpcCaller, *, with_others: bool) -> EdgeReport:
    """Reports on the datacenter of `facts.call`, and perhaps on all others. Raises `FAILURES`."""
    client = InventoryClient(rpc, token)
    first = facts.call.datacenter
    summaries = await fetch_summaries(client, first, with_others=with_others)
    own = summaries.get(first, EdgeSummary())
    running = [row for summary in summaries.values() for row in summary.gateways if row.instances]
    names = {gateway.name for gateway in running}
    absent = [gateway for gateway in own.gateways if gateway.name not in names]
    faults: dict[EdgeFault, str] = {}
    if with_others and not (client.gaps or client.unasked):
        faults |= {absence_of(gateway.name, "any datacenter"): first for gateway in absent}
    for datacenter, summary in summaries.items():
        faults |= {fault: datacenter for fault in summary.faults if fault not in faults}
    problems = list(_in_causal_order(faults))
    calls = [MeshCall(row.name, name, row.datacenter) for row in running for name in row.backends]
    for start in range(0, len(calls), BACKENDS_PER_BATCH):
        evaluate = partial(_backend_problems, calls[start : start + BACKENDS_PER_BATCH])
        problems += await collect(evaluate, facts, token, rpc)
    return EdgeReport(running + absent, [*own.routes], [*own.certificates], problems, client.gaps)


def absence_of(gateway: str, place: str) -> EdgeFault:
    """Returns the fault of a gateway without instances."""
    reason = f"the API gateway {gateway} has no instance in {place}"
    return EdgeFault.of(causes.NO_INSTANCE, API_GATEWAY, gateway, reason)


def _in_causal_order(datacenters: Mapping[EdgeFault, str]) -> Iterator[FindingRow]:
    faults = {fault.finding(datacenter): fault for fault, datacenter in datacenters.items()}
    for finding, root in root_causes_first(faults):
        yield replace(
            FindingRow.of(finding).with_steps((root or finding).remedy),
            reason=sentence(finding.reason),
            kind=faults[finding].kind,
            name=faults[finding].name,
        )


def _backend_problems(calls: Sequence[MeshCall], facts: Facts) -> list[FindingRow]:
    problems = []
    for call in calls:
        own = replace(facts, call=call)  # The copies share requests and responses.
        report = diagnose(own, [gateway_entrance(Hop("source", call.datacenter))])
        # Permissions are meant to deny some requests.
        if (hop := report.problem) and not hop.has_cause(intentions.PERMISSIONS):
            is_unknowable = hop.has_cause(intentions.PEER_DECIDES)
            problem = FindingRow(
                datacenter=call.datacenter,
                cause=hop.cause,
                reason=f"From {call.source} in {call.datacenter} to {call.destination}: {hop.reason}",
                part=hop.part,
                kind=BACKEND,
                name=call.destination,
                severity=Severity.WARNING if is_unknowable else report.verdict.severity,
            )
            problems.append(problem.with_steps(hop.steps))
    return problems
