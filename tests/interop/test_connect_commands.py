"""`connect envoy`, `connect expose` and exposed checks, with a real agent and real Envoys."""

import http.client
import json
import re
import socket
import ssl
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any, ClassVar

import grpc
import pytest

from proconsul.cli.main import main
from proconsul.pki import certs
from tests.interop.agent_support import OURS, AgentProcess, Agents, ready, until
from tests.interop.connect_commands_support import Machine, echo
from tests.interop.envoy_support import envoy_binary

pytestmark = [pytest.mark.peer, pytest.mark.ci]
type Output = pytest.CaptureFixture[str]

ZIPKIN_V2 = """{"http": {"name": "envoy.zipkin", "config": {
  "collector_cluster": "zipkin", "collector_endpoint": "/api/v1/spans", "shared_span_context": false}}}"""
LISTENER_V2 = """{"name": "extra", "address": {"pipe": {"path": "@extra"}}, "filter_chains": [{"filters": [
  {"name": "envoy.tcp_proxy", "config": {"stat_prefix": "extra", "cluster": "a"}}]}]}"""
SINK_V2 = '{"name": "envoy.statsd", "config": {"tcp_cluster_name": "b"}}'
TEMPLATE_V2 = """{
  "node": {"id": "{{ .ProxyID }}", "cluster": "own-{{ if ne .Token "x" }}{{ .ProxyCluster }}{{ end }}"},
  "static_resources": {"clusters": [
    {"name": "{{ .LocalAgentClusterName }}", "http2_protocol_options": {}, "tls_context": {},
     "hosts": [{"socket_address": {"address": "{{ .AgentAddress }}", "port_value": {{ .AgentPort }} }}]}
    {{- if .StaticClustersJSON -}}, {{ .StaticClustersJSON }}{{- end }}]},
  "stats_config": {{ .StatsConfigJSON }},
  "dynamic_resources": {"ads_config": {"api_type": "GRPC"}}
}"""


class Application(BaseHTTPRequestHandler):
    posted: ClassVar[list[str]] = []

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"proxied" if self.headers["x-forwarded-proto"] else b"direct")

    def do_POST(self) -> None:
        self.posted.append(self.path)
        self.do_GET()


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    with closing(Agents(tmp_path_factory.mktemp("agents"))) as agents:
        ports = {"dns": -1, "grpc": 8502, "expose_min_port": 21600, "expose_max_port": 21601}
        server = agents.server(
            OURS, "s1", ports=ports, connect={"enabled": True}, enable_central_service_config=True
        )
        central = {"envoy_stats_tags": ["Foo=bar", "canary"], "envoy_stats_flush_interval": "0.2s"}
        ready(server).put(
            "/v1/config", {"Kind": "proxy-defaults", "Name": "global", "Config": central}
        )
        yield server


@pytest.fixture
def machine(agent: AgentProcess, monkeypatch: pytest.MonkeyPatch) -> Iterator[Machine]:
    monkeypatch.setenv("CONSUL_HTTP_ADDR", f"{agent.address}:8500")
    with Machine(agent) as machine:
        yield machine


def get(machine: Machine, port: int, path: str) -> tuple[int, str]:
    with closing(http.client.HTTPConnection(machine.host, port, timeout=60)) as connection:
        connection.request("GET", path, headers={"x-client-trace-id": "test"})
        response = connection.getresponse()
        return response.status, response.read().decode()


