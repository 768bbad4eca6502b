"""Every path by which a caller reaches an application, with default settings. The test brings the programs.

    with running_topology(worlds, [Service("git", "http", 8080)], ["gateways", "edge"]) as topology:
        for home in topology.homes:
            topology.world.run(home, "git", [...])          # It listens at 127.0.0.1:8080.
        entrance = topology.entrance("gateways", "git")
        subprocess.run(entrance.command("git", "clone", f"http://127.0.0.1:{entrance.port}/shop"))

    dc1    the primary and relay. It calls dc2 through `gateways`, and dc3 through its tunnel
    dc2    the applications, a local caller, and the edge
    dc3    an outbound-only spoke with the same applications. It calls dc2 through the `relay`
    peer   another cluster, which calls dc2

All programs run on the gateways' hosts. The last two sites exist only if a path needs them.
"""

import json
import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from copy import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from proconsul.client import calls
from proconsul.dev import netns, proof
from proconsul.dev.detour_proof import wait_for_route
from proconsul.dev.envoy_admin import EnvoyAdmin
from proconsul.dev.mesh import Json, Mesh, upstream
from proconsul.dev.waiting import Missing, until
from proconsul.testing.worlds import DatacenterSpec, Host, NetnsNetwork, Software, World, Worlds
from tests.e2e.calls.entries import PEER, entry
from tests.e2e.e2e_support import gateways_pass
from tests.e2e.edge_site import listener
from tests.e2e.peered_clusters import cluster_spec
from tests.support import peers
from tests.support.certs import TestAuthority

DIRECT = "direct"
EDGE = "edge"
SECURE_EDGE = "edge with TLS"
TUNNEL = "outbound-only"
_CALLERS = {
    "sidecars": ("dc2-g1", "dc2"),
    "gateways": ("dc1-g1", "dc2"),
    "relay": ("dc3-g1", "dc2"),
    TUNNEL: ("dc1-g1", "dc3"),
    "peer": ("peer-g1", ""),
}
"""The host of each path's caller, and the datacenter that it calls."""
PATHS = (*_CALLERS, EDGE, SECURE_EDGE)
CALLER = "caller"
wait = partial(until, timeout_s=240, interval_s=0.5)


class Service(NamedTuple):
    name: str
    protocol: str
    port: int
    """The application's port at 127.0.0.1 of each home."""
    edge: str = EDGE
    """The name of its API gateway."""

    @property
    def sources(self) -> list[dict[str, str]]:
        """The sources of its intentions, without their actions."""
        return [{"Name": CALLER}, {"Name": CALLER, "Peer": PEER}, {"Name": self.edge}]


class Entrance(NamedTuple):
    """The port at 127.0.0.1 by which a caller takes one path to one service."""

    namespace: str
    port: int

    def connect(self) -> socket.socket:
        return netns.connect(self.namespace, ("127.0.0.1", self.port), 30)

    def command(self, *argv: str) -> list[str]:
        """Returns the command that runs a program on the caller's host."""
        return netns.command(self.namespace, argv)


