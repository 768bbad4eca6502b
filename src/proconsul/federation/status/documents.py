"""Makes this server's reports. They do not depend on the caller, so that all callers can share them."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from copy import replace
from pathlib import Path

import msgspec

from proconsul import VERSION
from proconsul.domain.base import ReportRecord
from proconsul.domain.catalog.types import CRITICAL, CheckServiceNode
from proconsul.domain.diagnosis.causes import health
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.enrolment import namesakes
from proconsul.domain.federation.states import ServerReport
from proconsul.domain.golang.json import to_json
from proconsul.domain.operator.scheduled_snapshots import SnapshotsReport
from proconsul.federation.status import reports
from proconsul.federation.status.completion import of_health
from proconsul.federation.status.health import standing as standing_findings
from proconsul.federation.status.probe import GATEWAYS_MAX
from proconsul.federation.status.probed_route import DatacenterRow
from proconsul.federation.status.status_report import FederationStatus
from proconsul.raft.node import RaftNode
from proconsul.server.context import ServerContext
from proconsul.server.lifecycle.takeover import raft_directory
from proconsul.server.operator.status import RaftViews
from proconsul.server.replication.replicator import ReplicationStatus, Replicator
from proconsul.server.standing.keeper import Standing
from proconsul.telemetry.metrics import INTERVAL_S, Interval
from proconsul.util.address import host_port
from proconsul.util.clock import rfc3339

OUTPUT_CHARS_MAX = 300
_BLOCK_BYTES = 512
_CHARTS = (
    ("rpc-requests", "1/s", "consul.rpc.request"),
    ("raft-writes", "1/s", "consul.raft.apply"),
    ("commit-time", "ms", "consul.raft.commitTime"),
    ("leader-contact", "ms", "consul.raft.leader.lastContact"),
    ("memory", "bytes", "consul.runtime.sys_bytes"),
)


def encoded(report: ReportRecord) -> ServerReport:
    """Returns the report as the response of an RPC."""
    return ServerReport(to_json(report).decode())


def decoded(whole: ServerReport) -> reports.ProbeReport:
    """Returns the probe report in a response."""
    return msgspec.json.decode(whole.document, type=reports.ProbeReport)


async def probe_report(
    context: ServerContext,
    probe: Callable[[], Awaitable[FederationStatus]],
    replicators: Mapping[str, Replicator],
) -> reports.ProbeReport:
    """Runs the probes, and returns the parts that agents need, with gateways and replication.

    The gateways are read first, so that a probe never vouches for an address that is newer than it.
    """
    states = context.store.federation.all().value
    gateways = {state.datacenter: _gateways(state.mesh_gateways or ()) for state in states}
    gateways[context.datacenter] = _gateways(context.store.catalog.mesh_gateways().value)
    status = await probe()
    probed = {row.datacenter for row in status.datacenters}
    gateways = {name: rows for name, rows in gateways.items() if name in probed}
    replicas = tuple(_progress(kind, replicators[kind].status) for kind in sorted(replicators))
    shared = {name: getattr(status, name) for name in reports.ProbeSummary.__struct_fields__}
    return reports.ProbeReport(**shared, gateways=gateways, replicas=replicas)


def open_choices(undecided: Iterable[tuple[str, set[str], bool]]) -> list[Finding]:
    """Returns the findings about namesakes that await an operator's choice."""
    found = []
    for name, datacenters, fails_over in undecided:
        warning = namesakes.warning(namesakes.listing(sorted(datacenters)), fails_over=fails_over)
        found.append(health.NAMESAKES.found(f"the service {name} {warning}", service=name))
    return found


def with_warnings(
    report: reports.ProbeReport, here: str, findings: Sequence[Finding]
) -> ServerReport:
    """Returns a probe report with further findings about the datacenter `here`."""
    added = tuple(of_health(finding, here, here) for finding in findings)
    return encoded(replace(report, findings=report.findings + added))


