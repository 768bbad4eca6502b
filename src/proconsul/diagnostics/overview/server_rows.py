"""The JSON of the overview of a datacenter's servers."""

from collections.abc import Sequence
from typing import Self

from msgspec import field

from proconsul.diagnostics.overview.findings import Freshness, State
from proconsul.domain.base import ReportRecord
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.operator.autopilot import SERF_ALIVE, ServerHealth
from proconsul.domain.operator.scheduled_snapshots import SnapshotsReport
from proconsul.domain.operator.types import AutopilotConfig
from proconsul.federation.status.reports import Disk, MetricSeries, RaftProgress
from proconsul.util.clock import rfc3339


class HealthRow(ReportRecord, frozen=True):
    """A server as the leader's autopilot sees it."""

    healthy: bool
    alive: bool
    last_contact_ms: float | None = field(name="LastContactMS")
    last_term: int
    last_index: int
    stable_since: str | None

    @classmethod
    def of(cls, health: ServerHealth) -> Self:
        return cls(
            health.healthy,
            health.serf_status == SERF_ALIVE,
            round(health.last_contact_ns / 1e6, 3) if health.last_contact_ns >= 0 else None,
            health.last_term,
            health.last_index,
            rfc3339(max(health.stable_since_ns, 0) / 1e9),
        )


class AutopilotRow(ReportRecord, frozen=True):
    cleanup_dead_servers: bool
    last_contact_threshold_ms: float = field(name="LastContactThresholdMS")
    max_trailing_logs: int
    min_quorum: int

    @classmethod
    def of(cls, config: AutopilotConfig) -> Self:
        return cls(
            config.cleanup_dead_servers,
            config.last_contact_threshold_ns / 1e6,
            config.max_trailing_logs,
            config.min_quorum,
        )


class ServerRow(ReportRecord, frozen=True):
    """`problem` says why `raft`, `disk` and `metrics` are missing."""

    node: str
    id: str = field(name="ID")
    address: str
    leader: bool
    voter: bool
    state: State
    version: str = ""
    health: HealthRow | None = None
    raft: RaftProgress | None = None
    disk: Disk | None = None
    metrics: Sequence[MetricSeries] = ()
    problem: FindingRow | None = None
    snapshots: SnapshotsReport | None = None
    read_replica: bool = False


class Overview(ReportRecord, frozen=True):
    datacenter: str
    state: State = State.UNKNOWN
    view: Freshness = Freshness.LIVE
    seen_at: str | None = None
    age_seconds: int | None = None
    leader: str = ""
    voters: int = 0
    quorum: int = 0
    failure_tolerance: int | None = None
    autopilot: AutopilotRow | None = None
    advice: Sequence[FindingRow] = ()
    servers: Sequence[ServerRow] = ()
    snapshots: SnapshotsReport | None = None
    """The leader's report, or else that of another server."""
