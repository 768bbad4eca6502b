"""Real agents and commands in processes that lack Linux's calls. The macOS job runs this file too."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import dns.message
import dns.query
import pytest

from proconsul.client import ApiError, Client
from proconsul.dev.ports import free_port
from proconsul.dev.waiting import Missing, until
from tests.support.certs import TestAuthority

pytestmark = pytest.mark.ci

PROCONSUL = (sys.executable, "-m", "proconsul")
PORTS = ("http", "dns", "grpc", "server", "serf_lan", "serf_wan")


@pytest.fixture(autouse=True)
def without_linux(monkeypatch: pytest.MonkeyPatch) -> None:
    directory = Path(__file__).parents[2] / "support/without_linux"
    monkeypatch.setenv("PYTHONPATH", str(directory), prepend=os.pathsep)


@pytest.fixture
def ports(monkeypatch: pytest.MonkeyPatch) -> dict[str, int]:
    chosen = {name: free_port() for name in PORTS}
    monkeypatch.setenv("CONSUL_HTTP_ADDR", f"127.0.0.1:{chosen['http']}")
    return chosen


def run(*arguments: str) -> str:
    return subprocess.check_output([*PROCONSUL, *arguments], text=True)


@contextmanager
def agent(ports: dict[str, int], *flags: str) -> Iterator[Client]:
    """Yields a client once the agent leads. Afterwards, the agent's log must have no traceback."""
    settings = [f"-hcl=ports {{ {name} = {port} }}" for name, port in ports.items()]
    command = [*PROCONSUL, "agent", "-node=laptop", "-log-level=warn", *settings, *flags]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    client = Client()

    def check_ready() -> None:
        assert process.poll() is None
        with suppress(ApiError):
            if client.health.service("consul"):
                return
        raise Missing("its row in the catalog")

    try:
        with client:
            until(check_ready, "the agent leads", 90)
            yield client
    finally:
        process.terminate()
        print(log := process.communicate()[0])
    assert "Traceback" not in log


def test_a_development_agent_serves_commands_and_dns(ports: dict[str, int], tmp_path: Path) -> None:
    with agent(ports, "-dev") as client:
        run("kv", "put", "colour", "blue")
        assert client.kv.text("colour") == "blue"
        assert "max_procs" in run("info")
        assert "Saved" in run("snapshot", "save", str(tmp_path / "state.snap"))
        assert client.agent.host().memory.total > 0
        query = dns.message.make_query("laptop.node.consul", "A")
        assert dns.query.udp(query, "127.0.0.1", timeout=30, port=ports["dns"]).answer


@pytest.mark.nightly
def test_a_server_with_tls_keeps_its_data(ports: dict[str, int], tmp_path: Path) -> None:
    files = TestAuthority(tmp_path).issue("agent", ["localhost"])
    ports["https"] = free_port()
    flags = [
        *("-server", "-bootstrap", f"-data-dir={tmp_path}/data"),
        "-bind={{ GetAllInterfaces | include `network` `127.0.0.1/32` | attr `address` }}",
        f'-hcl=cert_file = "{files.certificate}" key_file = "{files.key}"',
    ]
    https = [f"-http-addr=https://localhost:{ports['https']}", f"-ca-file={files.ca}"]
    with agent(ports, *flags):
        run("kv", "put", *https, "colour", "blue")
    with agent(ports, *flags) as client:
        assert client.kv.text("colour") == "blue"


@pytest.mark.nightly
@pytest.mark.parametrize(
    "command",
    ["setup -dry-run", "dev -once", "connect redirect-traffic", "connect envoy -sidecar-for web"],
)
def test_a_command_that_needs_linux_says_so_in_one_line(command: str) -> None:
    done = subprocess.run(
        [*PROCONSUL, *command.split()], capture_output=True, text=True, check=False
    )
    [line] = done.stderr.splitlines()
    assert done.returncode == 1
    assert "needs Linux" in line
