from __future__ import annotations

import asyncio

import pytest

from proconsul.app.server import Server
from proconsul.domain.catalog import types as c
from proconsul.domain.federation import states as f
from proconsul.domain.log.messages import MessageType
from proconsul.rpc.blocking import next_change
from proconsul.telemetry.metrics import Metrics
from proconsul.testing.waiting import until
from proconsul.util.errors import ConfigError
from tests.support.server_support import running, server_config

pytestmark = pytest.mark.deadline(20)


def _upsert(datacenter: str) -> f.FederationStateRequest:
    state = f.FederationState(datacenter=datacenter)
    return f.FederationStateRequest(op=f.FEDERATION_UPSERT, datacenter="dc1", state=state)


def test_gateways_cannot_be_used_without_certificates() -> None:
    with pytest.raises(ConfigError, match="needs ca_file, cert_file and key_file"):
        Server(server_config("s1", enable_mesh_gateway_wan_federation=True), Metrics())


async def test_concurrent_callers_share_a_status_report_and_a_later_one_gets_its_own() -> None:
    server = Server(server_config("s1"), Metrics())
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        port = server.federation_port
        first, *others = await asyncio.gather(*(port.report() for _ in range(200)))
        assert all(report is first for report in others)
        assert await port.report() is not first


async def test_the_leaders_federation_loops_see_their_server() -> None:
    server = Server(server_config("s1", federation_anti_entropy=False), Metrics())
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        port = server.federation_port
        assert (port.datacenter, port.primary_datacenter) == ("dc1", "dc1")
        assert port.primary_appeared is server.context.primary_appeared
        assert list(port.states()) == list(port.local_gateways()) == []
        loop = asyncio.get_running_loop()

        waiting = loop.create_task(port.wait_for_change(port.states, 10.0))
        await asyncio.sleep(0)
        await port.apply_locally(_upsert("dc2"))
        await waiting
        await port.apply_in_primary(_upsert("dc3"))
        response = await port.fetch_from_primary(0)
        assert [s.datacenter for s in response.states or ()] == ["dc2", "dc3"]

        waiting = loop.create_task(port.wait_for_change(port.local_gateways, 10.0))
        await asyncio.sleep(0)
        gateway = c.NodeService(id="gw", service="gw", kind=c.MESH_GATEWAY, port=8443)
        request = c.RegisterRequest(node="n", address="10.0.0.1", service=gateway)
        await server.context.apply(MessageType.REGISTER, request)
        await waiting
        assert [g.service.service for g in port.local_gateways()] == ["gw"]
        await port.wait_for_change(port.states, 0.01)  # nothing changed: time is up
        assert not port.knows_datacenter("dc9")

        watch = server.store.federation.all().watch
        await next_change([watch], 0.01)
        waiting = loop.create_task(next_change([watch], 10.0))
        await asyncio.sleep(0)
        await port.apply_locally(_upsert("dc4"))
        await waiting
