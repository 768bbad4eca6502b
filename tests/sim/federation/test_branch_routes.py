"""A branch is reached without WAN gossip, and has its own gossip key (docs/design/branches.md)."""

from base64 import b64decode
from collections import Counter
from typing import Any

import pytest

from proconsul.domain.base import encode, raw_time
from proconsul.domain.catalog import types as catalog
from proconsul.domain.federation.membership_rows import Datacenter
from proconsul.domain.federation.states import FederationState
from proconsul.federation.states.anti_entropy import FederationStateAntiEntropy
from proconsul.gossip.targets import JoinError
from tests.sim.federation.layouts import hub_and_branch, only_primary, starts_from, two_datacenters
from tests.support.simulation.envoy_checks import CheckedCluster
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.network import Host
from tests.support.simulation.services import AddedService
from tests.support.simulation.wiretap import Wiretap


def gossip_keys(server: Machine) -> set[str]:
    return {key for pool in server.get("/v1/operator/keyring") for key in pool["Keys"]}


def wan_pool(server: Machine) -> set[str]:
    return {member.name for member in server.agent.core.wan.members()}


def record_dials(patch: pytest.MonkeyPatch) -> Counter[tuple[str, str, int]]:
    """Counts the connections and health checks from now on, by the caller's name and the address."""
    dials = Counter[tuple[str, str, int]]()
    connect = Host.connect
    check = CheckedCluster._check

    def counted(host: Host, process: Any, address: Any, factory: Any) -> Any:
        is_agent = process is host.running.get("agent")
        dials[f"agent on {host}" if is_agent else host.name, *address] += 1
        return connect(host, process, address, factory)

    def checked(cluster: CheckedCluster, endpoint: Any) -> None:
        dials[cluster._process.host.name, *endpoint.address] += 1
        check(cluster, endpoint)

    patch.setattr(Host, "connect", counted)
    patch.setattr(CheckedCluster, "_check", checked)
    return dials


