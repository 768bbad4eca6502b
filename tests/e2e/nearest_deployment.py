"""Callers in `dc2` of a service that may run in any datacenter, on the client agents of the gateways."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from dnslib import RCODE, DNSRecord

from proconsul.dev import netns
from proconsul.dev.mesh import Instance, Mesh, call, upstream
from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import NetnsNetwork, World

PORTS = {"ports": {"grpc": 8502, "dns": 8600}}


def resolve(world: World, name: str, kind: str = "SRV", label: str = "dc2-g1") -> str:
    """Returns the datacenter of the SRV record, the address, or else the response code."""
    assert isinstance(world.network, NetnsNetwork)
    with netns.entered(world.network.namespace(world.host(label))):
        client = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with client:
        client.settimeout(5)
        client.sendto(DNSRecord.question(f"{name}.consul", kind).pack(), ("127.0.0.1", 8600))
        response = DNSRecord.parse(client.recv(4096))
    if not response.rr:
        return str(RCODE[response.header.rcode])
    return str(response.a.rdata).split(".")[-3] if kind == "SRV" else str(response.a.rdata)


class Deployment:
    """`web` and an ingress gateway call `api`. Its instances have their datacenter as ID and as tag."""

    def __init__(self, world: World, protocol: str = "tcp") -> None:
        assert isinstance(world.network, NetnsNetwork)
        self.world = world
        self.network = world.network
        self.mesh = Mesh(world)
        mesh = self.mesh
        self.home = world.host("dc2-g1")
        self.resolve = partial(resolve, world)
        self.api = world.api(self.home)
        mesh.configure("service-defaults", "api", Protocol=protocol)
        self.intention = mesh.intention("web", "api", "allow")
        mesh.intention("edge", "api", "allow")
        port = mesh.port()
        token = mesh.token("edge")
        listener = {"Port": port, "Protocol": protocol, "Services": [{"Name": "api"}]}
        mesh.configure("ingress-gateway", "edge", Listeners=[listener])
        mesh.register(self.home, {"Kind": "ingress-gateway", "Name": "edge"}, token)
        mesh.envoy(self.home, "edge", "-proxy-id=edge", token=token)
        self.ingress = mesh.client(self.home, port)
        self.web = mesh.service(self.home, "web", upstream("api"))

    def start_api(self, datacenter: str) -> Instance:
        host = self.world.gateways(datacenter)[0]
        return self.mesh.service(host, "api", instance=datacenter, Tags=[f"in.{datacenter}"])

    def is_served_by(self, datacenter: str) -> None:
        self.web.reaches("api", datacenter)
        until(
            lambda: call(self.ingress, headers={"Host": "api.ingress.consul"})["name"],
            accept=equals(datacenter),
        )
        until(lambda: self.resolve("api.service"), accept=equals(datacenter))
        until(lambda: self.resolve("api.service", label="dc2-s1"), accept=equals(datacenter))

    def order(self) -> list[str]:
        chain = self.api.get("/v1/discovery-chain/api")["Chain"]
        failover = chain["Nodes"][chain["StartNode"]]["Resolver"].get("Failover", {})
        return [chain["Targets"][key]["Datacenter"] for key in failover.get("Targets", ())]

    def set_maintenance(self, datacenter: str, enable: str) -> None:
        api = self.world.api(self.world.gateways(datacenter)[0])
        api.put(f"/v1/agent/service/maintenance/{datacenter}", enable=enable)

    @contextmanager
    def partitioned(self, datacenter: str) -> Iterator[None]:
        hosts = self.world.gateways(datacenter) + self.world.servers(datacenter)
        rules = [(host, direction) for host in hosts for direction in ("in", "out")]
        for rule in rules:
            self.network.blackhole(*rule, on=True)
        yield
        for rule in rules:
            self.network.blackhole(*rule, on=False)
