"""A catalog that keeps changing costs a followed server only its budget (docs/design/diagnosis.md)."""

import asyncio
from pathlib import Path

import pytest

from proconsul.app.server import Server
from proconsul.diagnostics.sites import own_site
from proconsul.diagnostics.sites.summary import SiteSummary
from proconsul.domain.base import decode, encode
from proconsul.domain.catalog.types import NodeService, RegisterRequest, ServiceConnect
from proconsul.domain.diagnosis.site_report import SiteReport, SiteReportRequest
from proconsul.rpc import methods
from proconsul.telemetry.metrics import Metrics
from tests.support.server_support import running, server_config
from tests.support.waiting import until

SUMMARY_S = 0.04


async def test_followers_stop_causing_summaries_but_a_command_gets_a_new_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    summaries = []

    refresh = SiteSummary.refresh

    async def refresh_slowly(summary: SiteSummary, datacenters: set[str]) -> None:
        before = summary.report
        await refresh(summary, datacenters)
        if summary.report != before:
            await asyncio.sleep(SUMMARY_S)
            summaries.append(summary.report)

    monkeypatch.setattr(SiteSummary, "refresh", refresh_slowly)
    monkeypatch.setattr(own_site, "FOLLOWED_BURST_MS", 100)
    monkeypatch.setattr(own_site, "CPU_SHARE_MAX", 1.0)
    server = Server(server_config("s1", tmp_path, bootstrap=True), Metrics())

    async def report(index: int) -> SiteReport:
        (own,) = server.network.router.servers("dc1")
        body = encode(SiteReportRequest(index, only_services=True))
        deadline = asyncio.get_running_loop().time() + 10
        name = methods.STATUS_FINDINGS.name
        return decode(await server.routes.send(own.destination, name, body, deadline), SiteReport)

    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        for number in range(10):
            service = NodeService(
                service=f"web{number}", port=80, connect=ServiceConnect(native=True)
            )
            request = RegisterRequest(
                datacenter="dc1", node="n", address="10.0.0.1", service=service
            )
            await server.call(methods.CATALOG_REGISTER, request)
            await report(index=1)
        assert 1 <= len(summaries) <= 4
        assert "web9" in ((await report(index=0)).serving or ())
