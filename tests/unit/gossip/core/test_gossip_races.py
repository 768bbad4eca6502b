"""Orders of gossip messages that must not make a member count as failed."""

import random
from copy import replace

import pytest

from proconsul.gossip.core.memberlist import NodeState, lan_config
from proconsul.gossip.core.serf.config import SerfConfig
from proconsul.gossip.core.serf.machine import Serf
from proconsul.gossip.core.serf.member import MemberStatus
from proconsul.wire.memberlist import Suspect, encode_suspect
from tests.support.simnet import SimHost, SimNet

pytestmark = pytest.mark.parametrize("seed", range(5))


def _member(net: SimNet, name: str) -> tuple[Serf, SimHost]:
    """Adds a member that reaches others through gateways, and has no periodic push/pull."""
    address = f"10.0.0.{ord(name)}", 8302
    config = replace(
        lan_config(name, address), addressed_by_name=lambda _: True, push_pull_interval_s=0
    )
    serf = Serf(SerfConfig(node_name=name, memberlist=config), random.Random(net.rng.random()))
    return serf, net.add(serf, address)


def test_a_member_that_leaves_during_a_push_pull_has_left(seed: int) -> None:
    net = SimNet(seed=seed)
    (leaver, host) = _member(net, "a")
    (observer, observer_host) = _member(net, "b")
    leaver.join("b", observer_host.address, net.now)
    net.pump(host)
    net.run(5)

    leaver.join("b", observer_host.address, net.now)
    leaver.leave(net.now)
    net.pump(host)
    net.run(10)

    member = observer.roster.get("a")
    assert member is not None
    assert member.status is MemberStatus.LEFT


def test_a_suspect_that_responds_survives_the_loss_of_its_refutation(seed: int) -> None:
    net = SimNet(seed=seed)
    (suspect, host) = _member(net, "a")
    (observer, observer_host) = _member(net, "b")
    suspect.join("b", observer_host.address, net.now)
    net.pump(host)
    net.run(5)

    node = observer.memberlist.nodes["a"]
    accusation = encode_suspect(Suspect(node.incarnation, "a", "b"))
    suspect.handle_packet(accusation, observer_host.address, net.now)
    suspect.memberlist._membership.broadcasts.prune(0)  # the refutation is lost
    observer.handle_packet(accusation, host.address, net.now)
    net.pump(observer_host)

    assert not net.run_until(lambda: node.gone, 30, step_s=0.05)
    assert node.state is NodeState.ALIVE
