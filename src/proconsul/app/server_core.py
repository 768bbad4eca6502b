"""The core of an agent that is a server itself.

Clients do not load this module, since it brings most of the program.
"""

from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any

from proconsul.agent.call_limit import CallLimit
from proconsul.agent.certificates import Use, agent_certificate, mesh_certificates
from proconsul.app.server import Server
from proconsul.config.reload import with_reloaded
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog.types import SERF_CHECK_ID
from proconsul.domain.diagnosis.site_report import FindingsReport, FindingsRequest
from proconsul.enrolment.failover import undecided
from proconsul.federation.status.probed_route import FoundBy
from proconsul.federation.status.status_report import FederationStatus
from proconsul.federation.status.visibility import visible_report
from proconsul.gossip.pool import PoolEvent
from proconsul.reads.views.health import HealthViews
from proconsul.rpc import methods
from proconsul.rpc.dependencies import Dependencies
from proconsul.rpc.etag import ConditionalReader
from proconsul.rpc.table import Method
from proconsul.runtime.scope import gather_in_order
from proconsul.server.config import ServerConfig
from proconsul.settings.agent import AgentConfig
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
lazy from proconsul.federation.status.documents import open_choices


class ServerCore:
    """Implements `agent.core.AgentCore` with a server in this process."""

    def __init__(
        self,
        config: ServerConfig,
        metrics: Metrics,
        limit: CallLimit,
        on_failure: Callable[[Exception], None] | None = None,
    ) -> None:
        """`on_failure` is called when the disk or the state machine fails: the server has to stop."""
        server = self.server = Server(config, metrics, self._member_event, on_failure)
        self.limit = limit
        self.pool = server.network.connections
        self.tls = server.tls
        self.router = server.router
        self.acl = server.acl
        self.lan = server.lan
        self.wan = server.wan
        self.federation = server.federation
        self.on_lan_event: Callable[[PoolEvent], None] = lambda _event: None
        self.views: HealthViews | None = None
        self._request_limits = server.routes.request_limits
        self.start = server.start
        self.leave = server.leave
        self.aclose = server.aclose
        self.call = server.call
        self.snapshot = server.snapshots.snapshot
        self.stats = server.stats
        self.reader: ConditionalReader = server.conditional_reads

    def _member_event(self, is_wan: bool, event: PoolEvent) -> None:
        if not is_wan:
            self.on_lan_event(event)

    def rpc[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> Coroutine[Any, Any, ResponseT]:
        """Does the same as `call`, but refuses calls above the limits for clients."""
        self.limit.admit(method)
        self._request_limits.admit(method)
        return self.server.call(method, request)

    def try_rpc[RequestT, ResponseT](
        self, method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT | None:
        """Returns the response if this server can give it without waiting."""
        if self._request_limits.enabled:  # a refusal has to come before the work
            return None
        response = self.server.try_call(method, request)
        if response is not None:  # else `rpc` follows, and counts the call
            self.limit.admit(method)
        return response

    def counts_calls(self) -> bool:
        """Returns True if `limits.rpc_rate` or `limits.request_limits` is set."""
        return self._request_limits.enabled or self.limit.is_set

    def contact_if_unchanged(self, dependencies: Dependencies) -> tuple[bool, int] | None:
        """Returns None if there are limits, because every call must be counted against them."""
        if self.counts_calls():
            return None
        return self.server.context.contact() if self.server.still_holds(dependencies) else None

    def state_version(self) -> int | None:
        """The version of our tables."""
        return self.server.store.version

    def reconfigure(self, config: AgentConfig) -> None:
        """Open connections, a snapshot in flight and Raft's current interval keep the old settings."""
        server = self.server
        raft = config.raft
        server.config = server.context.config = with_reloaded(server.config, config)
        server.port.limiter.limit = config.limits.rpc_max_conns_per_client
        self._request_limits.change(config.limits.request_limits)
        server.scheduled_snapshots.reconfigure(config.snapshot_agent)
        server.raft.tune_compaction(
            raft.snapshot_threshold, raft.snapshot_interval_s, raft.trailing_logs
        )

    def is_alone(self) -> bool:
        """Whether Raft's configuration has only one server."""
        return len(self.server.raft.configuration()[0].servers) == 1

    def is_ready(self) -> bool:
        """Whether this server leads or has caught up with a leader, and its state has its `serfHealth`."""
        server = self.server
        if server.store.catalog.check(server.config.identity.node_name, SERF_CHECK_ID) is None:
            return False
        if server.raft.is_leader:
            return server.ready_for_consistent_reads
        return server.readiness.has_caught_up()

    def certificates(self) -> list[Use]:
        """The certificate between agents, and those of the mesh's CA."""
        identity = self.server.config.identity
        connect = self.server.store.connect
        mesh = mesh_certificates(identity, connect, lambda: self.server.context.is_branch)
        return [*agent_certificate(self.tls), *mesh]

    async def federation_status(self, token: str, authorizer: Authorizer) -> FederationStatus:
        """Probes all datacenters, and then fetches their reports on peerings."""
        whole, peering, sites = await gather_in_order(
            self.server.federation_parts.status_reporter.report(token),
            self.server.peering.reporter.report(token, authorizer),
            self._site_findings(token, authorizer),
        )
        report: FederationStatus = await visible_report(
            whole, whole.datacenter, authorizer, self.server.acl, token
        )
        others = [row.datacenter for row in report.datacenters if row.has_peers and not row.local]
        fetch = self.server.peering.reporter.report_of
        remote = await gather_in_order(*(fetch(name, token, authorizer) for name in others))
        context = self.server.context
        visible = (row for row in undecided(context) if authorizer.service_read(row[0]))
        report = report.with_peering(peering, *remote)
        report = report.with_findings(FoundBy.OWN_SERVER, open_choices(visible))
        return report.with_sites(sites)

    def share_status(self, report: Callable[[str], Awaitable[FederationStatus]]) -> None:
        """Answers `Federation.Status` with this report."""
        self.server.federation_parts.status_reporter.agent_report = report

    async def _site_findings(self, token: str, authorizer: Authorizer) -> FindingsReport:
        """A recovery token gets none. If the request fails, the probes show why."""
        request = FindingsRequest(token=token, only_services=True)
        if authorizer.operator_read():
            with suppress(ProconsulError):
                return await self.server.call(methods.FEDERATION_FINDINGS, request)
        return FindingsReport(self.server.context.datacenter, ())
