import asyncio

import msgspec
import pytest

from proconsul.app.server import Server
from proconsul.domain.federation import states as f
from proconsul.federation.status.documents import encoded
from proconsul.federation.status.reports import ProbeReport
from proconsul.rpc import methods
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ConfigError
from tests.support.server_support import running, server_config
from tests.support.waiting import until

pytestmark = pytest.mark.deadline(20)


def test_gateways_cannot_be_used_without_certificates() -> None:
    with pytest.raises(ConfigError, match="needs ca_file, cert_file and key_file"):
        Server(server_config("s1", enable_mesh_gateway_wan_federation=True), Metrics())


async def test_concurrent_callers_share_a_status_report_and_a_later_one_gets_its_own() -> None:
    server = Server(server_config("s1"), Metrics())
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        report = server.federation_parts.status_reporter.report
        first, *others = await asyncio.gather(*(report("") for _ in range(200)))
        assert all(other.datacenters is first.datacenters for other in others)
        assert (await report("")).datacenters is not first.datacenters


async def test_the_probe_report_has_none_of_the_details_of_the_status_report() -> None:
    server = Server(server_config("s1"), Metrics())
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        response = await server.call(
            methods.INTERNAL_FEDERATION_SURVEY, f.ServerReportRequest(datacenter="dc1")
        )
    report = msgspec.json.decode(response.document, type=ProbeReport)
    assert [(probe.kind, probe.failed_hop) for probe in report.probes] == [("server", "")]
    assert encoded(report) == response
