"""Two clusters with different owners, which reach only each other's mesh gateways.

Both have TLS and deny by default. They also have the same datacenter name and the same private addresses, so
only the trust domain tells their services apart. Requests go through client agents.
"""

import itertools
import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from uuid import uuid4

from proconsul.dev import proof
from proconsul.dev.mesh import Json, Mesh, upstream
from proconsul.dev.spec import GRPC_PORT, HTTP_PORT
from proconsul.dev.waiting import until
from proconsul.testing.worlds import (
    AclSpec,
    Api,
    DatacenterSpec,
    NetnsNetwork,
    Software,
    World,
    Worlds,
    WorldSpec,
)
from tests.e2e.e2e_support import gateways_pass, settles
from tests.support import peers

DATACENTER = "primary"
STREAM_S = 400.0
"""Consul as a dialer waits up to 64 s between attempts, and every second one meets the firewall."""
_OPERATOR_RULES = 'peering = "write"\nmesh = "write"'
_revisions = itertools.count(1)


def cluster_spec(
    software: Software = Software.PROCONSUL, servers: int = 1, *secondaries: DatacenterSpec
) -> WorldSpec:
    config: dict[str, object] = {
        "ports": {"http": HTTP_PORT, "grpc": GRPC_PORT, "grpc_tls": 8503, "dns": 8600},
        "addresses": {"grpc_tls": "0.0.0.0"},
        "autopilot": {"server_stabilization_time": "1s"},
    }
    if software is not Software.PROCONSUL:  # Consul would demand a certificate from peers, too
        config["tls"] = {"grpc": {"verify_incoming": False}}
    datacenters = (DatacenterSpec(DATACENTER, servers, software=software, clients=1), *secondaries)
    acl = AclSpec(open_reads=True, gateway=str(uuid4()))
    return WorldSpec(datacenters, log_level="INFO", acl=acl, agent_config=config)


class PeeringSide(Mesh):
    """One side of the peering. `peer` is its name for the other side."""

    def __init__(self, world: World, peer: str) -> None:
        super().__init__(world)
        proof.ready(world, 120)
        self.peer = peer
        self.home = world.clients(DATACENTER)[0]
        self.primary = world.api(self.home)
        self.primary.put("/v1/acl/policy", {"Name": "operator", "Rules": _OPERATOR_RULES})
        token = json.loads(self.primary.put("/v1/acl/token", {"Policies": [{"Name": "operator"}]}))
        self.operator: Api = world.api(self.home, 60, token["SecretID"])
        """The API with the least permissions that manage a peering."""
        self.operator.put(
            "/v1/config", {"Kind": "mesh", "Peering": {"PeerThroughMeshGateways": True}}
        )
        self.configure("proxy-defaults", "global", MeshGateway={"Mode": "local"})
        self._exported: set[str] = set()

    def upstream(self, name: str) -> Json:
        """Returns the definition of an upstream for one of the peer's services."""
        return {**upstream(name), "DestinationPeer": self.peer}

    def export(self, *names: str, on: bool = True) -> None:
        """Adds services to `exported-services`, or removes them."""
        self._exported = self._exported | set(names) if on else self._exported - set(names)
        consumers = [{"Peer": self.peer}]
        services = [{"Name": name, "Consumers": consumers} for name in sorted(self._exported)]
        entry = {"Kind": "exported-services", "Name": "default", "Services": services}
        until(lambda: self.operator.put("/v1/config", entry))

    def allow(self, destination: str, *sources: str, **rule: object) -> None:
        """Replaces the intentions of a service by one for each of these services of the peer."""
        rows = [{"Name": s, "Peer": self.peer, **(rule or {"Action": "allow"})} for s in sources]
        self.configure("service-intentions", destination, Sources=rows)

    def peering(self) -> Any:
        return self.operator.get(f"/v1/peering/{self.peer}")

    def imported(self, name: str, endpoint: str = "service") -> Any:
        """Returns the passing instances of a service of the peer."""
        return self.primary.get(f"/v1/health/{endpoint}/{name}", peer=self.peer, passing=1)


class PeeringSides:
    """`east` is the acceptor, and `west` the dialer."""

    def __init__(self, east: PeeringSide, west: PeeringSide) -> None:
        self.east = east
        self.west = west
        self.worlds = {"east": east.world, "west": west.world}
        self.directions = ((east, west), (west, east))

    def establish(self) -> None:
        request = {"PeerName": self.east.peer}
        token = json.loads(until(lambda: self.east.operator.post("/v1/peering/token", request)))
        self.west.operator.post("/v1/peering/establish", {"PeerName": self.west.peer, **token})
        self.changes_flow()

    def changes_flow(self) -> None:
        """Waits until both sides are active, and have imported a change that is made now."""
        meta = {"revision": str(next(_revisions))}
        for side in (self.east, self.west):
            side.register(side.home, {"Name": "beacon", "Port": 80, "Meta": meta})
            side.export("beacon")

        def both_have_the_change() -> None:
            for side in (self.east, self.west):
                assert side.peering()["State"] == "ACTIVE", side.peering()
                assert [row["Service"]["Meta"] for row in side.imported("beacon")] == [meta]

        settles(both_have_the_change, timeout_s=STREAM_S)


@contextmanager
def peered_clusters(worlds: Worlds, east: WorldSpec, west: WorldSpec) -> Iterator[PeeringSides]:
    """Starts and peers two clusters. Only the gateways' ports are open between them."""
    peers.namespaces()
    first = NetnsNetwork()
    second = NetnsNetwork(beside=first)
    with worlds(east, first) as one, worlds(west, second) as other:
        pair = PeeringSides(PeeringSide(one, "west"), PeeringSide(other, "east"))
        for network, world in ((first, one), (second, other)):
            network.close_firewall()
            gateways_pass(world)
        pair.establish()
        yield pair
