"""Spokes gossip with a few lasting neighbours, also beside members that choose peers at random."""

import random
from copy import replace

import pytest

from proconsul.gossip.core.memberlist import Memberlist
from proconsul.gossip.core.memberlist.config import consul_wan_config
from tests.support.simnet import RecordingDelegate, SimHost, SimNet

SIZE = 40


def settled_pool(net: SimNet, spokes: int, size: int = SIZE) -> list[SimHost]:
    """The first member is the hub, and the last `spokes` members have an overlay."""
    hosts = []
    for index in range(size):
        address = f"10.0.0.{index + 1}", 8302
        config = replace(consul_wan_config(f"n{index}", address), compress=False)
        machine = Memberlist(config, RecordingDelegate(), random.Random(net.rng.random()))
        hosts.append(net.add(machine, address))
        if index >= size - spokes:
            machine.set_distant(lambda name: name != "n0")
    rows = [row for host in hosts for row in host.machine._membership.rows()]
    for host in hosts:
        host.machine._membership.merge(rows, net.now)
        host.machine._membership.broadcasts.prune(0)
        net.pump(host)
    return hosts


def agree(hosts: list[SimHost]) -> bool:
    names = {host.machine.config.name for host in hosts}
    return all({node.name for node in host.machine.members()} == names for host in hosts)


def test_a_spoke_probes_only_the_hub_and_six_neighbours() -> None:
    net = SimNet(1)
    hosts = settled_pool(net, SIZE - 1)
    net.run(100)
    hub, *spokes = ({row[0] for row in host.machine._delegate.rtts_s} for host in hosts)
    assert len(hub) > 15
    assert all("n0" in probed and 6 <= len(probed) <= 7 for probed in spokes)
    assert len(set().union(*spokes)) == SIZE


@pytest.mark.ci
@pytest.mark.parametrize("spokes", [SIZE // 2, SIZE - 1])
def test_all_learn_of_failures_within_two_minutes_and_of_a_return_within_seconds(
    spokes: int,
) -> None:
    net = SimNet(2)
    hosts = settled_pool(net, spokes)
    for host in hosts[-4:]:
        net.kill(host)
    assert net.run_until(lambda: agree(hosts[:-4]), 120, 5)
    net.run(120)  # The dead leave the rings.
    machine = Memberlist(hosts[-1].machine.config, RecordingDelegate(), net.rng)
    returned = net.add(machine, hosts[-1].address)
    machine.set_distant(lambda name: name != "n0")
    machine.join("n0", hosts[0].address, net.now)
    net.pump(returned)
    assert net.run_until(lambda: agree([*hosts[:-4], returned]), 10)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(5))
def test_the_survivors_agree_after_two_thirds_have_failed(seed: int) -> None:
    net = SimNet(seed, loss=0.02)
    hosts = settled_pool(net, 59, size=60)
    for host in hosts[20:]:
        net.kill(host)
    assert net.run_until(lambda: agree(hosts[:20]), 900, 10)


def test_a_calm_pool_probes_rarely_and_still_finds_a_failure_within_a_minute() -> None:
    net = SimNet(3)
    first, second = settled_pool(net, 0, size=2)
    net.run(130)
    probes = first.machine._delegate.rtts_s
    probes.clear()
    net.run(200)
    assert 9 <= len(probes) <= 11
    net.kill(second)
    assert net.run_until(lambda: agree([first]), 60, 1)
