"""The endpoints for diagnoses, which Consul does not have.

The caller may name the server that has to report. Reports therefore do not use `rpc.forward`, which picks
any server, and might pick one of Consul. The name only selects among the servers that gossip knows.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import nullcontext
from copy import replace
from functools import partial

from proconsul.acl.resolver import TokenResolver
from proconsul.cluster.router import Router
from proconsul.compat.capabilities import Capability
from proconsul.domain.base import decode, encode
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.errors import CannotReportError, PermissionDeniedError, UnknownServerError
from proconsul.domain.federation.states import (
    ServerClock,
    ServerReport,
    ServerReportRequest,
)
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.status.coverage import EVERYWHERE, Coverage, report_timeout_s
from proconsul.federation.status.reporter import StatusReporter
from proconsul.federation.status.visibility import visible_report
from proconsul.raft.node import RaftNode
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination, HopError
from proconsul.rpc.errors import complete_by
from proconsul.rpc.routing.cross_dc import CROSS_DC_SERVERS_MAX
from proconsul.rpc.table import Call, Cost, Endpoint, Method
from proconsul.runtime.single_flight import SingleFlight
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.server.operator.status import RaftViews
from proconsul.server.reads import RequestError
from proconsul.server.replication.replicator import Replicator
from proconsul.server.routes import ServerRoutes
from proconsul.server.scheduled_snapshots.schedule import ScheduledSnapshots
from proconsul.server.subsystem import Subsystem
from proconsul.util.defaults import STATUS_CONCURRENCY
lazy from proconsul.federation.status import documents

FRESH_S = 1.0
CHOICES_FRESH_S = 5.0
"""Finding the open choices reads all tokens."""
PROBES_PER_S_MAX = 25
"""Each probe is a TLS handshake, so a large federation is probed less often."""
REPORTS_PER_S_MAX = 8
"""The limit for all datacenters together, because each of their reports probes the relays."""
ROUTE_REPORTS_MAX = 4
"""How many reports on single routes a server makes at a time."""


class ReportRelay:
    """Answers with this server's report, or fetches that of the requested server."""

    def __init__(self, context: ServerContext, router: Router, routes: ServerRoutes) -> None:
        self._identity = context.config.identity
        self._router = router
        self._routes = routes

    async def answer(
        self,
        method: Method[ServerReportRequest, ServerReport],
        own: Callable[[], Awaitable[ServerReport]],
        request: ServerReportRequest,
        call: Call,
    ) -> ServerReport:
        here = self._identity.datacenter
        node = self._identity.node_name
        if method is methods.INTERNAL_FEDERATION_LINKS:
            if not call.authorizer.reads_whole_catalog():
                raise PermissionDeniedError(
                    f"the token needs node:read and service:read on all names in {here}"
                )
        elif not call.authorizer.operator_read():
            raise PermissionDeniedError(f'the token needs operator = "read" in {here}')
        if request.datacenter == here and request.node in {"", node}:
            return await own()
        if request.forwarded:
            raise UnknownServerError(f": {node} in {here} now has its address")
        timeout_s = report_timeout_s(len(self._router.datacenters()))
        deadline = asyncio.get_running_loop().time() + timeout_s + 1
        *first, last = self._candidates(request)
        for server in first:
            try:
                return await self._ask(server, method, request, deadline)
            except HopError:
                self._routes.failed_server(server)
        return await self._ask(last, method, request, deadline)

    def _candidates(self, request: ServerReportRequest) -> list[Destination]:
        """Returns at least one server, or raises `ProconsulError`."""
        if (silence := self._routes.outages.error(request.datacenter)) is not None:
            raise silence
        known = self._router.servers(request.datacenter)
        named = [server for server in known if request.node in {"", server.node}]
        if not named:
            raise UnknownServerError(f" in {request.datacenter}")
        reporting = [server.destination for server in named if server.has(Capability.REPORTS)]
        if not reporting:
            raise CannotReportError(named[0].node, named[0].build)
        return reporting[:CROSS_DC_SERVERS_MAX]

    async def _ask(
        self,
        to: Destination,
        method: Method[ServerReportRequest, ServerReport],
        request: ServerReportRequest,
        deadline: float,
    ) -> ServerReport:
        token = request.token
        if to.datacenter != self._identity.datacenter and self._routes.is_local_token(token):
            token = ""
        request = replace(
            request, datacenter=to.datacenter, node=to.node, forwarded=True, token=token
        )
        call = self._routes.send(to, method.name, encode(request), deadline)
        return decode(await complete_by(deadline, call), ServerReport)


