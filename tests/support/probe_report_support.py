"""Servers whose responses to `diagnostics/overview` a test can set."""

from __future__ import annotations

import asyncio
from typing import Any

from proconsul.diagnostics.overview.client import ProbeClient
from proconsul.domain.federation.history import LastKnown
from proconsul.domain.operator.autopilot import SERF_ALIVE, OperatorHealthReply, ServerHealth
from proconsul.domain.operator.types import RaftConfigurationResponse, RaftServer
from proconsul.federation.status import reports
from proconsul.federation.status.documents import encoded
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.settings.raft import DEFAULT_AUTOPILOT

GATEWAY = "10.0.0.9:8443"
PEERS = [RaftServer(node, node, leader=node == "s1", voter=True) for node in ("s1", "s2", "s3")]


def probe(datacenter: str, hop: str = "", cause: str = "") -> reports.DatacenterProbe:
    """A datacenter whose server and gateway all work, or all fail for this cause."""
    outcome: dict[str, Any] = {"reachable": not cause, "hop": hop, "cause": cause, "reason": cause}
    if not cause:
        outcome |= {"round_trip_ms": 2.0, "peer": reports.Peer(GATEWAY, "name", (), "rpc")}
    return reports.DatacenterProbe(
        datacenter=datacenter,
        servers=(reports.ServerProbe(node="s1", **outcome),),
        gateways=(reports.GatewayProbe(address=GATEWAY, **outcome),),
        **outcome,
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
        self.client = ProbeClient(self.rpc, "secret", "dc1")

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
        return reports.ProbeReport(
            reports.ProbeSummary("s1", "dc1", tuple(self.probes[source].values())),
            dict.fromkeys(self.probes, gateways),
            () if source == "dc1" else (reports.ReplicaProgress("intentions", running=True),),
        )
