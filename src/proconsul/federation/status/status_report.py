"""The response of `GET /v1/internal/federation-status`, which `federation status` decodes.

It extends the probes of `reports` by details that agents do not need for the matrix. Times are in RFC 3339.
The command and the agent may differ in version, so a new field needs a default.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from proconsul.domain.base import ReportRecord
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.diagnosis.held_certificates import CertificateRow
from proconsul.domain.diagnosis.site_report import FindingsReport
from proconsul.domain.federation.promotion import PrimaryStatus
from proconsul.domain.federation.remedies import (
    Remedy,
)
from proconsul.domain.operator.lineage import Lineage
from proconsul.federation.status.reports import (
    DatacenterProbe,
    GatewayProbe,
    Probe,
    ProbeSummary,
    ServerProbe,
)
from proconsul.peering.status.report import PeeringReport

_FIRST = ("datacenter", "node", "address")
_OPTIONAL = frozenset(
    {
        *Probe.__struct_fields__,
        "gateway_of",
        "remote_gateways",
        "via",
        "has_peers",
        "lineage",
        "branch",
        "offline",
        "last_seen",
    }
)
_IF_USED = (
    "relays",
    "spokes",
    "branches",
    "outbound_only",
    "often_offline",
    "peering",
    "peer",
    "namesakes",
    "services",
    "upkeep",
)


class WarningRow(Probe, frozen=True):
    """A failure that calls get around: some unreachable gateways, a detour, or a fenced copy of a machine."""

    gateway_of: str = ""
    """Here and below, the datacenter of the faulty gateway, for causes that occur at either end."""


class ProblemRow(WarningRow, frozen=True):
    """A failure that stops calls although the datacenter is reachable."""


class MemberRow(ServerProbe, frozen=True):
    gateway_of: str = ""
    status: str = ""
    """The server's status in Serf."""


class GatewayRow(GatewayProbe, frozen=True):
    gateway_of: str = ""
    last_dial: str = ""
    """How the last connection for calls ended: ok, failed or none."""
    used: bool = True
    """False if no gateway is healthy and registered. The rows are then the last registered ones."""

    @property
    def lacks_servers(self) -> bool:
        """True if the probe has passed the gateways, and has failed only at the servers behind them."""
        return self.cause == routes.REMOTE_SERVERS_UNREACHABLE.code


class UnusableGateway(ReportRecord, frozen=True):
    address: str
    reason: str


class StateSummary(ReportRecord, frozen=True):
    gateways: int
    usable_gateways: int
    modify_index: int
    primary_modify_index: int


class DatacenterRow(DatacenterProbe, frozen=True):
    servers: tuple[MemberRow, ...] = ()
    gateways: tuple[GatewayRow, ...] = ()
    problems: tuple[ProblemRow, ...] = ()
    warnings: tuple[WarningRow, ...] = ()
    gateway_of: str = ""
    primary: bool = False
    local: bool = False
    branch: bool = False
    leader: str = ""
    lineage: Lineage | None = None
    alive_servers: int = 0
    failed_servers: int = 0
    federation_state: StateSummary | None = None
    unusable_gateways: tuple[UnusableGateway, ...] = ()
    cut_by: tuple[str, ...] = ()
    """The faults that stop calls from or to the datacenter."""

    @property
    def is_faulty(self) -> bool:
        """True if it makes the report unhealthy."""
        return not (self.reachable or self.offline) or bool(self.problems or self.findings)


class ReplicationRow(ReportRecord, frozen=True):
    """The replication of federation states, which runs only on the leader."""

    running: bool
    last_success: str | None
    last_failure: str | None
    last_error: str
    failures_in_a_row: int
    remote_index: int
    lag_states: int
    lag_indexes: int
    problems: list[FindingRow] | None = None
    """The leader's finding for each kind of data that is not in sync; None if it runs Consul."""

    def kinds_by_problem(self) -> dict[FindingRow, list[str]]:
        """Returns each distinct problem with the kinds of data that have it."""
        kinds: dict[FindingRow, list[str]] = {}
        for problem in self.problems or ():
            kinds.setdefault(replace(problem, kind=""), []).append(problem.kind)
        return kinds


