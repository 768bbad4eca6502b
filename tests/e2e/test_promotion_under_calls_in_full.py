"""Promotions under continuous calls, with three servers, default timing and managed certificates."""

import contextlib
import itertools
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from proconsul.dev import proof
from proconsul.dev.waiting import Missing, until
from proconsul.domain.mesh.ca.config import DEFAULTS
from proconsul.pki.certificates import key_pem_of
from proconsul.pki.mesh_keys import generate
from proconsul.testing.worlds import (
    AclSpec,
    DatacenterSpec,
    NetnsNetwork,
    World,
    Worlds,
    WorldSpec,
    world_spec,
)
from tests.e2e.e2e_support import QUIET_MACHINE, command, leader_of, settles
from tests.e2e.role_changes import CallingMesh, hosts_of, promote

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(900), pytest.mark.nightly]

ALL = ("dc1", "dc2", "dc3")
HOLDING = "holding shared writes back"
COMMITTED = "the primary datacenter is"
ROOT_CREATED = "took the CA over"
ROOT_COPIED = "updated root certificates"
ROOT_IN_USE = "signing with the new CA root"


@pytest.fixture
def mesh(worlds: Worlds) -> Iterator[CallingMesh]:
    spec = WorldSpec(
        (DatacenterSpec("dc1", 3), DatacenterSpec("dc2", 3), DatacenterSpec("dc3")),
        acl=AclSpec(),
        agent_config={"performance": {}},
        managed_ca=True,
    )
    with worlds(spec) as world:
        assert isinstance(world.network, NetnsNetwork)
        world.network.close_firewall()
        proof.ready(world, 120)
        mesh = CallingMesh(world)
        mesh.start(*ALL)
        yield mesh


@contextlib.contextmanager
def leader_killed(world: World, datacenter: str, line: str, logged_in: str) -> Iterator[None]:
    """Kills the datacenter's leader when the leader of `logged_in` logs the line, until after the block."""
    victim = world.agent(leader_of(world, datacenter))
    with world.agent(leader_of(world, logged_in)).log.open() as log, ThreadPoolExecutor(1) as pool:
        log.read()

        def kill() -> None:
            if line not in log.read():
                raise Missing(line)
            victim.kill()

        killing = pool.submit(until, kill, "the phase begins", interval_s=0.002)
        yield
        killing.result()
    victim.start()


def promote_again_if_needed(world: World, datacenter: str, *flags: str) -> None:
    """The command cannot know its outcome if the leader dies before it responds, and says so."""
    try:
        promote(world, datacenter, *flags)
    except AssertionError as error:
        if "safe to repeat" not in str(error):
            raise
        print(f"[measured] repeating the command after: {error}")
        settles(lambda: promote(world, datacenter, *flags))


def all_follow(mesh: CallingMesh, primary: str, *datacenters: str) -> None:
    def agree() -> None:
        for name in datacenters:
            api = mesh.world.api(mesh.world.gateways(name)[0])
            assert api.get("/v1/operator/federation/primary")["Primary"] == primary, name

    settles(agree)
    mesh.leaves_follow(primary, *datacenters)
    mesh.new_sidecar_works("dc3", *datacenters)


def test_a_planned_promotion_and_its_reversal_lose_no_call(mesh: CallingMesh) -> None:
    with mesh.losing_no_call(mesh.routes(*ALL)):
        for primary in ("dc2", "dc1"):
            old_root = mesh.active_root(primary)
            promote(mesh.world, primary)
            all_follow(mesh, primary, *ALL)
            assert mesh.active_root(primary) != old_root


