"""The datacenters, services and proxies that carry the calls.

    dc1    c1, c2   an instance of every service, with sidecars
           g1, g2   a mesh gateway and a terminating gateway
           c3       the local caller, the ingress gateway and the canary
    dc2    g1, g2   a mesh gateway, which is also the relay
           c1       the callers through one gateway, two gateways and the terminating gateways
    dc3    g1       a spoke's gateway and caller, if the layout has a relay
    peer   g1       another cluster's gateway and caller

With tunnels, dc1 is outbound-only, and dc2 is the primary. Only the peer can still dial dc1.

Each datacenter has one server. Agents use TLS, ACLs deny by default, each proxy has only the permissions of
its service, and the checks of proxies have their default timing.
"""

import itertools
import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from copy import replace
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from proconsul.client import calls
from proconsul.dev import netns, proof
from proconsul.dev.detour_proof import wait_for_route
from proconsul.dev.envoy_admin import EnvoyAdmin
from proconsul.dev.mesh import Json, Mesh, upstream
from proconsul.dev.process import Process
from proconsul.dev.spec import GATEWAY_SERVICE
from proconsul.dev.waiting import Missing, until
from proconsul.mesh.envoy.pools import POOL_HINT
from proconsul.testing.worlds import (
    Api,
    DatacenterSpec,
    Host,
    NetnsNetwork,
    Software,
    WanLink,
    World,
    Worlds,
)
from tests.e2e.calls import application
from tests.e2e.calls.entries import (
    BASELINE,
    CALLERS,
    INGRESS_PORTS,
    PEER,
    SHARED,
    Fields,
    entry,
)
from tests.e2e.calls.plan import (
    ACROSS_THE_WAN,
    ALL_SERVICES,
    CANARY,
    EXTERNAL,
    PROTOCOLS,
    SERVICES,
    SPARE,
    Layout,
    service_of,
    works_on_consul,
)
from tests.e2e.calls.traffic import Flow
from tests.e2e.e2e_support import gateways_pass
from tests.e2e.peered_clusters import STREAM_S, cluster_spec
from tests.support import peers

ROOT = Path(__file__).parents[3]
wait = partial(until, interval_s=0.5)


@dataclass(frozen=True, slots=True)
class Proxy:
    id: str
    """The ID of the gateway, or of the sidecar's service."""
    host: Host
    envoy: Process
    admin: EnvoyAdmin
    token: str

    @property
    def admin_address(self) -> str:
        return self.envoy.argv[self.envoy.argv.index("-admin-bind") + 1]


@dataclass(frozen=True, slots=True)
class Instance:
    """One process that serves all services, with a sidecar for each that is not external."""

    name: str
    host: Host
    application: Process
    sidecars: list[Proxy]
    client: Api
    """Reaches the application without a proxy."""


