"""curl on a host with a transparent sidecar, under default deny and the documented firewall.

Agents and Envoys run as root, which is excluded from the redirection. curl runs as `nobody`.
"""

import json
import subprocess
import sys

from proconsul.dev import application, netns
from proconsul.dev.mesh import Mesh
from proconsul.dev.spec import Host
from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import AclSpec, DatacenterSpec, NetnsNetwork, World, WorldSpec
from tests.e2e.nearest_deployment import PORTS

REFUSED = "refused"


def spec(*datacenters: DatacenterSpec) -> WorldSpec:
    return WorldSpec(datacenters, acl=AclSpec(open_reads=True), agent_config=PORTS)


def redirect_traffic(mesh: Mesh, host: Host, service: str, *flags: str) -> None:
    argv = [*mesh.world.programs.proconsul(), "connect", "redirect-traffic", "-proxy-uid=0"]
    argv += [f"-proxy-id={service}-sidecar-proxy", f"-token={mesh.token(service)}"]
    argv += ["-consul-dns-port=8600", "-exclude-inbound-port=8301", *flags]
    netns.run(mesh.world.network.command(host, argv))


def curl(world: World, host: Host, *arguments: str) -> str:
    """Returns the name of the instance that responds, or another body, or `REFUSED`."""
    argv = ["setpriv", "--reuid=65534", "curl", "-qsfk", "-m5", "--noproxy", "*", *arguments]
    argv = world.network.command(host, argv)
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    if done.returncode:
        return REFUSED
    return json.loads(done.stdout)["name"] if done.stdout.startswith("{") else done.stdout


class TransparentServices:
    """`web` runs on `dc1-c1`. Its registration names no upstream."""

    def __init__(self, world: World, **proxy: object) -> None:
        assert isinstance(world.network, NetnsNetwork)
        self.world = world
        self.network = world.network
        self.mesh = Mesh(world)
        self.home = world.host("dc1-c1")
        self.network.close_firewall()
        self.network.use_resolver(self.home, "127.0.0.1")
        self.web = self.mesh.service(self.home, "web", proxy=proxy)
        self.redirect(self.home, "web")

    def redirect(self, host: Host, service: str, *flags: str) -> None:
        redirect_traffic(self.mesh, host, service, *flags)

    def outsider(self, host: Host, name: str) -> int:
        """Starts a server outside the mesh, and returns its port."""
        port = self.mesh.port()
        argv = [sys.executable, "-IS", application.__file__, name, "0.0.0.0", str(port)]
        self.world.run(host, name, argv)
        return port

    def curl(self, *arguments: str, host: Host | None = None) -> str:
        return curl(self.world, host or self.home, *arguments)

    def gets(self, wanted: str, *arguments: str, host: Host | None = None) -> None:
        until(lambda: self.curl(*arguments, host=host), accept=equals(wanted))
