"""Servers whose responses to `diagnostics/overview` a test can set."""

import asyncio
from copy import replace
from functools import partial
from typing import Any

from proconsul.diagnostics.client import SiteClient
from proconsul.domain.diagnosis.findings import Severity
from proconsul.domain.federation.history import LastKnown
from proconsul.domain.operator.autopilot import SERF_ALIVE, OperatorHealthReply, ServerHealth
from proconsul.domain.operator.types import RaftConfigurationResponse, RaftServer
from proconsul.federation.status import reports
from proconsul.federation.status.completion import completed
from proconsul.federation.status.documents import encoded
from proconsul.federation.status.probed_route import FoundBy, Peer, Probe, ProbedRoute, ProbeFinding
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.settings.raft import DEFAULT_AUTOPILOT

GATEWAY = "10.0.0.9:8443"
PEERS = [RaftServer(node, node, leader=node == "s1", voter=True) for node in ("s1", "s2", "s3")]


def summary(*probed: ProbedRoute, here: str = "dc1") -> dict[str, Any]:
    """Returns the fields of a report by a server in `here` that has probed these routes."""
    return {
        "node": "s1",
        "primary_datacenter": "dc1",
        "datacenters": tuple(route.row() for route in probed),
        "probes": tuple(each for route in probed for each in route.probes),
        "findings": completed(probed, here, "s1", "dc1", ()),
    }


def failure(
    datacenter: str, cause: str, found_by: FoundBy = FoundBy.CALL, **fields: Any
) -> ProbeFinding:
    """Returns the finding of a failed probe. It is critical unless it concerns one member."""
    severity = Severity.WARNING if found_by.is_member else Severity.CRITICAL
    row = ProbeFinding(
        datacenter=datacenter, cause=cause, reason=cause, found_by=found_by, severity=severity
    )
    return replace(row, **fields)


def probe(datacenter: str, hop: str = "", cause: str = "") -> ProbedRoute:
    """A datacenter whose server and gateway all work, or all fail for this cause."""
    round_trip_ms = None if cause else 2.0
    peer = None if cause else Peer(GATEWAY, "name", (), "rpc")
    ping = partial(
        Probe, datacenter=datacenter, failed_hop=hop, round_trip_ms=round_trip_ms, peer=peer
    )
    targets = {FoundBy.CALL: "", FoundBy.SERVER: "s1", FoundBy.GATEWAY: GATEWAY} if cause else {}
    return ProbedRoute(
        datacenter=datacenter,
        reachable=not cause,
        round_trip_ms=round_trip_ms,
        probes=(
            ping(kind=FoundBy.SERVER, node="s1"),
            ping(kind=FoundBy.GATEWAY, address=GATEWAY, source="catalog"),
        ),
        findings=tuple(
            failure(datacenter, cause, kind, hop=hop, target=name) for kind, name in targets.items()
        ),
    )


def wall() -> float:
    """A wall clock that follows virtual time."""
    return 1e9 + asyncio.get_running_loop().time()


class Servers:
    def __init__(self, *names: str) -> None:
        self.probes = {source: {to: probe(to) for to in names} for source in names}
        self.errors: dict[str, Exception] = {}
        """By datacenter, node or method."""
        self.silent: set[str] = set()
        self.peers = PEERS
        self.free_bytes = 50 << 30
        self.calls = 0
        self.client = SiteClient(self.rpc, "secret", "dc1")

    async def rpc(self, method: Method, request: Any) -> Any:
        self.calls += 1
        if method == methods.CATALOG_LIST_DATACENTERS:
            return list(self.probes)
        assert request.token == "secret"
        if method == methods.FEDERATION_LAST_KNOWN:
            return LastKnown()
        if request.datacenter in self.silent:
            await asyncio.Event().wait()
        for key in (request.datacenter, getattr(request, "node", ""), method):
            if key in self.errors:
                raise self.errors[key]
        health = [
            ServerHealth(peer.id, serf_status=SERF_ALIVE, healthy=peer.node not in self.errors)
            for peer in self.peers
        ]
        spare = sum(server.healthy for server in health) - 2
        raft = reports.RaftProgress("Leader", 1, 9, 9, 9, 0)
        disk = reports.Disk(0, self.free_bytes, 0)
        return {
            methods.OPERATOR_RAFT_GET_CONFIGURATION: RaftConfigurationResponse(self.peers),
            methods.OPERATOR_SERVER_HEALTH: OperatorHealthReply(True, spare, health),
            methods.OPERATOR_AUTOPILOT_GET_CONFIGURATION: DEFAULT_AUTOPILOT,
            methods.INTERNAL_SERVER_DETAILS: encoded(
                reports.ServerDetails("1", self.peers, raft, disk)
            ),
            methods.INTERNAL_FEDERATION_SURVEY: encoded(self._probe_report(request.datacenter)),
        }[method]

    def _probe_report(self, source: str) -> reports.ProbeReport:
        gateways = [reports.RegisteredGateway("g1", "gateway", GATEWAY, GATEWAY)]
        replicas = (reports.ReplicaProgress("intentions", running=True),)
        probed = (replace(row, local=name == source) for name, row in self.probes[source].items())
        return reports.ProbeReport(
            **summary(*probed, here=source),
            gateways=dict.fromkeys(self.probes, gateways),
            replicas=() if source == "dc1" else replicas,
        )
