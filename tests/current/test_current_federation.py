"""proconsul as the secondary and as the primary of a current Consul, through mesh gateways."""

from collections.abc import Callable, Iterator
from functools import partial

import pytest

from proconsul.dev.waiting import until
from proconsul.dev.world import World
from proconsul.pki import certs
from proconsul.testing.worlds import Worlds
from tests.current.meshed_federation import MeshedFederation, federation_spec
from tests.e2e.deployment_checks import CHECKS, active_id, everywhere, leaf_chains
from tests.e2e.deployments import CURRENT, OURS, run_by
from tests.e2e.e2e_support import nothing_exchanged, status_shows

pytestmark = [
    pytest.mark.netns,
    pytest.mark.peer,
    pytest.mark.timeout(600),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]

ROLES = {"its-secondary": (CURRENT, OURS), "its-primary": (OURS, CURRENT)}


@pytest.fixture(scope="module", params=ROLES)
def federation(worlds: Worlds, request: pytest.FixtureRequest) -> Iterator[MeshedFederation]:
    with worlds(federation_spec(*ROLES[request.param])) as world:
        federation = MeshedFederation(world)
        federation.load.start()
        try:
            yield federation
        finally:
            federation.load.close()
        assert federation.load.wrong == []


def test_writes_watches_and_calls_cross_the_gateways(federation: MeshedFederation) -> None:
    federation.check_progress()
    federation.check_progress()  # Now every watcher was blocked when the change came.


def test_changed_intentions_hold_in_both_directions(federation: MeshedFederation) -> None:
    federation.check_intentions_change()


@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
def test_replication(federation: MeshedFederation, check: Callable[[World], None]) -> None:
    check(federation.world)


def test_federation_status_is_healthy(federation: MeshedFederation) -> None:
    status_shows(federation.world, run_by(federation.world, OURS)[0], 0, "dc1", "dc2")


def test_the_secondary_follows_a_rotation_of_the_root(federation: MeshedFederation) -> None:
    world = federation.world
    primary = federation.mesh.primary
    before = active_id(primary)
    config = primary.get("/v1/connect/ca/configuration")
    config["Config"] |= {"PrivateKey": certs.create_ca().key.decode(), "RootCert": ""}
    primary.put("/v1/connect/ca/configuration", config)
    assert active_id(primary) != before
    everywhere(world, active_id, active_id(primary), "the new root")
    for server in world.servers():
        until(partial(leaf_chains, world, server, "new"), "a leaf of the new root")
    federation.check_intentions_change()
    federation.check_progress()


def test_servers_exchanged_nothing_directly(federation: MeshedFederation) -> None:
    nothing_exchanged(federation.world)
