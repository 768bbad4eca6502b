"""Which names a token sees in the findings of another site, without servers."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from proconsul.diagnostics.sites import collector
from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer
from proconsul.domain.base import encode
from proconsul.domain.diagnosis.catalog import CAUSES
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.diagnosis.site_report import DownService, FindingsRequest, SiteReport
from proconsul.util.errors import ProconsulError
from tests.support.endpoint_support import ServerInMemory, authorizer_for

NAMING = next(cause for cause in CAUSES if cause.may_name_services)
OUTAGE = SiteReport(down=(DownService("payroll", "n1", "application"),))
FINDING = SiteReport(findings=(FindingRow.of(NAMING.found("payroll fails", datacenter="dc2")),))


async def shown(report: SiteReport, here: Authorizer, there: Authorizer | ProconsulError) -> bytes:
    """Returns what dc1 shows of a report of dc2. `there` is the result of resolving the token for dc2."""
    parts: Any = SimpleNamespace(
        context=ServerInMemory(),
        known_sites=lambda: {"dc1", "dc2"},
        tokens=SimpleNamespace(resolve_in=mock.AsyncMock(side_effect=[there])),
        recorder=SimpleNamespace(last_seen={}),
    )
    watch = SimpleNamespace(read_once=mock.AsyncMock(return_value={"dc2": report}))
    with mock.patch.multiple(collector, OwnSite=mock.Mock(), SiteWatch=lambda *_: watch):
        sites = collector.SiteCollector(parts)
    found = await sites.findings(FindingsRequest(site="dc2", only_services=True), here)
    assert found.sites[0].findings
    return encode(found)


@pytest.mark.parametrize("report", [OUTAGE, FINDING], ids=["outage", "finding"])
@pytest.mark.parametrize(
    ("there", "is_named"),
    [
        (authorizer_for('service_prefix "" { policy = "read" }'), True),
        (authorizer_for('service "web" { policy = "read" }'), False),
        (ProconsulError("the primary does not respond"), False),
    ],
    ids=["may read", "may not read", "unknown"],
)
async def test_only_the_permissions_in_a_site_reveal_the_names_of_its_services(
    report: SiteReport, there: Authorizer | ProconsulError, is_named: bool
) -> None:
    assert (b"payroll" in await shown(report, EVERYTHING, there)) == is_named


@pytest.mark.parametrize(("rules", "is_named"), [('peering = "read"', True), ("", False)])
async def test_the_name_of_a_peer_needs_peering_read(rules: str, is_named: bool) -> None:
    report = SiteReport(findings=(FindingRow.of(NAMING.found("bank fails", peer="bank")),))
    assert (b"bank" in await shown(report, authorizer_for(rules), EVERYTHING)) == is_named
