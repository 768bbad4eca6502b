"""The demo's checks of relays: two datacenters lose their link, and reach each other through a third."""

from collections.abc import Iterator

from proconsul.client import calls
from proconsul.dev import proof
from proconsul.dev.mesh import Mesh, upstream
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.proof import ProofStep
from proconsul.dev.spec import GATEWAY_PORT
from proconsul.dev.waiting import WAIT_TIMEOUT_S, Missing, until
from proconsul.dev.world import World
from proconsul.domain.federation.gateway_banner import (
    BANNER_PREFIX,
    RELAY_PREFIX,
    ROUTE_NODE,
    client_hello,
)
from proconsul.domain.federation.server_names import server_name

CUT = ("dc2", "dc3")
"""The demo leaves this link cut, so that the status and the console show the detour."""


def wait_for_route(
    world: World, source: str, destination: str, hop: str, timeout_s: float = WAIT_TIMEOUT_S
) -> None:
    """Waits until all gateways of `source` dial `hop` for `destination`. It needs relays, but no agent."""
    hello = client_hello(server_name(destination, "consul", ROUTE_NODE))
    wanted = BANNER_PREFIX if hop == destination else f"{RELAY_PREFIX}{hop}\r"
    server = world.servers(source)[0]

    def check() -> None:
        for gateway in world.gateways(source):
            with world.network.connect(server, (gateway.lan, GATEWAY_PORT), 1.0) as connection:
                connection.sendall(hello)
                if f"server: {wanted}".encode() not in (banner := connection.recv(4096)):
                    raise Missing(f"{gateway.label} got {banner!r}")

    until(check, f"{source} dials {hop} for {destination}", timeout_s)


def detour_steps(mesh: Mesh) -> Iterator[ProofStep]:
    """Starts services in `dc2` and `dc3`, and yields the steps. Each depends on the ones before it."""
    story = _Story(mesh)
    network = mesh.world.network
    yield ProofStep(
        "dc1 is named a relay, and shop in dc2 calls db in dc3 directly", story.name_relay
    )
    if isinstance(network, NetnsNetwork):
        network.cut_link(*CUT, on=True)
        yield ProofStep("the link from dc2 to dc3 is cut, and calls take a detour", story.detour)
    else:
        mesh.primary.execute(calls.federation.set_relays(add_spokes=["dc3"]))
        yield ProofStep("dc3 becomes a spoke, since cutting a link needs namespaces", story.detour)
    yield ProofStep("all still read each other's keys", lambda limit: proof.kv(mesh.world, limit))


class _Story:
    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh
        self._world = mesh.world
        here, there = (mesh.world.gateways(name)[0] for name in CUT)
        mesh.service(there, "db")
        self._shop = mesh.service(here, "shop", upstream("db", "dc3", mode="local"))

    def name_relay(self, timeout_s: float) -> str:
        self._mesh.primary.execute(calls.federation.set_relays(relays=["dc1"]))
        return self._call(("dc2", "dc3"), timeout_s)

    def detour(self, timeout_s: float) -> str:
        return self._call(("dc2", "dc1", "dc3"), timeout_s)

    def _call(self, route: tuple[str, ...], timeout_s: float) -> str:
        for names in (route, route[::-1]):
            wait_for_route(self._world, names[0], names[-1], names[1], timeout_s)
        self._shop.reaches("db", "db", timeout_s)
        return " -> ".join(["shop", *(f"gateway of {name}" for name in route), "db"])
