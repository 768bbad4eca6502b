"""The link between dc2 and the primary drops packets silently, and other datacenters relay.

ACLs deny by default, all timers have their defaults, and the firewalls admit only gateways.

See docs/design/tunnels.md.
"""

import signal
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

import pytest

from proconsul.client import calls
from proconsul.dev import netns
from proconsul.dev.detour_proof import wait_for_route
from proconsul.dev.waiting import Missing, equals, until
from proconsul.testing.worlds import AclSpec, DatacenterSpec, WanLink, Worlds, WorldSpec, world_spec
from tests.e2e.detours import ALL, BOTH_WAYS, CALLS, ONE_WAY, WITHOUT_AGENTS_S, Link
from tests.e2e.e2e_support import cluster_stat, command, measured
from tests.e2e.nearest_deployment import PORTS, Deployment
from tests.e2e.role_changes import hosts_of

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.ci]


@pytest.fixture
def link(worlds: Worlds) -> Iterator[Link]:
    """The servers' connections, and the blocking queries on them, are older than the setting."""
    with worlds(world_spec(3, acl=AclSpec())) as world:
        link = Link(world)
        link.name_relays("dc3")
        yield link


@pytest.mark.nightly
@pytest.mark.timed
def test_traffic_takes_a_detour_and_returns_without_closing_a_connection(link: Link) -> None:
    with ExitStack() as stack:
        with link.cut(ONE_WAY):
            link.detours("dc3")
            call_again = stack.enter_context(link.open_connection())
        link.returns("dc3")
        call_again()


@pytest.mark.nightly
@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    "direction", [BOTH_WAYS[0], pytest.param(BOTH_WAYS[1], marks=pytest.mark.explore)], ids="-".join
)
def test_an_mtu_of_1400_carries_all_traffic_and_a_smaller_one_is_named(
    worlds: Worlds, direction: tuple[str, str]
) -> None:
    acl = AclSpec()
    with worlds(world_spec(2, acl=acl)) as world:
        link = Link(world)

        def names_the_mtu(*arguments: str) -> None:
            _, output = command(world, world.host("dc2-s1"), *arguments, f"-token={acl.master}")
            if "drops large ones" not in " ".join(output.split()):
                raise Missing(output)
            assert "systemctl restart" not in output or "why" in arguments

        link.network.shape_wan(WanLink(packet_bytes_max=1400))
        for kind in ALL:
            until(partial(link.send, kind), kind, 20)
        drop = link.network.cut_link_command(*direction, on=True)
        netns.run([*drop, "-m", "length", "--length", "1281:65535"])
        until(lambda: names_the_mtu("federation", "status"), "the status names the MTU")
        until(lambda: names_the_mtu("mesh", "why", "web", "http"), "mesh why names the MTU")


@pytest.mark.nightly
@pytest.mark.timed
def test_all_traffic_follows_a_link_that_fails_repeatedly(link: Link) -> None:
    for directions in (BOTH_WAYS[1:], ONE_WAY, BOTH_WAYS):
        with ExitStack() as stack:
            with link.cut(directions):
                link.detours("dc3")
                call_again = stack.enter_context(link.open_connection())
            link.returns("dc3")
            call_again()


@pytest.mark.nightly
@pytest.mark.timed
def test_envoy_switches_while_all_servers_and_agents_are_down(link: Link) -> None:
    for host in reversed(link.world.hosts):
        link.world.agent(host).kill()
    with link.cut(BOTH_WAYS):
        link.detours("dc3", CALLS, WITHOUT_AGENTS_S)
    link.returns("dc3", CALLS)


@pytest.mark.nightly
@pytest.mark.timed
def test_the_second_relay_takes_over_from_the_first(worlds: Worlds) -> None:
    with worlds(world_spec(4, acl=AclSpec())) as world:
        link = Link(world)
        with link.open_connection() as call_again:
            link.name_relays("dc4")
            link.returns("dc4")
            link.name_relays("dc3", "dc4")
            call_again()
        with link.cut(BOTH_WAYS):
            link.detours("dc3")
            with link.cut([("dc3", name) for name in ("dc1", "dc2", "dc4")]):
                for host in hosts_of(world, "dc3"):
                    world.kill_host(host)
                link.detours("dc4")


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.timed
def test_a_spoke_gets_around_each_fault_on_either_side_of_its_first_relay(worlds: Worlds) -> None:
    faults = {
        "all packets": [],
        "new connections": ["-p", "tcp", "--syn"],
    }
    with worlds(world_spec(4, acl=AclSpec())) as world:
        link = Link(world)
        link.name_relays("dc3", "dc4")
        link.mesh.primary.execute(calls.federation.set_relays(add_spokes=["dc2"]))
        link.settles_on("dc3")
        for name, match in faults.items():
            for direction in (("dc3", "dc1"), ("dc2", "dc3")):
                print(f"[measured] {' to '.join(direction)} drops {name}")
                link.avoids("dc4")
                netns.run([*link.network.cut_link_command(*direction, on=True), *match])
                # The other kinds go on using their established connections.
                link.detours("dc4", ("tcp",) if name == "new connections" else ALL)
                netns.run([*link.network.cut_link_command(*direction, on=False), *match])


