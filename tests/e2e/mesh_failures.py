"""A mesh whose callers prefer another datacenter, and the failures that it has to survive.

Callers in `dc1` use the instances `home` in `dc2`, and fail over to the instances `spare`. There is a route
for each protocol and each mode of gateways, so that one failure tests all of them.
"""

import contextlib
import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from copy import replace
from functools import partial

from proconsul.dev import proof
from proconsul.dev.mesh import WAIT_TIMEOUT_S, Instance, Mesh, call, upstream
from proconsul.dev.process import Process
from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import Api, DatacenterSpec, Host, NetnsNetwork, Worlds, WorldSpec
from tests.e2e.mesh_cases import GRPC_PING, HTTP

PROTOCOLS = ("tcp", "http")
MODES = ("local", "remote")
CALL_TIMEOUT_S = 10.0
"""A call may wait for two connect timeouts before it fails over."""


class Services:
    """Each service has the name of its protocol. They run on the client of their datacenter."""

    def __init__(self, mesh: Mesh, spare_datacenter: str, protocols: Sequence[str]) -> None:
        assert isinstance(mesh.world.network, NetnsNetwork)
        self.mesh = mesh
        self.world = mesh.world
        self.network = mesh.world.network
        self.protocols = protocols
        self.routes = list(itertools.product(protocols, MODES))
        for name in protocols:
            mesh.configure("service-defaults", name, Protocol=name)
        self.fail_over_to(spare_datacenter)
        self.home = self.start("home", "dc2")
        self.spare = self.start("spare", spare_datacenter)
        self.callers = {}
        for mode in MODES:
            upstreams = [upstream(name, "dc2", mode) for name in protocols]
            self.callers[mode] = mesh.service(self.world.host("dc1-c1"), f"web-{mode}", *upstreams)

    def start(self, label: str, datacenter: str) -> list[Instance]:
        """Starts an instance of each service."""
        host = self.world.clients(datacenter)[0]
        return [self._instance(host, protocol, label) for protocol in self.protocols]

    def _instance(self, host: Host, protocol: str, label: str) -> Instance:
        name = f"{label}-{protocol}"
        if protocol != "grpc":
            # The application speaks only HTTP/1.1. Its sidecar accepts HTTP/2 all the same.
            proxy = HTTP if protocol == "http2" else None
            return self.mesh.service(host, protocol, instance=name, proxy=proxy)
        port = self.mesh.port()
        server = self.world.run(host, f"{name}-server", [*GRPC_PING, "serve", str(port), label])
        instance = self.mesh.service(host, protocol, instance=name, Port=port)
        instance.application.kill()
        return replace(instance, application=server)

    def fail_over_to(self, *datacenters: str) -> None:
        for name in self.protocols:
            self.mesh.configure(
                "service-resolver", name, Failover={"*": {"Datacenters": datacenters}}
            )

    def call(self, protocol: str, mode: str) -> str:
        """Returns the label of the instance that answers, or the error."""
        caller = self.callers[mode]
        address = ("127.0.0.1", caller.upstream_ports[protocol])
        client = Api(
            lambda limit: self.network.connect(caller.host, address, limit), CALL_TIMEOUT_S
        )
        try:
            if protocol == "grpc":
                return _grpc_call(client)
            return str(call(client, body="hello")["name"]).removesuffix(f"-{protocol}")
        except OSError as error:
            return repr(error)

    def are_served_by(self, label: str) -> None:
        """Waits until these instances answer three calls in a row on every route."""

        def wait(route: tuple[str, str]) -> None:
            until(
                lambda: {(*route, self.call(*route)) for _ in range(3)},
                accept=equals({(*route, label)}),
            )

        with ThreadPoolExecutor(len(self.routes)) as pool:
            list(pool.map(wait, self.routes))

    def are_whole(self) -> None:
        """Waits until the federation works, all checks pass, and calls go home."""
        proof.whole(self.world, WAIT_TIMEOUT_S)
        names = [dc.name for dc in self.world.spec.datacenters]
        api = self.mesh.primary
        until(
            lambda: [row for dc in names for row in api.get("/v1/health/state/critical", dc=dc)],
            accept=equals([]),
        )
        self.are_served_by("home")

    def programs(self, kind: str) -> list[Process]:
        """Returns all `servers`, `clients` or `envoys`."""
        world = self.world
        if kind != "envoys":
            return [
                world.agent(host) for host in world.hosts if host.is_server == (kind == "servers")
            ]
        sidecars = [
            instance.envoy for instance in (*self.home, *self.spare, *self.callers.values())
        ]
        return [*sidecars, *map(world.envoy, world.gateways())]

    def restart(self, order: Iterable[str]) -> None:
        """Kills all programs of these kinds. Starts each kind when the one before it shows signs of life."""
        groups = [self.programs(kind) for kind in order]
        for process in itertools.chain(*groups):
            process.kill()
        for group in groups:
            _start_and_wait(group)

    @contextlib.contextmanager
    def maintenance(self, instances: list[Instance]) -> Iterator[None]:
        """Makes the catalog report that instances are critical. They keep running."""

        def switch(enable: str) -> None:
            for instance in instances:
                api = self.world.api(instance.host)
                path = f"/v1/agent/service/maintenance/{instance.id}"
                until(partial(api.put, path, enable=enable), accept=equals(b""))

        switch("true")
        try:
            yield
        finally:
            switch("false")

    def follow_the_catalog(self) -> None:
        """Checks that changes reach the proxies, which could also work with an old configuration."""
        with self.maintenance(self.home):
            self.are_served_by("spare")
        self.are_served_by("home")


