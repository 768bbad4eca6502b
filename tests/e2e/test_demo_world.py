"""The packet counters of `make demo`. `test_dev_command.py` runs its proofs."""

import pytest

from proconsul.dev import netns, netns_network, netns_rules
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.programs import Programs
from proconsul.dev.spec import WorldError, world_spec
from proconsul.dev.world import World
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.ci]


def test_the_counters_notice_a_direct_attempt() -> None:
    peers.namespaces()
    with World(world_spec(2), NetnsNetwork(), Programs(envoy=peers.envoy())) as world:
        world.build()
        assert world.network.wan in netns.own()
        assert world.network.evidence().isolated
        here = world.servers("dc1")[0]
        there = world.servers("dc2")[0]
        with pytest.raises(OSError, match="timed out"):
            world.network.connect(here, (there.wan, 8300), 0.3)
        assert not world.network.evidence().isolated


def test_a_network_whose_counters_are_blind_does_not_start(monkeypatch: pytest.MonkeyPatch) -> None:
    peers.namespaces()
    monkeypatch.setattr(netns_rules, "server_rules", lambda _: [])
    monkeypatch.setattr(netns_network, "_SELF_TEST_S", 0)
    with (
        World(world_spec(2), NetnsNetwork()) as world,
        pytest.raises(WorldError, match="see test packets"),
    ):
        world.build()
