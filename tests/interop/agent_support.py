"""Whole agents for tests: ours and real Consul's, each a process on a loopback address of its own.

A `dev.World` runs them. They use the standard ports, on addresses of 127.40.0.0/16 that no other test
process has.
"""

import http.client
import json
import os
import re
import signal
import socket
import subprocess
import sys
import urllib.parse
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev import waiting
from proconsul.dev.agent_config import CURRENT_CONSUL_CONFIG
from proconsul.dev.ports import free_port
from proconsul.dev.process import Process
from proconsul.dev.world import World
from tests.support import peers
from tests.support.trees import alike_in_1_8

ROOT = Path(__file__).resolve().parents[2]
CONSUL = Path(os.environ.get("PROCONSUL_CONSUL_BIN", ROOT / ".peers/root/usr/bin/consul"))
OURS = (sys.executable, "-m", "proconsul.cli.main")
THEIRS = (str(CONSUL),)
WITHOUT_USAGE = (
    (re.compile(r"\A(?:Usage: proconsul [^\n]*\n)+(?=\S)"), ""),
    (re.compile(r"\n*Usage: (pro)?consul.*", re.DOTALL), "\n"),
)
"""Patterns and replacements that leave the errors: usage is each program's own. Ours comes first."""

needs_consul = [
    pytest.mark.peer,
    pytest.mark.skipif(not CONSUL.exists(), reason=f"no consul at {CONSUL}"),
    pytest.mark.skipif(sys.platform != "linux", reason="uses 127.0.0.0/8"),
]
QUICK = {"raft_multiplier": 1, "leave_drain_time": "100ms"}
STEADY = {**QUICK, "raft_multiplier": 3, "rpc_hold_timeout": "20s"}
"""For quorums: with `QUICK`, a leader resigns if the machine pauses for 0.5 s. Calls outlast elections."""
KEEP_DEAD = {"cleanup_dead_servers": False}
"""Otherwise it depends on the speed of a restart whether autopilot removes the server meanwhile."""
DYING = {"gossip_lan": {"probe_interval": "500ms", "probe_timeout": "400ms", "suspicion_mult": 6}}
"""How soon members that die are found dead: after 3.5 s, not 5; for tests that wait for that."""
WAIT_TIMEOUT_S = 90.0
"""An agent starts within 3 s on an idle machine, and within half a minute on a very busy one."""
NOT_YET = (
    AssertionError, OSError, http.client.HTTPException, ValueError, LookupError, TypeError,
    waiting.WaitTimeoutError,
)  # fmt: skip
until: Callable[..., Any] = partial(
    waiting.until, timeout_s=WAIT_TIMEOUT_S, accept=bool, not_yet=NOT_YET
)
"""Returns the first true result. Failed assertions and incomplete responses mean not yet."""


def current() -> tuple[str, ...]:
    """Returns the command of today's Consul, which takes the place of `THEIRS` in tests/current."""
    return (peers.current_consul(),)


@cache
def version_of(consul: tuple[str, ...]) -> tuple[int, ...]:
    """Returns the version of a Consul's command, as in `version_of(current()) >= (2, 0)`."""
    output = subprocess.check_output([*consul, "version", "-format=json"])
    return tuple(map(int, json.loads(output)["Version"].split(".")))


def free_address() -> str:
    """Returns a loopback address of the caller's own.

    All have the same length, since tests compare tables whose columns are as wide as an address.
    """
    while True:
        number = free_port()  # No other process gets this number.
        address = f"127.40.{100 + number // 100 % 100}.{100 + number % 100}"
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((address, 8300))
            except OSError:
                continue
            return address


def read_body(response: http.client.HTTPResponse, target: str) -> bytes:
    """Drops the newline after JSON that Consul's dev agents sent before 1.17."""
    is_json = response.getheader("Content-Type") == "application/json"
    return response.read().removesuffix(b"\n" if is_json and "pretty" not in target else b"")