class Topology:
    def __init__(self, world: World, services: Sequence[Service], paths: Sequence[str]) -> None:
        self.world = world
        self.mesh = Mesh(world)
        self.services = services
        self.paths = paths
        self.homes = world.gateways("dc2") + (world.gateways("dc3") if TUNNEL in paths else [])
        """The hosts on which the applications must run."""
        self.authority = TestAuthority(world.directory)
        """It has signed the edge's certificate for `localhost`."""
        self.admins: dict[str, EnvoyAdmin] = {}
        self._entrances: dict[tuple[str, str], Entrance] = {}

    def entrance(self, path: str, service: str) -> Entrance:
        """`path` is `DIRECT` or one of `paths`. Its first calls may fail while endpoints still arrive."""
        return self._entrances[path, service]

    def namespace(self, host: Host) -> str:
        return _namespace(self.world, host)

    def start(self, partner: World | None, defaults: Json) -> None:
        _prepare(self.mesh, defaults)
        if self.world.gateways("dc3"):
            self._make_outbound_only()
        for service in self.services:
            self._start_service(service)
        for path in self.paths:
            if path == "peer" and partner:
                self._start_caller(self._peer_with(partner, defaults), path)
            elif path in _CALLERS:
                self._start_caller(self.mesh, path)
        if {EDGE, SECURE_EDGE} & {*self.paths}:
            for name in sorted({service.edge for service in self.services}):
                self._start_edge(name)
        wait(self._check_proxies, "all proxies are ready")

    def _make_outbound_only(self) -> None:
        setting = {"Relays": ["dc1"], "AddSpokes": ["dc3"], "AddOutboundOnly": ["dc3"]}
        call = calls.federation.set_relays(body=setting)
        wait(lambda: self.mesh.primary.execute(call), "the relay is named")
        network = self.world.network
        assert isinstance(network, NetnsNetwork)
        for link in (("dc1", "dc3"), ("dc2", "dc3"), ("dc3", "dc2")):
            netns.run([*network.cut_link_command(*link, on=True), "-p", "tcp", "--syn"])
        wait_for_route(self.world, "dc3", "dc2", "dc1")
        wait_for_route(self.world, "dc1", "dc3", "dc3")

    def _start_service(self, service: Service) -> None:
        name = service.name
        sources = [source | {"Action": "allow"} for source in service.sources]
        self.mesh.configure("service-defaults", name, Protocol=service.protocol)
        self.mesh.configure("service-intentions", name, Sources=sources)
        self._entrances[DIRECT, name] = Entrance(self.namespace(self.homes[0]), service.port)
        for home in self.homes:
            self.start_sidecar(self.mesh, home, {"Name": name, "ID": name, "Port": service.port})

    def _start_caller(self, mesh: Mesh, path: str) -> None:
        label, datacenter = _CALLERS[path]
        host = mesh.world.host(label)
        upstreams = []
        for service in self.services:
            entrance = Entrance(_namespace(mesh.world, host), mesh.port())
            self._entrances[path, service.name] = entrance
            place = {"DestinationPeer": "" if datacenter else PEER, "LocalBindPort": entrance.port}
            upstreams.append({**upstream(service.name, datacenter), **place})
        self.start_sidecar(mesh, host, {"Name": CALLER, "ID": path, "Port": 1}, *upstreams)

    def start_sidecar(self, mesh: Mesh, host: Host, service: Json, *upstreams: Json) -> None:
        """Registers an instance without a check of its application, and starts its proxy."""
        token = mesh.token(service["Name"])
        sidecar = {"Port": mesh.port(), "Proxy": {"Upstreams": upstreams}}
        mesh.register(host, {**service, "Connect": {"SidecarService": sidecar}}, token)
        name = service["ID"]
        _, admin = mesh.envoy(host, name, f"-proxy-id={name}-sidecar-proxy", token=token)
        self.admins[f"{host.label} {name}"] = admin

    def _peer_with(self, partner: World, defaults: Json) -> Mesh:
        mesh = Mesh(partner)
        _prepare(mesh, defaults)
        home = self.world.api(self.homes[0], 60)
        exports = [{"Name": row.name, "Consumers": [{"Peer": PEER}]} for row in self.services]
        home.put("/v1/config", entry("exported-services", "default") | {"Services": exports})
        request = {"PeerName": PEER}
        token = json.loads(wait(lambda: home.post("/v1/peering/token", request), "a token"))
        wait(lambda: mesh.primary.post("/v1/peering/establish", request | token), "the peering")
        return mesh

    def _start_edge(self, name: str) -> None:
        """Each service gets two ports, which serve any host."""
        home = self.homes[0]
        files = self.authority.issue(name, ["localhost"])
        chain = Path(files.certificate).read_text()
        key = Path(files.key).read_text()
        self.mesh.configure("inline-certificate", name, Certificate=chain, PrivateKey=key)
        certificates = {EDGE: [], SECURE_EDGE: [{"Kind": "inline-certificate", "Name": name}]}
        listeners = []
        for service in (row for row in self.services if row.edge == name):
            kind = "tcp" if service.protocol == "tcp" else "http"
            parents = []
            for path, references in certificates.items():
                port = self.mesh.port()
                self._entrances[path, service.name] = Entrance(self.namespace(home), port)
                listeners.append(listener(f"port-{port}", port, *references, Protocol=kind))
                parents.append({"Name": name, "SectionName": f"port-{port}"})
            backends = {"Services": [{"Name": service.name}]}
            fields: Json = backends if kind == "tcp" else {"Rules": [backends]}
            self.mesh.configure(f"{kind}-route", service.name, Parents=parents, **fields)
        self.mesh.configure("api-gateway", name, Listeners=listeners)
        assert self.world.spec.acl
        flags = "-gateway=api", "-register", f"-service={name}", "-address=127.0.0.1"
        _, self.admins[name] = self.mesh.envoy(home, name, *flags, token=self.world.spec.acl.master)

    def _check_proxies(self) -> None:
        for name, admin in self.admins.items():
            if admin.api.request("GET", "/ready")[0] != 200:
                raise Missing(f"{name} is not ready")
        for home in self.homes:
            for service in self.services:
                if not self.world.api(home).get(f"/v1/health/connect/{service.name}", passing=1):
                    raise Missing(f"{service.name} is not healthy on {home.label}")


def _namespace(world: World, host: Host) -> str:
    assert isinstance(world.network, NetnsNetwork)
    return world.network.namespace(host)


def proxy_defaults(*, has_tags: bool) -> Json:
    """Returns the entry that sends calls through the local gateway.

    Without tags for statistics, it has raw configuration for Envoy. Consul 2.0.4 would merge that into each
    sidecar, and then keep the sidecar out of the catalog unless its token has `mesh:write`.
    """
    defaults = entry("proxy-defaults", "global")
    return defaults | {"Config": {}} if has_tags else defaults


def _prepare(mesh: Mesh, defaults: Json) -> None:
    proof.ready(mesh.world, 240)
    for shared in (entry("mesh", "mesh"), defaults):
        wait(partial(mesh.primary.put, "/v1/config", shared), f"{shared['Kind']} is written")
    gateways_pass(mesh.world)


@contextmanager
def running_topology(
    worlds: Worlds,
    services: Sequence[Service],
    paths: Sequence[str] = PATHS,
    software: Software = Software.PROCONSUL,
    *,
    has_tags: bool = False,
) -> Iterator[Topology]:
    """Starts the sites and proxies that these paths need, in network namespaces.

    Consul's Envoys always tag their statistics. Ours start faster without, so they need `has_tags` for that.
    """
    peers.namespaces()
    defaults = proxy_defaults(has_tags=has_tags or software is not Software.PROCONSUL)
    config = {"config_entries": {"bootstrap": [defaults]}}
    site = partial(DatacenterSpec, software=software, agent_config=config)
    names = ["dc1", "dc2"] + ["dc3"] * ("relay" in paths or TUNNEL in paths)
    network = NetnsNetwork()
    with ExitStack() as stack:
        federation = replace(cluster_spec(software), datacenters=tuple(map(site, names)))
        topology = Topology(stack.enter_context(worlds(federation, network)), services, paths)
        partner = None
        if "peer" in paths:
            cluster = replace(cluster_spec(software), datacenters=(site("peer"),))
            partner = stack.enter_context(worlds(cluster, NetnsNetwork(beside=network)))
        topology.start(partner, defaults)
        yield topology
