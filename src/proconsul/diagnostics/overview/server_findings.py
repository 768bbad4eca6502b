"""The detectors for the servers of a datacenter: quorum, disks and snapshots. There is no I/O here."""

from collections.abc import Iterator, Sequence
from copy import replace

from proconsul.diagnostics.overview.findings import State
from proconsul.diagnostics.overview.server_rows import Overview, ServerRow
from proconsul.domain.catalog.kubernetes import is_chart_node
from proconsul.domain.diagnosis.catalog import received_finding, received_remedy
from proconsul.domain.diagnosis.causes import routes, servers, snapshots, storage
from proconsul.domain.diagnosis.findings import Finding, FindingRow, Severity, sentence
from proconsul.domain.diagnosis.ordering import root_causes_first
from proconsul.domain.federation.remedies import (
    Action,
    Remedy,
    recover_quorum,
    restart_agent,
)
from proconsul.domain.operator.scheduled_snapshots import SnapshotsReport
from proconsul.federation.status.reports import Disk
from proconsul.runtime.disk_space import RESERVE_BYTES

DISK_LOW_BYTES = 1 << 30
UNAPPLIED_MAX = 1000
SNAPSHOT_GRACE_S = 60


def advise(overview: Overview, reported: Sequence[FindingRow] = ()) -> list[FindingRow]:
    """Returns all advice, root causes first. `reported` has the servers' own findings."""
    found = [finding for row in overview.servers for finding in _about_server(overview, row)]
    found = [*_about_quorum(overview), *found, *_about_snapshots(overview)]
    own = [
        replace(received_finding(row), reason=sentence(row.reason), datacenter="", node="")
        for row in reported
    ]
    if not overview.leader and any(row.cause is storage.SERVER_AWAITED for row in own):
        # Their remedies are chosen without knowing which server has the latest writes.
        superseded = servers.NOT_BOOTSTRAPPED, routes.NO_LEADER, routes.SERVER_UNREACHABLE
        found = [row for row in found if row.cause not in superseded]
    found += own
    if len(versions := {server.version for server in overview.servers} - {""}) > 1:
        reason = f"The servers run different versions: {', '.join(sorted(versions))}."
        found.append(servers.VERSIONS_DIFFER.found(reason))
    return [FindingRow.of(ranked.finding) for ranked in root_causes_first(found)]


def _about_quorum(overview: Overview) -> Iterator[Finding]:
    voters = overview.voters
    quorum = overview.quorum
    if not voters:
        yield servers.NOT_BOOTSTRAPPED.found()
    elif not overview.leader:
        reason = f"There is no leader, so writes fail. It takes {quorum} of {voters} voters to elect one."
        down = [row.node for row in overview.servers if row.voter and row.state is State.FAILS]
        remedy = restart_agent(overview.datacenter, down) + recover_quorum(overview.datacenter)
        yield routes.NO_LEADER.found(reason, remedy=_also_for_pods(remedy) if down else None)
    elif voters < 3:
        yield servers.FEW_SERVERS.found()
    elif overview.failure_tolerance == 0:
        yield servers.NO_TOLERANCE.found()
    elif voters % 2 == 0:
        reason = f"{voters} voters tolerate no more failures than {voters - 1}."
        yield servers.EVEN_VOTERS.found(reason)


def missed_snapshots(report: SnapshotsReport | None) -> Iterator[Finding]:
    """Yields a finding if the scheduled snapshots fail or are overdue."""
    if report is None:
        return
    if report.failures:
        yield snapshots.FAIL.found(report.reason, remedy=received_remedy(report.remedy))
    elif (report.age_seconds or 0) > 2 * report.interval_seconds + SNAPSHOT_GRACE_S:
        yield snapshots.OVERDUE.found()


def low_disk(disk: Disk | None, datacenter: str, node: str) -> Iterator[Finding]:
    """Yields a finding if a server's disk is nearly full."""
    # A new snapshot is written before an old one is removed, so a large state needs more space.
    if disk and disk.free_bytes < max(DISK_LOW_BYTES, disk.raft_bytes):
        severity = Severity.CRITICAL if disk.free_bytes < RESERVE_BYTES else None
        reason = f"{node} has only {disk.free_bytes >> 20} MiB free in its data directory."
        yield storage.DISK_LOW.found(reason, datacenter=datacenter, node=node, severity=severity)


def _about_snapshots(overview: Overview) -> Iterator[Finding]:
    if overview.snapshots is None:
        return
    yield from missed_snapshots(overview.snapshots)
    if overview.snapshots.keeps_versions:
        location = overview.snapshots.location
        yield snapshots.VERSIONED.found(
            f"{location} keeps versions, so deleting snapshots frees no space."
        )
    if nodes := [row.node for row in overview.servers if row.version and not row.snapshots]:
        reason = f"No snapshots are taken while {' or '.join(nodes)} leads."
        yield snapshots.UNSCHEDULED.found(reason)
    schedules = {row.node: row.snapshots for row in overview.servers if row.snapshots}
    is_key_expected = any(schedule.encrypt_to for schedule in schedules.values())
    plain = {
        node: schedule.location
        for node, schedule in schedules.items()
        if not schedule.encrypt_to and (schedule.leaves_machine or is_key_expected)
    }
    if plain:
        yield snapshots.UNENCRYPTED.found(
            f"Snapshots with all tokens and private keys go to {', '.join(sorted({*plain.values()}))}"
            f" unencrypted while {' or '.join(plain)} leads."
        )


def _about_server(overview: Overview, server: ServerRow) -> Iterator[Finding]:
    node = server.node
    raft = server.raft
    if server.state is State.FAILS:
        yield from _about_silent_server(overview, node)
    elif server.health and not server.health.healthy:
        reason = f"Autopilot finds that {node} does not keep up with the leader."
        yield servers.SERVER_BEHIND.found(reason, node=node)
    elif server.state is State.DEGRADED and server.problem:  # The leader still reaches it.
        yield replace(received_finding(server.problem), node=node, severity=Severity.WARNING)
    elif server.voter and server.read_replica:
        yield servers.REPLICA_VOTES.found(f"The read replica {node} still has a vote.", node=node)
    elif not (server.voter or server.read_replica):
        yield servers.NOT_VOTER.found(f"{node} has no vote.", node=node)
    if raft and (unapplied := raft.commit_index - raft.applied_index) > UNAPPLIED_MAX:
        reason = f"{node} has not yet applied {unapplied} committed entries."
        yield servers.APPLY_BEHIND.found(reason, node=node)
    yield from low_disk(server.disk, "", node)


def _about_silent_server(overview: Overview, node: str) -> Iterator[Finding]:
    """Yields what the probes of its datacenter find, and a note if a leader could remove it."""
    datacenter = overview.datacenter
    finding = routes.SERVER_UNREACHABLE.found(
        f"{node} does not answer.",
        datacenter=datacenter,
        node=node,
        severity=None if overview.leader else Severity.CRITICAL,
    )
    yield replace(finding, remedy=_also_for_pods(finding.remedy))
    if overview.leader:
        reason = f"{node} is still a member of Raft."
        yield servers.STILL_IN_RAFT.found(reason, datacenter=datacenter, node=node)


def _also_for_pods(remedy: Remedy) -> Remedy:
    """Names no command to restart servers that may be pods, because their namespace is not known here."""
    return tuple(
        replace(step, action=Action.INVESTIGATE, note="restart " + step.where)
        if step.action == Action.RESTART_AGENT and any(map(is_chart_node, step.nodes))
        else step
        for step in remedy
    )
