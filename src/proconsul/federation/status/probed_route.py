"""The measurements and the findings about the route from one server to one datacenter.

A `Probe` says only what was measured. A `ProbeFinding` says what is wrong, and is complete when a server
sends it, so readers only select and format. Reports have one flat list of each, and `ProbedRoute` is their
part about one datacenter.
"""

from copy import replace
from enum import StrEnum
from typing import Self

from msgspec import field
from msgspec.structs import asdict

from proconsul.domain.base import ReportRecord
from proconsul.domain.diagnosis.catalog import cause_named, received_finding, route_cause_named
from proconsul.domain.diagnosis.causes import peering, routes, storage
from proconsul.domain.diagnosis.findings import Component, FaultPlace, Finding, FindingRow, Severity
from proconsul.domain.diagnosis.route_cause import ProbeReach
from proconsul.domain.operator.lineage import Lineage


class FoundBy(StrEnum):
    """The probe or the check that has led to a finding. The values are part of the JSON output."""

    CALL = "call"
    """A normal call of the server to the datacenter."""
    ROUTE = "route"
    """The route of services' calls. The server's own calls may use an old connection, or other gateways."""
    RETURN_ROUTE = "return-route"
    SERVER = "server"
    GATEWAY = "gateway"
    REMOTE_GATEWAY = "remote-gateway"
    """A gateway of the datacenter itself. It is asked directly only if one of ours is silent."""
    HEALTH = "health"
    """The inspection of the datacenter's servers and machines."""
    OWN_SERVER = "own-server"
    """What the reporting server knows without asking, such as its certificates and open choices."""
    PEERING = "peering"
    SITE_REPORT = "site-report"
    """The services and the upkeep that each site reports (docs/design/diagnosis.md)."""

    @property
    def is_link(self) -> bool:
        """True if it concerns the link with the datacenter as a whole."""
        return self in (FoundBy.CALL, FoundBy.ROUTE, FoundBy.RETURN_ROUTE)

    @property
    def is_member(self) -> bool:
        """True for the probe of one server, or through one of the gateways that we dial."""
        return self in (FoundBy.SERVER, FoundBy.GATEWAY)


class Peer(ReportRecord, frozen=True):
    """The other end of a connection that worked. `address` may be a gateway's."""

    address: str
    server_name: str = ""
    """The name that was sent as SNI; empty exactly if the connection has no TLS."""
    names: tuple[str, ...] = ()
    alpn: str = field(default="", name="ALPN")


class Probe(ReportRecord, frozen=True, kw_only=True):
    """One ping of the server `node` in `datacenter`, or of any server there through one gateway."""

    datacenter: str
    kind: FoundBy
    node: str = ""
    address: str = ""
    round_trip_ms: float | None = field(default=None, name="RoundTripMS")
    failed_hop: str = ""
    """It is empty exactly if the ping was answered."""
    peer: Peer | None = None
    status: str = ""
    """A server's status in Serf."""
    source: str = ""
    """How a gateway is known: configured, replicated or catalog."""
    last_dial: str = ""
    """How the last connection for calls through a gateway ended: ok, failed or none."""
    used: bool = True
    """False if no gateway is healthy and registered. The last registered ones are then probed."""

    @property
    def target(self) -> str:
        return self.node or self.address


class ProbeFinding(FindingRow, frozen=True, kw_only=True):
    """A finding in a server's report. For a route, `datacenter` is the one that was probed."""

    found_by: FoundBy
    seen_from: str = ""
    """The datacenter that has observed it."""
    target: str = ""
    """The node or the address of the `Probe` whose failure it explains, if any."""
    is_detail: bool = False
    """True if it only explains its probe, because another finding has the fault or there is none."""
    depends_on: tuple[str, ...] = ()
    """Other datacenters whose faults can explain it."""
    gateway: str = ""
    """The address of the gateway that was dialed, if the error names it."""
    needed_name: str = ""
    offered_names: tuple[str, ...] = ()

    @classmethod
    def made(cls, finding: Finding, found_by: FoundBy, seen_from: str) -> Self:
        """Returns the row of a finding that no probe of a route has made."""
        fields = asdict(FindingRow.of(finding))
        return cls(**fields, found_by=found_by, seen_from=seen_from, depends_on=finding.depends_on)

    @property
    def reach(self) -> ProbeReach:
        """How far the failed probe has come."""
        return route_cause_named(self.cause).reach

    @property
    def is_silence(self) -> bool:
        """True if not even the gateways of the datacenter respond."""
        return self.cause in (*routes.SILENCES, routes.SITE_SILENT.code)

    @property
    def stops_calls(self) -> bool:
        """True if calls from or to the datacenter fail."""
        return self.found_by.is_link and self.severity is Severity.CRITICAL

    def finding(self) -> Finding:
        """Returns the finding that this row was made from."""
        area = peering if self.found_by is FoundBy.PEERING else None
        return replace(
            received_finding(self, area=area),
            peer=self.name if self.kind == "peer" else "",
            service=self.name if self.kind == "service" else "",
            depends_on=self.depends_on,
            fault=self.fault_place,
        )


class UnusableGateway(ReportRecord, frozen=True):
    address: str
    reason: str