class CalledServices:
    def __init__(self, world: World, peer: World, layout: Layout) -> None:
        assert isinstance(world.network, NetnsNetwork)
        self.world = world
        self.network = world.network
        self.layout = layout
        self.ours = world.spec.primary.software is Software.PROCONSUL
        self.api = world.api(world.host("dc1-c3"), 60)
        self.ledger = world.directory / "ledger"
        self.ports: dict[Flow, tuple[str, int]] = {}
        self.callers: dict[str, Proxy] = {}
        self.terminating: list[Proxy] = []
        self.instances: list[Instance] = []
        self._mesh = Mesh(world)
        self._peer = Mesh(peer)
        self._tokens: dict[str, str] = {}
        self._changed: list[tuple[str, str]] = []
        self._serials = itertools.count(1)

    def start(self) -> None:
        for mesh, entries in ((self._mesh, BASELINE), (self._peer, SHARED)):
            proof.ready(mesh.world, 240)
            # Exports apply only in the datacenter in which they are written.
            api = self.api if mesh is self._mesh else mesh.primary
            for kind, name in entries:
                wait(partial(api.put, "/v1/config", entry(kind, name)), f"{kind} is written")
        self._tokens = {
            name: self._mesh.token(name) for name in (*SERVICES, "web", "shop", "ingress")
        }
        self._tokens |= dict.fromkeys(
            ("terminating", *EXTERNAL), self._mesh.token("terminating", SPARE, *EXTERNAL)
        )
        self.instances = [self.start_instance(host) for host in self.world.clients("dc1")[:2]]
        self.terminating = [
            self._gateway(host, "terminating") for host in self.world.gateways("dc1")
        ]
        self._start_canary()
        self._start_peering()
        if self.layout.relay:
            self.make_spoke()
        if self.layout.has_tunnels:
            self._make_outbound_only()
        for path in self.layout.paths:
            self._start_caller(path)
        self.settle()
        if self.layout.link.round_trip_s:
            self.network.shape_wan(WanLink(loss=self.layout.link.loss))
            self.network.add_distance(self.world.gateways("dc1"), self.layout.link.round_trip_s)

    def make_spoke(self) -> None:
        """Makes dc2 the only relay, and dc3 its spoke."""
        setting = {"Relays": ["dc2"], "AddSpokes": ["dc3"]}
        wait(
            lambda: self.api.execute(calls.federation.set_relays(body=setting)),
            "the relay is named",
        )
        wait_for_route(self.world, "dc3", "dc1", "dc2")

    def _make_outbound_only(self) -> None:
        self.api.execute(calls.federation.set_relays(body={"AddOutboundOnly": ["dc1"]}))
        for source in ("dc2", "dc3"):
            netns.run(
                [*self.network.cut_link_command(source, "dc1", on=True), "-p", "tcp", "--syn"]
            )
        wait_for_route(self.world, "dc2", "dc1", "dc1")

    def start_instance(self, host: Host) -> Instance:
        name = f"v{next(self._serials)}"
        ports = {service: self._mesh.port() for service in ALL_SERVICES}
        listeners = [f"{service}:{ALL_SERVICES[service]}:{port}" for service, port in ports.items()]
        process = self._start_application(host, name, *listeners)
        check = {
            "HTTP": f"http://127.0.0.1:{ports['api']}/health",
            "Interval": "5s",
            "Timeout": "5s",
        }
        sidecars = []
        for service, port in ports.items():
            definition = {"Name": service, "ID": f"{service}-{name}", "Port": port, "Check": check}
            if service in EXTERNAL:
                self._mesh.register(host, definition, self._tokens[service])
            else:
                sidecars.append(_sidecar(self._mesh, host, definition, [], self._tokens[service]))
        return Instance(name, host, process, sidecars, self._mesh.client(host, ports["api"]))

    def remove_instance(self, instance: Instance) -> None:
        for process in (instance.application, *(proxy.envoy for proxy in instance.sidecars)):
            process.kill()
        for service in ALL_SERVICES:
            self.world.api(instance.host).put(
                f"/v1/agent/service/deregister/{service}-{instance.name}"
            )
        self.instances.remove(instance)

    def mesh_gateway(self, host: Host) -> Proxy:
        world = self.world if host in self.world.hosts else self._peer.world
        admin = EnvoyAdmin(world.envoy_admin(host))
        return Proxy(GATEWAY_SERVICE, host, world.envoy(host), admin, world.spec.acl.gateway)

    def proxies(self) -> list[Proxy]:
        gateways = map(self.mesh_gateway, self.world.gateways() + self._peer.world.gateways())
        sidecars = [proxy for instance in self.instances for proxy in instance.sidecars]
        return [*self.callers.values(), *gateways, *self.terminating, *sidecars]

    def write(self, kind: str, name: str, fields: Fields) -> None:
        """Writes the entry of the baseline, with these fields in place of its own."""
        self.api.put("/v1/config", entry(kind, name) | fields)
        if (kind, name) not in self._changed:
            self._changed.append((kind, name))

    def restore_entries(self) -> None:
        for kind, name in reversed(self._changed):
            if (kind, name) in BASELINE:
                self.write(kind, name, {})
            else:
                self.api.delete(f"/v1/config/{kind}/{name}")
        if self._changed:
            self.wait_for_replication()
        self._changed.clear()

    def wait_for_replication(self) -> None:
        """Waits until all datacenters have the config entries that were written so far."""
        meta = {"serial": str(next(self._serials))}
        self._mesh.configure("service-defaults", "marker", Meta=meta)

        def check() -> None:
            for server in self.world.servers():
                if self.world.api(server).get("/v1/config/service-defaults/marker")["Meta"] != meta:
                    raise Missing(server.label)

        until(check, "the entries are replicated", interval_s=0.2)

    def settle(self, timeout_s: float = 180) -> None:
        """Waits until all checks pass and all endpoints are in use, so that the next event hits calls."""

        def check() -> None:
            for host in self.world.hosts:
                local = self.world.api(host).get("/v1/agent/checks")
                known = self.world.api(host).get(f"/v1/health/node/{host.name}")
                passing = {row["CheckID"] for row in known if row["Status"] == "passing"}
                if failing := {"serfHealth", *local, *(row["CheckID"] for row in known)} - passing:
                    raise Missing(f"{host.label}: {failing}")
            for proxy in self.proxies():
                if proxy.admin.api.request("GET", "/ready")[0] != 200:
                    raise Missing(f"{proxy.envoy.name} is not ready")
                for line in proxy.admin.api.request("GET", "/clusters")[2].decode().splitlines():
                    avoided = "/failed_outlier_check" in line or "/failed_eds_health" in line
                    if avoided and SPARE not in line:
                        raise Missing(f"{proxy.envoy.name}: {line}")

        until(check, "the deployment is healthy", timeout_s, 1.0)

    def check_pools(self) -> None:
        """Raises `Missing` while connections across the WAN still age quickly, as they do after a change."""
        for path in self.callers.keys() & {*ACROSS_THE_WAN} - {"terminating"} if self.ours else ():
            dump = self.callers[path].admin.api.get(
                "/config_dump", resource="dynamic_active_clusters", name_regex=r"(.*~)?api\..*"
            )
            if POOL_HINT not in str(dump):
                raise Missing(path)

    def _start_application(self, host: Host, name: str, *listeners: str) -> Process:
        argv = [sys.executable, "-m", application.__name__, name, str(self.ledger), *listeners]
        return self.world.run(host, name, argv, {"PYTHONPATH": str(ROOT)})

    def _start_canary(self) -> None:
        host = self.world.host("dc1-c3")
        service = {"Name": CANARY, "ID": CANARY, "Port": self._mesh.port()}
        self._start_application(host, CANARY, f"{CANARY}:http:{service['Port']}")
        _sidecar(self._mesh, host, service, [], self._mesh.token(CANARY))

    def _start_peering(self) -> None:
        gateways_pass(self.world)
        gateways_pass(self._peer.world)
        request = {"PeerName": PEER}
        token = json.loads(
            wait(lambda: self.api.post("/v1/peering/token", request), "a peering token")
        )
        dialer = self._peer.world.api(self._peer.world.gateways()[0], 60)
        wait(lambda: dialer.post("/v1/peering/establish", request | token), "the peering")

        def check() -> None:
            for name in SERVICES:
                if not dialer.get(f"/v1/health/connect/{name}", peer=PEER):
                    raise Missing(name)

        wait(check, "the peer imports the services", STREAM_S)

    def _start_caller(self, path: str) -> None:
        mesh = self._peer if path == "peered" else self._mesh
        homes = {"local": "dc1-c3", "ingress": "dc1-c3", "peered": "peer-g1", "relayed": "dc3-g1"}
        host = mesh.world.host(homes.get(path, "dc2-c1"))
        if path == "ingress":
            ports = INGRESS_PORTS
            self.callers[path] = self._gateway(host, "ingress")
        else:
            services = [*(EXTERNAL if path == "terminating" else SERVICES)]
            ports = {name: mesh.port() for name in services + [SPARE] * (path != "peered")}
            upstreams = [_upstream(path, name, port) for name, port in ports.items()]
            name = CALLERS[path]["Name"]
            token = mesh.token(name) if path == "peered" else self._tokens[name]
            definition = {"Name": name, "ID": path.replace(" ", "-"), "Port": mesh.port()}
            self.callers[path] = _sidecar(mesh, host, definition, upstreams, token)
        namespace = mesh.world.network.namespace(host)
        for protocol in PROTOCOLS:
            if self.ours or works_on_consul(path, protocol):
                self.ports[path, protocol] = (namespace, ports[service_of(path, protocol)])

    def _gateway(self, host: Host, kind: str) -> Proxy:
        address = "127.0.0.1" if kind == "ingress" else host.lan
        flags = (f"-gateway={kind}", "-register", f"-service={kind}", f"-address={address}:8444")
        token = self._tokens[kind]
        return Proxy(kind, host, *self._mesh.envoy(host, kind, *flags, token=token), token)


