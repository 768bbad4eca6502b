"""Two clusters with the same datacenter name and without a gossip key keep their pools apart.

See docs/design/gossip.md.
"""

import shutil

import pytest

from tests.sim.federation.layouts import server_and_client, starts_from
from tests.support.simulation.by_hand import add_cluster, configure
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine


def two_clusters(federation: Federation) -> None:
    add_cluster(federation, "a")
    add_cluster(federation, "b")


def alive(machine: Machine) -> set[str]:
    return {row["Name"] for row in machine.get("/v1/agent/members") if row["Status"] == 1}


def assert_apart(federation: Federation) -> None:
    for name in ("a1", "ac", "b1", "bc"):
        assert alive(federation[name]) - {"new"} == {f"{name[0]}1", f"{name[0]}c"}


@starts_from(two_clusters)
def test_join_is_refused_between_any_two_agents(federation: Federation) -> None:
    for source in ("a1", "ac"):
        for target in ("b1", "bc"):
            result = federation[source].try_run(f"join {federation[target].address}")
            assert not result
            assert "'b1' belongs to another cluster" in result.output
    federation.sleep(2)
    assert_apart(federation)


@pytest.mark.ci
@pytest.mark.parametrize("role", ["client", "server"])
@starts_from(two_clusters)
def test_an_agent_that_joins_both_ends_up_in_one(federation: Federation, role: str) -> None:
    servers = federation["a1"], federation["b1"]
    new = configure(federation.machine("dc1", "new", role), retry_join=[s.address for s in servers])
    federation.sleep(70)
    assert_apart(federation)
    (chosen,) = (server for server in servers if "new" in alive(server))
    assert alive(new) == alive(chosen)
    assert new.put("/v1/kv/key")
    assert chosen.get("/v1/kv/key")
    assert all(server.put("/v1/kv/other") for server in servers)


@pytest.mark.ci
@starts_from(two_clusters)
def test_reused_addresses_do_not_merge_the_pools(federation: Federation) -> None:
    clients = federation["ac"], federation["bc"]
    for client in clients:
        client.power_off()
    clients[0].swap_addresses(clients[1])
    for client in clients:
        configure(client)
    federation.sleep(90)
    assert_apart(federation)


@pytest.mark.ci
@pytest.mark.parametrize(("count", "pause_s"), [(1, 0), (1, 30), (3, 0), (3, 60)])
def test_a_surviving_client_follows_a_new_cluster(
    federation: Federation, count: int, pause_s: float
) -> None:
    *servers, client = add_cluster(federation, "a", count)
    before = client.get("/v1/agent/self")["Member"]["Tags"]["client_of"]
    for server in servers:
        server.power_off()
        shutil.rmtree(server.data)
    federation.sleep(pause_s)
    for server in servers:
        server.power_on()
    # Without a pause, the client never sees its servers fail, and learns of the change only by push/pull.
    # The first comes within 60 s of its start, and it may need two more. Thirty seeds took 33 to 104 s.
    federation.until(client.is_ready, 70 if pause_s else 130)
    federation.sleep(10)
    assert client.get("/v1/agent/self")["Member"]["Tags"]["client_of"] != before
    assert alive(client) == alive(servers[0]) == set(federation.machines)


@starts_from(server_and_client)
def test_a_forged_cluster_means_nothing_with_the_managed_ca(federation: Federation) -> None:
    c1 = federation["c1"]
    lan = federation["s1"].agent.core.lan
    c1.wait(c1.agent.core.lan.update_tags({"cluster": "forged"}), unit="agent")
    federation.sleep(2)
    assert (lan.member("c1").tags["cluster"], lan.cluster()) == ("forged", "")