@pytest.mark.parametrize(
    "phases",
    [
        [("old", HOLDING, "old"), ("new", HOLDING, "old"), ("old", COMMITTED, "old")],
        [
            ("new", COMMITTED, "new"),
            ("new", ROOT_CREATED, "new"),
            ("old", ROOT_COPIED, "old"),
            ("new", ROOT_IN_USE, "new"),
        ],
    ],
    ids=["role", "root"],
)
def test_killed_leaders_cost_no_call(mesh: CallingMesh, phases: list[tuple[str, str, str]]) -> None:
    directions = itertools.cycle([{"old": "dc1", "new": "dc2"}, {"old": "dc2", "new": "dc1"}])
    with mesh.losing_no_call(mesh.routes(*ALL)):
        for (victim, line, witness), primary in zip(phases, directions, strict=False):
            print(time.strftime("%T"), f"killing the {victim} primary's leader at {line!r}")
            with leader_killed(mesh.world, primary[victim], line, primary[witness]):
                promote_again_if_needed(mesh.world, primary["new"])
                all_follow(mesh, primary["new"], *ALL)
            proof.ready(mesh.world, 120)


@pytest.mark.parametrize(
    "line",
    [pytest.param("", marks=pytest.mark.timed), COMMITTED],
    ids=["undisturbed", "leader-killed"],
)
def test_a_forced_promotion_and_the_return_of_the_primary(mesh: CallingMesh, line: str) -> None:
    world = mesh.world
    network = mesh.world.network
    assert isinstance(network, NetnsNetwork)
    with mesh.losing_no_call(mesh.routes("dc2", "dc3")):
        for host in hosts_of(world, "dc1"):
            network.cut(host, "out", on=True)  # as in a loss of power, no connection is reset
            world.kill_host(host)
        with leader_killed(world, "dc2", line, "dc2") if line else contextlib.nullcontext():
            started = time.monotonic()
            promote_again_if_needed(world, "dc2", "-force")
            for name in ("dc2", "dc3"):
                mesh.new_sidecar_works(name, "dc2", "dc3")
            took_s = time.monotonic() - started
        print(f"[measured] new tokens and sidecars work in both survivors: {took_s:.1f} s")
        assert took_s < 30 or line or not QUIET_MACHINE
        if not line:  # after a rotation, the survivors do not wait for dc1
            settings = {
                "Provider": "consul",
                "Config": {"PrivateKey": key_pem_of(generate()), **DEFAULTS},
            }
            world.api(world.host("dc2-g1")).put("/v1/connect/ca/configuration", settings)
            all_follow(mesh, "dc2", "dc2", "dc3")
        for host in hosts_of(world, "dc1"):
            network.cut(host, "out", on=False)
            world.start_host(host)
        mesh.instances["dc1"].start()
        mesh.all_reach(*ALL)
        with mesh.losing_no_call(mesh.routes(*ALL)):
            all_follow(mesh, "dc2", *ALL)


def test_removing_the_lost_primary_ends_the_wait_for_it(worlds: Worlds) -> None:
    acl = AclSpec()
    with worlds(world_spec(3, acl=acl)) as world:
        mesh = CallingMesh(world)
        mesh.start("dc2", "dc3")
        with mesh.losing_no_call(mesh.routes("dc2", "dc3")):
            for host in hosts_of(world, "dc1"):
                world.kill_host(host)
            promote(world, "dc2", "-force")
        # A removal closes open connections on purpose.
        with mesh.losing_no_call(mesh.routes("dc2", "dc3"), holding=False):
            arguments = ("federation", "remove", f"-token={acl.master}", "dc1")
            status, output = command(world, world.host("dc2-g1"), *arguments)
            assert status == 0, output
            all_follow(mesh, "dc2", "dc2", "dc3")


def test_competing_promotions_end_with_one_root(mesh: CallingMesh) -> None:
    network = mesh.world.network
    assert isinstance(network, NetnsNetwork)
    with mesh.losing_no_call([route for name in ALL for route in mesh.routes(name)]):
        network.cut_wan(on=True)
        promote(mesh.world, "dc3", "-force")
        promote(mesh.world, "dc2", "-force")
        network.cut_wan(on=False)
        mesh.all_reach(*ALL)
        with mesh.losing_no_call(mesh.routes(*ALL)):
            all_follow(mesh, "dc2", *ALL)
