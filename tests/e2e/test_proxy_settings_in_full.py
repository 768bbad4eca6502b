"""Central settings of proxies across a restart of their agent, and with servers that lack them."""

import pytest

from proconsul.dev.mesh import Mesh, upstream
from proconsul.dev.waiting import until
from proconsul.testing.worlds import ApiError, DatacenterSpec, Software, Worlds, WorldSpec

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]


def test_a_restart_of_the_agent_changes_no_listener(worlds: Worlds) -> None:
    with worlds(WorldSpec((DatacenterSpec("dc1", gateways=0, clients=1, routed=True),))) as world:
        mesh = Mesh(world)
        (host,) = world.clients("dc1")
        logs = {"Enabled": True}
        until(lambda: mesh.configure("proxy-defaults", "global", AccessLogs=logs), "a write", 60)
        web = mesh.service(host, "web", upstream("db"))
        web.reaches("db", (db := mesh.service(host, "db")).id)
        for number in range(3):
            world.agent(host).kill()
            world.start_agent(host)
            old, db = db, mesh.service(host, "db", instance=f"db{number}")
            mesh.remove(old)
            web.reaches("db", db.id)
        assert web.admin.stats("listener_modified") == {"listener_manager.listener_modified": 0}


def test_our_sidecars_work_with_servers_of_consul_1_8(worlds: Worlds) -> None:
    consul = DatacenterSpec("dc1", gateways=0, clients=1, routed=True, software=Software.CONSUL)
    with worlds(WorldSpec((consul,))) as world:
        mesh = Mesh(world)
        (host,) = world.clients("dc1")
        world.agent(host).kill()
        world.become(host, Software.PROCONSUL)
        world.start_agent(host)
        mesh.service(host, "db")
        mesh.service(host, "web", upstream("db")).reaches("db", "db", 40)
        entry = {"Kind": "service-defaults", "Name": "db", "MaxInboundConnections": 1}
        with pytest.raises(ApiError, match=r"cannot store .*MaxInboundConnections"):
            world.api(host).put("/v1/config", entry)
