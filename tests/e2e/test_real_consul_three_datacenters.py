"""A real primary, with a secondary of ours and a real one, which federate through it."""

import pytest

from proconsul.dev import proof
from proconsul.dev.waiting import WAIT_TIMEOUT_S
from proconsul.testing.worlds import Worlds
from tests.e2e import real_consul as real
from tests.e2e.real_consul import OURS, THEIRS

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timed]


def test_three_datacenters(worlds: Worlds) -> None:
    with worlds(real.spec_of(THEIRS, OURS, THEIRS)) as world:
        proof.whole(world)
        with real.no_complaints(world):
            proof.service(world, WAIT_TIMEOUT_S)
            for host in world.servers():
                for there in ("dc1", "dc2", "dc3"):
                    nodes = real.command(
                        world, host, THEIRS, "catalog", "nodes", f"-datacenter={there}"
                    )
                    assert {row[0] for row in real.rows(nodes)} == {f"{there}-s1", f"{there}-g1"}
        assert real.misunderstandings(world) == []
        proof.isolated(world)
