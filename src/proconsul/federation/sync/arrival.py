"""`Federation.Arrival`: waits until the other datacenters have the present state of a kind of data.

A command calls it after its write. It does not follow single writes: a datacenter that has the present state
has every earlier write, too. It says nothing about agents or proxies.

A branch also counts as arrived if the change does not concern it. A site that runs Consul, or does not
replicate that kind, can never confirm, so nobody waits for it. A promotion or a restore of the primary ends
the wait, because it may undo the change. Any token gets the numbers, even one that the command has just
deleted. The names need a global token with `operator:read`, because they show where a revoked token still
works.
"""

import asyncio
from collections.abc import Awaitable, Callable
from copy import replace
from functools import partial

from proconsul.cluster.router import Router
from proconsul.compat.capabilities import Capability
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.federation.arrival import (
    MEMBERSHIP,
    REMOVED_PEOPLE,
    ROW_KINDS,
    ArrivalReport,
    ArrivalRequest,
    PendingSite,
)
from proconsul.domain.federation.removed_people import latest_removed
from proconsul.domain.federation.sync import RowKind
from proconsul.domain.mesh.ca.personal_identities import PersonalIdentities
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment.issuer import to_issuer
from proconsul.federation.sync.publisher import ChangePublisher, SiteProgress
from proconsul.federation.transport.sites import SiteRoster
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scope import run_concurrently
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
from proconsul.util.errors import ProconsulError

RECHECK_S = 1.0
"""How often a waiting request checks for datacenters that have gone silent, since no event reports that."""
ANCHORS_S = 1.5
"""How long a branch may take to show its anchors. With the record's exchange, a command allows 5 s."""

type SpreadRecord = Callable[[float], Awaitable[ArrivalReport]]
"""Sends the membership record within a time limit in seconds."""


