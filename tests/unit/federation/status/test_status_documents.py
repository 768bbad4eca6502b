"""The reports that a server shares among its callers."""

from unittest.mock import AsyncMock, Mock

from proconsul.federation.status.documents import probe_report
from proconsul.federation.status.probed_route import ProbedRoute
from proconsul.federation.status.reports import ProbeSummary
from tests.support.probe_report_support import summary


async def test_a_gateway_that_moves_during_the_probes_is_listed_at_its_old_address() -> None:
    gateway = Mock(checks=())
    gateway.best_address.return_value = ("192.0.2.1", 8443)
    context = Mock(datacenter="dc1")
    context.store.federation.all().value = [Mock(datacenter="dc2", mesh_gateways=[gateway])]
    context.store.catalog.mesh_gateways().value = []

    def move() -> ProbeSummary:
        gateway.best_address.return_value = ("192.0.2.2", 8443)
        return ProbeSummary(**summary(ProbedRoute(datacenter="dc2")))

    for address in ("192.0.2.1:8443", "192.0.2.2:8443"):
        report = await probe_report(context, AsyncMock(side_effect=move), {})
        assert [row.wan_address for row in report.gateways["dc2"]] == [address]
