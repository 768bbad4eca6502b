"""A world: its hosts, the programs on them, and what tests can do with both.

    with World(world_spec(2), NetnsNetwork()) as world:
        world.start()
        world.api(world.servers("dc1")[0]).kv_put("key", "value")

At the end, programs and namespaces are removed, and also the directory unless `keep` is set. If the block
fails, a copy of the logs is kept, and a note on the exception says where.
"""

import os
import shutil
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Self

from proconsul.client import calls
from proconsul.dev.agent_config import agent_config, write_config
from proconsul.dev.api import Api
from proconsul.dev.dns import NameServer
from proconsul.dev.kept_logs import keep_logs
from proconsul.dev.loopback import LoopbackNetwork
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.network import Network
from proconsul.dev.pki import Pki, make_tokens
from proconsul.dev.process import Process, end_all
from proconsul.dev.programs import Programs, agent_argv
from proconsul.dev.spec import GATEWAY_SERVICE, Host, HostRole, Software, WorldError, WorldSpec
from proconsul.dev.static_envoy import registration, write_static
from proconsul.dev.waiting import WAIT_TIMEOUT_S, until


@dataclass(frozen=True, slots=True)
class Running:
    """The programs on a host."""

    agent: Process
    envoy: Process | None
    """Only on gateway hosts."""
    others: list[Process] = field(default_factory=list)

    def processes(self) -> list[Process]:
        return [process for process in (*self.others, self.envoy, self.agent) if process]


