"""`Status.Findings` and `Federation.Findings`. The code behind them is loaded with the first request."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from proconsul.diagnostics.sites.parts import SiteParts
from proconsul.domain.diagnosis.site_report import (
    FindingsReport,
    FindingsRequest,
    SiteReport,
    SiteReportRequest,
)
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.workers import load
from proconsul.server.subsystem import Subsystem

if TYPE_CHECKING:
    from proconsul.diagnostics.sites.collector import SiteCollector


def site_findings(parts: SiteParts) -> Subsystem:
    """Returns the endpoints, and the loop that follows the sites while requests ask for that."""
    created: asyncio.Future[SiteCollector] = asyncio.get_running_loop().create_future()

    async def collector() -> SiteCollector:
        await load("proconsul.diagnostics.sites.collector")
        from proconsul.diagnostics.sites.collector import SiteCollector

        if not created.done():
            created.set_result(SiteCollector(parts))
        return created.result()

    async def of_own_site(request: SiteReportRequest, _call: Call) -> SiteReport:
        return await (await collector()).own.respond(request)

    async def of_all_sites(request: FindingsRequest, call: Call) -> FindingsReport:
        call.authorizer.require("operator:read")
        return await (await collector()).findings(request, call.authorizer)

    async def follow() -> None:
        await (await asyncio.shield(created)).watch.run()

    return Subsystem(
        [
            Endpoint(methods.STATUS_FINDINGS, Cost.EVERYBODY, of_own_site, needs_token=False),
            Endpoint(methods.FEDERATION_FINDINGS, Cost.EVERYBODY, of_all_sites),
        ],
        loops={"site-findings": follow},
    )