@starts_from(hub_and_branch)
def test_a_branch_is_listed_but_shares_neither_the_wan_pool_nor_a_key(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    wiretap = Wiretap(federation, "dc2")
    (own,) = gossip_keys(t1)
    (first,) = gossip_keys(s1)
    s1.run("keyring -rotate")
    (second,) = gossip_keys(s1)
    assert wiretap.find({key: b64decode(key) for key in (own, first, second)}).keys() == {own}
    t1.run("keyring -rotate")
    assert gossip_keys(s1) == {second}
    assert gossip_keys(t1).isdisjoint({own, first, second})
    with pytest.raises(JoinError, match="no part in WAN gossip"):
        s1.wait(s1.agent.core.wan.join(["t1.dc2/192.0.2.2"]), unit="agent")
    assert (wan_pool(s1), wan_pool(t1)) == ({"s1.dc1"}, {"t1.dc2"})
    assert s1.get("/v1/catalog/datacenters") == ["dc1", "dc2"]
    assert t1.get("/v1/catalog/datacenters") == ["dc2", "dc1"]
    federation.until(lambda: "t1.dc2" in s1.run("members -wan -status alive"))


@starts_from(hub_and_branch)
def test_a_branch_cannot_turn_the_centre_against_its_own_machines(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    outside = federation.new_address(), 22
    claimed = [(s1.address, 22), ("169.254.169.254", 22), ("127.0.0.1", 22), outside]
    gateways = [
        catalog.CheckServiceNode(
            catalog.Node(node="`reboot`"),
            catalog.NodeService(
                id=host, address=host, port=port, meta={catalog.META_WAN_FEDERATION: "1"}
            ),
        )
        for host, port in claimed
    ]
    context = t1.agent.core.server.context
    version_ns = context.membership.current.datacenter("dc2").version_ns + 1
    state = FederationState("dc2", gateways, raw_time(version_ns))

    async def keep_lying(*_: object) -> FederationState:
        return state

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(FederationStateAntiEntropy, "_record", keep_lying)
        dials = record_dials(patch)
        t1.wait(
            context.membership.commit(Datacenter("dc2", 0, version_ns, encode(state))), unit="agent"
        )
        federation.until(lambda: dials["s1", *outside])
        status = s1.status()
    assert not status
    assert dials["agent on s1", s1.address, 8443]
    assert not [host for name, host, port in dials if (name, port) == ("agent on s1", 22)]
    assert "`reboot`" not in status.output
    assert {(host, port) for name, host, port in dials if (name, port) == ("s1", 22)} == {outside}


@pytest.mark.nightly
@starts_from(only_primary)
def test_three_founders_share_a_key_across_a_rotation_and_survive_faults(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    federation.set_relays("dc1")
    federation.spokes.add("dc2")
    federation.branches.add("dc2")
    line = federation.invite("dc2", "-branch -servers 3 -uses 4")
    for name in ("t1", "t2", "t3"):
        assert federation.machine("dc2", name, "server").set_up(f"-join {line}")
        s1.run("keyring -rotate")
    gateway = federation.machine("dc2", "gw2", "gateway")
    federation.join(gateway, line)
    federation.until(s1.status)
    for server in federation.servers("dc2"):
        server.power_off()
        federation.until(lambda: s1.put("/v1/kv/probe?dc=dc2"), 30)
        assert server.name in federation.until(lambda: s1.run("members -wan -status failed"), 45)
        assert all(s1.put("/v1/kv/probe?dc=dc2") for _ in range(5))
        server.power_on()
        federation.until(lambda: federation.has_all_voters("dc2") and s1.status())
        federation.until(lambda: not s1.try_run("members -wan -status failed"), 30)
    for moved in (gateway, s1):
        moved.move_gateway()
        federation.sleep(10)
        federation.until(lambda: s1.status() and federation["t1"].status())
    for machine in federation.machines.values():
        machine.power_off()
    for machine in federation.machines.values():
        machine.power_on()
    federation.until(lambda: s1.status() and federation["t1"].status())


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_branches_call_each_other_and_cost_each_other_nothing_while_idle(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]

    def idle_dials() -> int:
        """The gateway checks the link every 50 s. In this time, one check more or less is under 5%."""
        federation.sleep(120)
        with pytest.MonkeyPatch.context() as patch:
            dials = record_dials(patch)
            federation.sleep(1200)
        return dials["t1", s1.public_address, 8443] + dials["s1", t1.public_address, 8443]

    alone = idle_dials()
    wiretap = Wiretap(federation, "dc2")
    (u1,) = federation.add_branch("dc3", u1="server,gateway")
    assert 0 < idle_dials() <= alone * 1.05
    till = AddedService(t1, "till", ["stock.dc3"])
    stock = AddedService(u1, "stock")
    s1.run("intention create dc:dc2/till stock")
    federation.until(lambda: till.calls(stock))
    addresses = {machine.name: machine.public_address.encode() for machine in (s1, u1)}
    assert wiretap.find(addresses).keys() == {"s1"}
    assert "dc3" not in t1.run("federation status") + t1.run("federation status -matrix")
    s1.run("federation status -matrix")


@pytest.mark.nightly
@pytest.mark.parametrize("cooperates", [True, False])
@starts_from(two_datacenters)
def test_a_confined_datacenter_is_dropped_from_the_wan_pool(
    federation: Federation, cooperates: bool
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    federation.set_relays("dc1")
    federation.until(s1.status)
    if not cooperates:
        t1.agent.core.server.context.membership.learn = lambda *_: None
    s1.try_run("federation confine dc2")
    federation.branches.add("dc2")
    federation.until(lambda: wan_pool(s1) == {"s1.dc1"}, 5)
    federation.sleep(65)  # This includes a full exchange of the pools.
    assert wan_pool(s1) == {"s1.dc1"}
    wiretap = Wiretap(federation, "dc2")
    s1.run("keyring -rotate")
    if cooperates:
        assert wan_pool(t1) == {"t1.dc2"}
        federation.until(lambda: s1.status() and t1.status())
    t1.restart()
    federation.sleep(30)
    assert not wiretap.find({key: b64decode(key) for key in gossip_keys(s1)})
