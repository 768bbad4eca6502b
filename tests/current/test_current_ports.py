"""Services with several ports, among servers, clients and peers of both programs."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import dnslib
import pytest

from tests.interop.acl_support import MASTER, acl_ready, acls, call, call_json
from tests.interop.agent_support import (
    KEEP_DEAD,
    OURS,
    STEADY,
    AgentProcess,
    Agents,
    current,
    ready,
    until,
    version_of,
)
from tests.interop.quorum_support import leader_of, voters

pytestmark = [
    pytest.mark.peer,
    pytest.mark.timeout(400),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]

PORTS = [
    {"Name": "admin", "Port": 90, "Default": False},
    {"Name": "http", "Port": 80, "Default": True},
]
REGISTER = "/v1/agent/service/register"
COMMON: dict[str, Any] = {
    "ports": {"dns": 8600},
    "performance": STEADY,
    "autopilot": {**KEEP_DEAD, "server_stabilization_time": "1s", "last_contact_threshold": "2s"},
    **acls(agent=MASTER, default=MASTER),
}
"""ACLs are on because a new agent token makes Consul compare its services with the catalog."""


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    with closing(Agents(tmp_path)) as agents:
        yield agents


def require_ports() -> None:
    if version_of(current()) < (2, 0):
        pytest.skip("this Consul has one port for each service")


def start_clients(agents: Agents, server: AgentProcess) -> list[AgentProcess]:
    """Returns a client of Consul and one of ours. Each has a service with the name of its node."""
    programs = {"theirs": current(), "ours": OURS}
    clients = [agents.client(programs[name], name, server, **COMMON) for name in programs]
    for client in map(ready, clients):
        check = {"CheckID": "up", "TTL": "1h", "Status": "passing"}
        client.put(REGISTER, {"Name": client.name, "Ports": PORTS, "Check": check})
        query = {"Name": client.name, "Service": {"Service": client.name}}
        call_json(client, "POST", "/v1/query", query)
    return clients


def srv_ports(agent: AgentProcess, name: str) -> list[int]:
    question = dnslib.DNSRecord.question(f"{name}.consul", "SRV")
    answer = dnslib.DNSRecord.parse(question.send(agent.address, 8600, timeout=60))
    return [record.rdata.port for record in answer.rr]


def assert_shown(agent: AgentProcess, name: str) -> None:
    """Checks each way to find the service of the client with this name."""
    for mode in ("stale", "consistent", "cached", "index=1"):
        service = agent.get(f"/v1/health/service/{name}?{mode}")[0]["Service"]
        assert (service["Port"], service["Ports"]) == (80, PORTS), (agent.name, mode)
    assert agent.get(f"/v1/catalog/service/{name}?stale")[0]["ServicePort"] == 80, agent.name
    assert srv_ports(agent, f"{name}.service") == [80], agent.name
    assert srv_ports(agent, f"{name}.service.admin.port") == [90], agent.name
    if not agent.ours:
        return
    assert srv_ports(agent, f"{name}.query") == [80], agent.name
    read = [{"Service": {"Verb": "get", "Node": name, "Service": {"ID": name}}}]
    rows = [
        agent.get(f"/v1/catalog/node/{name}")["Services"][name],
        agent.get(f"/v1/catalog/node-services/{name}")["Services"][0],
        agent.get(f"/v1/internal/ui/node/{name}")["Services"][0],
        agent.get(f"/v1/query/{name}/execute")["Nodes"][0]["Service"],
        agent.put("/v1/txn", read)["Results"][0]["Service"],
    ]
    assert [row["Port"] for row in rows] == [80] * len(rows), agent.name


def assert_health_follows(client: AgentProcess, server: AgentProcess) -> None:
    for verb, count in (("fail", 0), ("pass", 1)):
        client.put(f"/v1/agent/check/{verb}/up")
        until(lambda n=count: len(server.get(f"/v1/health/service/{client.name}?passing")) == n)


def assert_in_sync(client: AgentProcess, server: AgentProcess) -> None:
    """Makes the client compare, which the removal of a stranger shows, and checks that it sends nothing."""
    before = client.log().count(f"Synced service: service={client.name}")
    for _ in range(2):  # The second comparison begins after the writes of the first.
        stranger = {"Node": client.name, "SkipNodeUpdate": True, "Service": {"Service": "stranger"}}
        server.put("/v1/catalog/register", stranger)
        token = server.put("/v1/acl/token", {"Policies": [{"Name": "global-management"}]})
        client.put("/v1/agent/token/agent", {"Token": token["SecretID"]})
        until(lambda: not server.get("/v1/catalog/service/stranger"))
    assert client.log().count(f"Synced service: service={client.name}") == before > 0


def assert_all_works(servers: list[AgentProcess], clients: list[AgentProcess]) -> None:
    for client in clients:
        assert_health_follows(client, servers[0])
        for agent in (*servers, *clients):
            until(lambda a=agent, c=client: assert_shown(a, c.name) is None, timeout_s=20)
        assert_in_sync(client, servers[0])
    for agent in (*servers, *clients):
        service = {"ID": agent.name, "Service": "far", "Ports": PORTS}
        agent.put(
            "/v1/catalog/register", {"Node": "far", "Address": "192.0.2.1", "Service": service}
        )
        if agent.ours:  # What it has answered can be written back.
            row = agent.get("/v1/catalog/node/far")["Services"][agent.name]
            agent.put("/v1/txn", [{"Service": {"Verb": "cas", "Node": "far", "Service": row}}])


@pytest.mark.parametrize("is_ours", [True, False], ids=["our server", "their server"])
def test_clients_of_both_programs_register_at_one_server(agents: Agents, is_ours: bool) -> None:
    require_ports()
    server = acl_ready(agents.server(OURS if is_ours else current(), "s1", **COMMON))
    assert_all_works([server], start_clients(agents, server))


def test_either_program_leads_a_mixed_quorum(agents: Agents) -> None:
    require_ports()
    ours = acl_ready(agents.server(OURS, "s1", **COMMON))
    theirs = agents.client(current(), "s2", ours, server=True, **COMMON)
    servers = [ours, theirs]
    until(lambda: voters(ours) == {"s1", "s2"})
    clients = start_clients(agents, ours)
    assert leader_of(servers) is ours
    assert_all_works(servers, clients)
    call_json(ours, "POST", "/v1/operator/raft/transfer-leader")
    until(lambda: leader_of(servers) is theirs)
    assert_all_works(servers, clients)


def test_the_check_of_consuls_client_arrives_while_its_service_is_refused(agents: Agents) -> None:
    require_ports()
    server = ready(agents.server(OURS, "s1"))
    client = ready(agents.client(current(), "theirs", server))
    check = {"CheckID": "up", "TTL": "1h", "Status": "passing"}
    for ports in (PORTS, [*PORTS, {"Name": "HTTP", "Port": 81}]):  # We ignore the case of names.
        client.put(REGISTER, {"Name": client.name, "Ports": ports, "Check": check})
        until(lambda: server.get(f"/v1/health/service/{client.name}?passing"))
    assert_health_follows(client, server)
    assert server.get(f"/v1/catalog/service/{client.name}")[0]["ServicePorts"] == PORTS


def test_a_registration_says_that_the_servers_cannot_store_the_ports(agents: Agents) -> None:
    if version_of(current()) >= (2, 0):
        pytest.skip("this Consul stores several ports")
    client = ready(agents.client(OURS, "ours", ready(agents.server(current(), "s1"))))
    status, _, text = call(client, "PUT", REGISTER, {"Name": "web", "Ports": PORTS}, token="")
    assert status == 500
    assert "cannot store Service.Ports: replace the server s1" in text
    client.put(REGISTER, {"Name": "web", "Port": 80})
    until(lambda: client.get("/v1/catalog/service/web"))


def test_peers_exchange_all_ports(agents: Agents) -> None:
    require_ports()
    config: dict[str, Any] = {"connect": {"enabled": True}, "ports": {"dns": 8600}}
    ours = ready(agents.server(OURS, "ours", **config))
    theirs = ready(agents.server(current(), "theirs", datacenter="far", **config))
    token = until(lambda: call_json(theirs, "POST", "/v1/peering/token", {"PeerName": "ours"}))
    until(
        lambda: (
            call_json(ours, "POST", "/v1/peering/establish", {"PeerName": "theirs", **token}) == {}
        )
    )
    for exporter, importer in ((ours, theirs), (theirs, ours)):
        exporter.put(REGISTER, {"Name": "web", "Ports": PORTS})
        services = [{"Name": "web", "Consumers": [{"Peer": importer.name}]}]
        exporter.put(
            "/v1/config", {"Kind": "exported-services", "Name": "default", "Services": services}
        )
    for exporter, importer in ((ours, theirs), (theirs, ours)):
        path = f"/v1/health/service/web?peer={exporter.name}"
        (row,) = until(lambda i=importer, p=path: i.get(p))
        assert (row["Service"]["Port"], row["Service"]["Ports"]) == (80, PORTS), importer.name
        assert srv_ports(importer, f"web.service.{exporter.name}.peer") == [80]
