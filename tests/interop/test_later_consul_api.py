"""The features of Consul 1.21 to 2.1, through a client agent and with tokens of least privilege."""

import json
import uuid
from collections.abc import Iterator

import dnslib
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

pytestmark = [pytest.mark.nightly, *needs_consul]

MANAGEMENT = str(uuid.uuid4())
RANGE = {"virtual_ip_cidr_v4": "198.18.0.0/15"}


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agents]:
    agents = Agents(tmp_path_factory.mktemp("later"))
    yield agents
    agents.close()


@pytest.fixture(scope="module")
def agent(agents: Agents) -> AgentProcess:
    tokens = {"initial_management": MANAGEMENT, "default": MANAGEMENT}
    acl = {"enabled": True, "default_policy": "deny", "tokens": tokens}
    server = agents.server(OURS, "s1", acl=acl, connect=RANGE, session_ttl_min="1s")
    telemetry = {
        "certificate": {"enabled": True, "cache_duration": "5m", "info_threshold_days": 90}
    }
    return ready(
        agents.client(OURS, "c1", server, acl=acl, ports={"dns": 8600}, telemetry=telemetry)
    )


def test_a_monitor_without_an_agent_becomes_critical_and_loses_its_lock(
    agent: AgentProcess,
) -> None:
    """These are the steps of consul-esm."""
    rules = " ".join(
        f'{kind} "{name}" {{ policy = "write" }}'
        for kind, name in (("node", "esm"), ("session", "esm"), ("key", "leader"))
    )
    policy = agent.put("/v1/acl/policy", {"Name": "esm", "Rules": rules})
    secret = agent.put("/v1/acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]
    token = f"token={secret}"
    check = {"CheckID": "alive", "Type": "session", "Definition": {"SessionName": "health"}}
    agent.put(f"/v1/catalog/register?{token}", {"Node": "esm", "Address": "esm", "Checks": [check]})

    def status() -> str:
        (found,) = agent.get(f"/v1/health/node/esm?{token}")
        assert found["Definition"] == check["Definition"]
        return found["Status"]

    session = {"Node": "esm", "NodeChecks": ["alive"]}
    leader = agent.put(f"/v1/session/create?{token}", session)["ID"]
    assert agent.put(f"/v1/kv/leader?acquire={leader}&{token}", "esm")
    assert status() == "critical"
    health = agent.put(f"/v1/session/create?{token}", session | {"Name": "health"})["ID"]
    assert status() == "passing"
    agent.put(f"/v1/session/destroy/{health}?{token}")
    assert status() == "critical"
    assert "Session" not in agent.get("/v1/kv/leader")[0]

    agent.put(f"/v1/session/create?{token}", session | {"Name": "health", "TTL": "1s"})
    until(lambda: status() == "critical" and not agent.get("/v1/session/node/esm"))


def test_commands_set_copy_and_clear_the_name_of_a_token(agent: AgentProcess) -> None:
    def run(*words: str) -> dict[str, str]:
        status, output, errors = agent.cli(OURS, "acl", "token", *words, "-format=json")
        assert status == 0, errors
        return json.loads(output)

    accessor = run("create", "-name=ci", "-service-identity=web")["AccessorID"]
    assert run("update", f"-accessor-id={accessor}", "-description=d")["Name"] == "ci"
    assert run("clone", f"-accessor-id={accessor}")["Name"] == "ci"
    assert "Name" not in run("update", f"-accessor-id={accessor}", "-name=")
    assert [row["Name"] for row in agent.get("/v1/acl/tokens") if "Name" in row] == ["ci"]


def test_dns_gives_an_address_of_the_configured_range(agent: AgentProcess) -> None:
    def address() -> str:
        response = dnslib.DNSRecord.question("web.virtual.consul").send(
            agent.address, 8600, timeout=10
        )
        return str(dnslib.DNSRecord.parse(response).a.rdata)

    sidecar = {"SidecarService": {"Proxy": {"Mode": "transparent"}}}
    agent.put("/v1/agent/service/register", {"Name": "web", "Port": 80, "Connect": sidecar})
    until(lambda: address() == "198.18.0.1")


def test_there_are_no_feature_gates(agent: AgentProcess) -> None:
    assert agent.get("/v1/operator/features") == []
    status, _, errors = agent.cli(OURS, "operator", "feature", "set", "consul-ai", "enabled")
    assert (status, "no feature gates" in errors) == (1, True)


def test_a_server_with_its_own_range_is_told_to_migrate_by_snapshot(agents: Agents) -> None:
    theirs = ready(agents.server(THEIRS, "theirs"))
    file = theirs.path / "ours.json"
    file.write_text(json.dumps(theirs.config | {"connect": RANGE}))
    status, output, errors = theirs.cli(OURS, "migrate", "check", f"-config-file={file}")
    assert status != 0
    assert "disagree on virtual IPs" in " ".join((output + errors).split())
