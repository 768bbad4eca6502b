"""A peered cluster of Consul becomes ours one server at a time, and goes back. Its peer notices nothing."""

import json
import shutil
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from tests.current.test_current_peer_stream import let_lead
from tests.interop.acl_support import MASTER, acls, call_json
from tests.interop.agent_support import OURS, AgentProcess, Agents, current, until
from tests.interop.peer_stream_support import Side, deletion_arrives

pytestmark = [
    pytest.mark.peer,
    pytest.mark.timeout(900),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]


@pytest.mark.parametrize("role", ["acceptor", "dialer"])
def test_a_peered_cluster_migrates_and_goes_back(tmp_path: Path, role: str) -> None:
    with closing(Agents(tmp_path)) as agents:
        cluster = Side(agents, "east", *[current()] * 3)
        peer = Side(agents, "west", current())
        client = _client_of(agents, cluster)
        acceptor, dialer = (cluster, peer) if role == "acceptor" else (peer, cluster)
        for side in (cluster, peer):
            _export_mesh_service(side)
        token = acceptor.token()
        until(lambda: dialer.establish(token) or True)  # Consul's certificate may be late
        before = [until(lambda side=side: _imported(side)) for side in (cluster, peer)]
        _assert_safe(cluster.servers[0])

        ports = count(1)
        for program in (OURS, current()):
            for server in list(cluster.servers):
                _replace(cluster, server, program)
                for leader in _one_of_each_program(cluster):
                    let_lead(cluster, leader)
                    _assert_changes_flow(cluster, peer, next(ports))
                    for agent in (*cluster.servers, client):
                        _assert_api_works(agent, peer)
                    assert [_imported(side) for side in (cluster, peer)] == before
        deletion_arrives(cluster, peer)


def _client_of(agents: Agents, side: Side) -> AgentProcess:
    tls = side.servers[0].config["tls"]
    settings = acls(default=MASTER) | {"primary_datacenter": side.name}
    return agents.client(
        current(), "client", *side.servers, datacenter=side.name, tls=tls, **settings
    )


def _register(side: Side, service: dict[str, Any]) -> None:
    name = service["Service"]
    check = {"Name": name, "ServiceID": name, "Status": "passing"}
    body = {"Node": "n", "Address": "192.0.2.1", "Service": service, "Check": check}
    until(lambda: side.call("PUT", "catalog/register", body))


def _export_mesh_service(side: Side) -> None:
    """Exports `web`, which never changes, and a service with the datacenter's name."""
    proxy = {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "web"}}
    _register(side, {"Service": "web", "Port": 80, "Tags": ["a"], "Meta": {"b": "c"}})
    _register(side, {"Service": "web-sidecar-proxy", "Port": 81, **proxy})
    _register(side, {"Service": "mesh-gateway", "Port": 8443, "Kind": "mesh-gateway"})
    services = [{"Name": name, "Consumers": [{"Peer": "peer"}]} for name in ("web", side.name)]
    entry = {"Kind": "exported-services", "Name": "default", "Services": services}
    side.call("PUT", "config", entry)


def _imported(side: Side) -> list[dict[str, Any]]:
    """Returns what identifies the rows of `web`. A row that was lost meanwhile has a new `CreateIndex`."""
    found = []
    for kind in ("service", "connect"):
        (row,) = side.call("GET", f"health/{kind}/web?peer=peer")
        service = row["Service"]
        (check,) = row["Checks"]  # Consul imports the check later
        found.append({
            "indexes": [part["CreateIndex"] for part in (row["Node"], service, check)],
            "health": check["Status"],
            "mesh": service["Connect"].get("PeerMeta"),
            "virtual IP": service.get("TaggedAddresses", {}).get("consul-virtual"),
            **{key: service[key] for key in ("ID", "Port", "Tags")},
        })  # fmt: skip
    return found


def _assert_safe(server: AgentProcess) -> None:
    flags = f"-token={MASTER}", f"-config-file={server.path / 'agent.json'}", "-agents-checked"

    def check() -> bool:
        report = json.loads(server.cli(OURS, "migrate", "check", "-format=json", *flags)[1])
        assert report["Verdict"] == "safe", report
        return True

    until(check, interval_s=2)  # autopilot needs some seconds to call all servers healthy


def _replace(cluster: Side, server: AgentProcess, program: tuple[str, ...]) -> None:
    """Follows docs/how-to/migrating.md."""
    call_json(server, "PUT", "/v1/agent/leave")
    server.wait_exit()
    cluster.servers.remove(server)
    if server.ours:
        (server.path / "data/raft").unlink()
        shutil.rmtree(server.path / "data/raft-proconsul")
        (server.path / "data/server_metadata.json").unlink()
    until(lambda: len(_voters(cluster)) == 2)
    server.command = program
    server.config["retry_join"] = [other.address for other in cluster.servers]
    cluster.servers.append(server.start())
    until(lambda: server.name in _voters(cluster))


def _voters(cluster: Side) -> list[str]:
    rows = cluster.call("GET", "operator/raft/configuration")["Servers"]
    return [row["Node"] for row in rows if row["Voter"]]


def _one_of_each_program(cluster: Side) -> list[AgentProcess]:
    return list({server.ours: server for server in cluster.servers}.values())


def _assert_changes_flow(cluster: Side, peer: Side, port: int) -> None:
    for side in (cluster, peer):
        _register(side, {"Service": side.name, "Port": port})
    until(lambda: cluster.imported_ports(peer) == peer.imported_ports(cluster) == [port])
    until(lambda: cluster.state() == peer.state() == "ACTIVE")


def _assert_api_works(agent: AgentProcess, peer: Side) -> None:
    def ask(method: str, path: str, body: Any = None) -> Any:
        """Consul's agents need a moment to notice that a server is gone."""
        return until(lambda: [call_json(agent, method, f"/v1/{path}", body)], timeout_s=30)[0]

    until(lambda: ask("GET", "peering/peer")["StreamStatus"]["ImportedServices"])
    assert ask("GET", "peering/peer")["Remote"]["Datacenter"] == peer.name
    assert len(ask("GET", "health/connect/web?peer=peer")) == 1
    assert ask("POST", "peering/token", {"PeerName": "other"})["PeeringToken"]
    assert {row["Name"] for row in ask("GET", "peerings")} == {"peer", "other"}
    ask("DELETE", "peering/other")
    until(lambda: [row["Name"] for row in ask("GET", "peerings")] == ["peer"])
