"""Calls into other datacenters, with three whole agents of ours: locks, and failover past a hung one."""

import sys
from collections.abc import Iterator

import dnslib
import pytest

from tests.interop.agent_support import OURS, AgentProcess, Agents, ready, until
from tests.interop.dns_support import DnsQuery, exchange

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="uses 127.0.0.0/8"),
    pytest.mark.ci,
]


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[AgentProcess]]:
    """The servers of dc1, dc2 and dc3."""
    agents = Agents(tmp_path_factory.mktemp("datacenters"))
    try:
        for dc in ("dc1", "dc2", "dc3"):
            agents.server(OURS, f"{dc}-server", datacenter=dc, ports={"dns": 8600})
        first, *others = map(ready, agents.all)
        for server in others:
            first.put(f"/v1/agent/join/{server.address}?wan=1")
        until(lambda: all(first.get(f"/v1/catalog/nodes?dc={dc}") for dc in ("dc2", "dc3")))
        yield agents.all
    finally:
        agents.close()


def test_a_lock_is_held_in_another_datacenter(servers: list[AgentProcess]) -> None:
    here, there, _ = servers
    url = f"http://{there.address}:8500/v1/kv/job/.lock"
    show_lock = f"import urllib.request; print(urllib.request.urlopen({url!r}).read())"
    status, out, err = here.cli(
        OURS, "lock", "-datacenter", "dc2", "-shell=false", "job", sys.executable, "-c", show_lock
    )
    assert status == 0, err
    assert '"Session":' in out, err
    assert here.get("/v1/session/list") == there.get("/v1/session/list") == []


def test_a_query_fails_over_past_a_hung_datacenter_immediately(servers: list[AgentProcess]) -> None:
    here, hung, healthy = servers
    for server in (hung, healthy):
        server.put("/v1/agent/service/register", {"Name": "web"})
    service = {"Service": "web", "Failover": {"Datacenters": ["dc2", "dc3"]}}
    assert here.request("POST", "/v1/query", {"Name": "web", "Service": service})[0] == 200

    def answering() -> str:
        return str(here.get("/v1/query/web/execute")["Datacenter"])

    until(lambda: answering() == "dc2")
    hung.suspend()
    try:
        assert answering() == "dc3"  # Only this request has to find out that dc2 is silent.
        until(lambda: b"is skipped" in here.request("GET", "/v1/catalog/nodes?dc=dc2")[2])
        assert answering() == "dc3"
        response = exchange(here.address, DnsQuery("web.query.consul", "A").packed())
        assert [str(rr.rdata) for rr in dnslib.DNSRecord.parse(response).rr] == [healthy.address]
    finally:
        hung.resume()
    until(lambda: answering() == "dc2")
