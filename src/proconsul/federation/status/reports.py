"""What a server reports to agents: its probes of the federation, and details about itself.

Agents and servers may differ in version, so a new field needs a default. `overview` makes its responses from
these types, and `status_report` extends them for `federation status`.
"""

from __future__ import annotations

import hashlib
from typing import Self

from msgspec import field
from msgspec.structs import replace

from proconsul.domain.base import ReportRecord
from proconsul.domain.diagnosis.catalog import cause_named, received_remedy, route_cause_named
from proconsul.domain.diagnosis.causes import routes, storage
from proconsul.domain.diagnosis.findings import Finding, FindingRow
from proconsul.domain.diagnosis.route_cause import ProbeReach, Side
from proconsul.domain.federation.remedies import Remedy
from proconsul.domain.federation.states import InspectRequest
from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.scheduled_snapshots import SnapshotsReport
from proconsul.domain.operator.types import RaftServer

HEALTH = "health"
"""The `part` of a row that is not about a route."""


class Peer(ReportRecord, frozen=True):
    """The other end of a connection that worked. `address` may be a gateway's."""

    address: str
    server_name: str = ""
    """The name that was sent as SNI; empty exactly if the connection has no TLS."""
    names: tuple[str, ...] = ()
    alpn: str = field(default="", name="ALPN")


def _only_node(remedy: Remedy) -> str:
    nodes = {node for step in remedy for node in step.nodes}
    return nodes.pop() if len(nodes) == 1 else ""


class Probe(FindingRow, frozen=True):
    """The outcome of a call to a datacenter, to one server, or through one gateway. It may be a finding."""

    reachable: bool = False
    round_trip_ms: float | None = field(default=None, name="RoundTripMS")
    peer: Peer | None = None
    address: str = ""
    gateway: str = ""
    needed_name: str = ""
    offered_names: tuple[str, ...] = ()
    inbound: bool = False
    """True for a fault of the route back to the server that reports."""

    @classmethod
    def of_health(cls, finding: Finding) -> Self:
        """Returns the row of a finding that is not about a route."""
        return cls(
            datacenter=finding.datacenter,
            node=finding.node or _only_node(finding.remedy),
            part=HEALTH,
            cause=finding.cause.code,
            severity=finding.severity,
            reason=finding.reason,
            remedy=finding.advice,
            steps=finding.remedy,
            fault=f"{HEALTH}/{finding.cause.code}",
        )

    @property
    def reach(self) -> ProbeReach:
        """How far the probe has come, if it has failed."""
        return route_cause_named(self.cause).reach

    def finding(self, datacenter: str = "") -> Finding:
        """Returns the finding of a failed row. Its node is the only machine that the remedy names, if any.

        A health check has its own node as well, because we replace the remedies that a branch sends.
        """
        cause = cause_named(self.cause)
        checked = self.node if self.part == HEALTH else ""
        fault = self.fault
        if self.part == HEALTH:  # The probes may have found the same difference between two ends.
            fault = f"{cause.component}/" if route_cause_named(self.cause).side is Side.BOTH else ""
        return Finding(
            cause=cause,
            reason=self.reason,
            remedy=received_remedy(self.remedy, self.steps) or routes.ASK_BOTH_ENDS,
            severity=(self.part == HEALTH and self.severity) or cause.severity,
            datacenter=datacenter,
            node=_only_node(self.steps) or checked,
            fault=fault,
        )


class ServerProbe(Probe, frozen=True):
    """The probe of the server `node`."""


class GatewayProbe(Probe, frozen=True):
    source: str = "catalog"
    """How the server knows the gateway: configured, replicated or catalog."""


class DatacenterProbe(Probe, frozen=True):
    servers: tuple[ServerProbe, ...] = ()
    gateways: tuple[GatewayProbe, ...] = ()
    remote_gateways: tuple[Probe, ...] = ()
    """The datacenter's own gateways. They are asked directly only if one of ours is silent."""
    problems: tuple[Probe, ...] = ()
    """What stops calls although the servers are reachable."""
    findings: tuple[Probe, ...] = ()
    """Invalid credentials, stalled servers and disagreements."""
    warnings: tuple[Probe, ...] = ()
    """Failures that calls get around."""
    via: str = ""
    """The relay that our gateways use for it now."""
    has_peers: bool = False
    """True if it has or names peers. Their report depends on the token, so it is fetched separately."""
    offline: bool = False
    """True for an often-offline datacenter that is away. It is not reachable, which is no fault."""
    last_seen: str | None = None
    """When an unreachable neighbour last responded to the server, in RFC 3339."""

    def outbound_faults(self) -> list[Probe]:
        """Returns what stops calls towards the datacenter."""
        return [row for row in (self, *self.problems) if not row.reachable and not row.inbound]

    @property
    def is_cut(self) -> bool:
        """True if calls do not arrive. A refusal or a lack of a leader is a response."""
        return not self.reachable and self.reach is not ProbeReach.RESPONSE

    @property
    def detour(self) -> Probe | None:
        """The warning that calls do not take their first choice."""
        return next((row for row in self.warnings if row.cause == routes.DETOUR.code), None)

    @property
    def awaited(self) -> Probe | None:
        """The finding that a server with the latest writes is missing."""
        return next(
            (row for row in self.findings if row.cause == storage.SERVER_AWAITED.code), None
        )

    @property
    def is_direct(self) -> bool:
        """True if servers were reached without gateways. Only connections through gateways use ALPN."""
        return any(server.peer and not server.peer.alpn for server in self.servers)

    def local_gateways(self) -> list[GatewayProbe]:
        """Returns the probes through the source's own gateways. It may have no route to the others."""
        return [gateway for gateway in self.gateways if gateway.source == "catalog"]


class ProbeSummary(ReportRecord, frozen=True):
    node: str
    primary_datacenter: str
    datacenters: tuple[DatacenterProbe, ...]
    relays: tuple[str, ...] = ()
    spokes: tuple[str, ...] = ()
    branches: tuple[str, ...] = ()
    outbound_only: tuple[str, ...] = ()
    often_offline: tuple[str, ...] = ()

    def towards(self, datacenter: str) -> DatacenterProbe | None:
        """Returns None if the server does not know the datacenter."""
        return next((row for row in self.datacenters if row.datacenter == datacenter), None)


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
    """The response of `Status.Inspect`."""

    beliefs: Beliefs
    is_leader: bool
    findings: tuple[Probe, ...]
    has_peers: bool = False
    warnings: tuple[Probe, ...] = ()
    lineage: Lineage | None = None
    left_behind: tuple[str, ...] = ()
    """The servers that may have data from before the last recovery. Only a leader names them."""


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


class ProbeReport(ReportRecord, frozen=True):
    """The response of `Internal.FederationSurvey`. `gateways` are by datacenter, from before the probes."""

    status: ProbeSummary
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
    findings: tuple[Probe, ...] = ()
    """About awaited servers, other histories, and data that was set aside."""
