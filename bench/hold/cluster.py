"""Three durable servers and a client agent, all of one program, with ACLs in default deny.

Every agent has a loopback address of its own. Timeouts are the defaults of a production server.
"""

from __future__ import annotations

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

from proconsul.testing.certs import TestAuthority

SERVERS = 3
HTTP_PORT, RPC_PORT, GOSSIP_PORT, DNS_PORT = 8500, 8300, 8301, 8600
HTTPS_PORT, GRPC_PORT = 8501, 8502
SERVER_NAME = "server.dc1.consul"
"""Which the certificate of all agents is for."""
START_S = 90.0
CALM_S, BUSY_S, SNAPSHOTS_S = 15.0, 0.3, 90.0
MASTER = "5f8d1c3e-6f3a-4a55-9f0e-0d2a8f1f7c01"
"""This token may do everything."""
_ACL = {"enabled": True, "default_policy": "deny", "tokens": {"master": MASTER, "agent": MASTER}}
_FAILED = re.compile(r"marking agent\d as failed", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Standing:
    """What the servers agree on. Every election raises the term."""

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

    def ask(
        self, method: str, path: str, body: object = None, *, host: str = "", token: str = MASTER
    ) -> Any:
        """The decoded answer, None for an empty one. Raises OSError unless the status is 200."""
        text = self.fetch(method, path, body, host=host, token=token)
        return json.loads(text) if text else None

    def fetch(
        self, method: str, path: str, body: object = None, *, host: str = "", token: str = MASTER
    ) -> bytes:
        """The body of the answer. Raises OSError unless the status is 200."""
        data = body if isinstance(body, bytes) else b"" if body is None else json.dumps(body)
        connection = http.client.HTTPConnection(host or self.servers[0], HTTP_PORT, timeout=60)
        try:
            connection.request(method, path, data, {"X-Consul-Token": token})
            answer = connection.getresponse()
            text = answer.read()
        except http.client.HTTPException as error:
            raise OSError(f"{method} {path}: {error!r}") from error
        finally:
            connection.close()
        if answer.status != 200:
            raise OSError(f"{method} {path}: {answer.status} {text[:200]!r}")
        return text

    def standing(self) -> Standing:
        """Like `agreed`, but raises SystemExit if the servers do not agree."""
        agreed = self.agreed()
        if agreed is None:
            raise SystemExit(f"the servers of {self.program} do not agree on a leader")
        return agreed

    def agreed(self) -> Standing | None:
        """Waits until all servers name one leader of one term. Returns None after `START_S`."""
        deadline = time.monotonic() + START_S
        while time.monotonic() < deadline:
            try:
                found = {self._standing(host) for host in self.servers}
            except OSError:
                found = set()
            if len(found) == 1 and (agreed := next(iter(found))).leader:
                return agreed
            time.sleep(0.2)
        return None

    def failed_members(self) -> int:
        """How often an agent has declared another one failed, since the start."""
        logs = [self._log(host).read_text(errors="replace") for host in self.processes]
        return sum(len(_FAILED.findall(log)) for log in logs)

    def reset_peak_memory(self, host: str) -> None:
        """Starts a new measurement of `peak_memory_mb`."""
        Path(f"/proc/{self.processes[host].pid}/clear_refs").write_text("5")

    def peak_memory_mb(self, host: str) -> float:
        """The most memory that the agent has had resident since the last reset; 0 if it has ended."""
        status = Path(f"/proc/{self.processes[host].pid}/status").read_text()
        peak = re.search(r"VmHWM:\s*(\d+)", status)
        return int(peak[1]) / 1024 if peak else 0.0

    def _standing(self, host: str) -> Standing:
        stats = self.ask("GET", "/v1/agent/self", host=host)["Stats"]
        return Standing(
            stats["consul"]["leader_addr"].rpartition(":")[0], int(stats["raft"]["term"])
        )

    def _log(self, host: str) -> Path:
        return self.directory / host / "log"

    def calms_down(self) -> bool:
        """Waits until the agents are idle. Returns False if one has ended, or after `CALM_S`.

        The time in which a server writes a snapshot does not count, up to `SNAPSHOTS_S`. Snapshots begin at
        random moments, long after the requests that filled the log.
        """
        deadline = time.monotonic() + CALM_S
        latest = deadline + SNAPSHOTS_S
        while self._busy():
            if any(self.directory.glob("*/data/raft/snapshots/*.tmp")):
                deadline = min(time.monotonic() + CALM_S, latest)
            if time.monotonic() > deadline:
                return False
        return all(process.poll() is None for process in self.processes.values())

    def last_log_lines(self) -> list[str]:
        """Returns the end of each agent's log, which may explain why the agents are busy."""
        return [
            f"{host}: {line[:200]}"
            for host in self.processes
            for line in self._log(host).read_text(errors="replace").splitlines()[-3:]
        ]

    @property
    def ca_file(self) -> Path:
        """Of the authority that signed the certificate of all agents."""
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
        # In production, the other agents have machines of their own and take no time from the leader.
        prefer(self.processes[self.standing().leader].pid)

    def stop(self) -> None:
        """Kills all agents."""
        for process in self.processes.values():
            process.kill()
        for process in self.processes.values():
            process.wait()

    def _busy(self) -> bool:
        """Whether the agents use more than a fifth of a processor."""
        before = self._cpu_s()
        time.sleep(BUSY_S)
        return self._cpu_s() - before > BUSY_S / 5

    def _cpu_s(self) -> float:
        spent = 0
        for process in self.processes.values():
            for task in Path(f"/proc/{process.pid}/task").glob("*/schedstat"):
                with suppress(OSError):  # the thread has just ended
                    spent += int(task.read_text().split()[0])
        return spent / 1e9


def prefer(pid: int) -> None:
    """Lets other programs of the machine disturb this process less, where that is allowed."""
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(PermissionError, ProcessLookupError):
            os.setpriority(os.PRIO_PROCESS, int(thread.name), -10)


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