class StateSummary(ReportRecord, frozen=True):
    gateways: int
    usable_gateways: int
    modify_index: int
    primary_modify_index: int


class DatacenterRow(ReportRecord, frozen=True, kw_only=True):
    """What a server knows about one datacenter, and whether its own calls arrive there."""

    datacenter: str
    reachable: bool = False
    round_trip_ms: float | None = field(default=None, name="RoundTripMS")
    via: str = ""
    """The relay that our gateways use for it now."""
    has_peers: bool = False
    """True if it has or names peers. Their report depends on the token, so it is fetched separately."""
    offline: bool = False
    """True for an often-offline datacenter that is away. It is not reachable, which is no fault."""
    last_seen: str | None = None
    """When an unreachable neighbour last responded to the server, in RFC 3339."""
    primary: bool = False
    local: bool = False
    branch: bool = False
    leader: str = ""
    lineage: Lineage | None = None
    alive_servers: int = 0
    failed_servers: int = 0
    federation_state: StateSummary | None = None
    unusable_gateways: tuple[UnusableGateway, ...] = ()


class ProbedRoute(DatacenterRow, frozen=True, kw_only=True):
    """A datacenter's row with its part of the report's two lists. It is never sent."""

    probes: tuple[Probe, ...] = ()
    findings: tuple[ProbeFinding, ...] = ()

    def row(self) -> DatacenterRow:
        """Returns the row without the lists."""
        return DatacenterRow(
            **{name: getattr(self, name) for name in DatacenterRow.__struct_fields__}
        )

    def probes_of(self, kind: FoundBy) -> list[Probe]:
        return [probe for probe in self.probes if probe.kind is kind]

    def found_by(self, *kinds: FoundBy) -> list[ProbeFinding]:
        return [row for row in self.findings if row.found_by in kinds]

    def failure_of(self, probe: Probe) -> ProbeFinding | None:
        """Returns why a probe has failed, or None if it has not."""
        return next((row for row in self.found_by(probe.kind) if row.target == probe.target), None)

    @property
    def failure(self) -> ProbeFinding | None:
        """The reason why the datacenter is not reachable."""
        return next(iter(self.found_by(FoundBy.CALL)), None)

    @property
    def problems(self) -> list[ProbeFinding]:
        """The findings that stop calls although the datacenter is reachable."""
        return [
            row for row in self.findings if row.stops_calls and row.found_by is not FoundBy.CALL
        ]

    @property
    def health_faults(self) -> list[ProbeFinding]:
        """The faults that the inspection has found, such as invalid credentials and stalled servers."""
        return [row for row in self.found_by(FoundBy.HEALTH) if row.is_fault]

    def outbound_faults(self) -> list[ProbeFinding]:
        """Returns what stops calls towards the datacenter, which may be its declared absence."""
        of_route = (row for row in self.found_by(FoundBy.ROUTE) if row.stops_calls)
        return [*self.found_by(FoundBy.CALL), *of_route]

    def cutting(self) -> list[ProbeFinding]:
        """Returns the findings whose fault cuts the link with the datacenter, in either direction."""
        if self.local and self.reachable:
            return []
        return [row for row in self.findings if row.stops_calls and cuts_calls(row.fault_place)]

    @property
    def is_cut(self) -> bool:
        """True if calls do not arrive. A refusal or a lack of a leader is a response."""
        return self.failure is not None and self.failure.reach is not ProbeReach.RESPONSE

    @property
    def detour(self) -> ProbeFinding | None:
        """The warning that calls do not take their first choice."""
        warnings = self.found_by(FoundBy.ROUTE)
        return next((row for row in warnings if row.cause == routes.DETOUR.code), None)

    @property
    def awaited(self) -> ProbeFinding | None:
        """The finding that a server with the latest writes is missing."""
        code = storage.SERVER_AWAITED.code
        return next((row for row in self.health_faults if row.cause == code), None)

    @property
    def not_joined(self) -> ProbeFinding | None:
        """The finding that the reporting server has never been in a Raft configuration."""
        code = storage.NOT_JOINED.code
        return next((row for row in self.health_faults if row.cause == code), None)

    def maintenance_of(self, node: str) -> ProbeFinding | None:
        """Returns the finding that an operator has taken the gateway on `node` out of service."""
        rows = (row for row in self.found_by(FoundBy.HEALTH) if row.node == node)
        return next((row for row in rows if cause_named(row.cause).is_planned), None)

    @property
    def is_direct(self) -> bool:
        """True if servers were reached without gateways. Only connections through gateways use ALPN."""
        return any(probe.peer and not probe.peer.alpn for probe in self.probes_of(FoundBy.SERVER))

    def local_gateways(self) -> list[Probe]:
        """Returns the probes through the source's own gateways. It may have no route to the others."""
        return [probe for probe in self.probes_of(FoundBy.GATEWAY) if probe.source == "catalog"]

    def lacks_servers(self, gateway: Probe) -> bool:
        """Returns True if a probe has passed the gateways, and has failed only at the servers behind them."""
        failure = self.failure_of(gateway)
        return failure is not None and failure.cause == routes.REMOTE_SERVERS_UNREACHABLE.code


def cuts_calls(fault: FaultPlace | None) -> bool:
    """Returns False for a fault that stops only replication."""
    return fault is None or fault.kind != Component.REPLICATION
