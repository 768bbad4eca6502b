"""The metrics that a server reports regularly."""

import pytest

from proconsul.app import server as module
from proconsul.app.server import Server
from proconsul.domain.kv.types import DirEntry, KVSRequest
from proconsul.rpc import methods
from proconsul.telemetry.metrics import Metrics
from tests.support.server_support import client, running, server_config
from tests.support.waiting import until


async def test_a_server_reports_its_size_and_its_load(monkeypatch: pytest.MonkeyPatch) -> None:
    """Consul #10340, #11090, #11222, #12865."""
    monkeypatch.setattr(module, "MEASURE_S", 0.02)
    expected = (
        'consul_members_servers{datacenter="dc1"} 1',
        'consul_members_clients{datacenter="dc1"} 1',
        'consul_state_nodes{datacenter="dc1"} 2',
        'consul_state_kv_entries{datacenter="dc1"} 1',
        'consul_state_connect_instances{datacenter="dc1",kind="mesh-gateway"} 0',
        'consul_state_config_entries{datacenter="dc1",kind="service-defaults"} 0',
        "consul_raft_thread_main_saturation_count",
        "consul_raft_thread_fsm_saturation_count",
    )
    server = Server(server_config("s1"), Metrics())
    async with running(server, client("c1")):
        write = KVSRequest(datacenter="dc1", op="set", dir_ent=DirEntry(key="a"))
        await server.call(methods.KVS_APPLY, write)
        await until(lambda: all(line in server.metrics.prometheus() for line in expected))


async def test_a_former_leader_reports_no_stale_health() -> None:
    """Consul #11231, #11399."""
    server = Server(server_config("s1"), Metrics())
    async with running(server):
        await until(lambda: "consul_autopilot_healthy" in server.metrics.prometheus())
        server._events.leadership_changed(False)
        assert "consul_autopilot" not in server.metrics.prometheus()
