"""Under continuous calls, a peered cluster of Consul becomes ours and goes back. Its peer stays Consul.

While it is ours, both sides lose their leader, rotate their CA and replace their gateway.
"""

import pytest

from proconsul.testing.worlds import Software, Worlds
from tests.e2e.deployments import CURRENT, OURS
from tests.e2e.e2e_support import leader_of
from tests.e2e.migration_steps import replace
from tests.e2e.peered_clusters import DATACENTER, PeeringSide, cluster_spec, peered_clusters
from tests.e2e.peering_events import (
    Calls,
    active_root,
    dead_leader,
    new_root_is_used,
    replace_gateway,
    rotate_ca,
)

pytestmark = [
    pytest.mark.netns,
    pytest.mark.peer,
    pytest.mark.timeout(3000),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]


@pytest.mark.parametrize("role", ["acceptor", pytest.param("dialer", marks=pytest.mark.explore)])
def test_a_peering_survives_the_migration_there_and_back(worlds: Worlds, role: str) -> None:
    spec = cluster_spec(CURRENT, servers=3)
    with peered_clusters(worlds, spec, cluster_spec(CURRENT, servers=3)) as pair:
        calls = Calls(pair)
        (migrating, peer) = pair.directions[role == "dialer"]
        before = migrating.peering()["ID"], peer.peering()["ID"]
        _migrate(calls, migrating, OURS)
        for name, side, other in (("ours", migrating, peer), ("Consul's", peer, migrating)):
            with calls.during(f"{name}: a dead leader"), dead_leader(side):
                calls.work()
            old_root = active_root(side)
            with calls.during(f"{name}: a CA rotation"):
                rotate_ca(side)
                new_root_is_used(side, other, old_root)
            # The new gateway's agent is Consul on both sides, so it also starts beside our servers.
            with calls.during(f"{name}: a new gateway", may_fail=side is peer):
                replace_gateway(side, other)
        _migrate(calls, migrating, CURRENT)
        assert (migrating.peering()["ID"], peer.peering()["ID"]) == before


def _migrate(calls: Calls, side: PeeringSide, software: Software) -> None:
    """Follows docs/how-to/migrating.md. No call may fail while servers are replaced."""
    world = side.world
    leader = leader_of(world, DATACENTER)
    for server in [*(host for host in world.servers() if host is not leader), leader]:
        with calls.during(f"{server.name} becomes {software.value}"):
            replace(world, server, software)
    for host in (*world.clients(), *world.gateways()):
        with calls.during(f"{host.name} becomes {software.value}", may_fail=True):
            replace(world, host, software)
    with calls.during("all Envoys restart", may_fail=True):
        for gateway in world.gateways():
            world.envoy(gateway).kill()
            world.start_envoy(gateway)
        for instance in calls.instances[side]:
            side.restart_sidecar(instance)
