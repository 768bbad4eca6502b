"""`connect dial` between datacenters that federate without gateways, in each gateway mode.

See docs/design/calls.md.
"""

import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import pytest

from tests.interop.agent_support import OURS, Agents, ready, until
from tests.interop.connect_commands_support import Machine, echo

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(600)]


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[tuple[Machine, Machine]]:
    agents = Agents(tmp_path)
    settings = {"ports": {"dns": -1, "grpc": 8502}, "connect": {"enabled": True}}
    s1 = agents.server(OURS, "s1", **settings, primary_datacenter="dc1")
    joining = {"datacenter": "dc2", "primary_datacenter": "dc1", "retry_join_wan": [s1.address]}
    t1 = agents.server(OURS, "t1", **settings, **joining)
    with Machine(s1) as here, Machine(t1) as there:
        here.callback(agents.close)
        until(lambda: ready(t1).get("/v1/agent/connect/ca/leaf/ssh"))
        yield here, there


def start_gateway(machine: Machine) -> subprocess.Popen[bytes]:
    address = f"{machine.host}:8443"
    flags = ("-gateway=mesh", "-register", f"-address={address}", f"-wan-address={address}")
    process = machine.run("envoy", *flags)
    until(lambda: machine.agent.get("/v1/health/service/mesh-gateway?passing"))
    return process


def test_all_bytes_pass_either_gateway_and_a_lost_one_is_an_error(
    machines: tuple[Machine, Machine],
) -> None:
    here, there = machines
    uploads = SimpleQueue[bytes]()

    def close_first(connection: socket.socket, *_: Any) -> None:
        connection.shutdown(socket.SHUT_WR)
        with connection.makefile("rb") as upload:
            uploads.put(upload.read())

    for name, application in (("echo", echo), ("upload", close_first)):
        there.register(name, there.application(application))
        there.run("envoy", "-sidecar-for", name)
    command = [*OURS, "connect", "dial", f"-http-addr={here.host}:8500", "-service=admin"]

    def dial(name: str, data: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(
            [*command, f"{name}.dc2"], input=data, capture_output=True, check=False
        )

    def set_mode(mode: str) -> None:
        entry = {"Kind": "proxy-defaults", "Name": "global", "MeshGateway": {"Mode": mode}}
        here.agent.put("/v1/config", entry)

    def expect_whole_transfers() -> None:
        data = os.urandom(20_000_000)
        until(lambda: dial("echo").stdout == b"bye")
        assert dial("echo", data).stdout == data + b"bye"
        until(lambda: dial("upload").returncode == 0)
        assert dial("upload", data).returncode == 0
        assert next(filter(None, iter(lambda: uploads.get(timeout=30), None))) == data

    until(lambda: dial("echo").stdout == b"bye")
    set_mode("local")
    assert b"dc1 has no healthy mesh gateway" in dial("echo").stderr
    set_mode("remote")
    assert b"Neither dc1 nor dc2" in dial("echo").stderr
    remote = start_gateway(there)
    expect_whole_transfers()
    set_mode("local")
    start_gateway(here)
    expect_whole_transfers()

    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([*command, "echo.dc2"], bufsize=0, **pipes) as call:
        call.stdin.write(b"?")
        assert call.stdout.read(1) == b"?"
        remote.kill()
        assert call.wait(30) == 1
        assert b"was lost" in call.stderr.read()
