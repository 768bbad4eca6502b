"""`connect envoy` against an agent's HTTP stand-in, up to the hand-over to Envoy."""

import http.server
import json
import re
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, override

import pytest

from proconsul.cli.main import main
from proconsul.client import ApiCall, ApiResponse, Client, startup_retry
from proconsul.mesh.envoy_process import launcher
from proconsul.mesh.envoy_process.bootstrap import envoy_argv, find_envoy, reported_version
from proconsul.mesh.envoy_process.gateway_addresses import AddressFlag, parse_address
from proconsul.util.errors import ProconsulError
from tests.support.certs import TestAuthority

GATEWAY = {"Kind": "mesh-gateway", "ID": "gw-1", "Service": "gw", "Proxy": {"Config": {}}}


def run(argv: list[str]) -> int:
    return main(["connect", "envoy", *argv])


@dataclass
class Agent:
    address: str
    grpc_port: int = 9502
    has_acls: bool = False
    services: dict[str, Any] = field(default_factory=dict)
    registered: list[dict[str, Any]] = field(default_factory=list)
    tokens: list[str | None] = field(default_factory=list)
    status: int = 200
    early: list[tuple[int, str]] = field(default_factory=list)
    """Errors that the next requests get first."""
    datacenter: str = ""
    branches: tuple[int, str] = (404, "")
    """The status and body of the list of branches."""


@pytest.fixture
def agent(monkeypatch: pytest.MonkeyPatch) -> Iterator[Agent]:
    for name in ("CONSUL_HTTP_ADDR", "CONSUL_HTTP_TOKEN", "CONSUL_GRPC_ADDR", "CONNECT_PROXY_ID"):
        monkeypatch.delenv(name, raising=False)

    class Handler(http.server.BaseHTTPRequestHandler):
        @override
        def log_message(self, format: str, *args: object) -> None:
            pass

        def respond(self, value: object) -> None:
            status, text = state.early.pop(0) if state.early else (state.status, json.dumps(value))
            body = text.encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def do_PUT(self) -> None:
            state.tokens.append(self.headers["X-Consul-Token"])
            length = int(self.headers["Content-Length"])
            state.registered.append(json.loads(self.rfile.read(length)))
            self.respond(None)

        def do_GET(self) -> None:
            if self.path == "/v1/agent/self":
                self.respond(
                    {"DebugConfig": {"GRPCPort": state.grpc_port, "ACLsEnabled": state.has_acls}}
                )
            elif self.path == "/v1/agent/services":
                self.respond(state.services)
            elif self.path == "/v1/internal/federation/branches":
                state.early.append(state.branches)
                self.respond(None)
            else:
                self.respond(GATEWAY | {"Datacenter": state.datacenter})

    server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
    state = Agent(f"127.0.0.1:{server.server_port}")
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    yield state
    server.shutdown()
    thread.join()
    server.server_close()


def bootstrap_of(capsys: pytest.CaptureFixture[str], *argv: str) -> dict[str, Any]:
    assert run([*argv, "-bootstrap"]) == 0, capsys.readouterr().err
    parsed: dict[str, Any] = json.loads(capsys.readouterr().out)
    return parsed


