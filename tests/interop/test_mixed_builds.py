"""This build in one quorum with the previous one, and with a next one that follows the recipe."""

import re
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.interop.agent_support import (
    KEEP_DEAD,
    OURS,
    STEADY,
    AgentProcess,
    Agents,
    ready,
    until,
)
from tests.support.previous_build import extract_previous, write_following

pytestmark = [pytest.mark.peer, pytest.mark.ci]

type Build = tuple[str, ...]
ENTRY = "/v1/config/terminating-gateway/edge"
PLAIN = {"Kind": "terminating-gateway", "Name": "edge", "Services": [{"Name": "db"}]}
NEWER = PLAIN | {"Services": [{"Name": "db", "Steward": "ann"}]}


def build_in(directory: Path) -> Build:
    return ("env", f"PYTHONPATH={directory / 'src'}", *OURS)


@pytest.fixture(scope="module")
def previous(tmp_path_factory: pytest.TempPathFactory) -> Build:
    return build_in(extract_previous(tmp_path_factory.mktemp("previous")).parent)


@pytest.fixture(scope="module")
def following(tmp_path_factory: pytest.TempPathFactory) -> Build:
    return build_in(write_following(tmp_path_factory.mktemp("following")).parent)


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    agents = Agents(tmp_path)
    yield agents
    agents.close()


def peers(agent: AgentProcess) -> dict[str, Any]:
    return {row["Node"]: row for row in agent.get("/v1/operator/raft/configuration")["Servers"]}


def quorum(agents: Agents, *builds: Build) -> list[AgentProcess]:
    settings = {"bootstrap_expect": len(builds), "autopilot": KEEP_DEAD, "performance": STEADY}
    servers = [
        agents.make(build, f"s{n}", server=True, **settings) for n, build in enumerate(builds, 1)
    ]
    for server in servers:
        server.config["retry_join"] = [other.address for other in servers]
        server.start()
    return list(map(ready, servers))


def let_lead(server: AgentProcess) -> None:
    def leads() -> bool:
        if not (row := peers(server)[server.name])["Leader"]:
            server.request("POST", f"/v1/operator/raft/transfer-leader?id={row['ID']}")
        return row["Leader"]

    until(leads)


def restart(agent: AgentProcess, build: Build, how: int = signal.SIGTERM) -> AgentProcess:
    agent.stop(how)
    agent.command = build
    return agent.start()


def wait_for_refusal(agent: AgentProcess, path: str, body: Any, pattern: str) -> None:
    """Other errors are repeated, because the leader may just have changed."""

    def is_refused() -> bool:
        status, _, error = agent.request("PUT", path, body)
        if status == 200:
            pytest.fail(f"{agent.name} accepted the write")
        assert re.search(pattern, error.decode()), error
        return True

    until(is_refused)


def test_a_newer_field_is_refused_until_all_servers_are_upgraded(
    agents: Agents, previous: Build, following: Build
) -> None:
    new, other, old = servers = quorum(agents, following, following, previous)
    client = ready(agents.client(following, "c1", new))
    refusal = "cannot store Entry.Services.Steward: upgrade the server s3"
    for leader in (old, new):
        let_lead(leader)
        for agent in (new, other, client):
            wait_for_refusal(agent, "/v1/config", NEWER, refusal)
        until(lambda: client.put("/v1/config", PLAIN))

    old.stop()
    wait_for_refusal(new, "/v1/config", NEWER, refusal)
    restart(old, following)
    until(lambda: client.put("/v1/config", NEWER))
    until(lambda: all(s.get(f"{ENTRY}?stale")["Services"] == NEWER["Services"] for s in servers))


def test_a_downgrade_starts_only_if_it_loses_nothing(
    agents: Agents, previous: Build, following: Build, tmp_path: Path
) -> None:
    backups = tmp_path / "backups"
    backups.mkdir()
    schedule = {"snapshot": {"interval": "1h"}, "local_storage": {"path": str(backups)}}
    server = agents.server(previous, "s1", snapshot_agent=schedule)

    def last_backup() -> Any:
        return server.get("/v1/internal/federation/servers")["Snapshots"]["Last"]

    first = until(last_backup)
    ready(restart(server, following)).put("/v1/config", NEWER)
    assert until(last_backup) == first
    assert restart(server, previous, signal.SIGKILL).wait_exit() != 0
    assert "need SERVICE_STEWARD" in server.log()

    assert ready(restart(server, following)).get(ENTRY)["Services"] == NEWER["Services"]
    server.put("/v1/config", PLAIN)
    assert ready(restart(server, previous)).get(ENTRY)["Services"] == PLAIN["Services"]
    assert until(last_backup) == first
    joined = agents.client(previous, "s2", server, server=True)  # no guard may be left in the log
    until(lambda: joined.get(f"{ENTRY}?stale"))


def test_an_older_server_joins_only_while_no_newer_field_is_stored(
    agents: Agents, previous: Build, following: Build
) -> None:
    leader = ready(agents.server(following, "s1"))
    leader.put("/v1/config", NEWER)
    snapshot = leader.request("GET", "/v1/snapshot")[2]
    old = agents.client(previous, "s2", leader, server=True)
    until(lambda: "cannot share Services.Steward" in leader.log())
    assert list(peers(leader)) == ["s1"]

    leader.put("/v1/config", PLAIN)
    restart(leader, following)  # or wait a minute, until the leader looks at all members again
    until(lambda: old.get(f"{ENTRY}?stale")["Services"] == PLAIN["Services"])
    wait_for_refusal(leader, "/v1/snapshot?force", snapshot, "Steward.*upgrade the server s2")


@pytest.mark.nightly
def test_a_service_field_by_the_recipe_never_splits_three_builds(
    agents: Agents, previous: Build, following: Build
) -> None:
    newest, this, old = servers = quorum(agents, following, OURS, previous)
    client = ready(agents.client(following, "c1", newest))
    web = {"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}}
    client.put("/v1/agent/service/register", web)
    until(lambda: client.get("/v1/health/service/web?passing"))
    client.put("/v1/agent/service/register", web | {"Steward": "ann"})
    client.put("/v1/agent/check/fail/service:web")
    until(lambda: not client.get("/v1/health/service/web?passing"))

    far = {"Node": "far", "Address": "10.0.0.1", "Service": {"Service": "db", "Steward": "ann"}}
    txn = [{"Service": {"Verb": "set", "Node": "s1", "Service": far["Service"]}}]
    for leader in servers:
        let_lead(leader)
        for agent in (newest, client):
            for path, body in (("/v1/catalog/register", far), ("/v1/txn", txn)):
                wait_for_refusal(agent, path, body, "Service.Steward: upgrade the server s[23]")

    def stewards() -> list[str]:
        return [s.get("/v1/catalog/service/web?stale")[0]["ServiceSteward"] for s in servers]

    for server in (old, this):
        ready(restart(server, following))
    until(lambda: stewards() == ["ann"] * 3)
    for agent in (this, client):
        assert restart(agent, OURS, signal.SIGKILL).wait_exit() != 0
        assert "need SERVICE_STEWARD" in agent.log()
    assert restart(old, previous, signal.SIGKILL).wait_exit() != 0
    for server in (old, this):
        restart(server, following)
    until(lambda: stewards() == ["ann"] * 3)
