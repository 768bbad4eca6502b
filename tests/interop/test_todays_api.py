"""The routes, commands, fields and DNS names that Consul gained after 1.8, on a client agent."""

import json
import re
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import dnslib
import grpc
import pytest

from proconsul.cli.main import main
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

PORTS = [{"Name": "admin", "Port": 90}, {"Name": "http", "Port": 80, "Default": True}]
FAR = {"Node": "far", "Address": "10.0.0.1"}
type Cli = Callable[..., str]


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agents]:
    agents = Agents(tmp_path_factory.mktemp("today"))
    yield agents
    agents.close()


@pytest.fixture(scope="module")
def agent(agents: Agents) -> AgentProcess:
    server = agents.server(OURS, "s1", connect={"enabled": True})
    agent = ready(agents.client(OURS, "c1", server, ports={"dns": 8600, "grpc": 8502}))
    sidecar = {"Proxy": {"Upstreams": [{"DestinationName": "db", "LocalBindPort": 1}]}}
    web = {"Name": "web", "Ports": PORTS, "Connect": {"SidecarService": sidecar}}
    agent.put("/v1/agent/service/register", web)
    for name in ("web", "db"):
        agent.put("/v1/catalog/register", FAR | {"Service": {"Service": name, "Port": 70}})
    agent.request("POST", "/v1/query", {"Name": "q", "Service": {"Service": "db"}})
    until(lambda: len(agent.get("/v1/catalog/node/c1")["Services"]) == 2)
    return agent