class _Arrivals:
    """Serves `Federation.Arrival` on the primary's leader. A branch's leader serves its own callers."""

    def __init__(
        self,
        context: ServerContext,
        router: Router,
        sites: SiteRoster,
        publisher: ChangePublisher,
        spread_record: SpreadRecord,
    ) -> None:
        self._context = context
        self._router = router
        self._sites = sites
        self._publisher = publisher
        self._spread_record = spread_record

    async def report(self, request: ArrivalRequest, call: Call) -> ArrivalReport:
        """Returns which datacenters lack the present state, after waiting as long as the request allows.

        Any token gets the numbers. Names and reasons need `operator:read`, because they would tell a thief
        where a deleted token still works. Raises `PermissionDeniedError`, `DomainError` or `NoLeaderError`.
        """
        wait_s = request.max_query_time_ns / 1e9 if request.min_query_index else 0.0
        wait_s = min(wait_s, self._context.blocking_limits.max_s)
        if request.kind in (MEMBERSHIP, REMOVED_PEOPLE):
            call.authorizer.require("acl:write")  # It connects to every datacenter.
            await self._context.consistent_read()
            report = await self._spread_record(wait_s)
            if request.kind == REMOVED_PEOPLE:
                report = await self._with_branches(report)
        else:
            report = await self._follow(
                self._kind(request.kind), wait_s, awaits_all=request.awaits_all
            )
        if call.authorizer.operator_read():
            return report
        hidden = (replace(site, datacenter="", reason="") for site in report.pending)
        return replace(report, pending=tuple(hidden))

    async def _with_branches(self, of_record: ArrivalReport) -> ArrivalReport:
        """Adds the branches that do not enforce all removals of people yet. It does not wait for them.

        A branch's part of the record names no people. It copies the anchors and the tokens instead.
        """
        mark = await self._publisher.mark(self._kind(RowKind.TOKENS))
        record = self._context.membership.refresh()
        markers = {marker for row in latest_removed(record) for marker in row.excluded_markers}

        async def check(name: str) -> PendingSite | None:
            progress = await self._publisher.progress(name, mark)
            if progress is not SiteProgress.ARRIVED:
                return self._describe(name, progress, mark.kind)
            is_upgraded = self._publisher.has_stated(name, Capability.PERSONAL_IDENTITIES)
            personal = record.personal if is_upgraded else PersonalIdentities()
            return await self._without_exclusions(name, markers, personal)

        others = self._sites.others()
        names = others.intersection(record.roles.branches)
        names -= {site.datacenter for site in of_record.pending}
        lacking = await run_concurrently("removed-people", map(check, sorted(names)))
        return self._sites.report(len(others), [*of_record.pending, *filter(None, lacking)])

    async def _without_exclusions(
        self, branch: str, markers: set[str], personal: PersonalIdentities
    ) -> PendingSite | None:
        """Describes a branch unless its anchors exclude these markers, and have these identities."""
        request = DCSpecificRequest(datacenter=branch)
        try:
            async with asyncio.timeout(ANCHORS_S):
                anchors = await self._context.call_datacenter(
                    methods.CONNECT_CA_ANCHORS, branch, request
                )
        except ProconsulError, TimeoutError:
            return PendingSite(branch, "has not shown its trust anchors", unknown=True)
        theirs = anchors.personal or PersonalIdentities()
        has_all = markers.issubset(anchors.local_markers) and theirs.merged(personal) == theirs
        return None if has_all else PendingSite(branch)

    def _kind(self, kind: str) -> RowKind:
        context = self._context
        if context.is_branch:
            raise PermissionDeniedError(
                f"{context.datacenter} is a branch, and does not learn what other datacenters have"
            )
        if kind not in ROW_KINDS:
            raise DomainError(f"unknown kind {kind[:64]!r}")
        return RowKind(kind)

    async def _follow(self, kind: RowKind, wait_s: float, *, awaits_all: bool) -> ArrivalReport:
        clock = asyncio.get_running_loop().time
        deadline = clock() + wait_s
        if not (others := self._sites.others()):
            return self._sites.report(0, ())
        mark = await self._publisher.mark(kind)
        lacking = list(others)
        while True:
            pending = []
            for name in lacking:
                progress = await self._publisher.progress(name, mark)
                if progress is not SiteProgress.ARRIVED:
                    pending.append(self._describe(name, progress, kind))
            is_awaited = any(
                not site.final and (awaits_all or not site.stalled) for site in pending
            )
            if not is_awaited or clock() >= deadline:
                # A restore in progress must be counted first.
                await self._context.consistent_read()
                return self._sites.report(len(others), pending)
            lacking = [site.datacenter for site in pending]
            await self._publisher.progressed.wait(min(RECHECK_S, deadline - clock()))

    def _describe(self, name: str, progress: SiteProgress, kind: RowKind) -> PendingSite:
        if progress is SiteProgress.NOT_COPIED:
            return PendingSite(name, f"does not replicate {kind}", unknown=True, final=True)
        if progress is SiteProgress.INCOMPLETE:
            return PendingSite(name, "cannot store all of it", stalled=True)
        if self._runs_consul(name):
            return PendingSite(name, "runs Consul", unknown=True, final=True)
        if absence := self._sites.absence(name):
            return PendingSite(name, absence, stalled=True)
        if progress is SiteProgress.UNREPORTED:
            return PendingSite(name, "has not reported", unknown=True)
        return PendingSite(name)

    def _runs_consul(self, name: str) -> bool:
        """Returns True if no server of a datacenter can report its position."""
        servers = self._router.servers(name)
        return bool(servers) and not any(row.is_listed or row.is_proconsul for row in servers)


def arrival(
    context: ServerContext,
    router: Router,
    sites: SiteRoster,
    publisher: ChangePublisher,
    spread_record: SpreadRecord,
) -> Subsystem:
    """Returns the subsystem with `Federation.Arrival`."""
    report = _Arrivals(context, router, sites, publisher, spread_record).report
    route = partial(to_issuer, context)
    return Subsystem([Endpoint(methods.FEDERATION_ARRIVAL, Cost.ROWS, report, route)])
