"""UDP to devices, behind a real agent, the shared Envoy, and the sidecars of two callers."""

import asyncio
import json
import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, closing, suppress
from copy import replace
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev.ports import free_port
from proconsul.dev.world import World
from proconsul.domain.mesh.device_ports import PortList
from proconsul.domain.mesh.shared_envoy import SHARED_ID, digest_of_secret
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.mesh.envoy.external_target import ExternalTarget
from tests.interop.agent_support import OURS, until
from tests.interop.envoy_support import running_envoy
from tests.support.udp import LOCATION, LOOPBACK, Flow, snmpd, snmpget, udp_device

pytestmark = [pytest.mark.peer, pytest.mark.ci]

TIMEOUT_S = 60
ALLOW = {"Action": "allow"}
ONE_PATH = {"Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/status"}}]}


class Site:
    """`plc` has one TCP port and two of UDP. `switch` has only SNMP, and an undeclared TCP listener."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self.first, self.second, self.undeclared = (
            stack.enter_context(udp_device()) for _ in range(3)
        )
        self.snmp_port = free_port()
        self.listener = stack.enter_context(socket.create_server((LOOPBACK, self.snmp_port)))
        self.ports = PortList((free_port(),), (self.first.port, self.second.port))
        self._sidecar_ports = {"plc": free_port(), "switch": free_port()}
        self.labels = {
            "first": f"plc/{self.first.port}/udp",
            "second": f"plc/{self.second.port}/udp",
            "undeclared": f"plc/{self.undeclared.port}/udp",
            "of-tcp": f"plc/{self.ports.first}/udp",
            "snmp": f"switch/{self.snmp_port}/udp",
            "tcp": "switch",
            "named-tcp": f"switch/{self.snmp_port}",
        }
        self.scada = {name: free_port() for name in self.labels}
        self.audit = {"first": free_port()}
        self._http_port = free_port()
        self._start(stack, folder)

    def _start(self, stack: ExitStack, folder: Path) -> None:
        ports = {name: free_port() for name in ("grpc", "server", "serf_lan", "serf_wan")}
        settings = {
            "ports": {**ports, "http": self._http_port, "dns": -1},
            "services": [self._caller("scada", self.scada), self._caller("audit", self.audit)],
        }
        self._folder = folder / "devices"
        self._folder.mkdir()
        self.declare("plc", self.ports)
        self.declare("switch", PortList((), (self.snmp_port,)))
        world = stack.enter_context(World.empty(folder))
        world.run_agent("agent", OURS, settings, "-dev", f"-config-dir={self._folder}")
        daemon = stack.enter_context(subprocess.Popen(snmpd(folder, self.snmp_port)))
        stack.callback(daemon.kill)
        until(lambda: self.configure("service-defaults", Protocol="http"))
        self.allow(scada=ALLOW, audit=ALLOW)
        runner = stack.enter_context(asyncio.Runner())
        envoys = AsyncExitStack()
        stack.callback(lambda: runner.run(envoys.aclose()))
        for proxy_id in (SHARED_ID, "scada-sidecar-proxy", "audit-sidecar-proxy"):
            envoy = running_envoy(proxy_id, ports["grpc"], folder, drains_quickly=True)
            runner.run(envoys.enter_async_context(envoy))

    def _caller(self, name: str, ports: dict[str, int]) -> Any:
        upstreams = (DeclaredUpstream.parse(f"{self.labels[key]}:{ports[key]}") for key in ports)
        return Definition(name, name, 0, "", tuple(upstreams), free_port()).document()["service"]

    def declare(self, name: str, ports: PortList) -> None:
        target = ExternalTarget.at(LOOPBACK, ports)
        service = Definition(name, name, target.port, "", (), self._sidecar_ports[name])
        service = replace(service, external=target, shared_envoy=digest_of_secret("a-token"))
        document = replace(service, check_interval="" if ports.tcp else "1s").document()
        document["service"]["connect"]["sidecar_service"]["checks"] = [
            {"ttl": "1h", "status": "passing"}
        ]
        (self._folder / f"{name}.json").write_text(json.dumps(document))

    def put(self, path: str, body: object = None) -> bool:
        agent = HTTPConnection(LOOPBACK, self._http_port, timeout=TIMEOUT_S)
        with suppress(OSError), closing(agent):
            agent.request("PUT", f"/v1/{path}", json.dumps(body))
            with agent.getresponse() as response:
                return response.status == 200
        return False

    def configure(self, kind: str, **fields: object) -> bool:
        return self.put("config", {"Kind": kind, "Name": "plc", **fields})

    def allow(self, **sources: object) -> None:
        rules: Any = {"*": {"Action": "deny"}, **sources}
        rows = [{"Name": name, **rule} for name, rule in rules.items()]
        assert self.configure("service-intentions", Sources=rows)

    def command(self, *words: str) -> str:
        environment = os.environ | {"CONSUL_HTTP_ADDR": f"{LOOPBACK}:{self._http_port}"}
        done = subprocess.run(
            [*OURS, *words], env=environment, input="", capture_output=True, text=True, check=False
        )
        return done.stdout + done.stderr


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(stack, tmp_path_factory.mktemp("udp"))


def opened(port: int, data: bytes = b"hello") -> Flow:
    flow = Flow(port)
    until(lambda: flow.is_answered(data))
    return flow


def is_silent(flow: Flow, data: bytes = b"poll") -> bool:
    return not any(flow.is_answered(data) for _ in range(2))


def test_snmpget_reaches_a_device_that_no_tcp_call_reaches(site: Site) -> None:
    command = snmpget(site.scada["snmp"])
    until(
        lambda: (
            LOCATION in subprocess.run(command, capture_output=True, text=True, check=False).stdout
        )
    )
    for name in ("tcp", "named-tcp"):
        address = (LOOPBACK, site.scada[name])
        with socket.create_connection(address, TIMEOUT_S) as call, suppress(ConnectionError):
            call.sendall(b"hello")
            assert call.recv(1) == b""
    site.listener.setblocking(False)
    with pytest.raises(BlockingIOError):
        site.listener.accept()


def test_datagrams_reach_only_the_port_that_their_upstream_names(site: Site) -> None:
    with ExitStack() as stack:
        for name in ("undeclared", "of-tcp"):
            stray = stack.enter_context(Flow(site.scada[name]))
            opened(site.scada["first"]).close()
            assert not stray.is_answered(b"stray")
        flows = [stack.enter_context(opened(site.scada["second"])) for _ in range(70)]
        for number, flow in enumerate(flows):
            assert flow.is_answered(b"flow %d" % number, TIMEOUT_S)
        for size in (1, 1500):
            assert flows[0].is_answered(b"x" * size, TIMEOUT_S)
    assert len({site.second.senders[b"flow %d" % number] for number in range(70)}) == 70
    assert b"flow 0" not in site.first.senders
    assert not any(b"stray" in row.senders for row in (site.first, site.second, site.undeclared))


@pytest.mark.parametrize("rule", [{"Action": "deny"}, ONE_PATH], ids=["denial", "http-rule"])
def test_a_restriction_ends_the_flows_of_only_its_caller(site: Site, rule: object) -> None:
    site.allow(scada=ALLOW, audit=ALLOW)
    with (
        opened(site.audit["first"]) as audit,
        opened(site.scada["first"], b"before") as scada,
        Flow(site.audit["first"]) as later,
    ):
        site.allow(scada=ALLOW, audit=rule)
        until(lambda: is_silent(audit) and is_silent(later))
        assert scada.is_answered(b"after", TIMEOUT_S)
        assert site.first.senders[b"before"] == site.first.senders[b"after"]


def test_a_removed_port_ends_only_its_own_flows(site: Site) -> None:
    with opened(site.scada["second"]) as removed, opened(site.scada["first"], b"before") as kept:
        site.declare("plc", replace(site.ports, udp=(site.first.port,)))
        assert site.put("agent/reload")
        until(lambda: is_silent(removed, b"of the second"))
        assert kept.is_answered(b"after", TIMEOUT_S)
        assert site.first.senders[b"before"] == site.first.senders[b"after"]
        site.declare("plc", site.ports)
        assert site.put("agent/reload")
        until(lambda: removed.is_answered(b"of the second"))
    assert b"of the second" not in site.first.senders


@pytest.mark.nightly
def test_commands_explain_udp(site: Site) -> None:
    site.allow(scada=ALLOW, audit=ONE_PATH)
    first = site.labels["first"]
    assert f"has the port {site.first.port}/udp" in site.command("mesh", "why", "scada", first)
    assert "first-port-only" in site.command("mesh", "why", "audit", first)
    why = site.command("mesh", "why", "scada", site.labels["undeclared"])
    assert f"no port {site.undeclared.port}/udp, but {site.ports}" in why
    assert "switch has no TCP port" in site.command("mesh", "why", "scada", "switch")
    assert "no TCP port" in site.command("connect", "dial", "-service=scada", "switch")
    check = ("intention", "check", f"-port={site.first.port}", "-udp")
    assert site.command(*check, "scada", "plc") == "Allowed\n"
    assert site.command(*check, "audit", "plc") == "Denied\n"
    with Flow(site.audit["first"]) as flow:
        until(lambda: is_silent(flow))
