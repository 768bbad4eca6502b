"""Two datacenters behind the documented firewall, and an operator who does only what a remedy says.

`web` in dc1 and `api` in dc2 call each other through the gateways. The operator takes machines, commands and
addresses from the text. It knows only the values that the text leaves open with `<...>`.
"""

import json
import os
import re
import shlex
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any
from uuid import uuid4

from proconsul.dev import netns, proof
from proconsul.dev.mesh import Mesh, upstream
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.spec import AclSpec, DatacenterSpec, Host, WorldSpec
from proconsul.dev.waiting import WAIT_TIMEOUT_S
from proconsul.dev.world import World
from proconsul.mesh.envoy_process.bootstrap import find_envoy
from tests.e2e.e2e_support import settles
from tests.support.shifted_clock import ShiftedClock

ACL = AclSpec()
SPEC = WorldSpec(
    (DatacenterSpec("dc1", clients=1), DatacenterSpec("dc2", clients=1)),
    acl=ACL,
    agent_config={"ui": True},
)
RECOVERY_TOKEN = str(uuid4())
OTHER = {"dc1": "dc2", "dc2": "dc1"}


class Site:
    """The machines, and what can be done on them."""

    def __init__(self, world: World) -> None:
        assert isinstance(world.network, NetnsNetwork)
        world.network.close_firewall()
        proof.ready(world, WAIT_TIMEOUT_S)
        self.world = world
        self.mesh = Mesh(world)
        self.clocks: dict[str, ShiftedClock] = {}
        """The clocks that were set wrong, by node."""
        self.proxies = {host.name: world.envoy(host) for host in world.gateways()}
        self.tokens = {node: self.mesh.token("mesh-gateway") for node in self.proxies}
        """The token in the environment of the Envoy on each node."""
        for host in world.gateways():
            self.start_gateway(host, "-expose-servers", f"-wan-address={host.wan}:8443")
        self.services = {
            here: self.mesh.service(
                world.clients(here)[0], name, upstream(to, OTHER[here], "local")
            )
            for here, name, to in (("dc1", "web", "api"), ("dc2", "api", "web"))
        }
        for service in self.services.values():
            self.proxies[service.host.name] = service.envoy
            self.tokens[service.host.name] = self.mesh.token(service.name)
            self.mesh.intention(service.name, next(iter(service.upstreams)), "allow")

    def call_works(self, datacenter: str) -> bool:
        """Makes a real call from the service of this datacenter to that of the other."""
        (client,) = self.services[datacenter].upstreams.values()
        try:
            return client.request("GET", "/", timeout_s=3.0)[0] == 200
        except OSError:
            return False

    def run(self, host: Host, line: str) -> subprocess.CompletedProcess[str]:
        """Types a `proconsul` command on a machine, in the directory of the CA's files."""
        argv = [*self.world.programs.proconsul(), *shlex.split(line)[1:]]
        return subprocess.run(
            self.world.network.command(host, argv),
            capture_output=True,
            text=True,
            timeout=WAIT_TIMEOUT_S,
            check=False,
            cwd=self.world.pki.ca_file.parent,
            env={**os.environ, "CONSUL_HTTP_TOKEN": ACL.master},
        )

    def start_gateway(self, host: Host, *flags: str) -> None:
        self.start_proxy(
            host,
            "connect",
            "envoy",
            "-gateway=mesh",
            "-register",
            f"-address={host.lan}:8443",
            *flags,
        )

    def start_proxy(self, host: Host, *arguments: str) -> None:
        """Replaces the machine's Envoy."""
        self.proxies[host.name].kill()
        programs = self.world.programs
        path = f"{Path(find_envoy(programs.envoy)).parent}:{os.environ['PATH']}"
        env = {"CONSUL_HTTP_TOKEN": self.tokens[host.name], "PATH": path}
        argv = [*programs.proconsul(), *arguments, "--", "--concurrency", "1", "-l", "warning"]
        self.proxies[host.name] = self.world.run(host, "proxy", argv, env)

    def restart_agent(self, host: Host) -> None:
        self.world.agent(host).kill()
        self.world.agent(host).start()
        settles(lambda: self.world.api(host).request("GET", "/"))

    def configure(self, host: Host, change: Callable[[Any], object]) -> None:
        path = self.files(host) / "agent.json"
        change(config := json.loads(path.read_text()))
        path.write_text(json.dumps(config))

    def set_gossip_key(self, datacenter: str, key: str, keyrings: str = "serf/*.keyring") -> None:
        hosts = [host for host in self.world.hosts if host.datacenter.name == datacenter]
        for host in hosts:
            self.world.agent(host).kill()
            self.configure(host, lambda config: config.update(encrypt=key))
            for path in (self.files(host) / "data").glob(keyrings):
                path.unlink()
        for host in hosts:
            self.world.agent(host).start()

    def iptables(self, host: Host, rule: str) -> None:
        netns.run(self.world.network.command(host, ["iptables", *rule.split()]))

    def files(self, host: Host) -> Path:
        return self.world.directory / host.label


