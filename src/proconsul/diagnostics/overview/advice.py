"""Says what to do next about the servers of a datacenter. It does no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from proconsul.diagnostics.overview.findings import State
from proconsul.diagnostics.overview.server_rows import Advice, Overview, ServerRow, Severity
from proconsul.federation.status.health.findings import Finding
from proconsul.federation.status.reports import Probe
from proconsul.runtime.disk_space import RESERVE_BYTES

DISK_LOW_BYTES = 1 << 30
UNAPPLIED_MAX = 1000
SNAPSHOT_GRACE_S = 60


def advise(overview: Overview, findings: Sequence[Probe] = ()) -> list[Advice]:
    """Returns all advice, the most urgent first. `findings` are the servers' own."""
    found = [advice for server in overview.servers for advice in _about_server(server)]
    found = [*_about_quorum(overview), *found, *_about_snapshots(overview)]
    if any(row.cause == Finding.SERVER_AWAITED for row in findings) and not overview.leader:
        found = [
            row
            for row in found
            if row.cause not in {"not-bootstrapped", "no-leader", "server-down"}
        ]
    found += map(_about_finding, dict.fromkeys(findings))
    if len(versions := {server.version for server in overview.servers} - {""}) > 1:
        reason = f"The servers run different versions: {', '.join(sorted(versions))}."
        remedy = "Finish the upgrade one server at a time, and the leader last."
        found.append(Advice(Severity.NOTE, "versions-differ", reason, remedy))
    return sorted(found, key=lambda advice: list(Severity).index(advice.severity))


def _about_finding(finding: Probe) -> Advice:
    severity = Severity.NOTE if finding.cause == Finding.DATA_SET_ASIDE else Severity.CRITICAL
    reason, remedy = (f"{text[:1].upper()}{text[1:]}." for text in (finding.reason, finding.remedy))
    return Advice(severity, finding.cause, reason, remedy)


def _about_quorum(overview: Overview) -> Iterator[Advice]:
    voters = overview.voters
    quorum = overview.quorum
    if not voters:
        remedy = "Start and join as many servers as bootstrap_expect says."
        yield Advice(Severity.CRITICAL, "not-bootstrapped", "Raft has no members yet.", remedy)
    elif not overview.leader:
        reason = f"There is no leader, so writes fail. It takes {quorum} of {voters} voters to elect one."
        remedy = (
            "Start the missing servers, and check that they reach each other's RPC port. "
            "Only if they are lost for good, run `proconsul operator raft recover` on a survivor "
            "(docs/how-to/runbooks/lost-quorum.md)."
        )
        yield Advice(Severity.CRITICAL, "no-leader", reason, remedy)
    elif voters < 3:
        reason = "With fewer than three voters, the loss of one server stops the datacenter."
        yield Advice(Severity.NOTE, "few-servers", reason, "In production, run three servers.")
    elif overview.failure_tolerance == 0:
        reason = "If one more server fails, the quorum is lost."
        remedy = "Repair the unhealthy servers before you restart any other."
        yield Advice(Severity.WARNING, "no-tolerance", reason, remedy)
    elif voters % 2 == 0:
        reason = f"{voters} voters tolerate no more failures than {voters - 1}."
        yield Advice(Severity.NOTE, "even-voters", reason, "Add or remove one server.")


def _about_snapshots(overview: Overview) -> Iterator[Advice]:
    if (report := overview.snapshots) is None:
        return
    if report.failures:
        yield Advice(Severity.WARNING, "snapshots-fail", report.reason, report.remedy)
    elif (report.age_seconds or 0) > 2 * report.interval_seconds + SNAPSHOT_GRACE_S:
        reason = "The last good snapshot is older than two intervals."
        remedy = "Check that a server with `snapshot_agent` leads, and that the storage responds."
        yield Advice(Severity.WARNING, "snapshots-overdue", reason, remedy)
    if nodes := [row.node for row in overview.servers if row.version and not row.snapshots]:
        reason = f"No snapshots are taken while {' or '.join(nodes)} leads."
        remedy = "Run proconsul with the same `snapshot_agent` settings on every server."
        yield Advice(Severity.WARNING, "snapshots-unscheduled", reason, remedy)


def _about_server(server: ServerRow) -> Iterator[Advice]:
    node = server.node
    raft = server.raft
    disk = server.disk
    if server.state is State.FAILS:
        remedy = f"Start it. If it is gone for good, run `proconsul force-leave {node}`."
        yield Advice(Severity.WARNING, "server-down", f"{node} does not answer.", remedy, node)
    elif server.health and not server.health.healthy:
        reason = f"Autopilot finds that {node} does not keep up with the leader."
        remedy = (
            "Wait if it has just started. Otherwise look at its load, its disk and its network."
        )
        yield Advice(Severity.WARNING, "server-behind", reason, remedy, node)
    elif server.state is State.DEGRADED and (problem := server.problem):
        yield Advice(Severity.WARNING, problem.cause, problem.reason, problem.remedy, node)
    elif not server.voter:
        remedy = "Unless that is intended, wait until autopilot has seen it stable and promotes it."
        yield Advice(Severity.NOTE, "not-voter", f"{node} has no vote.", remedy, node)
    if raft and (unapplied := raft.commit_index - raft.applied_index) > UNAPPLIED_MAX:
        reason = f"{node} has not yet applied {unapplied} committed entries."
        remedy = "Give it more CPU, or limit writes with limits.request_limits."
        yield Advice(Severity.WARNING, "apply-behind", reason, remedy, node)
    # A new snapshot is written before an old one is removed, so a large state needs more space.
    if disk and disk.free_bytes < max(DISK_LOW_BYTES, disk.raft_bytes):
        severity = Severity.CRITICAL if disk.free_bytes < RESERVE_BYTES else Severity.WARNING
        reason = f"{node} has only {disk.free_bytes >> 20} MiB free in its data directory."
        remedy = "Free space or enlarge the disk. A server with a full disk accepts no writes."
        yield Advice(severity, "disk-low", reason, remedy, node)