class World:
    """`start` creates the network and starts all programs, and `stop` removes both.

    Only one thread may use the hosts of a world.
    """

    def __init__(
        self,
        spec: WorldSpec,
        network: Network,
        programs: Programs | None = None,
        directory: Path | None = None,
        *,
        keep: bool = False,
    ) -> None:
        self.spec = spec
        self.network = network
        self.programs = programs or Programs()
        self.keep = keep
        self._own_directory = directory is None
        self.directory = directory or _temporary(keep=keep)
        if spec.datacenters:
            self.pki = Pki(self.directory / "tls")
        self.hosts: list[Host] = []
        self._later: list[Host] = []
        self.names = NameServer()
        self._running: dict[str, Running] = {}
        self._loose_agents: list[Process] = []
        self._numbers: dict[tuple[str, HostRole], int] = {}
        try:
            for datacenter in spec.datacenters:
                for role, count in (
                    (HostRole.SERVER, datacenter.servers),
                    (HostRole.GATEWAY, datacenter.gateways),
                    (HostRole.CLIENT, datacenter.clients),
                ):
                    for number in range(1, count + 1):
                        self.hosts.append(network.plan(spec, datacenter, role, number))
        except WorldError:
            self.stop()
            raise

    @classmethod
    def empty(cls, directory: Path | None = None) -> Self:
        """Returns a world without hosts and certificates, whose agents all come from `run_agent`."""
        return cls(WorldSpec(()), LoopbackNetwork(), directory=directory)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            is_failure = not isinstance(error, KeyboardInterrupt | GeneratorExit)
            if error is not None and is_failure and (notice := keep_logs([self.directory])):
                error.add_note(notice)
        finally:
            self.stop()

    def build(self) -> None:
        """Creates only the network, and the hosts' files."""
        self.network.build(self.hosts)
        if self.spec.wan is not None:
            if not isinstance(self.network, NetnsNetwork):
                raise WorldError("a WAN with delay or loss needs network namespaces: run as root")
            self.network.shape_wan(self.spec.wan)
        self._publish_gateways()
        for host in self.hosts:
            self._prepare(host)

    def start(self) -> None:
        """Creates everything, and returns when every program has been started."""
        self.build()
        self._later = [host for host in self.hosts if host.datacenter.joins_later]
        self.hosts = [host for host in self.hosts if host not in self._later]
        if self.spec.acl is None:
            self._start(self.hosts)
            return
        # Secondaries get their tokens from the primary. Consul's agents remember for up to 30 s that a
        # token does not exist.
        primary = self._of(self.spec.primary.name)
        for host in primary:
            self.start_agent(host)
        make_tokens(self.api(primary[0], 2.0), self.spec.acl)
        self._start(primary)
        self._start([host for host in self.hosts if host not in primary])

    def stop(self) -> None:
        """Ends all programs and removes the network. It may be called twice."""
        for agent in self._loose_agents:
            agent.kill()
        self._loose_agents.clear()
        end_all(self.processes())
        self._running.clear()
        self.names.close()
        self.network.remove()
        if not self.keeps_files:
            shutil.rmtree(self.directory, ignore_errors=True)

    @property
    def keeps_files(self) -> bool:
        return self.keep or not self._own_directory

    # -- hosts and their programs

    def servers(self, datacenter: str = "") -> list[Host]:
        return [h for h in self._of(datacenter) if h.is_server]

    def gateways(self, datacenter: str = "") -> list[Host]:
        return [h for h in self._of(datacenter) if h.is_gateway]

    def clients(self, datacenter: str = "") -> list[Host]:
        """Returns the client agents without a gateway."""
        return [h for h in self._of(datacenter) if h.role is HostRole.CLIENT]

    def host(self, label: str) -> Host:
        """Returns the host with this label, such as `dc1-s1` or `dc2-g1`."""
        return next(host for host in self.hosts if host.label == label)

    def agent(self, host: Host) -> Process:
        return self._running[host.label].agent

    def envoy(self, host: Host) -> Process:
        envoy = self._running[host.label].envoy
        if envoy is None:
            raise WorldError(f"{host.name} is no gateway")
        return envoy

    def processes(self) -> list[Process]:
        of_hosts = [each for running in self._running.values() for each in running.processes()]
        return [*of_hosts, *self._loose_agents]

    # -- their APIs

    def api(self, host: Host, timeout_s: float = 10.0, token: str | None = None) -> Api:
        """Returns the HTTP API of the host's agent. By default it uses the token that may do everything."""
        http = self.network.ports(host).http
        if token is None:
            token = self.spec.acl.master if self.spec.acl else ""
        return Api(lambda limit: self.network.connect(host, http, limit), timeout_s, token)

    def envoy_admin(self, host: Host) -> Api:
        """Returns Envoy's admin interface."""
        admin = self.network.ports(host).envoy_admin
        return Api(lambda limit: self.network.connect(host, admin, limit))

    def url(self, host: Host) -> str:
        """Returns the URL of the agent's HTTP API from this machine."""
        return f"http://127.0.0.1:{self.network.publish(host)}"

    # -- changes

    def start_agent(self, host: Host) -> None:
        """(Re)starts the agent, with a configuration for the present state of the world."""
        self._configure(host)
        self.agent(host).start()
        if host.is_server:
            self._tell_watch()

    def start_envoy(self, host: Host, timeout_s: float = WAIT_TIMEOUT_S) -> None:
        """(Re)starts the gateway as soon as the host's agent answers."""
        until(lambda: self._agent_responds(host), f"the agent of {host.name} answers", timeout_s)
        if host.software is Software.CONSUL:
            ports = self.network.ports(host)
            binds = [host.lan] if ports.bind == "0.0.0.0" else [host.lan, host.wan]
            path = self._directory(host) / "envoy.json"
            write_static(path, host, self.hosts, binds, ports.envoy_admin)
            self.api(host).execute(
                calls.agent.register_service(GATEWAY_SERVICE, body=registration(host))
            )
        self.envoy(host).start()

    def start_host(self, host: Host) -> None:
        self.start_agent(host)
        if host.is_gateway:
            self.start_envoy(host)

    def run(
        self, host: Host, name: str, argv: Sequence[str], env: Mapping[str, str] | None = None
    ) -> Process:
        """Starts another program on the host. It ends with the host, or with the world."""
        log = self._directory(host) / f"{name}.log"
        process = Process(f"{host.label} {name}", self.network.command(host, argv), log, env)
        self._running[host.label].others.append(process)
        process.start()
        return process

    def run_agent(
        self,
        name: str,
        command: Sequence[str],
        config: Mapping[str, object],
        *flags: str,
        env: Mapping[str, str] | None = None,
        cwd: Path | None = None,
        own_session: bool = False,
    ) -> Process:
        """Starts an agent that the spec does not describe, on this machine's network. `stop` kills it.

        It gets exactly `config` and `flags`, so the caller chooses its addresses. `agent.json` and
        `agent.log` are in the subdirectory `name`. A later agent of that name appends to the log.
        """
        directory = self.directory / name
        directory.mkdir(parents=True, exist_ok=True)
        write_config(directory / "agent.json", config)
        argv = agent_argv(command, directory / "agent.json", flags)
        agent = Process(name, argv, directory / "agent.log", env, cwd=cwd, own_session=own_session)
        self._loose_agents.append(agent)
        agent.start()
        return agent

    def become(self, host: Host, software: Software) -> None:
        """Makes the host run another program as its agent, from the next start on.

        The agent must have ended. Its data is kept, except our Raft log, which keeps Consul from starting.
        """
        raft = self._directory(host) / "data" / "raft"
        if software is not Software.PROCONSUL:
            if raft.is_file():
                raft.unlink()
            for log in raft.parent.glob("raft*/data.mdb"):
                shutil.rmtree(log.parent)
        host.software = software
        self._prepare(host)

    def kill_host(self, host: Host) -> None:
        """Kills everything on the host (kill -9)."""
        for process in self._running[host.label].processes():
            process.kill()

    def add_gateway(self, datacenter: str, *, start: bool = True) -> Host:
        """Adds a gateway host with new addresses."""
        return self._add(datacenter, HostRole.GATEWAY, start=start)

    def add_server(self, datacenter: str, *, start: bool = True) -> Host:
        """Adds a server, which joins the existing ones."""
        return self._add(datacenter, HostRole.SERVER, start=start)

    def add_datacenter(self, name: str) -> None:
        """Starts a datacenter that `joins_later`."""
        self.hosts += [host for host in self._later if host.datacenter.name == name]
        self._start(self._of(name))

    def retire(self, host: Host) -> None:
        """Kills the host and removes it from the configuration of others. Its addresses are not reused."""
        self.kill_host(host)
        self.hosts.remove(host)
        self._publish_gateways()

    def move(self, host: Host) -> None:
        """Kills everything on the host and gives it another LAN address. The caller starts it again."""
        self.kill_host(host)
        self.network.move(host)
        self._prepare(host)

    # -- internals

    def _start(self, hosts: Sequence[Host]) -> None:
        for host in hosts:
            self.start_agent(host)
        for host in hosts:
            if host.is_gateway:
                self.start_envoy(host)

    def _add(self, datacenter: str, role: HostRole, *, start: bool) -> Host:
        found = next(d for d in self.spec.datacenters if d.name == datacenter)
        planned = found.servers if role is HostRole.SERVER else found.gateways
        number = self._numbers.get((datacenter, role), planned) + 1
        self._numbers[datacenter, role] = number
        host = self.network.plan(self.spec, found, role, number)
        self.network.add(host)
        self.hosts.append(host)
        self._publish_gateways()
        self._prepare(host)
        if start:
            self.start_host(host)
        return host

    def _of(self, datacenter: str) -> list[Host]:
        return [h for h in self.hosts if datacenter in {"", h.datacenter.name}]

    def _prepare(self, host: Host) -> None:
        directory = self._directory(host)
        directory.mkdir(exist_ok=True)
        argv = self.programs.agent(host.software, directory / "agent.json")
        argv = self.network.command(host, argv)
        agent = Process(f"{host.label} agent", argv, directory / "agent.log")
        envoy = None
        if host.is_gateway:
            argv = self.network.command(host, self._gateway_command(host))
            acl = self.spec.acl
            token = {"CONSUL_HTTP_TOKEN": acl.gateway or acl.master} if acl else {}
            envoy = Process(f"{host.label} envoy", argv, directory / "envoy.log", token)
        before = self._running.get(host.label)
        if envoy and before and before.envoy:
            # A gateway may outlive its agent. It gets the new command line at its next start.
            before.envoy.argv = envoy.argv
            envoy = before.envoy
        self._running[host.label] = Running(agent, envoy, before.others if before else [])

    def _gateway_command(self, host: Host) -> list[str]:
        if host.software is Software.CONSUL:
            return self.programs.static_gateway(self._directory(host) / "envoy.json")
        ports = self.network.ports(host)
        # Behind NAT a gateway has only its LAN address. On the loopback interface it has both
        binds = [host.lan] if ports.bind == "0.0.0.0" else [host.lan, host.wan]
        return self.programs.gateway(host, ports, binds)

    def _configure(self, host: Host) -> None:
        ports = self.network.ports(host)
        data = self._directory(host) / "data"
        config = agent_config(self.spec, host, self.hosts, ports, self.pki, data)
        write_config(self._directory(host) / "agent.json", config)
        if self.spec.primary_gateway_name and isinstance(self.network, NetnsNetwork):
            self.names.serve(self.network.namespace(host))
            self.network.use_resolver(host, self.names.address)

    def _agent_responds(self, host: Host) -> None:
        if not self.agent(host).running:
            raise WorldError(f"the agent of {host.name} has ended:\n{self.agent(host).tail()}")
        # A secondary knows a token's permissions only after it has reached the primary
        api = self.api(host, 2.0)
        if self.spec.acl:
            api.execute(calls.acl.own_token())
        else:
            api.execute(calls.agent.info())

    def _publish_gateways(self) -> None:
        if self.spec.primary_gateway_name:
            gateways = self.gateways(self.spec.primary.name)
            self.names.records[self.spec.primary_gateway_name] = [h.wan for h in gateways]

    def _tell_watch(self) -> None:
        pids = {self.agent(h).pid: h for h in self.servers() if h.label in self._running}
        self.network.watch({pid: host for pid, host in pids.items() if pid})

    def _directory(self, host: Host) -> Path:
        return self.directory / host.label


def temporary_directories() -> list[Path]:
    """Returns the directories of this process's worlds that will be removed when those stop."""
    return sorted(Path(tempfile.gettempdir()).glob(f"proconsul-world-{os.getpid()}-*"))


def _temporary(*, keep: bool) -> Path:
    """Returns a new directory, and removes those of worlds whose process was killed."""
    prefix = "proconsul-kept-" if keep else "proconsul-world-"
    for stale in Path(tempfile.gettempdir()).glob("proconsul-world-*-*"):
        pid = stale.name.split("-")[2]
        if pid.isdecimal() and not Path(f"/proc/{pid}").exists():
            shutil.rmtree(stale, ignore_errors=True)
    return Path(tempfile.mkdtemp(prefix=f"{prefix}{os.getpid()}-"))