class NamesakeRow(ReportRecord, frozen=True):
    """A service for which `datacenters` have not chosen between failover and separate services."""

    service: str
    datacenters: tuple[str, ...]
    fails_over: bool


class FederationStatus(ProbeSummary, frozen=True, kw_only=True):
    datacenters: tuple[DatacenterRow, ...]
    datacenter: str
    leader: bool
    healthy: bool
    """True if no datacenter has problems or findings, and replication, peers, certificates and called
    services work."""
    route: str
    replication: ReplicationRow | None = None
    """None in the primary."""
    promotion: PrimaryStatus | None = None
    certificates: tuple[CertificateRow, ...] = ()
    remedies: tuple[Remedy, ...] = ()
    """The distinct remedies of all failures in the report."""
    peering: PeeringReport | None = None
    """The peers of all datacenters. None if no datacenter has or names any."""
    namesakes: tuple[NamesakeRow, ...] = ()
    """These are warnings, which do not make the report unhealthy."""
    services: tuple[FindingRow, ...] = ()
    """The services without a healthy instance."""
    upkeep: tuple[FindingRow, ...] = ()
    """The findings about the disks, certificates and snapshots of all sites' servers."""

    def with_sites(self, sites: FindingsReport) -> FederationStatus:
        """Returns the report with the sites' findings that no probe makes. A fault makes it unhealthy."""
        services = tuple(sites.about_services())
        upkeep = tuple(sites.about_upkeep())
        has_fault = any(row.severity and row.severity.is_fault for row in (*services, *upkeep))
        return replace(
            self, services=services, upkeep=upkeep, healthy=self.healthy and not has_fault
        )

    def with_certificates(self, rows: tuple[CertificateRow, ...], now_s: float) -> FederationStatus:
        """Returns the report with the server's certificates. An expired one makes it unhealthy."""
        has_expired = any(row.has_expired(now_s) for row in rows)
        return replace(self, certificates=rows, healthy=self.healthy and not has_expired)

    def with_peering(self, *reports: PeeringReport) -> FederationStatus:
        """Returns the report with the peerings, whose warnings do not make it unhealthy."""
        peering = PeeringReport(
            tuple(peer for report in reports for peer in report.peers),
            tuple(problem for report in reports for problem in report.problems),
        )
        if peering == PeeringReport():
            return self
        faults = [found.remedy for found in peering.findings() if found.severity.is_fault]
        remedies = tuple(dict.fromkeys((*self.remedies, *faults)))
        return replace(
            self, peering=peering, healthy=self.healthy and not faults, remedies=remedies
        )

    def all_remedies(self) -> Iterator[Remedy]:
        """Yields the remedies of the rows, those of our own datacenter first."""
        for row in sorted(self.datacenters, key=lambda row: not row.local):
            gateways = () if row.reachable else row.gateways  # they may fail for different reasons
            parts = *row.findings, row, *row.problems, *row.servers, *gateways, *row.warnings
            yield from (part.steps for part in parts if part.steps and not row.offline)
        if self.replication:
            yield from (problem.steps for problem in self.replication.problems or ())


def public_json(value: object) -> Any:
    """Returns a report or a part of it for the JSON encoder. A probe lacks the keys that do not apply."""
    if isinstance(value, tuple | list):
        return [public_json(item) for item in value]
    if not isinstance(value, Struct):
        return value
    optional = _OPTIONAL - _required(value) if isinstance(value, Probe) else _IF_USED
    names = zip(value.__struct_fields__, value.__struct_encode_fields__, strict=True)
    return {
        key: public_json(item)
        for name, key in sorted(names, key=lambda pair: pair[0] not in _FIRST)
        if (item := getattr(value, name)) or name not in optional
    }


def _required(probe: Probe) -> set[str]:
    """Returns the fields that the JSON has even if they are empty."""
    by_type: dict[type[Probe], set[str]] = {WarningRow: set(), ProblemRow: {"inbound"}}
    required = by_type.get(type(probe), {"reachable", "round_trip_ms"})
    if probe.cause:
        required |= set(FindingRow.__struct_fields__)
    return required | {"offered_names"} if probe.needed_name else required