def test_registration_and_bootstrap(agent: Agent, capsys: pytest.CaptureFixture[str]) -> None:
    bootstrap = bootstrap_of(
        capsys,
        f"-http-addr=http://{agent.address}",
        *("-gateway=mesh", "-register", "-expose-servers", "-token", "secret"),
        *("-address", "127.0.31.1:8443", "-wan-address=127.0.31.2:443", "-service", "gw"),
        *("-proxy-id", "gw-1", "-admin-bind", "127.0.0.1:19005"),
        *("-deregister-after-critical", "1h"),
    )
    (service,) = agent.registered
    assert agent.tokens == ["secret"]
    assert service == {
        "Kind": "mesh-gateway",
        "Name": "gw",
        "ID": "gw-1",
        "Address": "127.0.31.1",
        "Port": 8443,
        "Meta": {"consul-wan-federation": "1"},
        "TaggedAddresses": {
            "lan": {"Address": "127.0.31.1", "Port": 8443},
            "wan": {"Address": "127.0.31.2", "Port": 443},
        },
        "Proxy": {
            "Config": {
                "envoy_gateway_no_default_bind": True,
                "envoy_gateway_bind_tagged_addresses": True,
            }
        },
        "Check": {
            "Name": "mesh-gateway listening",
            "TCP": "127.0.31.1:8443",
            "Interval": "10s",
            "DeregisterCriticalServiceAfter": "1h",
        },
    }
    assert bootstrap["node"]["id"] == "gw-1"
    assert bootstrap["node"]["cluster"] == "gw"
    assert bootstrap["admin"]["address"]["socket_address"]["port_value"] == 19005
    ads = bootstrap["dynamic_resources"]["ads_config"]
    assert ads["api_type"] == "DELTA_GRPC"
    assert ads["grpc_services"][0]["initial_metadata"][0]["value"] == "secret"
    cluster, _to_admin = bootstrap["static_resources"]["clusters"]
    endpoint = cluster["load_assignment"]["endpoints"][0]["lb_endpoints"][0]["endpoint"]
    assert endpoint["address"]["socket_address"] == {"address": "127.0.0.1", "port_value": 9502}


def test_bind_rules(agent: Agent, capsys: pytest.CaptureFixture[str]) -> None:
    base = ("-http-addr", agent.address, "-gateway=mesh", "-register")
    bootstrap_of(capsys, *base, "-address", "127.0.31.1:1", "-wan-address", "203.0.113.9:2")
    bootstrap_of(capsys, *base, "-address", "203.0.113.9:1", "-bind-address", "a=127.0.31.1:5")
    assert run([*base, "-bootstrap", "-address", "203.0.113.9:1"]) == 1
    assert 'LAN address "203.0.113.9" will not be bindable' in capsys.readouterr().err
    assert [service["Proxy"]["Config"] for service in agent.registered] == [
        None,
        {
            "envoy_gateway_no_default_bind": True,
            "envoy_gateway_bind_addresses": {"a": {"Address": "127.0.31.1", "Port": 5}},
        },
    ]


def test_gateway_that_is_registered_already(
    agent: Agent, capsys: pytest.CaptureFixture[str]
) -> None:
    agent.services = {"gw-1": GATEWAY, "web": {"Kind": "", "ID": "web", "Service": "web"}}
    bootstrap = bootstrap_of(capsys, "-http-addr", agent.address, "-gateway", "mesh")
    assert bootstrap["node"]["id"] == "gw-1"
    agent.services["gw-2"] = GATEWAY
    assert run(["-http-addr", agent.address, "-gateway", "mesh", "-bootstrap"]) == 1
    assert "2 mesh-gateway services" in capsys.readouterr().err