@pytest.fixture
def cli(
    agent: AgentProcess, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Cli:
    monkeypatch.setenv("CONSUL_HTTP_ADDR", f"{agent.address}:8500")
    monkeypatch.setenv("CONSUL_NAMESPACE", "default")
    monkeypatch.setenv("CONSUL_PARTITION", "default")

    def run(line: str, status: int = 0) -> str:
        assert main(line.split()) == status
        return capsys.readouterr()[status]

    return run


@pytest.mark.parametrize(
    ("name", "ports"),
    [
        ("web.service.dc1.dc", {70, 80}),
        ("web.service.default.ns.default.ap.dc1.dc", {70, 80}),
        ("web.service.admin.port", {90}),
        ("_web._tcp.service.admin.port.dc1.dc", {90}),
        ("_q._tcp.query", {70}),
        *((parent, set()) for parent in ("dc", "dc1.dc", "port.dc1.dc", "service.admin.port")),
        *((f"web.service.{other}", None) for other in ("x.port", "x.ns", "x.peer", "x.dc.dc1.dc")),
    ],
)
def test_dns_names_select_datacenter_and_port(agent: AgentProcess, name: str, ports: Any) -> None:
    question = dnslib.DNSRecord.question(f"{name}.consul", "SRV")
    answer = dnslib.DNSRecord.parse(question.send(agent.address, 8600, timeout=60))
    is_missing = answer.header.rcode == dnslib.RCODE.NXDOMAIN
    assert (None if is_missing else {record.rdata.port for record in answer.rr}) == ports


def test_a_sidecar_forwards_to_the_default_port(agent: AgentProcess) -> None:
    sidecar = agent.get("/v1/agent/service/web-sidecar-proxy")
    assert (sidecar["Proxy"]["LocalServicePort"], sidecar["Datacenter"]) == (80, "dc1")


@pytest.mark.parametrize(
    "port", [{"Name": "HTTP", "Port": 1}, {"Name": "a"}, {"Name": "a", "Port": 1, "Default": True}]
)
def test_ambiguous_ports_are_refused(agent: AgentProcess, port: Any) -> None:
    body = {"Name": "bad", "Ports": [*PORTS, port]}
    assert b"Ports[2]" in agent.request("PUT", "/v1/agent/service/register", body)[2]


@pytest.mark.parametrize(
    "route", ["service/deregister", "service/maintenance", "check/deregister", "check/pass"]
)
def test_unknown_ids_are_not_found(agent: AgentProcess, route: str) -> None:
    status, _, body = agent.request("PUT", f"/v1/agent/{route}/none?enable=true")
    assert status == 404
    assert body.decode().startswith(f'Unknown {route.partition("/")[0]} ID "none". Ensure')


def test_the_service_of_a_check_is_not_found(agent: AgentProcess) -> None:
    check = {"Name": "c", "TTL": "1h", "ServiceID": "none"}
    assert agent.request("PUT", "/v1/agent/check/register", check)[0] == 404


def test_checks_have_their_later_fields(agent: AgentProcess) -> None:
    assert agent.get("/v1/agent/checks")["service:web-sidecar-proxy:1"]["Interval"] == "10s"
    definition = {"Interval": "1s", "UDP": "a:1"}
    check = {"Name": "a", "Status": "passing", "Definition": definition}
    agent.put("/v1/catalog/register", FAR | {"Check": check})
    (stored,) = agent.get("/v1/health/node/far")
    assert (stored["Type"], stored["Definition"]) == ("udp", definition)


def test_config_entries_are_filtered_and_deleted_by_index(agent: AgentProcess, cli: Cli) -> None:
    for name in ("tcp", "grpc"):
        agent.put("/v1/config", {"Kind": "service-defaults", "Name": name, "Protocol": name})
    assert cli("config list -kind service-defaults -filter Protocol==grpc") == "grpc\n"
    delete = "config delete -kind service-defaults -name tcp -cas -modify-index"
    assert "not deleted" in cli(f"{delete} 1", 1)
    cli(f"{delete} {agent.get('/v1/config/service-defaults/tcp')['ModifyIndex']}")


def test_a_snapshot_is_named_measured_and_decoded(
    agent: AgentProcess, cli: Cli, tmp_path: Path
) -> None:
    agent.put("/v1/config", {"Kind": "service-resolver", "Name": "saved"})
    cli('kv import -prefix a [{"key":"b/c","value":"eA=="}]')
    cli(f"snapshot save -append-filename node,dc {tmp_path}/x.snap")
    path = tmp_path / "x-dc1-c1.snap"
    (keys,) = json.loads(cli(f"snapshot inspect -format json -kvdetails {path}"))["StatsKV"]
    assert (keys["Name"], keys["Count"]) == ("a/b", 1)
    records = [json.loads(line) for line in cli(f"snapshot decode {path}").splitlines()]
    assert [row["Data"]["Value"] for row in records if row["Type"] == "KVS"] == ["eA=="]
    assert "saved" in [row["Data"]["Name"] for row in records if row["Type"] == "ConfigEntry"]


def test_commands_report_on_the_cluster(agent: AgentProcess, cli: Cli) -> None:
    until(lambda: agent.get("/v1/operator/autopilot/state")["Leader"])
    assert "Status:          leader" in cli("operator autopilot state")
    assert "Billable Service Instances Total: 3" in cli("operator usage instances")
    assert len(cli("members -filter Name==s1").splitlines()) == 2
    until(lambda: re.search(r"Leader By\ns1 .* [1-9]\d* +-\n", cli("operator raft list-peers")))
    assert "is open" in cli(f"troubleshoot ports -host {agent.address} -ports 8500")
    nodes = json.loads(agent.cli(OURS, "watch", "-type=nodes", "-filter=Node==far")[1])
    assert [node["Node"] for node in nodes] == ["far"]


def test_overviews_combine_catalog_and_intentions(agent: AgentProcess, cli: Cli) -> None:
    cli("intention create -namespace default -deny * db")
    agent.put(
        "/v1/config", {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "db"}]}
    )
    assert len(agent.get("/v1/internal/ui/gateway-intentions/out")) == 1
    assert agent.get("/v1/internal/ui/catalog-overview")["Nodes"][0]["Total"] == 3
    for name, side, other in ("web", "Upstreams", "db"), ("db", "Downstreams", "web"):
        (row,) = agent.get(f"/v1/internal/ui/service-topology/{name}?kind=")[side]
        assert (row["Name"], row["Intention"]["Allowed"]) == (other, False)