@pytest.mark.nightly
@pytest.mark.timeout(600)
@pytest.mark.timed
def test_a_spoke_leaves_a_relay_that_reaches_nobody_else_and_keeps_its_calls(
    worlds: Worlds,
) -> None:
    with worlds(world_spec(4, acl=AclSpec())) as world:
        link = Link(world)
        link.name_relays("dc3", "dc4")
        link.mesh.primary.execute(calls.federation.set_relays(add_spokes=["dc2"]))
        link.settles_on("dc3")
        with ExitStack() as stack:
            held = [stack.enter_context(link.open_connection())]
            with link.cut([("dc3", "dc1"), ("dc3", "dc4")]):
                link.detours("dc4")
                held.append(stack.enter_context(link.open_connection()))
            link.avoids("dc4")
            for call_again in held:
                call_again()


@pytest.mark.nightly
@pytest.mark.timed
def test_a_relay_can_be_named_after_the_link_has_failed(worlds: Worlds) -> None:
    with worlds(world_spec(3, acl=AclSpec())) as world:
        link = Link(world)
        with link.cut(BOTH_WAYS):
            link.mesh.primary.execute(calls.federation.set_relays(relays=["dc3"]))
            wait_for_route(world, "dc2", "dc1", "dc3")
            link.detours("dc3")


@pytest.mark.nightly
@pytest.mark.timed
def test_a_detour_between_continents_carries_calls_and_outlasts_lost_packets(
    worlds: Worlds,
) -> None:
    """With two gateways to choose from, a sidecar has its short connect timeout."""
    datacenters = (DatacenterSpec("dc1"), DatacenterSpec("dc2", gateways=2), DatacenterSpec("dc3"))
    with worlds(WorldSpec(datacenters, acl=AclSpec(), wan=WanLink(0.2))) as world:
        link = Link(world)
        link.mesh.primary.execute(calls.federation.set_relays(relays=["dc3"]))
        wait_for_route(world, "dc2", "dc1", "dc1")
        with link.cut(BOTH_WAYS):
            wait_for_route(world, "dc2", "dc1", "dc3")
            for name in CALLS:
                link.web.reaches(name, name, 30)
            with link.open_connection() as call_again:
                link.network.shape_wan(WanLink(0.2, loss=0.01))
                for _ in range(100):
                    call_again()


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_the_nearest_datacenter_is_that_with_the_shortest_route_in_use(worlds: Worlds) -> None:
    """dc3 is next to dc2, but their relay dc1 is far from both."""
    with worlds(world_spec(3, acl=AclSpec(open_reads=True), agent_config=PORTS)) as world:
        deployment = Deployment(world)
        deployment.network.add_distance(world.gateways("dc1"), 0.1)
        deployment.mesh.primary.execute(calls.federation.set_relays(relays=["dc1"]))
        deployment.mesh.configure("service-failover", "*", Mode="nearest")
        for name in ("dc1", "dc3"):
            deployment.start_api(name)

        def prefers(*order: str) -> None:
            def check() -> None:
                if (found := deployment.order()) != [*order]:
                    raise Missing(f"the order is {found}")

            measured(f"the order is {order}", check, 240)
            deployment.is_served_by(order[0])

        prefers("dc3", "dc1")
        deployment.network.cut_link("dc2", "dc3", on=True)
        wait_for_route(world, "dc2", "dc3", "dc1")
        prefers("dc1", "dc3")
        deployment.network.cut_link("dc2", "dc3", on=False)
        prefers("dc3", "dc1")


@pytest.mark.nightly
@pytest.mark.timeout(400)
@pytest.mark.timed
def test_calls_work_when_a_link_slows_down_and_timeouts_follow(worlds: Worlds) -> None:
    with worlds(
        WorldSpec((DatacenterSpec("dc1"), DatacenterSpec("dc2")), acl=AclSpec(), wan=WanLink(0.01))
    ) as world:
        link = Link(world)
        link.network.shape_wan(WanLink(0.8))
        assert [link.web.call(name) for name in CALLS] == [*CALLS]

        def has_followed() -> None:
            dump = link.web.admin.api.get("/config_dump", resource="dynamic_active_clusters")
            if "6s" not in (
                found := [row["cluster"]["connect_timeout"] for row in dump["configs"]]
            ):
                raise Missing(f"the timeouts are {found}")

        measured("the timeout follows the link", has_followed, 180)


@pytest.mark.nightly
@pytest.mark.timed
def test_a_gateway_leaves_a_frozen_remote_gateway_without_the_catalog(worlds: Worlds) -> None:
    datacenters = (DatacenterSpec("dc1", gateways=2), DatacenterSpec("dc2"))
    with worlds(WorldSpec(datacenters, acl=AclSpec())) as world:
        link = Link(world)
        ours = world.host("dc2-g1")
        theirs = world.host("dc1-g2")
        pattern = r"^cluster\.dc1\.internal.*health_check\.healthy"
        until(lambda: cluster_stat(world, ours, pattern), accept=equals(2))
        world.agent(ours).kill()
        world.envoy(theirs).signal(signal.SIGSTOP)
        until(lambda: cluster_stat(world, ours, pattern), accept=equals(1))
        timeouts = link.web.admin.stats("upstream_cx_connect_timeout")
        assert {link.web.call("tcp") for _ in range(8)} == {"tcp"}
        assert link.web.admin.stats("upstream_cx_connect_timeout") == timeouts
