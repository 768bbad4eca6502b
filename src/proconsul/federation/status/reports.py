"""What a server reports to agents: its probes of the federation, and details about itself.

Agents and servers may differ in version, so a new field needs a default. `overview` makes its responses from
these types, and `status_report` extends them for `federation status`.
"""

import hashlib
from collections.abc import Iterator
from copy import replace
from functools import cached_property

from msgspec import field
from msgspec.structs import asdict

from proconsul.domain.base import ReportRecord
from proconsul.domain.diagnosis.catalog import received_finding
from proconsul.domain.diagnosis.findings import Finding, FindingRow
from proconsul.domain.federation.remedies import only_node
from proconsul.domain.federation.states import InspectRequest
from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.scheduled_snapshots import SnapshotsReport
from proconsul.domain.operator.types import RaftServer
from proconsul.federation.status.probed_route import (
    DatacenterRow,
    FoundBy,
    Probe,
    ProbedRoute,
    ProbeFinding,
)


class ProbeSummary(ReportRecord, frozen=True, kw_only=True, dict=True):
    """What the server `node` has measured, and what it has concluded.

    `probes` and `findings` have no default. A report without them must be unreadable, and not look healthy.
    """

    node: str
    primary_datacenter: str
    datacenters: tuple[DatacenterRow, ...]
    probes: tuple[Probe, ...]
    findings: tuple[ProbeFinding, ...]
    """Those about the server's own datacenter and the relays are first."""
    relays: tuple[str, ...] = ()
    spokes: tuple[str, ...] = ()
    branches: tuple[str, ...] = ()
    outbound_only: tuple[str, ...] = ()
    often_offline: tuple[str, ...] = ()

    @cached_property
    def routes(self) -> dict[str, ProbedRoute]:
        """The rows with their probes and findings, by the name of their datacenter."""
        probes: dict[str, list[Probe]] = {}
        for probe in self.probes:
            probes.setdefault(probe.datacenter, []).append(probe)
        findings: dict[str, list[ProbeFinding]] = {}
        for finding in self.findings:
            findings.setdefault(finding.datacenter, []).append(finding)
        return {
            row.datacenter: ProbedRoute(
                **asdict(row),
                probes=tuple(probes.get(row.datacenter, ())),
                findings=tuple(findings.get(row.datacenter, ())),
            )
            for row in self.datacenters
        }

    def towards(self, datacenter: str) -> ProbedRoute | None:
        """Returns None if the server does not know the datacenter."""
        return self.routes.get(datacenter)

    def shown(self) -> dict[Finding, ProbeFinding]:
        """Returns the findings that views show and rank, each with its row."""
        return {row.finding(): row for row in self.findings if not row.is_detail}


NO_PROBES = ProbeSummary(node="", primary_datacenter="", datacenters=(), probes=(), findings=())


class TrustedKeys(ReportRecord, frozen=True):
    """The IDs of roots, or the fingerprints of gossip keys."""

    used: str
    accepted: tuple[str, ...]


class Beliefs(ReportRecord, frozen=True):
    """What one server believes about the federation."""

    datacenter: str
    node: str
    primary: str
    epoch: int = 0
    cluster_id: str = ""
    gateways: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """WAN addresses by datacenter, including its own. It is empty exactly if gateways are not used."""
    roots: dict[str, TrustedKeys] = field(default_factory=dict)
    gossip_keys: TrustedKeys | None = None
    revocations: str = ""
    """A digest of all revocations and removals."""
    relays: tuple[str, ...] = ()
    spokes: tuple[str, ...] | None = ()
    """None if they are the same as those of the server that has asked."""

    @property
    def spokes_digest(self) -> str:
        return hashlib.sha256(ascii(self.spokes).encode()).hexdigest()[:16]

    def abridged(self, request: InspectRequest) -> Beliefs:
        """Returns the part that the caller compares, whose size does not grow with the federation."""
        if not request.source_datacenter:
            return self
        ends = self.datacenter, request.source_datacenter
        return replace(
            self,
            gateways={name: self.gateways[name] for name in ends if name in self.gateways},
            spokes=None if request.spokes_digest == self.spokes_digest else self.spokes,
        )


class Inspection(ReportRecord, frozen=True):
    """The response of `Status.Inspect`. `findings` has the faults, and `warnings` has the other findings."""

    beliefs: Beliefs
    is_leader: bool
    findings: tuple[FindingRow, ...]
    has_peers: bool = False
    warnings: tuple[FindingRow, ...] = ()
    lineage: Lineage | None = None
    left_behind: tuple[str, ...] = ()
    """The servers that may have data from before the last recovery. Only a leader names them."""

    def found(self) -> Iterator[Finding]:
        """Yields the findings of both lists."""
        return map(received_finding, (*self.findings, *self.warnings))


def health_row(finding: Finding) -> FindingRow:
    """Returns a finding for `Inspection` and `ServerDetails`. It names no service and no peer."""
    node = finding.node or only_node(finding.remedy)
    return replace(FindingRow.of(finding), node=node, kind="", name="", part=FoundBy.HEALTH.value)


class RegisteredGateway(ReportRecord, frozen=True):
    node: str
    service_id: str
    address: str
    wan_address: str
    failing_check: str = ""


class ReplicaProgress(ReportRecord, frozen=True):
    kind: str
    running: bool
    index: int = 0
    lag_rows: int = 0
    lag_indexes: int = 0
    last_success: str | None = None
    last_error: str = ""


class ProbeReport(ProbeSummary, frozen=True, kw_only=True):
    """The response of `Internal.FederationSurvey`. `gateways` are by datacenter, from before the probes."""

    gateways: dict[str, list[RegisteredGateway]]
    replicas: tuple[ReplicaProgress, ...] = ()


class RaftProgress(ReportRecord, frozen=True):
    state: str
    term: int
    last_index: int
    commit_index: int
    applied_index: int
    snapshot_index: int
    cluster: str = ""
    generation: int = 0


class Disk(ReportRecord, frozen=True):
    """The file system of Raft's directory, and the space that this directory takes."""

    total_bytes: int
    free_bytes: int
    raft_bytes: int


class MetricSeries(ReportRecord, frozen=True):
    name: str
    unit: str
    points: list[tuple[int, float]]
    """Unix seconds and values, the oldest first."""


class ServerDetails(ReportRecord, frozen=True):
    """The response of `Internal.ServerDetails`."""

    version: str
    peers: list[RaftServer]
    raft: RaftProgress
    disk: Disk | None = None
    metrics: tuple[MetricSeries, ...] = ()
    snapshots: SnapshotsReport | None = None
    findings: tuple[FindingRow, ...] = ()
    """About awaited servers, other histories, and data that was set aside."""