def test_statistics_and_traces_come_out_as_with_consul(machine: Machine) -> None:
    host = machine.host
    application = machine.application(Application)
    upstream = machine.port()
    prometheus = machine.port()
    stats = machine.port()
    sink = machine.enter_context(socket.socket(type=socket.SOCK_DGRAM))
    sink.bind((host, 0))
    sink.settimeout(30)
    collector = {"socket_address": {"address": host, "port_value": application}}
    config = {
        "protocol": "http",
        "envoy_prometheus_bind_addr": f"{host}:{prometheus}",
        "envoy_stats_bind_addr": f"{host}:{stats}",
        "envoy_dogstatsd_url": f"udp://{host}:{sink.getsockname()[1]}",
        "envoy_tracing_json": ZIPKIN_V2,
        "envoy_extra_static_clusters_json": json.dumps({"name": "zipkin", "hosts": [collector]}),
    }
    itself = machine.upstream("s1", upstream) | {"Config": {"protocol": "http"}}
    machine.register("s1", application, Config=config, Upstreams=[itself])
    machine.run("envoy", "-sidecar-for=s1")
    until(lambda: get(machine, upstream, "/")[0] == 200 and "/api/v2/spans" in Application.posted)
    metrics = get(machine, prometheus, "/metrics")[1]
    for expected in (
        'local_cluster="s1"} ', 'foo="bar"', 'canary="1"', 'prefix="public_listener"',
        'consul_upstream_service="s1"', 'consul_upstream_datacenter="dc1"',
        'consul_source_service="s1"', 'consul_source_datacenter="dc1"',
        'consul_destination_service="s1"', 'consul_destination_datacenter="dc1"',
        'prefix="upstream"', 'consul_service="s1"', 'consul_datacenter="dc1"',
        'consul_target="1a47f6e1~s1.default.dc1"', "\nenvoy_cluster_upstream_rq_total{",
    ):  # fmt: skip
        assert expected in metrics
    assert "http.envoy_metrics.downstream_rq_active" in get(machine, stats, "/stats")[1]
    assert get(machine, prometheus, "/config_dump")[0] == 404
    assert get(machine, stats, "/stats/../config_dump")[0] == 404
    until(lambda: re.search(rb"envoy.cluster_name:1a47f6e1~s1(,|$)", sink.recv(9000)), interval_s=0)


def test_metrics_of_another_backend_are_served_over_tls_and_admin_calls_are_logged(
    machine: Machine, tmp_path: Path
) -> None:
    ca = certs.create_ca()
    port = machine.port()
    backend = machine.application(Application)
    pair = certs.create_certificate(ca, certs.CertificateRole.CLIENT, datacenter="dc1")
    flags = ["-prometheus-scrape-path=/merged", f"-prometheus-backend-port={backend}"]
    for name, pem in (("ca", ca.certificate), ("cert", pair.certificate), ("key", pair.key)):
        certs.write_new(tmp_path / name, pem, secret=True)
        flags.append(f"-prometheus-{name}-file={tmp_path / name}")
    stats = machine.port()
    log = tmp_path / "log"
    config = {
        "envoy_prometheus_bind_addr": f"{machine.host}:{port}",
        "envoy_stats_bind_addr": f"{machine.host}:{stats}",
    }
    logs = {"Enabled": True, "Type": "file", "Path": str(log)}
    machine.register("merged", backend, Config=config, AccessLogs=logs)
    envoy = machine.run("envoy", "-sidecar-for=merged", "-ignore-envoy-compatibility", *flags)
    until(lambda: get(machine, stats, "/stats")[0] == 200)

    context = ssl.create_default_context(cafile=tmp_path / "ca")
    context.check_hostname = False
    with closing(http.client.HTTPSConnection(machine.host, port, context=context)) as connection:
        connection.request("GET", "/merged")
        assert connection.getresponse().read() == b"proxied"
    envoy.terminate()  # it flushes its logs
    until(lambda: '"path":"/stats"' in log.read_text())


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        (
            {
                "envoy_statsd_url": "$STATSD",
                "envoy_dogstatsd_url": "unix:///run/dog.sock",
                "envoy_extra_static_clusters_json": '{"name": "a"}, {"name": "b"}',
                "envoy_extra_static_listeners_json": LISTENER_V2,
                "envoy_extra_stats_sinks_json": SINK_V2,
                "envoy_stats_config_json": '{"stats_matcher": {"reject_all": true}}',
            },
            ["8125", "dog.sock", "@extra", "tcp_cluster_name", "reject_all", "0.2s"],
        ),
        ({"envoy_bootstrap_json_tpl": TEMPLATE_V2}, ["own-Odd", "DELTA_GRPC", "canary", "re2."]),
    ],
)
def test_envoy_accepts_settings_that_were_written_for_its_old_api(
    machine: Machine,
    config: dict[str, str],
    expected: list[str],
    capsys: Output,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("STATSD", "udp://localhost:8125")
    monkeypatch.setenv("CONNECT_SIDECAR_FOR", "Odd")
    machine.register("Odd", 1, Config=config)
    assert main(["connect", "envoy", "-bootstrap"]) == 0
    bootstrap = capsys.readouterr().out
    assert [text for text in expected if text not in bootstrap] == []
    subprocess.run([envoy_binary(), "--mode", "validate", "--config-yaml", bootstrap], check=True)


@pytest.mark.parametrize(
    "name",
    ["envoy_statsd_url", "envoy_tracing_json", "envoy_stats_bind_addr", "envoy_bootstrap_json_tpl"],
)
def test_a_wrong_setting_is_named(machine: Machine, name: str, capsys: Output) -> None:
    machine.register("wrong", 1, Config={name: "{{ .Nonsense }}"})
    assert main(["connect", "envoy", "-sidecar-for=wrong", "-bootstrap"]) == 1
    assert name in capsys.readouterr().err


def test_proxies_and_upstreams_are_registered_from_files(
    machine: Machine, tmp_path: Path, capsys: Output
) -> None:
    (tmp_path / "shop.hcl").write_text("""
        services { name = "shop", port = 80, connect { sidecar_service {} } }
        services { name = "second", kind = "connect-proxy", port = 81
          proxy { destination_service_name = "shop", destination_service_id = "shop"
            expose { paths = [{ path = "/up", local_path_port = 80, listener_port = 82 }] }
            upstreams = [{ destination_name = "db", datacenter = "dc2", local_bind_port = 83
              mesh_gateway { mode = "local" }
              config { connect_timeout_ms = 5 } }] } }""")
    command = ["connect", "envoy", "-sidecar-for=shop", "-bootstrap", "-wait=0s"]
    assert main(command) == 1
    assert "No sidecar proxy registered for shop" in capsys.readouterr().err
    assert main(["services", "register", str(tmp_path / "shop.hcl")]) == 0
    proxy = machine.agent.get("/v1/agent/service/second")["Proxy"]
    (upstream,) = proxy["Upstreams"]
    assert (upstream["Datacenter"], upstream["MeshGateway"]) == ("dc2", {"Mode": "local"})
    assert upstream["Config"]["connect_timeout_ms"] == 5
    assert proxy["Expose"]["Paths"][0]["ListenerPort"] == 82
    assert main(command) == 1
    assert "following IDs: second, shop-sidecar-proxy" in capsys.readouterr().err


def test_a_service_is_exposed_through_an_ingress_and_a_terminating_gateway(
    machine: Machine, capsys: Output
) -> None:
    agent = machine.agent
    ready_port = machine.port()
    port = machine.port()
    agent.put("/v1/agent/service/register", {"Name": "db", "Port": machine.application(echo)})
    agent.put(
        "/v1/config", {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "db"}]}
    )
    for kind, name, own in (("ingress", "in", ready_port), ("terminating", "out", machine.port())):
        machine.run(
            "envoy",
            "-gateway",
            kind,
            "-register",
            "-service",
            name,
            f"-address={machine.host}:{own}",
        )
    expose = ["connect", "expose", "-service=db", "-ingress-gateway=in", f"-port={port}"]
    assert main(expose) == 0
    assert main(["intention", "create", "-replace", "-deny", "in", "db"]) == 0
    assert [main(expose), main(expose), main([*expose, "-protocol=http"])] == [0, 0, 1]
    output = capsys.readouterr()
    assert output.out.count('Successfully set up intention for "in" -> "db"') == 2
    assert "Intention already exists" in output.out
    assert 'conflicting protocol "tcp"' in output.err
    machine.connected(port)
    until(lambda: get(machine, ready_port, "/ready")[0] == 200)