class Operator:
    """Carries out remedies. Of their alternatives, it takes those that begin with `finds`."""

    def __init__(self, site: Site, finds: str) -> None:
        self._site = site
        self._world = site.world
        self._finds = finds
        self._hosts: list[Host] = []
        self._output = ""
        self._steps: dict[str, Callable[..., None]] = {
            r"[Oo]n (dc\d-\w+(?: and dc\d-\w+)*),": self._log_in,
            r"[Oo]n (?:a|every) (?:server|agent) of (dc\d|the primary),": self._log_in_to_server,
            r"set `encrypt` to that key, delete `(.*?)` .*? `systemctl restart proconsul`": self._rekey,
            r"restart the \w+ as `proconsul (.*?)`": self._restart_proxy,
            r"`systemctl restart proconsul`": self._restart_agents,
            r"`timedatectl set-ntp true`": self._set_clocks,
            r"install the result as `cert_file` and `key_file`": self._install_certificate,
            r"allow TCP from the gateways of (dc\d) to ([\d.]+):(\d+)": self._open_gateway,
            r"allow TCP from ([\d.]+) to the RPC port of the servers of (dc\d)": self._open_servers,
            r"`(proconsul .*?)`": self._type,
        }

    def follow(self, host: Host, line: str) -> None:
        """Runs a diagnosis, and carries out the remedy that it prints."""
        done = self._site.run(host, line)
        print(f"{host.name}$ {line}\n{done.stdout}{done.stderr}")
        remedies = re.findall(r"\n  what to do: (.*(?:\n +If .*)*)", done.stdout) or [done.stderr]
        remedy = remedies[-1 if "mesh why" in line else 0]
        sentences = re.split(r"\.\s+(?=[A-Z])", remedy)
        alternatives = ("If ", "Otherwise ")
        text = ". ".join(
            s for s in sentences if s.startswith(self._finds) or not s.startswith(alternatives)
        )
        self._hosts = [host]
        found = [match[0] for match in re.finditer("|".join(self._steps), text)]
        assert found, f"nothing to do in: {remedy}"
        for arguments in found:
            match = next(
                filter(None, (re.fullmatch(pattern, arguments) for pattern in self._steps))
            )
            self._steps[match.re.pattern](*match.groups())

    def _log_in(self, nodes: str) -> None:
        self._hosts = [self._world.host(node) for node in nodes.split(" and ")]

    def _log_in_to_server(self, datacenter: str) -> None:
        self._hosts = self._world.servers(datacenter.replace("the primary", "dc1"))

    def _printed(self, pattern: str) -> str:
        return str(re.findall(pattern, self._output)[0])

    def _type(self, line: str) -> None:
        if "federation status" in line:
            self.follow(self._hosts[0], line.replace("<recovery token>", RECOVERY_TOKEN))
            return
        if "<SecretID>" in line:
            line = line.replace("<SecretID>", self._printed(r"SecretID: +(\S+)"))
        for host in self._hosts:
            done = self._site.run(host, line)
            assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
            self._output = done.stdout

    def _restart_proxy(self, line: str) -> None:
        (host,) = self._hosts
        path = self._site.files(host) / "token"
        if "SecretID>" in line:
            self._site.tokens[host.name] = self._printed(r"SecretID: +(\S+)")
            path.write_text(self._site.tokens[host.name])
        line = line.replace("<file with the SecretID>", str(path))
        self._site.start_proxy(
            host, *shlex.split(line.replace("<WAN address>:<port>", f"{host.wan}:8443"))
        )

    def _restart_agents(self) -> None:
        for host in self._hosts:
            self._site.restart_agent(host)

    def _rekey(self, keyrings: str) -> None:
        self._site.set_gossip_key(
            self._hosts[0].datacenter.name, self._printed(r"\S{43}="), keyrings
        )

    def _set_clocks(self) -> None:
        clocks = self._site.clocks
        self._hosts = [
            host for host in self._hosts if host.name in clocks and clocks[host.name].offset_s
        ]
        for host in self._hosts:
            clocks[host.name].set_offset(0)

    def _install_certificate(self) -> None:
        directory = self._world.pki.ca_file.parent
        certificate, key = (directory / name for name in re.findall(r"Saved (\S+)", self._output))
        keys = self._world.pki.keys(self._hosts[0])
        certificate.replace(keys.certificate)
        key.replace(keys.key)

    def _open_gateway(self, source: str, address: str, port: str) -> None:
        gateway = next(host for host in self._world.gateways() if host.wan == address)
        for caller in self._world.gateways(source):
            self._site.iptables(
                gateway, f"-I INPUT -s {caller.wan} -p tcp --dport {port} -j ACCEPT"
            )

    def _open_servers(self, source: str, datacenter: str) -> None:
        for server in self._world.servers(datacenter):
            self._site.iptables(server, f"-I INPUT -s {source} -p tcp --dport 8300 -j ACCEPT")