class _ProbeReports:
    """Shares this server's probe report, and the reports derived from it, among all callers."""

    def __init__(
        self,
        context: ServerContext,
        tokens: TokenResolver,
        reporter: StatusReporter,
        replicators: Mapping[str, Replicator],
        undecided: Callable[[], Iterable[tuple[str, set[str], bool]]],
    ) -> None:
        self._context = context
        self._tokens = tokens
        self._reporter = reporter
        self._replicators = replicators
        self._undecided = undecided
        spawn = context.spawn
        self._reports: dict[Coverage, SingleFlight[ServerReport]] = {}
        self._links: dict[Coverage, SingleFlight[ServerReport]] = {}
        self._route_slots = asyncio.Semaphore(ROUTE_REPORTS_MAX)
        self._choices = SingleFlight.of_task(
            "open-choices", self._find_choices, spawn, CHOICES_FRESH_S
        )

    async def links(self, request: ServerReportRequest) -> ServerReport:
        """Returns the part of the probe report that needs no `operator:read`."""
        return await self._links[self._prepare(request)]

    async def for_caller(self, request: ServerReportRequest, call: Call) -> ServerReport:
        """Returns the probe report, with only the services and open choices that the caller may read."""
        here = self._context.datacenter
        shared = await self._reports[self._prepare(request)]
        report = await compute(documents.decoded, shared)
        filtered = await visible_report(report, here, call.authorizer, self._tokens, request.token)
        may_read = call.authorizer.service_read
        visible = [row for row in await self._choices if not row.service or may_read(row.service)]
        if not visible and filtered == report:
            return shared
        return await compute(documents.with_warnings, filtered, here, visible)

    def _prepare(self, request: ServerReportRequest) -> Coverage:
        """Returns the key of the shared report for a request. Only known names make new keys."""
        context = self._context
        names = {state.datacenter for state in context.store.federation.all().value}
        roles = context.membership.roles
        primary = context.config.identity.primary_datacenter
        coverage = Coverage(neighbours_only=request.neighbours_only)
        if request.towards and len(names) > STATUS_CONCURRENCY:  # The whole report takes longer.
            coverage = Coverage(request.towards if request.towards in names else context.datacenter)
        elif coverage.select(roles, context.datacenter, primary, names) == names:
            coverage = EVERYWHERE
        if coverage not in self._reports:
            for shared, make in ((self._reports, self._probe), (self._links, self._extract_links)):
                work = partial(make, coverage)
                shared[coverage] = SingleFlight.of_task(
                    "probe-report", work, context.spawn, FRESH_S
                )
        return coverage

    async def _probe(self, coverage: Coverage) -> ServerReport:
        running = {} if self._context.config.identity.is_primary else self._replicators
        probe = partial(self._reporter.probe, coverage, is_quiet=True)
        async with self._route_slots if coverage.towards else nullcontext():
            found = await documents.probe_report(self._context, probe, running)
        probes = len(found.probes)
        reporters = 1 if coverage.towards else len(self._context.membership.roles.topology.spokes)
        is_spoke = self._context.datacenter in found.spokes
        pause_s = reporters / REPORTS_PER_S_MAX if is_spoke else 0.0
        self._reports[coverage].fresh_s = max(FRESH_S, probes / PROBES_PER_S_MAX, pause_s)
        return documents.encoded(found)

    async def _find_choices(self) -> list[Finding]:
        return documents.open_choices(self._undecided())

    async def _extract_links(self, coverage: Coverage) -> ServerReport:
        return await compute(documents.only_links, await self._reports[coverage])


def reports(
    context: ServerContext,
    relay: ReportRelay,
    tokens: TokenResolver,
    reporter: StatusReporter,
    replicators: Mapping[str, Replicator],
    raft: RaftNode,
    views: RaftViews,
    snapshots: ScheduledSnapshots,
    undecided: Callable[[], Iterable[tuple[str, set[str], bool]]],
) -> Subsystem:
    """Returns the endpoints. The code that makes the reports is loaded with the first request.

    `undecided()` yields each service that needs a choice, with its datacenters and whether it fails over.
    """
    probes = _ProbeReports(context, tokens, reporter, replicators, undecided)

    async def probe_report(request: ServerReportRequest, call: Call) -> ServerReport:
        own = partial(probes.for_caller, request, call)
        return await relay.answer(methods.INTERNAL_FEDERATION_SURVEY, own, request, call)

    async def links(request: ServerReportRequest, call: Call) -> ServerReport:
        own = partial(probes.links, request)
        return await relay.answer(methods.INTERNAL_FEDERATION_LINKS, own, request, call)

    async def whole_status(request: DCSpecificRequest, call: Call) -> ServerReport:
        """A client gets exactly what `federation status` would show on this server."""
        call.authorizer.require("operator:read")
        if reporter.agent_report is None:
            raise RequestError("this server is still starting, so try again")
        return await compute(documents.encoded, await reporter.agent_report(request.token))

    async def make_details() -> ServerReport:
        found = await documents.details(context, raft, views, snapshots.report(), reporter.standing)
        return documents.encoded(found)

    async def clock(_request: DCSpecificRequest, _call: Call) -> ServerClock:  # noqa: ASYNC124 - as all handlers
        return ServerClock(context.config.identity.node_name, context.unix_ns() / 1e9)

    details = SingleFlight.of_task("server-details", make_details, context.spawn, FRESH_S)
    server_details = partial(relay.answer, methods.INTERNAL_SERVER_DETAILS, lambda: details)
    return Subsystem(
        [
            Endpoint(methods.FEDERATION_STATUS, Cost.EVERYBODY, whole_status),
            Endpoint(methods.INTERNAL_FEDERATION_LINKS, Cost.EVERYBODY, links),
            Endpoint(methods.INTERNAL_SERVER_DETAILS, Cost.EVERYBODY, server_details),
            Endpoint(methods.INTERNAL_FEDERATION_SURVEY, Cost.EVERYBODY, probe_report),
            Endpoint(methods.STATUS_INSPECT, Cost.EVERYBODY, reporter.inspect, needs_token=False),
            # These have to work while tokens do not, and reveal no addresses.
            Endpoint(methods.STATUS_CLOCK, Cost.POINT, clock, needs_token=False),
            Endpoint(
                methods.STATUS_DIAL_BACK, Cost.EVERYBODY, reporter.dial_back, needs_token=False
            ),
        ]
    )
