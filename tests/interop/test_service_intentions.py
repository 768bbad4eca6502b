"""`service-intentions` in running agents, and beside clients, servers and datacenters of real Consul 1.8."""

import json
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.interop.agent_support import (
    OURS,
    THEIRS,
    AgentProcess,
    Agents,
    needs_consul,
    ready,
    until,
)

pytestmark = [*needs_consul, pytest.mark.ci]

IXN = "/v1/connect/intentions"
ENTRIES = "/v1/config/service-intentions"
MESH: dict[str, Any] = {"primary_datacenter": "dc1", "connect": {"enabled": True}}
PERMISSIONS = [{"Action": "allow", "HTTP": {"PathPrefix": "/v1", "Methods": ["GET"]}}]
HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
SOURCES = [
    {"Name": "web", "Permissions": PERMISSIONS},
    {"Name": "admin", "Action": "allow"},
    {"Name": "*", "Action": "deny"},
]
ENTRY = {"Kind": "service-intentions", "Name": "db", "Sources": SOURCES}
HCL = """
kind = "service-intentions"
name = "api"
sources = [{
  name = "web"
  permissions = [{
    action = "allow"
    http { path_prefix = "/v1", methods = ["get"] }
  }]
}]
"""


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    started = Agents(tmp_path)
    yield started
    started.close()


def primary_with_entry(agents: Agents, **config: Any) -> AgentProcess:
    bootstrap = {"bootstrap": [ENTRY, HTTP]}
    server = ready(agents.server(OURS, "p1", config_entries=bootstrap, **MESH, **config))
    until(lambda: server.get(ENTRIES))
    return server


def allowed(agent: AgentProcess) -> set[str]:
    """Returns the services that the agent lets connect to `db`."""
    found = set()
    for name in ("web", "admin", "other"):
        body = {"Target": "db", "ClientCertURI": f"spiffe://a.consul/ns/default/dc/dc1/svc/{name}"}
        status, _, response = agent.request("POST", "/v1/agent/connect/authorize", body)
        assert status == 200, response
        if json.loads(response)["Authorized"]:
            found.add(name)
    return found


def peers(server: AgentProcess) -> set[str]:
    return {peer["Node"] for peer in server.get("/v1/operator/raft/configuration")["Servers"]}


def test_commands_and_http_see_and_change_sources(agents: Agents, tmp_path: Path) -> None:
    server = primary_with_entry(agents)

    def run(line: str) -> str:
        return "".join(server.cli(OURS, *line.split())[1:])

    (tmp_path / "api.hcl").write_text(HCL)
    index = server.index(IXN)
    for outcome in ("written", "not updated"):
        assert outcome in run(f"config write -cas -modify-index=0 {tmp_path}/api.hcl")
    assert server.index(IXN) > index
    entry = json.loads(run("config read -kind service-intentions -name api"))
    assert entry["Sources"][0]["Permissions"] == PERMISSIONS
    for command in ("list", "get web api", "match api"):
        assert "1 permission" in run(f"intention {command}")
    assert "Allowed" in run("intention check web api")  # The default allows the other requests.
    run("intention create -replace web api")
    assert server.get(f"{ENTRIES}/api")["Sources"][0]["Action"] == "allow"
    run("intention delete web api")
    assert run("config list -kind service-intentions").split() == ["db"]

    paths = [f"{IXN}/exact?source=s{number}&destination=api" for number in range(6)]
    server.put(paths[0], {"Action": "deny", "Permissions": None})
    with ThreadPoolExecutor(6) as pool:
        assert all(pool.map(lambda path: server.put(path, {"Permissions": PERMISSIONS}), paths))
    for path in paths:
        assert server.get(path)["Permissions"] == PERMISSIONS
        server.put(path, server.get(path))
        assert server.request("DELETE", path)[0] == 200
    assert server.get(f"{IXN}/match?by=destination&name=api") == {"api": None}


