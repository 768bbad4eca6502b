"""The agents' CA with three servers per datacenter and default timing, while leaders and machines fail."""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from copy import replace
from pathlib import Path

import pytest

from proconsul.dev import proof
from proconsul.dev.waiting import Missing, until
from proconsul.testing.worlds import DatacenterSpec, Host, World, Worlds
from tests.e2e.bare_machines import packages
from tests.e2e.e2e_support import measured, settles
from tests.e2e.guided_federation import guided_federation
from tests.e2e.managed_ca import STATUS, accepts, bundles, managed_spec, tls_command
from tests.e2e.role_changes import CallingMesh
from tests.e2e.typed_machines import until_seen

__all__ = ["packages"]

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(900), pytest.mark.nightly]

SLOW_S = 180.0


@contextmanager
def _under_calls(worlds: Worlds) -> Iterator[World]:
    with worlds(managed_spec(2, 3, performance={})) as world:
        proof.whole(world, SLOW_S)
        mesh = CallingMesh(world)
        mesh.start("dc1", "dc2")
        with mesh.losing_no_call(mesh.routes("dc1", "dc2")):
            yield world
            proof.whole(world, SLOW_S)
            mesh.new_sidecar_works("dc2", "dc1")


def _leader(world: World, datacenter: str) -> Host:
    def leader() -> Host:
        address = world.api(world.gateways(datacenter)[0]).get("/v1/status/leader")
        return {f"{host.lan}:8300": host for host in world.servers(datacenter)}[address]

    return settles(leader)


def _reaches(world: World, phase: str) -> None:
    def check() -> None:
        if (status := world.api(world.hosts[-1]).get(STATUS))["Phase"] != phase:
            raise Missing(str(status))

    measured(f"phase {phase}", check, SLOW_S)


def _certificates(world: World) -> list[str]:
    return [world.pki.keys(host).key.read_text() for host in world.hosts]


def _are_refused(world: World, certificates: list[str]) -> None:
    assert len(bundles(world)) == 1
    assert not any(accepts(world, host, old) for host in world.servers() for old in certificates)


def test_rotations_lose_no_call_and_no_write_and_cause_no_election(worlds: Worlds) -> None:
    with _under_calls(worlds) as world, ThreadPoolExecutor(1) as pool:
        client = world.host("dc2-g1")

        def terms() -> list[str]:
            selves = [world.api(host).get("/v1/agent/self") for host in world.servers()]
            return [found["Stats"]["raft"]["term"] for found in selves]

        before = terms()
        for _ in range(2):  # the second one replaces certificates of dc2's intermediate
            old = _certificates(world)
            began = time.monotonic()
            writes = 0
            rotation = pool.submit(tls_command, world, client, "ca", "rotate")
            while not rotation.done():
                world.api(client).put("/v1/kv/during?dc=dc1", {"n": (writes := writes + 1)})
                time.sleep(0.02)
            code, text = rotation.result()
            print(f"[measured] rotation: {time.monotonic() - began:.1f} s, {writes} writes\n{text}")
            assert code == 0
            _are_refused(world, old)
        assert terms() == before


def test_both_leaders_are_killed_in_each_phase(worlds: Worlds) -> None:
    with _under_calls(worlds) as world:
        client = world.host("dc1-g1")
        old = _certificates(world)
        root = world.api(client).get(STATUS)["Roots"][0]
        world.api(client).put(f"{STATUS}/rotate?replaces={root}")
        for phase in ("trust", "reissue", "retire"):
            _reaches(world, phase)
            leaders = [_leader(world, name) for name in ("dc1", "dc2")]
            for leader in leaders:
                world.agent(leader).kill()
            until(lambda: world.api(client).kv_put("elected", "yes"), "a new leader", SLOW_S)
            for leader in leaders:
                world.start_agent(leader)
        _reaches(world, "stable")
        _are_refused(world, old)


def test_a_server_and_a_client_that_miss_a_rotation_catch_up(worlds: Worlds) -> None:
    spec = replace(managed_spec(1, 3), datacenters=(DatacenterSpec("dc1", 3, 0, clients=1),))
    with worlds(spec) as world:
        proof.ready(world, SLOW_S)
        first = world.hosts[0]
        dead = world.hosts[-2:]

        def all_have_confirmed() -> None:
            assert world.api(first).get(STATUS)["Confirmed"] == len(world.hosts)

        settles(all_have_confirmed)
        for host in dead:
            world.kill_host(host)
        until(lambda: world.api(first).kv_put("a", "b"), "there is a leader")
        code, text = tls_command(world, first, "ca", "rotate", "-timeout=3s")
        assert code == 1
        assert f"dc1/{dead[-1].name} has not confirmed" in text
        skip = [f"-skip=dc1/{host.name}" for host in dead]
        code, text = tls_command(world, first, "ca", "rotate", *skip)
        assert code == 0, text
        for host in dead:
            world.start_agent(host)
        settles(all_have_confirmed)
        proof.ready(world, SLOW_S)


def test_a_datacenter_that_was_off_until_all_certificates_expired_comes_back(
    worlds: Worlds,
) -> None:
    spec = replace(managed_spec(1, 3, "20s"), datacenters=(DatacenterSpec("dc1", 3, 0, clients=1),))
    with worlds(spec) as world:
        proof.ready(world, SLOW_S)
        client = world.hosts[-1]
        code, text = tls_command(world, client, "ca", "rotate")  # gives all a short certificate
        assert code == 0, text
        for host in world.hosts:
            world.kill_host(host)
        time.sleep(22)
        for host in world.hosts:
            world.start_agent(host)
        measured("a client writes again", lambda: world.api(client).kv_put("a", "b"), SLOW_S)


def test_a_skipped_datacenter_returns_by_itself(tmp_path: Path, packages: Path) -> None:
    with guided_federation(tmp_path, packages) as guide:
        first = guide.machines["s1"]
        servers = ("t1", "t2", "t3")
        for name in servers:
            guide.machines[name].types("systemctl stop proconsul", SLOW_S)
        assert "dc2 does not answer" in first.types("proconsul tls ca rotate -skip dc2", SLOW_S)
        for name in servers:
            guide.machines[name].types("systemctl enable --now --no-block proconsul")
        until_seen(first, "proconsul tls ca status", "confirmed: 11$", SLOW_S)
        guide.look()
        guide.call_and_resolve()