def _upstream(path: str, service: str, port: int) -> Json:
    if path == "peered":
        return {**upstream(service), "DestinationPeer": PEER, "LocalBindPort": port}
    mode = "remote" if path == "one gateway" else ""
    return {**upstream(service, "" if path == "local" else "dc1", mode), "LocalBindPort": port}


def _sidecar(mesh: Mesh, host: Host, service: Json, upstreams: list[Json], token: str) -> Proxy:
    sidecar = {"Port": mesh.port(), "Proxy": {"Upstreams": upstreams}}
    mesh.register(host, {**service, "Connect": {"SidecarService": sidecar}}, token)
    name = service["ID"]
    envoy, admin = mesh.envoy(host, name, f"-proxy-id={name}-sidecar-proxy", token=token)
    return Proxy(name, host, envoy, admin, token)


@contextmanager
def deployed(worlds: Worlds, software: Software, layout: Layout) -> Iterator[CalledServices]:
    """Starts everything. Consul has no relays, so it gets the layout without one."""
    peers.namespaces()
    layout = replace(layout, relay=layout.relay and software is Software.PROCONSUL)
    defaults = entry("proxy-defaults", "global")
    config = {"leave_on_terminate": None, "config_entries": {"bootstrap": [defaults]}}
    datacenter = partial(DatacenterSpec, software=software, agent_config=config)
    datacenters = [
        datacenter("dc1", gateways=2, clients=3),
        datacenter("dc2", gateways=2, clients=1),
    ]
    if layout.has_tunnels:
        datacenters.reverse()
    if layout.relay:
        datacenters.append(datacenter("dc3"))
    federation = replace(cluster_spec(software), datacenters=tuple(datacenters))
    partner = replace(cluster_spec(software), datacenters=(datacenter("peer"),))
    network = NetnsNetwork()
    with (
        worlds(federation, network) as world,
        worlds(partner, NetnsNetwork(beside=network)) as peer,
    ):
        deployment = CalledServices(world, peer, layout)
        deployment.start()
        yield deployment
