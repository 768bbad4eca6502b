"""The mesh loses no call when an operator changes `primary_datacenter` in the configuration files."""

import json
import shutil

import pytest

from proconsul.dev import proof
from proconsul.dev.mesh import upstream
from proconsul.dev.pki import make_tokens
from proconsul.pki.certificates import authorities_of
from proconsul.testing.worlds import (
    AclSpec,
    DatacenterSpec,
    Software,
    World,
    Worlds,
    WorldSpec,
    world_spec,
)
from tests.e2e.e2e_support import measured, settles
from tests.e2e.role_changes import CallingMesh, edit_primary, hosts_of, restart_with

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.nightly]


def test_survivors_keep_calling_and_the_former_primary_returns(worlds: Worlds) -> None:
    datacenters = DatacenterSpec("dc1"), DatacenterSpec("dc2", 3), DatacenterSpec("dc3")
    with worlds(WorldSpec(datacenters, acl=AclSpec())) as world:
        mesh = CallingMesh(world)
        mesh.start("dc1", "dc2", "dc3")
        old_root = mesh.active_root("dc1")
        with mesh.losing_no_call(mesh.routes("dc2", "dc3")):
            for host in hosts_of(world, "dc1"):
                world.kill_host(host)
            edit_primary(world, "dc2", primary="dc2")
            mesh.new_sidecar_works("dc2", "dc2", "dc3")
            edit_primary(world, "dc3", primary="dc2")
            mesh.new_sidecar_works("dc3", "dc2", "dc3")

            def mesh_why_agrees() -> None:
                call = {"source": "in-dc3", "destination": "in-dc2"}
                report = mesh.primary.get("/v1/internal/mesh/why", **call)
                assert report["Verdict"] == "works", report

            settles(mesh_why_agrees)
            edit_primary(world, "dc1", primary="dc2")
            world.start_envoy(world.host("dc1-g1"))
            mesh.instances["dc1"].start()
            mesh.all_reach("dc1", "dc2", "dc3")
            mesh.leaves_follow("dc2", "dc1", "dc2", "dc3")
            mesh.all_reach("dc1", "dc2", "dc3")
        assert mesh.active_root("dc2") != old_root


def test_a_secondary_that_runs_consul_follows_the_edited_primary(worlds: Worlds) -> None:
    consul = DatacenterSpec("dc3", software=Software.CONSUL)
    with worlds(WorldSpec((DatacenterSpec("dc1"), DatacenterSpec("dc2"), consul))) as world:
        mesh = CallingMesh(world)

        def leaves_are_under_the_root_of_dc2() -> None:
            for name in ("dc2", "dc3"):
                leaf = world.api(world.gateways(name)[0]).get("/v1/agent/connect/ca/leaf/web")
                assert mesh.active_root("dc2") in authorities_of(leaf["CertPEM"]), name

        proof.whole(world)
        settles(leaves_are_under_the_root_of_dc2)
        old_root = mesh.active_root("dc2")
        world.kill_host(world.host("dc1-s1"))
        for name in ("dc2", "dc3", "dc1"):
            edit_primary(world, name, primary="dc2")
        settles(leaves_are_under_the_root_of_dc2)
        assert mesh.active_root("dc2") != old_root


def _start_dc2_alone(world: World, acl: AclSpec) -> None:
    server, gateway = hosts_of(world, "dc2")
    world.kill_host(world.host("dc1-g1"))
    for host in (server, gateway):
        world.kill_host(host)
        shutil.rmtree(world.directory / host.label / "data")
    settings = json.loads((world.directory / "dc1-s1" / "agent.json").read_text())
    restart_with(world, server, primary_datacenter="dc2", primary_gateways=[], acl=settings["acl"])
    make_tokens(world.api(server), acl)
    restart_with(world, gateway, primary_datacenter="dc2")
    world.start_envoy(gateway)


@pytest.mark.timed
def test_a_running_datacenter_that_becomes_a_secondary_loses_no_local_call(worlds: Worlds) -> None:
    acl = AclSpec()
    with worlds(world_spec(2, acl=acl)) as world:
        _start_dc2_alone(world, acl)
        mesh = CallingMesh(world)
        host = world.host("dc2-g1")
        # The primary gets the same tokens and settings, since its data will replace those of dc2.
        for names in (["in-dc2"], ["web"], ["exit", "outside"]):
            mesh.token(*names)
        for server in world.servers():
            mesh.primary = world.api(server)
            mesh.intention("*", "*", "allow")
            mesh.configure("service-defaults", "web", Protocol="http")
            mesh.configure("terminating-gateway", "exit", Services=[{"Name": "outside"}])
        _, port = mesh.application(host, "outside")
        mesh.register(host, {"Name": "outside", "Address": "127.0.0.1", "Port": port})
        mesh.register(host, {"Kind": "terminating-gateway", "Name": "exit", "Port": mesh.port()})
        mesh.envoy(host, "exit", "-proxy-id=exit", token=mesh.token("exit", "outside"))
        web = mesh.service(world.host("dc2-s1"), "web", upstream("in-dc2"), upstream("outside"))
        mesh.instances["dc2"] = mesh.service(host, "in-dc2", upstream("web"))
        routes = [(web, "in-dc2"), (web, "outside"), (mesh.instances["dc2"], "web")]
        for caller, called in routes:
            caller.reaches(called, called)
        with mesh.losing_no_call(routes):
            world.start_host(world.host("dc1-g1"))
            edit_primary(world, "dc2", primary="dc1")
            measured(
                "dc2 follows", lambda: mesh.primary.put("/v1/operator/federation/follow-primary")
            )
            mesh.leaves_follow("dc1", "dc2")
            edit_primary(world, "dc2", primary="dc1")  # connections survive later restarts, too
            mesh.new_sidecar_works("dc1", "dc2")
            mesh.new_sidecar_works("dc2", "dc2")
