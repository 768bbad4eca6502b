"""Three durable servers and a client agent, all of one program, with ACLs in default deny.

Every agent has a loopback address of its own. Timeouts are the defaults of a production server.
"""

import http.client
import json
import os
import random
import re
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bench.beside import Running
from proconsul.dev.waiting import WaitTimeoutError, until
from tests.support.certs import TestAuthority

SERVERS = 3
HTTP_PORT = 8500
RPC_PORT = 8300
GOSSIP_PORT = 8301
DNS_PORT = 8600
HTTPS_PORT = 8501
GRPC_PORT = 8502
SERVER_NAME = "server.dc1.consul"
"""The name in the certificate of all agents."""
START_S = 90.0
ELECTION_S = 15.0
RECOVERY_S = 15.0
SNAPSHOTS_S = 90.0
IDLE_S = 0.25
IDLE_CORES = 0.35
"""The agents are idle if together they use fewer cores than this for that long, beyond their base load."""
MASTER = "5f8d1c3e-6f3a-4a55-9f0e-0d2a8f1f7c01"
"""This token may do everything."""
_ACL = {"enabled": True, "default_policy": "deny", "tokens": {"master": MASTER, "agent": MASTER}}
_FAILED = re.compile(rb"marking agent\d as failed")


@dataclass(frozen=True, slots=True)
class Leadership:
    """A leader and its term. Every election raises the term."""

    leader: str
    term: int