class AgentProcess:
    """One agent: its configuration, its process (again and again), its HTTP API."""

    def __init__(self, world: World, command: tuple[str, ...], name: str, /, **config: Any) -> None:
        self._run = partial(world.run_agent, name)
        self.command = command
        self.path = world.directory / name
        self.log_path = self.path / "agent.log"
        self.address = free_address()
        self.path.mkdir(parents=True)
        self.config: dict[str, Any] = {
            "node_name": self.path.name,
            "data_dir": str(self.path / "data"),
            "bind_addr": self.address,
            "client_addr": self.address,
            "log_level": "debug",
            "ports": {"dns": -1},
            "performance": QUICK,
            "retry_interval": "1s",
            "retry_interval_wan": "1s",
            **config,
        }
        self._process: Process | None = None

    @property
    def ours(self) -> bool:
        """Whether this is our program."""
        return self.command is OURS

    @property
    def name(self) -> str:
        """The node's name."""
        return str(self.config["node_name"])

    def start(self, *flags: str) -> AgentProcess:
        """Start the process; it is not necessarily ready yet."""
        is_current = os.environ.get("PROCONSUL_CURRENT_CONSUL_BIN") and self.command == current()
        defaults = CURRENT_CONSUL_CONFIG if is_current else {}
        self._process = self._run(self.command, {**defaults, **self.config}, *flags, cwd=self.path)
        return self

    def stop(self, number: int = signal.SIGKILL) -> int:
        """End the process and wait for it; its status."""
        if self._process is None:
            return 0
        process = self._process
        process.signal(number)
        try:
            return self.wait_exit(60)
        finally:
            process.kill()
            self._process = None

    def suspend(self) -> None:
        """Stop the process where it is, as if its machine slept, until `resume`."""
        assert self._process is not None
        self._process.signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Let a suspended process go on."""
        assert self._process is not None
        self._process.signal(signal.SIGCONT)

    def wait_exit(self, seconds: float = 60.0) -> int:
        """Wait until it ends by itself; its status."""
        assert self._process is not None
        self._process.wait(seconds)
        status = self._process.status
        if status is None:
            raise subprocess.TimeoutExpired(self._process.argv, seconds)
        self._process = None
        return status

    def log(self) -> str:
        """All it has logged."""
        return self.log_path.read_text(errors="replace")

    def complaints(self) -> list[str]:
        """Log lines of errors and warnings."""
        return [x for x in self.log().splitlines() if "[ERROR]" in x or "[WARN]" in x]

    def request(
        self, method: str, target: str, body: Any = None, timeout: float = 60.0
    ) -> tuple[int, dict[str, str], bytes]:
        """One HTTP request: status, headers, body. Structures are sent as JSON."""
        if body is not None and not isinstance(body, bytes):
            body = body.encode() if isinstance(body, str) else json.dumps(body).encode()
        connection = http.client.HTTPConnection(self.address, 8500, timeout=timeout)
        try:
            connection.request(method, target, body)
            response = connection.getresponse()
            return response.status, dict(response.getheaders()), read_body(response, target)
        finally:
            connection.close()

    def get(self, target: str, timeout: float = 60.0) -> Any:
        """The JSON response of a GET, which must succeed."""
        status, _, body = self.request("GET", target, timeout=timeout)
        assert status == 200, (status, body, target)
        return json.loads(body)

    def put(self, target: str, body: Any = None) -> Any:
        """The JSON response of a PUT, which must succeed; None for an empty one."""
        status, _, response = self.request("PUT", target, body)
        assert status == 200, (status, response, target)
        return json.loads(response) if response else None

    def index(self, target: str) -> int:
        """The index of a response."""
        return int(self.request("GET", target)[1]["X-Consul-Index"])

    def leader(self) -> str:
        """The leader's address as this agent says, "" for none."""
        return str(self.get("/v1/status/leader"))

    def members(self) -> dict[str, int]:
        """LAN members by name: 1 alive, 2 leaving, 3 left, 4 failed."""
        return {m["Name"]: m["Status"] for m in self.get("/v1/agent/members")}

    def cli(self, command: tuple[str, ...], *args: str) -> tuple[int, str, str]:
        """Run a command line against this agent: status, stdout, stderr."""
        env = {k: v for k, v in os.environ.items() if not k.startswith(("CONSUL_", "PROCONSUL"))}
        env["CONSUL_HTTP_ADDR"] = f"{self.address}:8500"
        done = subprocess.run(
            [*command, *args], env=env, capture_output=True, timeout=60, check=False, text=True
        )
        return done.returncode, done.stdout, done.stderr


class Agents:
    """Configures the agents of a test one by one, in an empty world that ends with the test."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._world = World.empty(path)
        self.all: list[AgentProcess] = []

    def make(self, command: tuple[str, ...], name: str, **config: Any) -> AgentProcess:
        """An agent, not started."""
        agent = AgentProcess(self._world, command, name, **config)
        self.all.append(agent)
        return agent

    def server(self, command: tuple[str, ...], name: str, **config: Any) -> AgentProcess:
        """A started server, alone in its datacenter unless configured otherwise."""
        if "bootstrap_expect" not in config:
            config.setdefault("bootstrap", True)
        if command is OURS or not config.get(
            "bootstrap"
        ):  # Consul waits for an election even alone.
            config.setdefault("performance", STEADY)
        return self.make(command, name, server=True, **config).start()

    def client(
        self, command: tuple[str, ...], name: str, *to: AgentProcess, **config: Any
    ) -> AgentProcess:
        """A started client that joins."""
        joins = [server.address for server in to]
        return self.make(command, name, retry_join=joins, **config).start()

    def close(self) -> None:
        """End all processes."""
        for agent in self.all:
            agent.stop()
        self._world.stop()


def ready(agent: AgentProcess, seconds: float = WAIT_TIMEOUT_S) -> AgentProcess:
    """Wait until the agent answers reads through a leader, and its own node is in the catalog."""
    until(
        lambda: agent.get(f"/v1/catalog/node/{urllib.parse.quote(agent.name)}"), timeout_s=seconds
    )
    return agent


def synced(agent: AgentProcess) -> AgentProcess:
    """Waits until the node is complete: the leader writes its check and the agent the rest, in any order."""
    until(lambda: "serfHealth" in str(agent.get(f"/v1/health/node/{agent.name}")))
    until(lambda: agent.get(f"/v1/catalog/node/{agent.name}")["Node"]["TaggedAddresses"])
    return agent


def agreed[Side, T](read: Callable[[Side], T], sides: Sequence[Side]) -> T:
    """Returns what `read` gives once it is the same for all sides. It is for state that arrives later."""

    def responses() -> list[T]:
        found = [read(side) for side in sides]
        assert all(alike_in_1_8(response, found[0]) for response in found), found
        return found

    return until(responses)[0]


@contextmanager
def both_alone(path: Path) -> Iterator[tuple[AgentProcess, AgentProcess]]:
    """Ours and a real one of the same node name, each a `-dev` server alone, ready."""
    agents = Agents(path)
    try:
        pair = agents.make(OURS, "ours"), agents.make(THEIRS, "theirs")
        for agent in pair:
            agent.config["node_name"] = "vm"
            del agent.config["data_dir"]
            agent.start("-dev")
        for agent in pair:
            synced(agent)
        yield pair
    finally:
        agents.close()
