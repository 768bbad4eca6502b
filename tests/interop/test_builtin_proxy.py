"""`connect proxy` with real agents, beside Envoy and Consul's own built-in proxy."""

import json
import os
import socket
import ssl
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from proconsul.cli.main import main
from tests.interop.agent_support import OURS, THEIRS, Agents, needs_consul, ready, until
from tests.interop.connect_commands_support import Machine, echo, echoes
from tests.support.certs import TestAuthority

pytestmark = [*needs_consul, pytest.mark.ci]


class ProxiedServices(NamedTuple):
    """`web` and `db` have built-in proxies. Calls are denied by default, and `web` may call `db`."""

    machine: Machine
    application: int
    db_public: int
    web_to_db: int

    def start(self, command: str, name: str) -> None:
        """Runs a sidecar with a token that is good for nothing else."""
        token = self.machine.agent.put(
            "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": name}]}
        )
        self.machine.run(command, "-sidecar-for", name, "-token", token["SecretID"])

    def intention(self, verb: str, *arguments: str) -> None:
        assert main(["intention", verb, f"-http-addr={self.machine.host}:8500", *arguments]) == 0

    def web_to(self, name: str, **more: str) -> int:
        """Gives the running proxy of `web` a second upstream, and returns its port."""
        machine = self.machine
        port = self.machine.port()
        upstreams = [machine.upstream("db", self.web_to_db), machine.upstream(name, port, **more)]
        machine.register("web", self.application, Upstreams=upstreams)
        until(lambda: machine.dial(port))
        return port

    def secured(self, *certificate: Any) -> ssl.SSLSocket:
        """Connects to the public listener of `db` directly."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        if certificate:
            context.load_cert_chain(*certificate)
        return self.machine.enter_context(context.wrap_socket(self.machine.dial(self.db_public)))


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProxiedServices]:
    tokens = dict.fromkeys(("master", "default"), "root")
    agent = Agents(tmp_path_factory.mktemp("agents")).server(
        OURS, "s1", ports={"dns": -1, "grpc": 8502}, connect={"enabled": True},
        acl={"enabled": True, "default_policy": "deny", "tokens": tokens},
    )  # fmt: skip
    with Machine(agent) as machine:
        machine.callback(agent.stop)
        ready(agent)
        application = machine.application(echo)
        mesh = ProxiedServices(
            machine, application, machine.register("db", application), machine.port()
        )
        machine.register("web", application, Upstreams=[machine.upstream("db", mesh.web_to_db)])
        mesh.start("proxy", "db")
        mesh.start("proxy", "web")
        mesh.intention("create", "web", "db")
        machine.connected(mesh.web_to_db)
        yield mesh


def test_all_bytes_arrive_also_after_the_caller_has_closed_its_side(mesh: ProxiedServices) -> None:
    connection = mesh.machine.connected(mesh.web_to_db)
    data = os.urandom(20_000_000)
    with ThreadPoolExecutor() as pool, connection.makefile("rb") as responses:
        received = pool.submit(responses.read)
        connection.sendall(data)
        connection.shutdown(socket.SHUT_WR)
        assert received.result() == data + b"bye"


def test_callers_need_a_certificate_of_the_mesh(mesh: ProxiedServices, tmp_path: Path) -> None:
    foreign = TestAuthority(tmp_path).server("s1", "dc1")
    assert not echoes(mesh.secured())
    assert not echoes(mesh.secured(foreign.certificate, foreign.key))


def test_settings_that_need_envoy_are_named(
    mesh: ProxiedServices, capfd: pytest.CaptureFixture[str]
) -> None:
    machine = mesh.machine
    output: list[str] = []
    tls = {"Incoming": {"TLSMinVersion": "TLSv1_2"}}
    machine.agent.put("/v1/config", {"Kind": "mesh", "TLS": tls})
    port = machine.register("modest", mesh.application)
    mesh.start("proxy", "modest")
    until(lambda: machine.dial(port))
    machine.register(
        "modest", mesh.application, Mode="transparent", AccessLogs={"Enabled": True},
        Config={"max_inbound_connections": 1},
    )  # fmt: skip

    def has_warned() -> bool:
        output.extend(capfd.readouterr())
        names = ("transparent mode", "AccessLogs", "max_inbound_connections", "TLS")
        text = "".join(output)
        assert all(f"ignores {name}" in text for name in names), text
        return True

    until(has_warned)
    assert (
        main(["config", "delete", f"-http-addr={machine.host}:8500", "-kind=mesh", "-name=mesh"])
        == 0
    )


def test_an_authorizer_ends_all_calls_until_it_is_removed(mesh: ProxiedServices) -> None:
    machine = mesh.machine
    config = {"GrpcService": {"Target": {"URI": "127.0.0.1:9191"}}}
    authorizer = {"Name": "builtin/ext-authz", "Arguments": {"Config": config}}
    entry = {"Kind": "service-defaults", "Name": "db"}
    connection = machine.connected(mesh.web_to_db)
    machine.agent.put("/v1/config", entry | {"EnvoyExtensions": [authorizer]})
    until(lambda: not echoes(connection))
    assert not echoes(machine.dial(mesh.web_to_db))
    machine.agent.put("/v1/config", entry)
    machine.connected(mesh.web_to_db)


@pytest.mark.nightly
def test_a_rule_for_a_group_admits_only_while_this_datacenter_is_a_member(
    mesh: ProxiedServices,
) -> None:
    machine = mesh.machine
    here = machine.agent.get("/v1/agent/self")["Config"]["Datacenter"]
    group = {"Kind": "datacenter-group", "Name": "eu"}
    machine.register("plc", mesh.application)
    mesh.start("proxy", "plc")
    machine.agent.put("/v1/config", group | {"Datacenters": [here]})
    for scope in ("group:eu", "dc:elsewhere"):
        path = f"/v1/connect/intentions/exact?source=web&destination={scope}/plc"
        machine.agent.put(path, {"Action": "allow"})
    port = mesh.web_to("plc")
    connection = machine.connected(port)
    machine.agent.put("/v1/config", group | {"Datacenters": ["elsewhere"]})
    until(lambda: not echoes(connection))
    assert not echoes(machine.dial(port))
    uri = machine.agent.get("/v1/agent/connect/ca/leaf/web")["ServiceURI"]
    call = {"Target": "plc", "ClientCertURI": uri}
    *_, body = machine.agent.request("POST", "/v1/agent/connect/authorize", call)
    assert json.loads(body)["Authorized"] is False


def test_a_disconnect_closes_the_allowed_connections_that_it_names(mesh: ProxiedServices) -> None:
    connection = mesh.machine.connected(mesh.web_to_db)
    mesh.intention("disconnect", "web", "*")
    until(lambda: not echoes(connection))
    connection = mesh.machine.connected(mesh.web_to_db)
    mesh.intention("disconnect", "job", "db")
    time.sleep(0.5)
    assert echoes(connection)


def test_envoy_calls_and_is_called_and_only_forbidden_connections_are_cut(
    mesh: ProxiedServices,
) -> None:
    machine = mesh.machine
    api_to_db = mesh.machine.port()
    machine.register("api", mesh.application, Upstreams=[machine.upstream("db", api_to_db)])
    mesh.intention("create", "api", "db")
    mesh.intention("create", "web", "api")
    mesh.start("envoy", "api")
    bystander = machine.connected(mesh.web_to_db)
    from_envoy = machine.connected(api_to_db)
    to_envoy = machine.connected(mesh.web_to("api"))
    mesh.intention("delete", "api", "db")
    mesh.intention("delete", "web", "api")
    until(lambda: not echoes(from_envoy) and not echoes(to_envoy))
    assert not echoes(machine.dial(api_to_db))
    assert echoes(bystander)


def test_the_proxy_of_consul_calls_and_is_called_and_a_wildcard_has_exceptions(
    mesh: ProxiedServices,
) -> None:
    machine = mesh.machine
    port = mesh.machine.port()
    machine.register("old", mesh.application, Upstreams=[machine.upstream("db", port)])
    machine.run("proxy", "-sidecar-for=old", program=THEIRS)
    mesh.intention("create", "*", "*")
    machine.connected(mesh.web_to("old"))
    connection = machine.connected(port)
    mesh.intention("create", "-deny", "old", "db")
    until(lambda: not echoes(connection))
    mesh.intention("delete", "*", "*")


def test_an_upstream_may_be_a_prepared_query(mesh: ProxiedServices) -> None:
    mesh.machine.agent.request("POST", "/v1/query", {"Name": "near", "Service": {"Service": "db"}})
    mesh.machine.connected(mesh.web_to("near", DestinationType="prepared_query"))


def test_an_upstream_follows_a_redirect_to_a_subset(mesh: ProxiedServices) -> None:
    def redirect(service_filter: str) -> None:
        subsets = {"v1": {"Filter": service_filter}}
        for entry in (
            {"Name": "db", "Subsets": subsets},
            {"Name": "alias", "Redirect": {"Service": "db", "ServiceSubset": "v1"}},
        ):
            mesh.machine.agent.put("/v1/config", {"Kind": "service-resolver", **entry})

    redirect(f"Service.Port == {mesh.db_public}")
    port = mesh.web_to("alias")
    mesh.machine.connected(port)
    redirect("Service.Port == 1")
    assert not echoes(mesh.machine.dial(port))


def test_dial_reaches_an_envoy_with_half_close_once_an_intention_allows_it(
    mesh: ProxiedServices,
) -> None:
    machine = mesh.machine
    machine.register("ssh", mesh.application)
    mesh.start("envoy", "ssh")
    token = machine.agent.put("/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "admin"}]})
    flags = [f"-http-addr={machine.host}:8500", f"-token={token['SecretID']}", "-service=admin"]
    data = os.urandom(5_000_000)

    def dial() -> subprocess.CompletedProcess[bytes]:
        command = [*OURS, "connect", "dial", *flags, "ssh"]
        return subprocess.run(command, input=data, capture_output=True, check=False)

    until(lambda: machine.agent.get("/v1/health/connect/ssh?passing"))
    denied = dial()
    assert (denied.returncode, denied.stdout) == (1, b"")
    assert b"`proconsul intention create -replace admin ssh`" in denied.stderr
    mesh.intention("create", "admin", "ssh")
    until(lambda: dial().returncode == 0)
    allowed = dial()
    assert (allowed.returncode, allowed.stderr) == (0, b"")
    assert allowed.stdout == data + b"bye"


def test_an_instance_with_the_certificate_of_another_service_is_refused(
    mesh: ProxiedServices,
) -> None:
    machine = mesh.machine
    native = {"Service": "bank", "Port": mesh.db_public, "Connect": {"Native": True}}
    machine.agent.put(
        "/v1/catalog/register", {"Node": "n", "Address": machine.host, "Service": native}
    )
    assert not echoes(machine.dial(mesh.web_to("bank")))


def test_calls_outlast_the_agent_and_the_new_certificate_that_its_restart_brings(
    mesh: ProxiedServices,
) -> None:
    connection = mesh.machine.connected(mesh.web_to_db)
    before = mesh.secured().getpeercert(binary_form=True)
    mesh.machine.agent.stop()
    assert echoes(mesh.machine.dial(mesh.web_to_db))
    ready(mesh.machine.agent.start())
    until(lambda: mesh.secured().getpeercert(binary_form=True) != before)
    assert echoes(connection)
    mesh.machine.connected(mesh.web_to_db)


def test_flags_alone_connect_two_datacenters(tmp_path: Path) -> None:
    agents = Agents(tmp_path)
    common = {"connect": {"enabled": True}, "primary_datacenter": "dc1"}
    first = agents.server(OURS, "s1", **common)
    second = agents.server(OURS, "s2", datacenter="dc2", retry_join_wan=[first.address], **common)
    with Machine(first) as here, Machine(second) as there:
        here.callback(agents.close)
        port = here.port()
        profiles = f"{here.host}:{here.port()}"
        callee = there.run(
            "proxy", "-service=db", "-register", "-register-id=a",
            f"-listen={there.host}:{there.port()}",
            f"-service-addr={there.host}:{there.application(echo)}",
        )  # fmt: skip
        upstream = f"-upstream=db:{here.host}:{port}"
        here.run("proxy", "-service=web", upstream, "-datacenter=dc2", "-pprof-addr", profiles)
        here.connected(port)
        with urllib.request.urlopen(f"http://{profiles}/debug/pprof/goroutine?debug=1") as tasks:
            assert b"relay/answers" in tasks.read()
        assert list(second.get("/v1/agent/services")) == ["db-proxy-a"]
        callee.terminate()
        assert callee.wait(30) == 0
        assert not second.get("/v1/agent/services")


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("", "-service or -proxy-id must be specified"),
        ("-service=a -listen=:1", "-service-addr must be specified"),
        ("-service=a -register", "-register may only be specified"),
        ("-upstream=db", "should be name:addr"),
        ("-upstream=.service:1", "should be name:addr"),
        ("-upstream=db:70000", "a port from 1 to 65535"),
    ],
)
def test_wrong_flags_are_named(
    flags: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["connect", "proxy", *flags.split()]) == 1
    assert message in capsys.readouterr().err


@pytest.mark.nightly
def test_a_proxy_whose_token_is_deleted_admits_nobody_until_it_is_back(
    mesh: ProxiedServices,
) -> None:
    agent = mesh.machine.agent
    mesh.machine.register("vault", mesh.application)
    token = agent.put("/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "vault"}]})
    mesh.machine.run("proxy", "-sidecar-for", "vault", "-token", token["SecretID"])
    mesh.intention("create", "web", "vault")
    port = mesh.web_to("vault")
    held = mesh.machine.connected(port)
    delete = ["acl", "token", "delete", f"-http-addr={mesh.machine.host}:8500"]
    assert main([*delete, "-id", token["AccessorID"]]) == 0
    until(lambda: not echoes(held))
    assert not echoes(mesh.machine.dial(port))
    fields = ("AccessorID", "SecretID", "ServiceIdentities")
    agent.put("/v1/acl/token", {name: token[name] for name in fields})
    mesh.machine.connected(port)
