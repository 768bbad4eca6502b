"""What a program may rely on once an agent answers HTTP or a registration, and if the agent crashes."""

import signal
import socket
from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.acl_support import MASTER, acl_ready, acls
from tests.interop.agent_support import (
    OURS,
    QUICK,
    STEADY,
    THEIRS,
    AgentProcess,
    Agents,
    needs_consul,
    ready,
    until,
)

pytestmark = pytest.mark.nightly

GAVE_UP = "the HTTP port opens although this agent is not ready"
TOLERANT = {"suspicion_mult": 300}
"""With this gossip setting, a slow restart cannot turn `serfHealth` critical."""
DNS_QUESTION = b"\1\2\1\0\0\1\0\0\0\0\0\0\2vm\4node\6consul\0\0\1\0\1"


@pytest.mark.parametrize("flags", [["-dev"], ["-server", "-bootstrap-expect=1"]], ids=" ".join)
def test_a_server_alone_is_ready_when_its_http_port_responds(
    tmp_path: Path, flags: list[str]
) -> None:
    agents = Agents(tmp_path)
    try:
        agent = agents.make(OURS, "vm", ports={"dns": 8600})
        if "-dev" in flags:
            del agent.config["data_dir"]
        agent.start(*flags)
        leader = until(lambda: [agent.leader()])  # the first response, whatever it is
        checks = agent.get("/v1/health/node/vm")
        node = agent.get("/v1/catalog/node/vm")["Node"]
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as dns:
            dns.settimeout(5)
            dns.sendto(DNS_QUESTION, (agent.address, 8600))
            response = dns.recv(1000)
        assert leader == [f"{agent.address}:8300"]
        assert [check["CheckID"] for check in checks] == ["serfHealth"]
        assert node["TaggedAddresses"]["lan"] == agent.address
        assert socket.inet_aton(agent.address) in response
    finally:
        agents.close()


def _starts_in_time(agent: AgentProcess) -> bool:
    """Starts the agent again and waits for its port. False if it gave up waiting, as on a busy machine."""
    agent.stop()
    agent.log_path.write_text("")
    agent.start()
    until(lambda: agent.request("GET", "/v1/agent/checks"), interval_s=0.002)
    until(lambda: "agent running!" in agent.log(), interval_s=0.002)
    return GAVE_UP not in agent.log()


@pytest.mark.parametrize(
    "command", [OURS, pytest.param(THEIRS, marks=needs_consul)], ids=["ours", "Consul"]
)
def test_an_agent_that_finds_a_leader_is_ready_when_its_http_port_responds(
    tmp_path: Path, command: tuple[str, ...]
) -> None:
    def start_and_check(agent: AgentProcess, version: str) -> None:
        agent.config.update(node_meta={"version": version}, gossip_lan=TOLERANT, performance=STEADY)
        until(lambda: _starts_in_time(agent))
        (node,) = first.get(f"/v1/internal/ui/nodes?filter=Node=={agent.name}")
        assert node["Meta"]["version"] == version
        assert [(c["CheckID"], c["Status"]) for c in node["Checks"]] == [("serfHealth", "passing")]
        assert agent.leader() == f"{first.address}:8300"

    with closing(Agents(tmp_path)) as agents:
        # The second server gets no vote, so that the first one leads whatever happens to it.
        autopilot = {"server_stabilization_time": "1h"}
        first = ready(agents.server(command, "first", autopilot=autopilot, gossip_lan=TOLERANT))
        start_and_check(agents.make(OURS, "second", server=True, start_join=[first.address]), "1")
        client = agents.make(OURS, "client", retry_join=[first.address])
        start_and_check(client, "1")
        until(lambda: "alive: first" in (client.path / "data/serf/local.snapshot").read_text())
        del client.config["retry_join"]  # It has only its saved peers now.
        start_and_check(client, "2")


def test_an_agent_does_not_wait_for_what_needs_an_operator(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        waiting = agents.server(OURS, "waiting", bootstrap_expect=3)
        denying = acl_ready(agents.server(OURS, "denying", **acls(agent=MASTER)))
        until(waiting.members)
        for agent in (
            agents.make(OURS, "nobody-to-join"),
            agents.make(OURS, "refused", retry_join=[f"{waiting.address}:1"]),
            agents.make(OURS, "no-quorum", retry_join=[waiting.address]),
            agents.make(OURS, "no-token", retry_join=[denying.address]),
        ):
            until(lambda agent=agent: _starts_in_time(agent))


def test_the_port_opens_with_a_warning_if_the_address_to_join_is_silent(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents, socket.create_server(("127.0.0.1", 0)) as silent:
        agent = agents.make(OURS, "client", retry_join=[f"127.0.0.1:{silent.getsockname()[1]}"])
        until(agent.start().members)
        until(lambda: f"{GAVE_UP}: no server has answered" in agent.log())


def test_agents_without_a_quorum_respond_and_report_that_they_have_no_leader(
    tmp_path: Path,
) -> None:
    agents = Agents(tmp_path)
    try:
        quick = {**QUICK, "rpc_hold_timeout": "100ms"}
        server = agents.server(OURS, "server", bootstrap_expect=3, performance=quick)
        client = agents.client(OURS, "client", performance=quick)
        for agent in (server, client):
            assert until(lambda agent=agent: agent.members()) == {agent.name: 1}
            assert agent.request("GET", "/v1/catalog/nodes")[0] == 500
        assert server.leader() == ""
        assert client.put("/v1/agent/service/register", {"Name": "early"}) is None
    finally:
        agents.close()


@pytest.mark.parametrize("command", [OURS, pytest.param(THEIRS, marks=needs_consul)])
def test_a_registration_is_in_the_catalog_when_it_is_answered(
    tmp_path: Path, command: tuple[str, ...]
) -> None:
    agents = Agents(tmp_path)
    try:
        server = ready(agents.server(command, "server"))
        client = ready(agents.client(command, "client", server))
        for agent in (server, client):
            for number in range(5):
                name = f"{agent.name}-{number}"
                check = {"CheckID": name, "TTL": "60s", "Status": "passing"}
                agent.put("/v1/agent/service/register", {"Name": name, "Check": check})
                assert server.get(f"/v1/health/service/{name}?passing")
                agent.put(f"/v1/agent/check/fail/{name}")
                assert not server.get(f"/v1/health/service/{name}?passing")
                agent.put(f"/v1/agent/service/deregister/{name}")
                assert not server.get(f"/v1/catalog/service/{name}")
    finally:
        agents.close()


def test_a_crash_leaves_a_traceback_in_the_log(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        server = ready(agents.server(OURS, "s1"))
        assert server.stop(signal.SIGSEGV) != 0
        assert "Segmentation fault" in server.log()
        assert "app/agent.py" in server.log()