@contextlib.contextmanager
def running_services(
    worlds: Worlds, spare_datacenter: str, check_interval: str, protocols: Sequence[str] = PROTOCOLS
) -> Iterator[Services]:
    names = sorted({"dc1", "dc2", spare_datacenter})
    with worlds(WorldSpec(tuple(DatacenterSpec(name, clients=1) for name in names))) as world:
        proof.whole(world, WAIT_TIMEOUT_S)
        yield Services(Mesh(world, check_interval), spare_datacenter, protocols)


def _grpc_call(client: Api) -> str:
    """Calls through the sidecar's bridge from HTTP/1.1. A message has a header of five bytes."""
    headers = {"Content-Type": "application/grpc", "TE": "trailers"}
    status, _, response = client.request(
        "POST", "/fgrpc.PingServer/Ping", bytes(5), headers=headers
    )
    return response[5:].decode() if status == 200 else f"HTTP {status}"


def _start_and_wait(processes: list[Process]) -> None:
    sizes = {process.log: process.log.stat().st_size for process in processes}
    for process in processes:
        process.start()
    until(
        lambda: [log for log, size in sizes.items() if log.stat().st_size == size],
        accept=equals([]),
    )


@contextlib.contextmanager
def killed(*processes: Process) -> Iterator[None]:
    for process in processes:
        process.kill()
    try:
        yield
    finally:
        for process in processes:
            process.start()


@contextlib.contextmanager
def _dropped(drop: Callable[..., None], *hosts: Host) -> Iterator[None]:
    with contextlib.ExitStack() as repairs:
        for host, direction in itertools.product(hosts, ("in", "out")):
            drop(host, direction, on=True)
            repairs.callback(drop, host, direction, on=False)
        yield


type Failure = contextlib.AbstractContextManager[None]


def dead_gateway(services: Services) -> Failure:
    return killed(services.world.envoy(services.world.host("dc2-g1")))


def silent_gateway(services: Services) -> Failure:
    return _dropped(services.network.blackhole, services.world.host("dc2-g1"))


def dead_servers(services: Services) -> Failure:
    return killed(*map(services.world.agent, services.world.servers("dc2")))


def dead_instances(services: Services) -> Failure:
    return killed(*(part for home in services.home for part in (home.envoy, home.application)))


def dead_applications(services: Services) -> Failure:
    """Their sidecars keep running, and no check notices."""
    return killed(*(home.application for home in services.home))


def silent_instances(services: Services) -> Failure:
    return _dropped(services.network.cut, services.world.host("dc2-c1"))


def dead_datacenter(services: Services) -> Failure:
    running = [process for process in services.world.processes() if process.running]
    return killed(*(process for process in running if process.name.startswith("dc2-")))


def partition(services: Services) -> Failure:
    """Drops all packets between `dc2` and the others. To them, it looks like a loss of power."""
    hosts = services.world.gateways("dc2") + services.world.servers("dc2")
    return _dropped(services.network.blackhole, *hosts)