def test_grpc_address_forms(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    ca = Path(TestAuthority(tmp_path).ca_file)
    base = ("-proxy-id=p", "-no-central-config")
    tls = bootstrap_of(
        capsys, *base, "-grpc-addr", "https://127.0.0.1:1", "-ca-file", str(ca),
        "-tls-server-name", "client.dc1.consul",
    )  # fmt: skip
    cluster, _to_admin = tls["static_resources"]["clusters"]
    context = cluster["transport_socket"]["typed_config"]
    assert context["sni"] == "client.dc1.consul"
    validation = context["common_tls_context"]["validation_context"]
    assert validation["trusted_ca"] == {"inline_string": ca.read_text()}
    unix = bootstrap_of(capsys, *base, "-grpc-addr", "unix:///run/x.sock")
    assert '"path": "/run/x.sock"' in json.dumps(unix)


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["-gateway=ingres"], "Gateway must be one of"),
        (["-expose-servers"], "'-expose-servers' can only be used for mesh gateways"),
        (["-gateway=mesh", "-expose-servers"], "'-expose-servers' requires '-register'"),
        (["-register"], "Auto-Registration can only be used for gateways"),
        (["-mesh-gateway", "-gateway=mesh"], "deprecated"),
        (["-no-central-config"], "No proxy ID specified"),
        (["-gateway=egress"], "Gateway must be one of: api, "),
        (["-sidecar-for=p", "-node-name=n"], "requires '-proxy-id'"),
        (["-prometheus-cert-file=c"], "Must provide a CA"),
        (["-prometheus-backend-port=x"], "is not a port"),
        (
            ["-proxy-id=p", "-no-central-config", "-grpc-addr=unix://s", "-grpc-ca-file=/dev/null"],
            "Is the file empty",
        ),
        (["-nonsense"], "flag provided but not defined: -nonsense"),
        (["-bind-address", "x"], 'Missing "=" in argument: x'),
        (["-proxy-id=p", "-no-central-config", "-grpc-addr", "x"], "is not host:port"),
    ],
)
def test_mistakes(argv: list[str], message: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run([*argv, "-bootstrap"]) == 1
    captured = capsys.readouterr()
    assert message in captured.err
    assert captured.out == ""


@pytest.mark.parametrize(
    ("flags", "has_tls"),
    [
        ("-grpc-ca-file={}/ca.pem", True),
        ("-grpc-ca-path={}", True),
        ("-ca-file={}/ca.pem -http-addr=https://localhost:1", True),
        ("-ca-file={}/ca.pem -http-addr=http://localhost:1", False),
    ],
)
def test_a_unix_socket_has_tls_with_its_own_ca_or_with_https(
    flags: str, has_tls: bool, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    ca = Path(TestAuthority(tmp_path).ca_file).rename(tmp_path / "ca.pem")
    base = ("-proxy-id=p", "-no-central-config", "-grpc-addr=unix://alloc/grpc.sock")
    bootstrap = bootstrap_of(capsys, *base, *flags.format(tmp_path).split())
    cluster, _to_admin = bootstrap["static_resources"]["clusters"]
    assert (repr(ca.read_text()) in str(cluster.get("transport_socket"))) == has_tls


def test_the_tags_of_consul_1_8_can_be_omitted(capsys: pytest.CaptureFixture[str]) -> None:
    flags = ("-proxy-id=p", "-no-central-config", "-grpc-addr=:1", "-omit-deprecated-tags")
    names = {tag["tag_name"] for tag in bootstrap_of(capsys, *flags)["stats_config"]["stats_tags"]}
    assert "consul.destination.service" in names
    assert "consul.service" not in names


def test_the_shared_envoy_tries_no_expression_on_the_statistics_of_its_devices(
    agent: Agent, capsys: pytest.CaptureFixture[str]
) -> None:
    agent.early = [(200, '{"Kind": "proxy-defaults", "Config": {"envoy_stats_tags": ["a=b"]}}')]
    flags = (f"-http-addr={agent.address}", "-sidecar-for=_external", "-grpc-addr=:1")
    tags = bootstrap_of(capsys, *flags)["stats_config"]["stats_tags"]
    assert {"tag_name": "a", "fixed_value": "b"} in tags
    assert not [tag for tag in tags if "regex" in tag]


def test_direct_calls_have_the_tags_of_their_service(capsys: pytest.CaptureFixture[str]) -> None:
    """Consul #17888."""
    bootstrap = bootstrap_of(capsys, "-proxy-id=p", "-no-central-config", "-grpc-addr=:1")
    tags = {tag["tag_name"]: tag.get("regex") for tag in bootstrap["stats_config"]["stats_tags"]}
    name = "cluster.passthrough~db.default.dc1.internal.t.consul.upstream_cx_total"
    for part, value in (("service", "db"), ("target", "db.default.dc1"), ("custom_hash", "")):
        assert re.findall(tags[f"consul.destination.{part}"], name)[0][1] == value


def test_a_target_in_another_namespace_has_its_tags(capsys: pytest.CaptureFixture[str]) -> None:
    bootstrap = bootstrap_of(capsys, "-proxy-id=p", "-no-central-config", "-grpc-addr=:1")
    tags = {tag["tag_name"]: tag.get("regex") for tag in bootstrap["stats_config"]["stats_tags"]}
    name = "cluster.v1.db.other.dc1.internal.t.consul.grpc.Shop.Buy.total"
    assert re.findall(tags["consul.destination.namespace"], name)[0][1] == "other"
    assert re.findall(tags["envoy.grpc_bridge_method"], name)[0][1] == "Buy"


def test_a_mesh_gateway_omits_only_statistics_of_links_that_nobody_reads(
    capsys: pytest.CaptureFixture[str],
) -> None:
    flags = ("-proxy-id=p", "-no-central-config", "-grpc-addr=:1", "-envoy-version=1.40.0")
    matcher = bootstrap_of(capsys, *flags, "-gateway=mesh")["stats_config"]["stats_matcher"]
    omitted = "|".join(row["safe_regex"]["regex"] for row in matcher["exclusion_list"]["patterns"])
    for link in ("dc2.internal.t.consul", "server.dc2.consul"):
        assert re.fullmatch(omitted, f"cluster.{link}.upstream_cx_http2_total")
        assert not re.fullmatch(omitted, f"cluster.transit~{link}.upstream_cx_total")
        for read in ("cx_total", "cx_active", "rq_total", "rq_active", "rq_pending_active"):
            assert not re.fullmatch(omitted, f"cluster.{link}.upstream_{read}")
    for service in ("web.default.dc1", "server.default.dc1", "server.web.default.version1"):
        assert not re.fullmatch(omitted, f"cluster.{service}.internal.t.consul.version")


def test_agent_that_refuses(agent: Agent, capsys: pytest.CaptureFixture[str]) -> None:
    agent.status = 403
    argv = ["-http-addr", agent.address, "-gateway=mesh", "-register", "-bootstrap"]
    assert run(argv) == 1
    error = capsys.readouterr().err
    assert 'Error registering service "mesh-gateway": Unexpected response code: 403' in error


def test_a_prerequisite_that_is_missing_at_the_start_is_waited_for_and_named(
    agent: Agent, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(startup_retry, "PAUSE_S", 0.0)
    agent.early = [
        (500, "No known Consul servers"),
        (500, "No cluster leader"),
        *[(403, "ACL not found")] * 3,
        (403, "Permission denied"),
    ]
    argv = ["-http-addr", agent.address, "-gateway=mesh", "-register", "-bootstrap"]
    assert run(argv) == 0
    output = capsys.readouterr().err.splitlines()
    awaited = [line for line in output if line.startswith("==> Waiting for ")]
    assert [line.rpartition("(")[2] for line in awaited] == [
        "No known Consul servers))", "No cluster leader))", "ACL not found))", "Permission denied))"
    ]  # fmt: skip
    assert "the token to be known here; a new secondary copies tokens" in awaited[2]


def test_a_new_secondary_that_cannot_look_up_the_token_yet_is_waited_for(
    agent: Agent, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(startup_retry, "PAUSE_S", 0.0)
    agent.early = [(403, "Permission denied: Missing service:write on mesh-gateway")]
    argv = ["-http-addr", agent.address, "-gateway=mesh", "-register", "-bootstrap"]
    assert run(argv) == 0
    assert "==> Waiting for the token to get this permission" in capsys.readouterr().err


def test_a_proxy_may_be_registered_after_the_start(
    agent: Agent, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(startup_retry, "PAUSE_S", 0.0)
    agent.early = [(404, "unknown service ID: gw-1")] * 2
    assert run(["-http-addr", agent.address, "-proxy-id=gw-1", "-bootstrap"]) == 0
    assert "==> Waiting for gw-1 to be registered with this agent" in capsys.readouterr().err


def test_waiting_times_out(agent: Agent, capsys: pytest.CaptureFixture[str]) -> None:
    agent.early = [(403, "ACL not found")]
    argv = ["-http-addr", agent.address, "-gateway=mesh", "-register", "-bootstrap", "-wait=0s"]
    assert run(argv) == 1
    assert "ACL not found" in capsys.readouterr().err


def test_help(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["-h"]) == 0
    assert "-expose-servers" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("10.0.0.1:8443", AddressFlag("10.0.0.1", 8443)),
        ("10.0.0.1", AddressFlag("10.0.0.1", 8443)),
        ("[2001:db8::1]:1", AddressFlag("2001:db8::1", 1)),
        ("2001:db8::1", AddressFlag("2001:db8::1", 8443)),
        (":99", AddressFlag("", 99)),
        ("gw.example.com:8443", AddressFlag("gw.example.com", 8443)),
        ('{{ GetInterfaceIP "^lo$" }}:8443', AddressFlag("127.0.0.1", 8443)),
    ],
)
def test_addresses(text: str, expected: AddressFlag) -> None:
    assert parse_address(text) == expected


@pytest.mark.parametrize("text", ["", "gw", "1.2.3.4:x", "1.2.3.4:70000", "a:b:1", "{{ Bad }}:1"])
def test_bad_addresses(text: str) -> None:
    with pytest.raises(ValueError, match=r"."):
        parse_address(text)


def test_envoy_is_run_with_the_arguments_after_two_dashes(
    agent: Agent, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    calls = []

    def instead(binary: str, bootstrap: bytes, extra: list[str]) -> None:
        calls.append((binary, json.loads(bootstrap)["node"]["id"], extra))
        raise ProconsulError("not in a test")

    monkeypatch.setattr(launcher, "exec_envoy", instead)
    binary = tmp_path / "envoy"
    binary.write_text("")
    binary.chmod(0o700)
    argv = ["-http-addr", agent.address, "-proxy-id=gw-1", "-envoy-binary", str(binary)]
    assert run([*argv, "--", "--concurrency", "1"]) == 1
    drain = ["--drain-time-s", "1", "--drain-strategy", "immediate"]
    assert calls == [(str(binary), "gw-1", ["--concurrency", "1", *drain])]


@pytest.mark.parametrize(
    ("branches", "given", "expected"),
    [
        ((200, '["depot", "shop"]'), "-l warn", "--concurrency 1 -l warn"),
        ((200, '["shop"]'), "--concurrency 4", "--concurrency 4"),
        ((200, '["shop"]'), "--cpuset-threads", "--cpuset-threads"),
        ((200, '["depot"]'), "", ""),
        ((404, ""), "", ""),
        ((403, "Permission denied"), "", ""),
        ((500, "No known Consul servers"), "", ""),
    ],
)
def test_only_in_a_known_branch_envoy_defaults_to_one_worker(
    agent: Agent,
    monkeypatch: pytest.MonkeyPatch,
    branches: tuple[int, str],
    given: str,
    expected: str,
) -> None:
    agent.datacenter = "shop"
    agent.branches = branches
    calls = []
    monkeypatch.setattr(launcher, "exec_envoy", lambda _binary, _json, extra: calls.append(extra))
    argv = ["-http-addr", agent.address, "-proxy-id=gw-1", "-envoy-binary=/bin/true"]
    assert run([*argv, "--", *given.split()]) == 0
    assert calls == [[*expected.split(), "--drain-time-s", "1", "--drain-strategy", "immediate"]]


@pytest.mark.parametrize(
    ("variable", "given", "expected"),
    [("4", "", "4"), (" 4\r", "", "4"), ("", "", "1"), ("4", "--concurrency 2", "2")],
)
def test_a_variable_gives_a_branchs_envoy_more_workers(
    agent: Agent, monkeypatch: pytest.MonkeyPatch, variable: str, given: str, expected: str
) -> None:
    agent.datacenter = "shop"
    agent.branches = 200, '["shop"]'
    calls = []
    monkeypatch.setattr(launcher, "exec_envoy", lambda _binary, _json, extra: calls.append(extra))
    monkeypatch.setenv("PROCONSUL_ENVOY_WORKERS", variable)
    argv = ["-http-addr", agent.address, "-proxy-id=gw-1", "-envoy-binary=/bin/true"]
    assert run([*argv, "--", *given.split()]) == 0
    assert [extra[:2] for extra in calls] == [["--concurrency", expected]]


@pytest.mark.parametrize("variable", ["0", "four", "4 --mode validate"])
def test_a_number_of_workers_that_is_none_is_refused(
    agent: Agent, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], variable: str
) -> None:
    monkeypatch.setattr(launcher, "exec_envoy", lambda *_: pytest.fail("Envoy has started"))
    monkeypatch.setenv("PROCONSUL_ENVOY_WORKERS", variable)
    assert run(["-http-addr", agent.address, "-proxy-id=gw-1", "-envoy-binary=/bin/true"]) == 1
    assert "PROCONSUL_ENVOY_WORKERS must be a number" in capsys.readouterr().err


def test_watchdogs_are_slow_and_statistics_keep_their_timer(
    agent: Agent, capsys: pytest.CaptureFixture[str]
) -> None:
    """With `stats_flush_on_admin`, each read would get the histograms of the read before it."""
    bootstrap = bootstrap_of(capsys, "-http-addr", agent.address, "-proxy-id=gw-1")
    timeouts = {name: row["miss_timeout"] for name, row in bootstrap["watchdogs"].items()}
    assert timeouts == {"main_thread_watchdog": "10s", "worker_watchdog": "10s"}
    assert not bootstrap.keys() & {"stats_flush_on_admin", "stats_flush_interval"}


def test_arguments_and_binary(tmp_path: Path) -> None:
    assert envoy_argv("/e", "/c", ["-l", "info"]) == [
        *("/e", "--config-path", "/c", "--disable-hot-restart", "-l", "info")
    ]
    assert "--disable-hot-restart" not in envoy_argv("/e", "/c", ["--restart-epoch=1"])
    with pytest.raises(ProconsulError, match="not an executable"):
        find_envoy(str(tmp_path / "none"))


@pytest.mark.ci
def test_grpc_is_where_http_is_unless_it_is_given(capsys: pytest.CaptureFixture[str]) -> None:
    for more, host in (((), "192.0.2.7"), (("-grpc-addr", "192.0.2.8:8502"), "192.0.2.8")):
        argv = ("-proxy-id=p", "-no-central-config", "-http-addr", "192.0.2.7:8500", *more)
        bootstrap = bootstrap_of(capsys, *argv)
        cluster, _to_admin = bootstrap["static_resources"]["clusters"]
        endpoint = cluster["load_assignment"]["endpoints"][0]["lb_endpoints"][0]["endpoint"]
        assert endpoint["address"]["socket_address"] == {"address": host, "port_value": 8502}
        ads = bootstrap["dynamic_resources"]["ads_config"]
        assert (ads["api_type"], ads["transport_api_version"]) == ("DELTA_GRPC", "V3")


@pytest.mark.parametrize(
    ("flags", "options"),
    [
        ("", "--drain-time-s 1 --drain-strategy immediate"),
        ("-gateway=terminating", "--drain-time-s 1 --drain-strategy immediate"),
        ("-gateway=mesh", "--drain-time-s 1 --drain-strategy immediate"),
        (
            "-gateway=mesh -envoy-version=1.40.0 -- -l debug",
            "-l debug --drain-time-s 1 --drain-strategy immediate",
        ),
        ("-- --drain-time-s 9", "--drain-time-s 9 --drain-strategy immediate"),
        ("-gateway=ingress", "--drain-time-s 15 --drain-strategy immediate"),
    ],
)
def test_proxies_drain_quickly(flags: str, options: str, monkeypatch: pytest.MonkeyPatch) -> None:
    given: list[str] = []
    monkeypatch.setattr(launcher, "start_splicer", lambda: "/run/splicer")
    monkeypatch.setattr(launcher, "exec_envoy", lambda *call: given.extend(call[2]))
    run(
        [
            "-proxy-id=p",
            "-no-central-config",
            "-grpc-addr=:1",
            "-envoy-binary=/bin/sh",
            *flags.split(),
        ]
    )
    assert given == options.split()
    assert "--disable-hot-restart" in envoy_argv("/e", "/c", given)


def test_a_gateway_has_an_unprivileged_port_by_default(
    agent: Agent, capsys: pytest.CaptureFixture[str]
) -> None:
    """Consul #9113."""
    bootstrap_of(capsys, "-http-addr", agent.address, "-gateway=mesh", "-register")
    assert agent.registered[0]["Port"] == 8443


def test_envoy_is_not_ready_before_its_first_configuration(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Consul #18024."""
    bootstrap = bootstrap_of(capsys, "-proxy-id=p", "-no-central-config", "-grpc-addr=:1")
    for source in ("lds_config", "cds_config"):
        assert bootstrap["dynamic_resources"][source]["initial_fetch_timeout"] == "0s"


@pytest.mark.parametrize(
    ("has_acls", "token", "warns"), [(True, "", True), (True, "secret", False), (False, "", False)]
)
def test_a_missing_token_causes_a_warning(
    has_acls: bool, token: str, warns: bool, agent: Agent, capsys: pytest.CaptureFixture[str]
) -> None:
    """Consul #15967."""
    agent.has_acls = has_acls
    assert run(["-http-addr", agent.address, "-proxy-id=p", f"-token={token}", "-bootstrap"]) == 0
    assert ("No ACL token" in capsys.readouterr().err) == warns


@pytest.mark.parametrize(
    ("version", "is_ignored", "warns", "has_monitor"),
    [
        ("1.26.4", False, True, False),
        ("1.26.4", True, False, False),
        ("1.31.9", False, True, True),
        ("1.36.9", False, True, True),
        ("1.99.0-dev", False, False, True),
    ],
)
def test_an_old_envoy_gets_a_warning_and_a_bootstrap_for_its_version(
    *,
    version: str,
    is_ignored: bool,
    warns: bool,
    has_monitor: bool,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Consul #15818."""
    started: list[bytes] = []
    monkeypatch.setattr(launcher, "exec_envoy", lambda _, text, __: started.append(text))
    binary = tmp_path / "envoy"
    binary.write_text(f"#!/bin/sh\necho envoy version: 0a1b/{version}/Clean/RELEASE/BoringSSL")
    binary.chmod(0o700)
    flags = ["-proxy-id=p", "-no-central-config", "-grpc-addr=:1", f"-envoy-binary={binary}"]
    assert run([*flags, f"-ignore-envoy-compatibility={is_ignored}"]) == 0
    assert ("install 1.37" in capsys.readouterr().err) == warns
    assert (b"resource_monitors" in started[0]) == has_monitor
    assert (b"overload.global_downstream_max_connections" in started[0]) != has_monitor


@pytest.mark.parametrize(
    ("kind", "version", "has_tunnels"),
    [
        ("mesh", "1.40.0", True),
        ("mesh", "1.39.2", False),
        ("mesh", "", False),
        ("terminating", "1.40.0", False),
    ],
)
def test_only_a_mesh_gateway_with_a_recent_envoy_gets_a_splicer(
    kind: str, version: str, has_tunnels: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    started: list[bytes] = []
    monkeypatch.setattr(launcher, "start_splicer", lambda: "/run/splicer")
    monkeypatch.setattr(launcher, "exec_envoy", lambda *call: started.append(call[1]))
    flags = ["-proxy-id=p", "-no-central-config", "-grpc-addr=:1", "-envoy-binary=/bin/sh"]
    run([*flags, f"-gateway={kind}", f"-envoy-version={version}"])
    assert (b"/run/splicer" in started[0]) is has_tunnels


def test_an_agent_without_grpc_is_an_error(
    agent: Agent, capsys: pytest.CaptureFixture[str]
) -> None:
    """Consul #15794, #16530."""
    agent.grpc_port = -1
    assert run(["-http-addr", agent.address, "-proxy-id=gw-1", "-bootstrap"]) == 1
    assert "agent has grpc disabled" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("ports", "has_tls"),
    [({"Plaintext": 8502, "TLS": 8503}, False), ({"TLS": 8502}, True), ({}, True)],
)
def test_https_implies_tls_for_grpc_only_if_the_agent_says_so(
    ports: dict[str, int],
    has_tls: bool,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Consul #15466. An agent of Consul 1.8 reports no ports for xDS."""
    about = {"xDS": {"Ports": ports}, "DebugConfig": {"GRPCPort": 8502}}

    def respond(_client: Client, call: ApiCall[Any]) -> ApiResponse[Any]:
        document = about if "self" in call.path else GATEWAY
        return ApiResponse(call, 200, {}, json.dumps(document).encode())

    monkeypatch.setattr(Client, "send", respond)
    flags = ("-proxy-id=p", "-http-addr=https://127.0.0.1:1", "-grpc-addr=127.0.0.1:8502")
    cluster, _to_admin = bootstrap_of(capsys, *flags)["static_resources"]["clusters"]
    assert ("transport_socket" in cluster) is has_tls


def test_a_slow_envoy_is_not_taken_for_one_without_a_version(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.mesh.envoy_process.bootstrap.VERSION_TIMEOUT_S", 0.01)
    binary = tmp_path / "envoy"
    binary.write_text("#!/bin/sh\nexec sleep 60\n")
    binary.chmod(0o755)
    with pytest.raises(ProconsulError, match="--version` has not ended"):
        reported_version(str(binary))