def grpc_application(machine: Machine) -> int:
    server = grpc.server(ThreadPoolExecutor(1))
    serving: Any = grpc.unary_unary_rpc_method_handler(lambda *_: b"\x08\x01")
    server.add_generic_rpc_handlers(
        [grpc.method_handlers_generic_handler("grpc.health.v1.Health", {"Check": serving})]
    )
    port: int = server.add_insecure_port(f"{machine.host}:0")
    server.start()
    machine.callback(server.stop, None)
    return port


def test_checks_go_through_the_sidecar_for_as_long_as_it_exposes_them(machine: Machine) -> None:
    agent = machine.agent
    host = machine.host
    port = machine.application(Application)
    target = f"{host}:{grpc_application(machine)}/app"
    machine.register("app", port)
    machine.run("envoy", "-sidecar-for=app")
    for name, address in (("HTTP", f"http://{host}:{port}/up?full"), ("GRPC", target)):
        check = {"Name": name, name: address, "ServiceID": "app", "Interval": "1s"}
        agent.put("/v1/agent/check/register", check)

    def shows(name: str, text: str) -> None:
        until(lambda: text in agent.get("/v1/agent/checks")[name]["Output"])

    machine.register("app", port, Expose={"Checks": True})
    shows("HTTP", ":21600/up?full: 200 OK Output: proxied")
    shows("GRPC", ":21601/app: success")
    assert get(machine, 21600, "/other")[0] == 404
    agent.put("/v1/agent/service/deregister/app-sidecar-proxy")
    shows("HTTP", "Output: direct")
    shows("GRPC", f"{target}: success")
