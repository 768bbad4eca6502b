"""A server on the loopback with default deny, services behind real Envoys, and a real SSH entrance."""

import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from proconsul.client import ApiError, Client
from proconsul.cluster import tls_files
from proconsul.dev.ports import free_ports
from proconsul.dev.process import Process, end_all
from proconsul.dev.waiting import until
from proconsul.dev.world import World
from proconsul.domain.enrolment.agent_ca import AgentName
from tests.support import peers

PROGRAM = (sys.executable, "-m", "proconsul")
LOOPBACK = "127.0.0.1"
START_S = 60.0


def create_key(path: Path) -> str:
    """Creates a private key with OpenSSH, and returns its public key."""
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path], check=True)
    return path.with_suffix(".pub").read_text()


class EntranceSite:
    """Each added person has her own key, and the identity `contractor`. Other users have `key`."""

    agent: Process
    entrance: Process

    def __init__(self, world: World) -> None:
        self._world = world
        self.directory = world.directory
        self.processes: list[Process] = []
        names = ("http", "grpc", "server", "serf_lan", "serf_wan")
        self.port, *ports = free_ports(1 + len(names))
        self._ports = dict(zip(names, ports, strict=True))
        self._management = str(uuid.uuid4())
        self._address = f"{LOOPBACK}:{self._ports['http']}"
        self.client = Client(address=self._address, token=self._management)
        self.key = self.directory / "key"
        create_key(self.key)
        self.keys: dict[str, Path] = {}

    def start(self, environment: dict[str, str]) -> None:
        tokens = {kind: str(uuid.uuid4()) for kind in ("agent", "ssh")}
        acl = {
            "enabled": True,
            "default_policy": "deny",
            "tokens": {"initial_management": self._management, "agent": tokens["agent"]},
            "initial_tokens": tokens,
        }
        config = {
            "server": True, "bootstrap_expect": 1, "datacenter": "hub", "node_name": "s1",
            "bind_addr": LOOPBACK, "ports": {**self._ports, "dns": -1},
            "data_dir": str(self.directory / "data"), "acl": acl,
            "agent_ca": {"enabled": True}, "connect": {"enabled": True}, "ui_config": {"enabled": True},
        }  # fmt: skip
        name = AgentName("hub", "s1", True, (LOOPBACK,))
        tls_files.create_first(self.directory / "data", name=name, roles=("server", "ssh"))
        self.agent = self._world.run_agent("agent", PROGRAM, config)
        create_key(self.directory / "host-key")
        (self.directory / "token").write_text(tokens["ssh"])
        self.entrance = self.run(
            "entrance",
            *PROGRAM, "connect", "entrance", f"-listen={LOOPBACK}:{self.port}",
            f"-host-key-file={self.directory}/host-key", f"-data-dir={self.directory}/spool",
            f"-token-file={self.directory}/token", f"-http-addr={self._address}",
            environment=environment,
        )  # fmt: skip

    def run(self, name: str, *argv: str, environment: dict[str, str] | None = None) -> Process:
        """Starts a program, which ends with the site."""
        process = Process(name, argv, self.directory / f"{name}.log", environment)
        self.processes.append(process)
        process.start()
        return process

    def add_person(self, name: str) -> None:
        self.keys[name] = self.directory / f"key-{len(self.keys)}"
        public_key = create_key(self.keys[name])
        until(
            lambda: self.client.operator.set_ssh_access(
                name=name,
                keys=[public_key],
                identity="contractor",
                expires_s=int(time.time()) + 3600,
            ),
            timeout_s=START_S,
            not_yet=(ApiError,),
        )

    def add_service(self, name: str, port: int, **config: object) -> None:
        """Registers a local port as a service, and starts its Envoy with this `config`."""
        sidecar_port, admin_port = free_ports(2)
        sidecar = {"Port": sidecar_port, "Proxy": {"Config": {"bind_address": LOOPBACK, **config}}}
        definition = {"Name": name, "Port": port, "Connect": {"SidecarService": sidecar}}
        self.client.agent.register_service(name, body=definition)
        self.run(
            f"envoy-{name}",
            *PROGRAM, "connect", "envoy", f"-sidecar-for={name}", f"-envoy-binary={peers.envoy()}",
            f"-admin-bind={LOOPBACK}:{admin_port}", f"-http-addr={self._address}",
            f"-grpc-addr={LOOPBACK}:{self._ports['grpc']}", f"-token={self._management}",
        )  # fmt: skip

    def command(self, *arguments: str) -> str:
        """Runs `proconsul` as the operator, and returns its output."""
        environment = {"CONSUL_HTTP_ADDR": self._address, "CONSUL_HTTP_TOKEN": self._management}
        return subprocess.check_output(
            [*PROGRAM, *arguments], env=environment, text=True, stderr=subprocess.STDOUT
        )

    def ssh(self, user: str, *options: str, port: int = 0) -> list[str]:
        """Returns the command line of OpenSSH for the entrance, or for the server at another port."""
        return [
            "ssh", "-F", "none", "-i", str(self.keys.get(user, self.key)), "-p", str(port or self.port),
            "-o", "BatchMode=yes", "-o", "IdentitiesOnly=yes", "-o", "IdentityAgent=none",
            "-o", "StrictHostKeyChecking=accept-new",
            "-o", f"UserKnownHostsFile={self.directory}/known_hosts",
            *options, "-l", user, LOOPBACK,
        ]  # fmt: skip


@contextmanager
def entrance_site(
    directory: Path | None = None, environment: dict[str, str] | None = None
) -> Iterator[EntranceSite]:
    """`environment` is for the entrance."""
    with World.empty(directory) as world:
        site = EntranceSite(world)
        try:
            site.start(environment or {})
            yield site
        finally:
            end_all(site.processes)