def test_debug_saves_the_past_from_the_journal(
    cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    debug = f"debug -since 1h -archive=false -output {tmp_path}"
    assert "the journal shows no log" in cli(f"{debug}/without", 1)
    (tmp_path / "journalctl").symlink_to("/bin/echo")
    cli(f"{debug}/with")
    (since,) = re.findall(r"--since=@(\d+) ", (tmp_path / "with/consul.log").read_text())
    assert 3600 <= time.time() - int(since) < 7200
    assert json.loads((tmp_path / "with/metrics.json").read_text())["Gauges"]


def test_metrics_are_streamed(agent: AgentProcess) -> None:
    with urlopen(f"http://{agent.address}:8500/v1/agent/metrics/stream", timeout=60) as stream:
        assert "Gauges" in json.loads(stream.readline())


@pytest.mark.parametrize("path", ["namespaces", "config/sameness-group"])
def test_lists_of_missing_features_are_empty_and_block(agent: AgentProcess, path: str) -> None:
    index = agent.request("GET", f"/v1/{path}")[1]["X-Consul-Index"]
    started = time.monotonic()
    assert agent.get(f"/v1/{path}?index={index}&wait=60ms") == []
    assert time.monotonic() - started > 0.05


def test_missing_features_are_named(agent: AgentProcess, cli: Cli) -> None:
    assert "Enterprise" in cli("namespace create -name a", 1)
    assert cli("namespace list -format=json") == "[]\n"
    assert "Enterprise" in cli("members -partition a", 1)
    with grpc.insecure_channel(f"{agent.address}:8502", [("grpc.enable_http_proxy", 0)]) as channel:
        call = channel.unary_unary("/hashicorp.consul.resource.ResourceService/Read")
        with pytest.raises(grpc.RpcError, match="resource API"):
            call(b"", timeout=60, wait_for_ready=True)


def test_data_that_a_server_of_consul_cannot_store_is_refused(
    agents: Agents, agent: AgentProcess
) -> None:
    leader = ready(agents.server(OURS, "ours"))
    consul = agents.client(THEIRS, "theirs", leader, server=True)
    until(lambda: len(leader.get("/v1/operator/raft/configuration")["Servers"]) == 2)
    body = FAR | {"Service": {"Service": "web", "Ports": PORTS}}
    assert b"cannot store Service.Ports" in leader.request("PUT", "/v1/catalog/register", body)[2]
    proxy = {"DestinationServiceName": "web", "Mode": "transparent"}
    sidecar = {"Service": "sidecar", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
    operation = {"Service": {"Verb": "set", "Node": "ours", "Service": sidecar}}
    assert b"cannot store" in leader.request("PUT", "/v1/txn", [operation])[2]
    leader.put("/v1/catalog/register", FAR | {"Service": {"Service": "web", "Ports": []}})
    snapshot = agent.request("GET", "/v1/snapshot")[2]
    assert b"the snapshot has Ports" in leader.request("PUT", "/v1/snapshot", snapshot)[2]
    leader.put("/v1/txn", [{"KV": {"Verb": verb, "Key": "a"}} for verb in ("get-or-empty", "set")])
    until(lambda: consul.get("/v1/kv/a?stale"))


def test_nothing_is_sent_to_a_leader_of_consul_that_it_would_drop(agents: Agents) -> None:
    leader = agents.server(THEIRS, "leader")
    body = FAR | {"Service": {"Service": "web", "Ports": PORTS}}
    for ours in (
        agents.client(OURS, "client", leader),
        agents.client(OURS, "follower", leader, server=True),
    ):
        assert b"cannot store" in ready(ours).request("PUT", "/v1/catalog/register", body)[2]
        local = {"Name": "web", "Ports": PORTS}
        assert b"cannot store" in ours.request("PUT", "/v1/agent/service/register", local)[2]


def test_consul_is_not_added_to_raft_while_a_later_field_is_in_use(agents: Agents) -> None:
    leader = ready(agents.server(OURS, "first"))
    leader.put("/v1/catalog/register", FAR | {"Service": {"Service": "web", "Ports": PORTS}})
    agents.client(THEIRS, "late", leader, server=True)
    until(lambda: "cannot share Ports" in leader.log())
    assert len(leader.get("/v1/operator/raft/configuration")["Servers"]) == 1


def test_a_reload_turns_profiles_on_and_off(agents: Agents, tmp_path: Path) -> None:
    """Consul #17565"""
    agent = agents.make(OURS, "debugged")
    agent.config |= {"server": True, "bootstrap": True}
    agent.start(f"-config-dir={tmp_path}")
    ready(agent)
    for enabled in (True, False):
        (tmp_path / "debug.json").write_text(json.dumps({"enable_debug": enabled}))
        agent.put("/v1/agent/reload")
        assert (agent.request("GET", "/debug/pprof/goroutine")[0] == 200) is enabled
