"""Under continuous calls, a peering survives the events in the life of both clusters.

The tests share two clusters and run in order, so each event also meets the effects of the earlier ones.
"""

from collections.abc import Iterator
from functools import partial

import pytest

from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import DatacenterSpec, NetnsNetwork, Software, Worlds
from tests.e2e.e2e_support import settles
from tests.e2e.mesh_cases import assert_served_by
from tests.e2e.peered_clusters import DATACENTER, PeeringSide, cluster_spec, peered_clusters
from tests.e2e.peering_events import (
    Calls,
    active_root,
    dead_leader,
    new_root_is_used,
    replace_gateway,
    rotate_ca,
)
from tests.e2e.role_changes import promote
from tests.e2e.transparent_deployment import REFUSED, curl, redirect_traffic

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(900), pytest.mark.nightly]

type Sides = tuple[PeeringSide, PeeringSide]


@pytest.fixture(scope="module")
def calls(worlds: Worlds) -> Iterator[Calls]:
    federation = cluster_spec(Software.PROCONSUL, 3, DatacenterSpec("secondary"))
    with peered_clusters(worlds, federation, cluster_spec(servers=3)) as pair:
        yield Calls(pair)


@pytest.fixture(params=["acceptor", "dialer"])
def sides(calls: Calls, request: pytest.FixtureRequest) -> Sides:
    """The side at which the event happens, and the other one."""
    return calls.pair.directions[request.param_index]


def test_a_leader_change(calls: Calls, sides: Sides) -> None:
    with calls.during(f"a dead leader at the peer of {sides[0].peer}"), dead_leader(sides[0]):
        calls.work()


def test_a_ca_rotation(calls: Calls, sides: Sides) -> None:
    old_root = active_root(sides[0])
    with calls.during(f"a CA rotation at the peer of {sides[0].peer}"):
        rotate_ca(sides[0])
        new_root_is_used(*sides, old_root)


def test_a_new_gateway_address(calls: Calls, sides: Sides) -> None:
    with calls.during(f"a new gateway at the peer of {sides[0].peer}"):
        replace_gateway(*sides)


def test_a_promotion_in_our_federation(calls: Calls) -> None:
    east = calls.pair.east
    west = calls.pair.west
    assert isinstance(east.world.network, NetnsNetwork)
    east.world.network.let_servers_reach(DATACENTER, east.world.gateways("secondary"))
    settles(lambda: promote(east.world, "secondary", "-dry-run"))
    old_root = active_root(east)
    with calls.during("a promotion"):
        promote(east.world, "secondary")
        new_root_is_used(east, west, old_root)
    with calls.during("a dead leader in the former primary"), dead_leader(east):
        calls.work()
    east.export("db", on=False)
    calls.callers[west].is_refused("db")
    east.export("db")
    calls.work()


def _snapshot(side: PeeringSide) -> bytes:
    status, _, archive = side.primary.request("GET", "/v1/snapshot")
    assert status == 200
    return archive


def _restore(side: PeeringSide, archive: bytes) -> None:
    status, _, error = side.primary.request("PUT", "/v1/snapshot?access=restore", archive, 120)
    assert status == 200, error


def test_a_restore_of_a_snapshot_with_an_old_secret(calls: Calls, sides: Sides) -> None:
    archive = _snapshot(sides[0])
    with calls.during(f"a new secret and a restore at the peer of {sides[0].peer}"):
        calls.pair.establish()
        _restore(sides[0], archive)


def test_proxies_without_agents_call_and_are_called(calls: Calls) -> None:
    """Two pods are only in the catalog, and their Envoys use the gRPC port of a server."""
    clients = []
    for here, _ in calls.pair.directions:
        server = here.world.servers(DATACENTER)[0]
        port = here.port()
        application = here.application(server, f"pod-for-{here.peer}")[1]
        proxy = {
            "DestinationServiceName": "pod",
            "LocalServicePort": application,
            "Upstreams": [{**here.upstream("pod"), "LocalBindPort": port}],
        }
        sidecar = {"Kind": "connect-proxy", "Service": "pod-sidecar-proxy", "Proxy": proxy}
        for service in ({"Service": "pod"}, sidecar):
            row = {"Node": "virtual", "Address": server.lan, "Service": {**service, "Port": 21000}}
            here.primary.put("/v1/catalog/register", row)
        flags = "-node-name=virtual", "-proxy-id=pod-sidecar-proxy"
        here.envoy(server, "pod", *flags, token=here.token("pod"))
        here.configure("service-defaults", "pod", Protocol="http")
        here.allow("pod", "pod")
        here.export("pod")
        clients.append(here.client(server, port))
    assert_served_by(clients[0], "pod-for-east")
    assert_served_by(clients[1], "pod-for-west")
    calls.pair.west.allow("pod", "pod", Action="deny")
    until(lambda: clients[0].request("GET", "/")[0], accept=equals(403))


def test_a_transparent_proxy_calls_the_peer_by_its_virtual_name(calls: Calls) -> None:
    east = calls.pair.east
    west = calls.pair.west
    assert isinstance(east.world.network, NetnsNetwork)
    west.allow("db", "web", "shell")
    east.world.network.use_resolver(east.home, "127.0.0.1")
    shell = east.service(east.home, "shell", proxy={"Mode": "transparent"})
    redirect_traffic(east, east.home, "shell")
    get = partial(curl, east.world, east.home)
    until(partial(get, "db.virtual.west.peer.consul"), accept=equals("db-for-east"))
    assert get("api.virtual.west.peer.consul") == REFUSED
    west.allow("api", "shell")
    until(partial(get, "api.virtual.west.consul"), accept=equals("api-for-east"))
    assert set(shell.admin.stats("update_rejected").values()) == {0}
