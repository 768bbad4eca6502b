"""The endpoints for the findings of sites and their history. The code behind them is loaded when needed."""

import asyncio
from functools import partial

from proconsul.diagnostics.alerts.endpoints import alerts
from proconsul.diagnostics.sites.ledger_holders import holders_of
from proconsul.diagnostics.sites.parts import SiteParts
from proconsul.domain.diagnosis.connection_report import ConnectionQuery, ConnectionReport
from proconsul.domain.diagnosis.connections import DeliveryRequest
from proconsul.domain.diagnosis.history import (
    DialReport,
    HistoryCopy,
    HistoryCopyRequest,
    HistoryReport,
    HistoryRequest,
)
from proconsul.domain.diagnosis.site_report import (
    FindingsReport,
    FindingsRequest,
    SiteReport,
    SiteReportRequest,
)
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.workers import load
from proconsul.server.acl.entrances import require_entrance
from proconsul.server.subsystem import Subsystem
from proconsul.util.defaults import ANONYMOUS_SECRET
lazy from proconsul.diagnostics.alerts.problems import Sites
lazy from proconsul.diagnostics.sites.collector import SiteCollector
lazy from proconsul.diagnostics.sites.history.connections.reading import read_connections
lazy from proconsul.diagnostics.sites.history.keeper import HistoryKeeper
lazy from proconsul.diagnostics.sites.history.reading import read_history

START_S = 15.0
"""The history begins so long after a server's start, which would otherwise be recorded as faults."""


def site_findings(parts: SiteParts) -> list[Subsystem]:
    """Returns the subsystem that follows the sites and keeps their history, and that of the alerts."""
    created: asyncio.Future[SiteCollector] = asyncio.get_running_loop().create_future()
    keepers: list[HistoryKeeper] = []

    async def collector() -> SiteCollector:
        await load("proconsul.diagnostics.sites.collector")
        if not created.done():
            created.set_result(SiteCollector(parts))
        return created.result()

    async def keeper() -> HistoryKeeper:
        await load("proconsul.diagnostics.sites.history.reading")
        if not keepers:
            keepers.append(HistoryKeeper(parts, collector))
        await keepers[0].loaded
        return keepers[0]

    async def copy_history(request: HistoryCopyRequest, _call: Call) -> HistoryCopy:
        source = await keeper()
        if request.connections is not None:
            return await source.connections.respond(request.connections, request.epoch)
        return await source.copies.respond(request)

    async def record_connections(request: DeliveryRequest, _call: Call) -> bool:
        entrance = require_entrance(parts.context, request.token)
        await (await keeper()).connections.accept(entrance.node, request.delivery)
        return True

    async def connections(query: ConnectionQuery, call: Call) -> ConnectionReport:
        call.authorizer.require("operator:read")
        call.authorizer.require("acl:read")
        await load("proconsul.diagnostics.sites.history.connections.reading")
        return await read_connections(parts, (await keeper()).connections, query, call.authorizer)

    async def history(request: HistoryRequest, call: Call) -> HistoryReport:
        identity = parts.context.config.identity
        # The anonymous token often reads all services, which must not show their authors to strangers.
        if not request.kind or request.token in ("", ANONYMOUS_SECRET):
            call.authorizer.require("operator:read")
        if request.kind and not identity.is_primary:
            method = methods.FEDERATION_FINDING_HISTORY
            return await parts.context.call_datacenter(method, identity.primary_datacenter, request)
        source = await keeper()
        return await read_history(parts, source, request, call.authorizer)

    async def keep_history() -> None:
        await asyncio.sleep(START_S)
        await (await keeper()).run()

    async def keep_changes() -> None:
        await parts.context.changes.until_news()
        await (await keeper()).keep_changes()

    async def accept_dial(_request: DialReport, _call: Call) -> bool:  # noqa: ASYNC124 - it is a handler
        """`ChangeObserver` records the call if it is a person's."""
        return True

    async def of_own_site(request: SiteReportRequest, _call: Call) -> SiteReport:
        return await (await collector()).own.respond(request)

    async def of_all_sites(request: FindingsRequest, call: Call) -> FindingsReport:
        call.authorizer.require("operator:read")
        return await (await collector()).findings(request, call.authorizer)

    async def follow() -> None:
        await (await asyncio.shield(created)).watch.run()

    async def look() -> Sites:
        return await (await collector()).current(all_sites=True)

    findings = Subsystem(
        [
            Endpoint(methods.STATUS_FINDINGS, Cost.EVERYBODY, of_own_site, needs_token=False),
            Endpoint(methods.FEDERATION_FINDINGS, Cost.EVERYBODY, of_all_sites),
            Endpoint(methods.STATUS_HISTORY, Cost.EVERYBODY, copy_history, needs_token=False),
            Endpoint(methods.FEDERATION_FINDING_HISTORY, Cost.EVERYBODY, history),
            Endpoint(methods.FEDERATION_REPORT_DIAL, Cost.POINT, accept_dial),
            Endpoint(methods.ENTRANCE_RECORD, Cost.WRITE, record_connections),
            Endpoint(methods.ENTRANCE_CONNECTIONS, Cost.ROWS, connections),
        ],
        loops={"site-findings": follow, "finding-history": keep_history, "changes": keep_changes},
    )
    return [findings, alerts(parts.context, look, partial(holders_of, parts))]