def only_links(whole: ServerReport) -> ServerReport:
    """Returns the part of a probe report that a token without `operator:read` may see.

    It has the verdict on each route and the healthy gateways, but nothing about the health of
    machines, replication or peers.
    """
    report = decoded(whole)
    rows = tuple(
        DatacenterRow(
            datacenter=row.datacenter,
            reachable=row.reachable,
            round_trip_ms=row.round_trip_ms,
            via=row.via,
            offline=row.offline,
            last_seen=row.last_seen,
        )
        for row in report.datacenters
    )
    findings = tuple(row for row in report.findings if row.found_by.is_link)
    gateways = {
        datacenter: [row for row in rows if not row.failing_check]
        for datacenter, rows in report.gateways.items()
    }
    return encoded(
        replace(
            report, datacenters=rows, probes=(), findings=findings, gateways=gateways, replicas=()
        )
    )


def _gateways(rows: Sequence[CheckServiceNode]) -> list[reports.RegisteredGateway]:
    found = []
    for row in rows[:GATEWAYS_MAX]:
        check = next((check for check in row.checks or () if check.status == CRITICAL), None)
        failing = f"{check.name}: {check.output}"[:OUTPUT_CHARS_MAX] if check else ""
        lan = host_port(row.best_address(wan=False))
        wan = host_port(row.best_address(wan=True))
        found.append(reports.RegisteredGateway(row.node.node, row.service.id, lan, wan, failing))
    return found


def _progress(kind: str, status: ReplicationStatus) -> reports.ReplicaProgress:
    return reports.ReplicaProgress(
        kind,
        status.running,
        status.committed_index,
        status.lag,
        status.lag_indexes,
        rfc3339(status.last_success),
        status.last_error,
    )


async def details(
    context: ServerContext,
    raft: RaftNode,
    views: RaftViews,
    snapshots: SnapshotsReport | None,
    standing: Standing,
) -> reports.ServerDetails:
    """Returns what only this server knows about itself."""
    disk = await disk_of(context)
    stats = raft.stats()
    intervals = context.metrics.finished(0)
    progress = reports.RaftProgress(
        state=stats["state"],
        term=int(stats["term"]),
        last_index=int(stats["last_log_index"]),
        commit_index=int(stats["commit_index"]),
        applied_index=int(stats["applied_index"]),
        snapshot_index=int(stats["last_snapshot_index"]),
        cluster=standing.lineage.cluster,
        generation=standing.lineage.generation,
    )
    faults = standing_findings.faults(context.datacenter, await standing.report(), standing)
    findings = tuple(map(reports.health_row, (*faults, *await standing_findings.warnings(context))))
    charts = tuple(_series(intervals, *chart) for chart in _CHARTS)
    return reports.ServerDetails(
        VERSION, views.peers().servers or [], progress, disk, charts, snapshots, findings
    )


async def disk_of(context: ServerContext) -> reports.Disk | None:
    """Returns None if the server has no data directory, or if that cannot be read."""
    data_dir = context.config.state_dir
    return await asyncio.to_thread(_disk, raft_directory(data_dir)) if data_dir else None


def _disk(directory: Path) -> reports.Disk | None:
    try:
        usage = shutil.disk_usage(directory)
        paths = list(directory.rglob("*"))
    except OSError:
        return None
    blocks = 0  # the file of the log is sparse, so its size would mislead
    for path in paths:
        with suppress(OSError):  # an old snapshot may have been removed meanwhile
            blocks += path.stat().st_blocks
    return reports.Disk(usage.total, usage.free, blocks * _BLOCK_BYTES)


def _series(
    intervals: Sequence[Interval], name: str, unit: str, metric: str
) -> reports.MetricSeries:
    points = []
    for interval in intervals:
        if unit == "1/s":
            counter = interval.counters.get(metric)
            value: float | None = counter.aggregate().sum / INTERVAL_S if counter else 0.0
        else:
            timer = interval.samples.get(metric)
            value = timer.aggregate().mean() if timer else interval.gauges.get(metric)
        if value is not None:
            points.append((int(interval.start), round(value, 3)))
    return reports.MetricSeries(name, unit, points)