def test_clients_and_secondaries_of_consul_take_permissions_for_denials(agents: Agents) -> None:
    primary = primary_with_entry(agents)
    joining = {"retry_join_wan": [primary.address], "retry_interval_wan": "1s", **MESH}
    ours = agents.server(OURS, "s2", datacenter="dc2", **joining)
    theirs = agents.server(THEIRS, "s3", datacenter="dc3", **joining)
    everybody = [primary, ours, theirs, agents.client(THEIRS, "c1", primary, **MESH)]
    for agent in everybody:
        ready(agent)

    def everybody_allows(*names: str) -> None:
        until(lambda: all(allowed(agent) == set(names) for agent in everybody))

    everybody_allows("admin")
    until(lambda: theirs.get("/v1/config/proxy-defaults"))
    assert ours.get(f"{ENTRIES}/db")["Sources"] == primary.get(f"{ENTRIES}/db")["Sources"]
    primary.put(f"{IXN}/exact?source=other&destination=db", {"Action": "allow"})
    everybody_allows("admin", "other")
    ours.put("/v1/config", ENTRY | {"Sources": [{"Name": "other", "Action": "deny"}]})
    everybody_allows("admin", "web")
    primary.request("DELETE", f"{ENTRIES}/db")
    everybody_allows("admin", "web", "other")


@pytest.mark.parametrize("trailing_logs", [10_000, 1], ids=["by-log", "by-snapshot"])
def test_a_server_of_consul_joins_only_without_entries(agents: Agents, trailing_logs: int) -> None:
    ours = primary_with_entry(agents, raft_trailing_logs=trailing_logs)
    snapshot = ours.request("GET", "/v1/snapshot")[2]
    joining = {"bootstrap": False, "retry_join": [ours.address], "retry_interval": "1s", **MESH}
    early = agents.server(THEIRS, "early", **joining)
    until(lambda: "Server early runs Consul" in ours.log())
    assert peers(ours) == {"p1"}
    early.stop()
    ours.put("/v1/config", ENTRY)
    until(lambda: ours.members()["early"] != 1)

    ours.request("DELETE", f"{ENTRIES}/db")
    ours.put("/v1/kv/last", b"1")
    late = agents.server(THEIRS, "late", **joining)
    until(lambda: late.get("/v1/kv/last?stale"))
    until(lambda: "Installed remote snapshot" in late.log())
    for path, body in (
        ("/v1/config", ENTRY),
        ("/v1/snapshot", snapshot),
        (f"{IXN}/exact?source=a&destination=b", {"Permissions": PERMISSIONS}),
    ):
        assert re.search(b"service-intentions.*Consul 1.8", ours.request("PUT", path, body)[2])


def test_a_follower_of_consul_refuses_entries_with_the_reason(agents: Agents) -> None:
    theirs = ready(agents.server(THEIRS, "leader", **MESH))
    ours = agents.server(OURS, "follower", bootstrap=False, retry_join=[theirs.address], **MESH)
    until(
        lambda: b"Consul 1.8, which cannot read them" in ours.request("PUT", "/v1/config", ENTRY)[2]
    )
    for action in (
        "allow",
        "deny",
    ):  # Consul 1.8 cannot write by name, so the agent looks up the ID
        ours.put(f"{IXN}/exact?source=web&destination=db", {"Action": action})
        assert [row["Action"] for row in theirs.get(IXN)] == [action]


def test_rows_are_read_and_deleted_as_an_entry_beside_consul(agents: Agents) -> None:
    ours = ready(agents.server(OURS, "leader", **MESH))
    theirs = agents.server(THEIRS, "follower", bootstrap=False, retry_join=[ours.address], **MESH)
    until(lambda: peers(ours) == {"leader", "follower"})
    for source in ("web", "admin", "other"):
        ours.put(f"{IXN}/exact?source={source}&destination=db", {"Action": "deny"})
    ours.request("DELETE", f"{IXN}/exact?source=web&destination=db")
    assert [source["Name"] for source in ours.get(f"{ENTRIES}/db")["Sources"]] == ["admin", "other"]
    until(lambda: {row["SourceName"] for row in theirs.get(f"{IXN}?stale")} == {"admin", "other"})
    assert ours.request("DELETE", f"{ENTRIES}/db")[0] == 200
    until(lambda: theirs.get(f"{IXN}?stale") == [])
