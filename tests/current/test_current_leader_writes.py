"""Consul's servers follow the writes by which our leader retires addresses and changes the CA's key."""

from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.agent_support import AgentProcess, Agents, agreed, until
from tests.interop.mesh_ca_support import accepted
from tests.interop.quorum_support import MixedQuorum

pytestmark = [pytest.mark.nightly, pytest.mark.given("CONSUL")]


def test_consul_agrees_on_retired_addresses_and_a_root_of_another_type(tmp_path: Path) -> None:
    def address(server: AgentProcess) -> str:
        (row,) = server.get(f"/v1/catalog/service/{name}?stale")
        return str(row["ServiceTaggedAddresses"]["consul-virtual"]["Address"])

    with closing(Agents(tmp_path)) as agents:
        cluster = MixedQuorum(agents, "coo")  # codespell:ignore coo
        cluster.led_by(ours=True)
        consul = cluster.servers[0]
        leader = cluster.leader()
        used = set()
        gateway = {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "*"}]}
        leader.put("/v1/config", gateway)
        for name in ("a", "b", "c"):
            service = {"Service": name, "Port": 1, "Connect": {"Native": True}}
            leader.put("/v1/catalog/register", {"Node": "n", "Address": "::1", "Service": service})
            used.add(agreed(address, [consul, leader]))
            leader.put("/v1/catalog/deregister", {"Node": "n"})
        assert len(used) == 3
        for server in cluster.servers:  # Consul #12617
            until(lambda s=server: s.get("/v1/operator/autopilot/health?stale")["Healthy"])

        config = {"Provider": "consul", "Config": {"PrivateKeyBits": 384}}
        leader.put("/v1/connect/ca/configuration", config)
        old, new = (row["RootCert"] for row in leader.get("/v1/connect/ca/roots")["Roots"])
        node_id = consul.get("/v1/agent/self")["Config"]["NodeID"]
        leader.request("POST", f"/v1/operator/raft/transfer-leader?id={node_id}")
        until(lambda: cluster.leader() is consul)
        leaf = until(lambda: consul.get("/v1/agent/connect/ca/leaf/web"))
        assert accepted(leaf, old)
        assert accepted(leaf, new)
