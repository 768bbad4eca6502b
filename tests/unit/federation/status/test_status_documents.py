"""The reports that a server shares among its callers."""

from unittest.mock import AsyncMock

from proconsul.domain.federation.states import FederationStateRequest
from proconsul.domain.log.messages import MessageType
from proconsul.federation.status.documents import probe_report
from proconsul.federation.status.probed_route import ProbedRoute
from proconsul.federation.status.reports import ProbeSummary
from tests.support.endpoint_support import ServerInMemory
from tests.support.federation_support import gateway_node, state
from tests.support.probe_report_support import summary


async def test_a_gateway_that_moves_during_the_probes_is_listed_at_its_old_address() -> None:
    context = ServerInMemory()

    def publish(host: str) -> None:
        gateway = gateway_node(("10.0.0.1", 8443), (host, 8443), datacenter="dc2")
        request = FederationStateRequest(op="upsert", state=state("dc2", gateway))
        context.commit(MessageType.FEDERATION_STATE, request)

    publish("192.0.2.1")

    def move() -> ProbeSummary:
        publish("192.0.2.2")
        return ProbeSummary(**summary(ProbedRoute(datacenter="dc2")))

    for address in ("192.0.2.1:8443", "192.0.2.2:8443"):
        report = await probe_report(context, AsyncMock(side_effect=move), {})
        assert [row.wan_address for row in report.gateways["dc2"]] == [address]
