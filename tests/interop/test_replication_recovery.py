"""A secondary of two servers keeps its data through a weak token and a wiped primary, of either program."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev.pki import REPLICATION_RULES
from tests.interop.acl_support import MASTER, acl_ready, acls, as_in_1_8, call, call_json, cli
from tests.interop.agent_support import OURS, THEIRS, AgentProcess, Agents, needs_consul, until

pytestmark = [*needs_consul, pytest.mark.ci]

INTENTIONS = "/v1/connect/intentions"
MESH: dict[str, Any] = {"connect": {"enabled": True}}
type Servers = list[AgentProcess]


@pytest.fixture(scope="module", params=[OURS, THEIRS], ids=["ours", "consul"])
def servers(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Servers]:
    """The primary, then the secondary's leader and its follower."""
    agents = Agents(tmp_path_factory.mktemp("recovery"))
    try:
        primary = agents.server(request.param, "p1", datacenter="dc1", **MESH, **acls())
        common = {
            "datacenter": "dc2",
            "retry_join_wan": [primary.address],
            **MESH,
            **acls(secondary=True),
        }
        leader = agents.server(OURS, "s1", telemetry={"prometheus_retention_time": "1m"}, **common)
        agents.server(OURS, "s2", bootstrap=False, retry_join=[leader.address], **common)
        for agent in agents.all:
            acl_ready(agent)
        yield agents.all
    finally:
        agents.close()


def deny(agent: AgentProcess, source: str) -> None:
    call_json(
        agent, "POST", INTENTIONS, {"SourceName": source, "DestinationName": "db", "Action": "deny"}
    )


def fill(primary: AgentProcess, secondary: AgentProcess, source: str) -> None:
    deny(primary, source)
    call_json(primary, "PUT", "/v1/config", {"Kind": "service-defaults", "Name": "db"})
    until(lambda: contents(secondary) == contents(primary))


def contents(agent: AgentProcess) -> list[Any]:
    paths = {INTENTIONS: "ID", "/v1/config/service-defaults": "Name", "/v1/acl/policies": "ID"}
    rows = [
        sorted(row[key] for row in json.loads(as_in_1_8(path, 200, call(agent, "GET", path)[2])[1]))
        for path, key in paths.items()
    ]
    return [*rows, call_json(agent, "GET", "/v1/connect/ca/roots")["ActiveRootID"]]


def wait_for_status(secondary: Servers, code: int, message: str = "") -> None:
    def is_reported() -> bool:
        for server in secondary:
            found, out, err = cli(server, OURS, "federation", "status")
            assert (found, message in out) == (code, True), out + err
        return True

    until(is_reported)


def use_token(primary: AgentProcess, secondary: Servers, name: str, rules: str) -> None:
    """Its role also has a policy for another datacenter, which Consul refuses to resolve."""
    call_json(primary, "PUT", "/v1/acl/policy", {"Name": name, "Rules": rules})
    call_json(primary, "PUT", "/v1/acl/policy", {"Name": f"{name}-9", "Datacenters": ["dc9"]})
    links = [{"Name": name}, {"Name": f"{name}-9"}]
    call_json(primary, "PUT", "/v1/acl/role", {"Name": name, "Policies": links})
    secret = call_json(primary, "PUT", "/v1/acl/token", {"Roles": [{"Name": name}]})["SecretID"]
    for server in secondary:
        call_json(server, "PUT", "/v1/agent/token/replication", {"Token": secret})


def test_a_weak_token_is_reported_and_the_right_one_heals(servers: Servers) -> None:
    primary, *secondary = servers
    fill(primary, secondary[0], "cron")
    wait_for_status(secondary, 0)
    before = contents(secondary[0])
    use_token(primary, secondary, "weak", 'operator = "write"')
    deny(primary, "api")
    wait_for_status(secondary, 1, "may not read every intention")
    intentions, entries, *_ = contents(secondary[0])
    assert (set(intentions) >= set(before[0]), entries) == (True, ["db"])
    use_token(primary, secondary, "right", REPLICATION_RULES)
    wait_for_status(secondary, 0)
    until(lambda: contents(secondary[0]) == contents(primary))


def test_a_local_token_is_dropped_on_the_way_to_another_datacenter(servers: Servers) -> None:
    fill(servers[0], servers[1], "hidden")
    body = {"Local": True, "Policies": [{"Name": "global-management"}]}
    local = call_json(servers[1], "PUT", "/v1/acl/token", body)["SecretID"]
    assert call(servers[1], "GET", f"{INTENTIONS}?dc=dc1", token=local)[::2] == (200, "[]")


def test_a_wiped_primary_is_followed_only_after_a_restore_or_the_command(
    servers: Servers, tmp_path: Path
) -> None:
    primary, *secondary = servers
    leader = secondary[0]
    backup = str(tmp_path / "backup.snap")
    fill(primary, leader, "web")
    before = contents(leader)
    assert cli(primary, OURS, "snapshot", "save", backup)[0] == 0
    primary.stop()
    shutil.rmtree(primary.path / "data")
    acl_ready(primary.start("-retry-join-wan", leader.address))
    wait_for_status(secondary, 1, "another cluster answers as the primary")
    assert contents(leader) == before
    assert any("[ERROR]" in line and "follow-primary" in line for line in leader.complaints())
    metrics = call(leader, "GET", "/v1/agent/metrics?format=prometheus")[2]
    assert "leader_replication_foreign_primary 1" in metrics
    rebuilt = str(tmp_path / "rebuilt.snap")
    assert cli(primary, OURS, "snapshot", "save", rebuilt)[0] == 0

    assert cli(primary, OURS, "snapshot", "restore", backup)[0] == 0
    wait_for_status(secondary, 0)
    assert contents(leader) == before

    assert cli(primary, OURS, "snapshot", "restore", "-foreign", rebuilt)[0] == 0
    call_json(leader, "PUT", "/v1/agent/token/replication", {"Token": MASTER})
    wait_for_status(secondary, 1, "another cluster answers as the primary")
    assert "now follows" in cli(secondary[1], OURS, "federation", "follow-primary")[1]
    wait_for_status(secondary, 0)
    until(lambda: contents(leader) == contents(primary) != before)