@dataclass(slots=True)
class Cluster:
    """The running agents of one program."""

    program: str
    servers: tuple[str, ...]
    client: str
    """The address of the client agent."""
    directory: Path
    command: Sequence[str]
    processes: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)
    """By address."""
    base_load: float = 0.0
    """The cores that the agents need for the bystander."""
    _log_offsets: dict[str, int] = field(default_factory=dict)

    def request(
        self, method: str, path: str, body: object = None, *, host: str = "", token: str = MASTER
    ) -> Any:
        """Returns the decoded response, or None for an empty one. Raises OSError unless the status is 200."""
        text = self.fetch(method, path, body, host=host, token=token)
        return json.loads(text) if text else None

    def fetch(
        self, method: str, path: str, body: object = None, *, host: str = "", token: str = MASTER
    ) -> bytes:
        """Returns the body of the response. Raises OSError unless the status is 200."""
        data = body if isinstance(body, bytes) else b"" if body is None else json.dumps(body)
        connection = http.client.HTTPConnection(host or self.servers[0], HTTP_PORT, timeout=60)
        try:
            connection.request(method, path, data, {"X-Consul-Token": token})
            response = connection.getresponse()
            text = response.read()
        except http.client.HTTPException as error:
            raise OSError(f"{method} {path}: {error!r}") from error
        finally:
            connection.close()
        if response.status != 200:
            raise OSError(f"{method} {path}: {response.status} {text[:200]!r}")
        return text

    def leadership(self) -> Leadership:
        """Waits for a leader. Raises SystemExit if the servers do not agree on one."""
        agreed = self._wait_for_agreement(START_S)
        if agreed is None:
            raise SystemExit(f"the servers of {self.program} do not agree on a leader")
        return agreed

    def _wait_for_agreement(self, timeout_s: float) -> Leadership | None:
        """Waits until all servers name one leader of one term. Returns None after the timeout."""
        try:
            (agreed,) = until(
                lambda: {self._leadership_at(host) for host in self.servers},
                timeout_s=timeout_s,
                interval_s=0.2,
                accept=lambda found: len(found) == 1 and next(iter(found)).leader,
            )
        except WaitTimeoutError:
            return None
        return agreed

    def losses(self, leadership: Leadership) -> list[str]:
        """Returns what the cluster has lost: an agent's process, its leader, or a member."""
        if any(process.poll() is not None for process in self.processes.values()):
            return ["agent"]
        losses = [] if self._wait_for_agreement(ELECTION_S) == leadership else ["leader"]
        if any(_FAILED.search(self._new_log(host).lower()) for host in self.processes):
            losses.append("member")
        return losses

    def _new_log(self, host: str) -> bytes:
        """Returns what an agent has logged since the last call."""
        with self._log(host).open("rb") as log:
            log.seek(self._log_offsets.get(host, 0))
            data = log.read()
            self._log_offsets[host] = log.tell()
        return data

    def reset_peak_memory(self) -> None:
        """Starts a new measurement of `peak_memory_mb`."""
        for process in self.processes.values():
            with suppress(OSError):  # it has exited, which `losses` reports
                Path(f"/proc/{process.pid}/clear_refs").write_text("5")

    def peak_memory_mb(self) -> list[float]:
        """Returns each agent's largest resident memory since the last reset; 0 if it has exited."""
        statuses = (
            Path(f"/proc/{each.pid}/status").read_text() for each in self.processes.values()
        )
        peaks = (re.search(r"VmHWM:\s*(\d+)", status) for status in statuses)
        return [int(peak[1]) / 1024 if peak else 0.0 for peak in peaks]

    def _leadership_at(self, host: str) -> Leadership:
        stats = self.request("GET", "/v1/agent/self", host=host)["Stats"]
        return Leadership(
            stats["consul"]["leader_addr"].rpartition(":")[0], int(stats["raft"]["term"])
        )

    def _log(self, host: str) -> Path:
        return self.directory / host / "log"

    def wait_until_idle(self) -> bool:
        """Waits until the agents are idle. Returns False after `RECOVERY_S`.

        The time in which a server writes a snapshot does not count, up to `SNAPSHOTS_S`. Snapshots begin at
        random moments, long after the requests that filled the log.
        """
        deadline = time.monotonic() + RECOVERY_S
        latest = deadline + SNAPSHOTS_S
        while not self.is_idle():
            if any(self.directory.glob("*/data/raft/snapshots/*.tmp")):
                deadline = min(time.monotonic() + RECOVERY_S, latest)
            if time.monotonic() > deadline:
                return False
        return True

    def last_log_lines(self) -> list[str]:
        """Returns the end of each agent's log, which may explain why the agents are busy."""
        return [
            f"{host}: {line[:200]}"
            for host in self.processes
            for line in self._log(host).read_text(errors="replace").splitlines()[-3:]
        ]

    @property
    def ca_file(self) -> Path:
        """The certificate of the authority that signed the certificate of all agents."""
        return self.directory / "ca.pem"

    def start(self) -> None:
        """Starts all agents and waits for a leader."""
        shown = TestAuthority(self.directory).issue("agents", [SERVER_NAME])
        for number, host in enumerate((*self.servers, self.client), 1):
            role = {"server": True, "bootstrap_expect": SERVERS} if host in self.servers else {}
            config = {
                "node_name": f"agent{number}", "bind_addr": host, "client_addr": host,
                "data_dir": str(self.directory / host / "data"), "retry_join": list(self.servers),
                "retry_interval": "1s", "acl": _ACL, "log_level": "info",
                "ports": {"https": HTTPS_PORT, "grpc": GRPC_PORT}, "connect": {"enabled": True},
                "ca_file": shown.ca, "cert_file": shown.certificate, "key_file": shown.key, **role,
            }  # fmt: skip
            path = self.directory / host / "agent.json"
            path.parent.mkdir(exist_ok=True)
            path.write_text(json.dumps(config))
            with self._log(host).open("ab") as log:
                self.processes[host] = subprocess.Popen(
                    [*self.command, "agent", "-config-file", str(path)], stdout=log, stderr=log
                )
        # In production, each server has a machine of its own. The followers matter for writes.
        leader = self.leadership().leader
        for host in self.servers:
            prioritize(self.processes[host].pid, -10 if host == leader else -5)

    def stop(self) -> None:
        """Kills all agents."""
        for process in self.processes.values():
            process.kill()
        for process in self.processes.values():
            process.wait()

    def is_idle(self) -> bool:
        """Observes the agents for `IDLE_S`, and returns True if they had little to do."""
        return self.measure_load() < self.base_load + IDLE_CORES

    def measure_load(self) -> float:
        """Returns how many cores the agents use during the next `IDLE_S`."""
        agents = [Running(host, process.pid) for host, process in self.processes.items()]
        before_s = sum(agent.cpu_s() for agent in agents)
        time.sleep(IDLE_S)
        return (sum(agent.cpu_s() for agent in agents) - before_s) / IDLE_S


def prioritize(pid: int, niceness: int = -10) -> None:
    """Lets other programs of the machine disturb this process less, where that is allowed."""
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(PermissionError, ProcessLookupError):
            os.setpriority(os.PRIO_PROCESS, int(thread.name), niceness)


def _free_network() -> str:
    """The first three numbers of loopback addresses at which nobody listens."""
    while True:
        network = f"127.59.{random.randrange(256)}"
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            with suppress(OSError):
                probe.bind((f"{network}.1", RPC_PORT))
                return network


@contextmanager
def running(program: str, command: Sequence[str], directory: Path) -> Iterator[Cluster]:
    """Agents on loopback addresses of their own, which have elected a leader."""
    network = _free_network()
    hosts = tuple(f"{network}.{number}" for number in range(1, SERVERS + 1))
    cluster = Cluster(program, hosts, f"{network}.{SERVERS + 1}", directory, command)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()
