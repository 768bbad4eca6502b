"""`federation remove` of a running datacenter, while another one is cut off."""

import os
import shutil
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from proconsul.dev import proof
from proconsul.dev.waiting import until
from proconsul.testing.worlds import AclSpec, ApiError, World, Worlds, world_spec
from tests.e2e.e2e_support import command, settles
from tests.e2e.role_changes import CallingMesh

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]


def run(world: World, *arguments: str, status: int = 0) -> str:
    code, output = command(world, world.gateways("dc1")[0], "federation", *arguments)
    assert code == status, output
    return output


def has_forgotten_dc3(world: World, datacenter: str) -> None:
    server = world.servers(datacenter)[0]
    gateway = world.gateways(datacenter)[0]
    assert sorted(world.api(gateway).get("/v1/catalog/datacenters")) == ["dc1", "dc2"]
    assert "dc3" not in str(proof.wan_members(world, server))
    states = world.api(gateway).get("/v1/internal/federation-states")
    assert [state["Datacenter"] for state in states] == ["dc1", "dc2"]
    assert b"dc3." not in world.envoy_admin(gateway).request("GET", "/clusters")[2]
    with pytest.raises(ApiError):
        world.api(world.servers("dc3")[0], 60).get("/v1/status/leader", dc=datacenter)


def is_closed(connection: socket.socket) -> None:
    with connection, suppress(ConnectionError):
        while connection.recv(4096):
            pass


def test_a_running_datacenter_is_shut_out_everywhere_until_it_is_admitted_again(
    worlds: Worlds, monkeypatch: pytest.MonkeyPatch
) -> None:
    acl = AclSpec()
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", acl.master)
    with worlds(world_spec(3, acl=acl)) as world:
        proof.ready(world, 120)
        mesh = CallingMesh(world)
        mesh.intention("in-dc3", "in-dc1", "allow")
        mesh.intention("in-dc1", "in-dc1", "allow")
        stays = mesh.caller("dc1", "in-dc1", ["dc1", "dc3"])
        goes = mesh.caller("dc3", "in-dc3", ["dc1"])
        failover = {"Datacenters": ["dc3"]}
        resolver = {"Kind": "service-resolver", "Name": "cart", "Failover": {"*": failover}}
        mesh.primary.put("/v1/config", resolver)
        mesh.primary.put("/v1/acl/policy", {"Name": "only-there", **failover})
        identity = {"NodeName": "web1", "Datacenter": "dc3"}
        mesh.primary.put("/v1/acl/role", {"Name": "machines", "NodeIdentities": [identity]})
        query = {"Name": "any-cart", "Service": {"Service": "cart", "Failover": failover}}
        mesh.primary.post("/v1/query", query, dc="dc2")

        def lists_references() -> None:
            plan = run(world, "remove", "dc3", "-dry-run")
            for name in (
                "service-resolver",
                "only-there",
                "machines",
                "any-cart",
                "Upstream in-dc3",
            ):
                assert name in plan

        settles(lists_references)
        goes.reaches("in-dc1", "in-dc1")
        held = world.network.connect(goes.host, ("127.0.0.1", goes.upstream_ports["in-dc1"]), 60)
        held.sendall(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        assert held.recv(1)

        world.envoy(world.gateways("dc2")[0]).kill()
        print(report := run(world, "remove", "dc3"))
        assert "Not yet: dc2 (" in report
        settles(lambda: has_forgotten_dc3(world, "dc1"))
        goes.is_refused("in-dc1")
        assert "-keep-connections" in report
        is_closed(held)
        stays.reaches("in-dc1", "in-dc1")
        caller = {
            "Target": "in-dc1",
            "ClientCertURI": "spiffe://a.consul/ns/default/dc/dc3/svc/in-dc3",
        }
        assert b"was removed" in world.api(stays.host).post("/v1/agent/connect/authorize", caller)

        world.start_envoy(world.gateways("dc2")[0])
        settles(lambda: has_forgotten_dc3(world, "dc2"))

        @settles
        def only_the_upstream_of_dc3_is_reported() -> None:
            matrix = " ".join(run(world, "status", "-matrix", status=1).split())
            assert "go to in-dc3 in dc3, which is not a datacenter" in matrix
            assert matrix.count("severity:") == 1
            assert "dc3" not in matrix.replace("in-dc3 in dc3", "").replace("in-dc3", "")

        run(world, "remove", "-undo", "dc3")
        goes.reaches("in-dc1", "in-dc1")
        until(lambda: mesh.primary.get("/v1/catalog/nodes", dc="dc3"), "dc3 is back")

        if not (shutil.which("jq") and shutil.which("openssl")):
            return
        root = mesh.active_root("dc1")
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        last_command = report.rpartition("  $ ")[2].splitlines()[0]
        argv = world.network.command(stays.host, ["sh", "-c", last_command])
        subprocess.run(argv, env={"PATH": path, "CONSUL_HTTP_TOKEN": acl.master}, check=True)
        assert mesh.active_root("dc1") != root, "the last printed command rotates the mesh's CA"
