"""Collects the overview of a datacenter's servers.

Members and autopilot come from calls that Consul answers, too. Each server of proconsul adds its details.
"""

import time
from collections.abc import Callable, Coroutine
from copy import replace
from typing import Any

from proconsul.diagnostics.client import SiteClient, SiteResponse
from proconsul.diagnostics.overview.findings import Freshness, State, worst
from proconsul.diagnostics.overview.server_findings import advise
from proconsul.diagnostics.overview.server_rows import (
    AutopilotRow,
    HealthRow,
    Overview,
    ServerRow,
)
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import CannotReportError
from proconsul.domain.operator.autopilot import SERF_ALIVE, ServerHealth
from proconsul.domain.operator.types import RaftServer, leader_of
from proconsul.federation.status.coverage import SERVERS_MAX
from proconsul.federation.status.reports import ServerDetails
from proconsul.rpc import methods
from proconsul.runtime.scope import run_concurrently
from proconsul.util.clock import rfc3339


class ServerOverviews:
    """The overviews for one token. `wall` returns Unix seconds."""

    def __init__(self, client: SiteClient, wall: Callable[[], float] = time.time) -> None:
        self._client = client
        self._wall = wall
        self._last: dict[str, tuple[float, Overview]] = {}
        """Has only datacenters that have answered, so invented names cannot fill it."""

    async def get(self, datacenter: str) -> Overview:
        """Returns the present overview, or the last one with its age if the datacenter is silent."""
        peers = await self._client.peers(datacenter)
        findings: list[FindingRow] = []
        if peers.problem:
            # A server that has seen no leader since its start refuses even stale reads.
            details = (await self._client.details(datacenter, "")).value
            if details is None:
                return self._last_known(datacenter, peers.problem)
            peers = SiteResponse(details.peers[:SERVERS_MAX])
            findings += details.findings
        overview, reported = await self._collect(datacenter, peers.value or [])
        rows = sorted(overview.servers, key=lambda row: not row.leader)
        snapshots = next((row.snapshots for row in rows if row.snapshots), None)
        overview = replace(overview, snapshots=snapshots)
        advice = advise(overview, [*findings, *reported])
        state = worst(State.of(item.severity) for item in advice if item.severity)
        overview = replace(overview, state=state, advice=advice)
        self._last[datacenter] = self._wall(), overview
        return overview

    async def _collect(
        self, datacenter: str, peers: list[RaftServer]
    ) -> tuple[Overview, list[FindingRow]]:
        """Returns the overview without advice, and the servers' own findings."""
        calls: list[Coroutine[Any, Any, Any]] = [
            self._client.read(methods.OPERATOR_SERVER_HEALTH, datacenter, stale=False),
            self._client.read(methods.OPERATOR_AUTOPILOT_GET_CONFIGURATION, datacenter),
            *(self._client.details(datacenter, peer.node) for peer in peers),
        ]
        health, settings, *details = await run_concurrently("server-overview", calls)
        voters = sum(peer.voter for peer in peers)
        has_health = health.value and health.value.servers  # a new leader needs a moment
        overview = Overview(
            datacenter,
            seen_at=rfc3339(self._wall()),
            age_seconds=0,
            leader=leader_of(peers),
            voters=voters,
            quorum=voters // 2 + 1,
            failure_tolerance=health.value.failure_tolerance if has_health else None,
            autopilot=AutopilotRow.of(settings.value) if settings.value else None,
            servers=[
                _server(peer, health.value.of(peer.id) if has_health else None, own)
                for peer, own in sorted(
                    zip(peers, details, strict=True), key=lambda pair: pair[0].node
                )
            ],
        )
        return overview, [row for own in details if own.value for row in own.value.findings]

    def _last_known(self, datacenter: str, problem: FindingRow) -> Overview:
        if Freshness.after(problem) is Freshness.DENIED:
            self._last.pop(datacenter, None)
        seen_at, last = self._last.get(datacenter, (0.0, Overview(datacenter)))
        return replace(
            last,
            state=State.UNKNOWN,
            view=Freshness.after(problem),
            age_seconds=max(0, int(self._wall() - seen_at)) if seen_at else None,
            advice=[problem],
            servers=[replace(server, state=State.UNKNOWN) for server in last.servers],
        )


def _server(
    peer: RaftServer, health: ServerHealth | None, reply: SiteResponse[ServerDetails]
) -> ServerRow:
    state = _state(health, reply.problem)
    problem = reply.problem
    row = ServerRow(
        peer.node,
        peer.id,
        peer.address,
        peer.leader,
        peer.voter,
        state,
        problem=problem,
        read_replica=bool(peer.read_replica),
    )
    if health:
        # proconsul announces a version of Consul in gossip, so that number alone would mislead.
        is_consul = problem is not None and is_error(problem.reason, CannotReportError)
        version = f"Consul {health.version}" if is_consul else ""
        row = replace(row, health=HealthRow.of(health), version=version)
    if own := reply.value:
        version = f"proconsul {own.version}"
        row = replace(
            row,
            version=version,
            raft=own.raft,
            disk=own.disk,
            metrics=own.metrics,
            snapshots=own.snapshots,
        )
    return row


def _state(health: ServerHealth | None, problem: FindingRow | None) -> State:
    if problem and Freshness.after(problem) is Freshness.UNREACHABLE:
        # The leader may still reach it.
        return State.DEGRADED if health and health.healthy else State.FAILS
    if health is None:
        return State.UNKNOWN if problem else State.WORKS
    if problem and health.serf_status != SERF_ALIVE:
        return State.FAILS
    return State.WORKS if health.healthy else State.DEGRADED
