"""A branch pays little for the branches that it does not call (docs/design/tunnels.md)."""

from collections import Counter
from typing import Any
from unittest import mock

import pytest

from proconsul.domain.federation.unrelated_branches import known_datacenters
from proconsul.domain.mesh.ca.anchors import FEDERATION_ANCHORS
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment.agent_ca.rotation import GRACE_S
from proconsul.federation.membership.protocol import ExchangeSession
from proconsul.mesh.envoy.resources import CLUSTER, ENDPOINT, FILTER, LISTENER, SECRET
from proconsul.mesh.xds.retirement import next_listener
from proconsul.rpc import methods
from proconsul.rpc.client.connection import RpcClientStream
from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.record_costs import running_agent
from tests.support.simulation.services import AddedService
from tests.support.trust_values import revocation

pytestmark = pytest.mark.ci


def two_branches(federation: Federation) -> None:
    hub_and_branch(federation)
    federation.add_outbound_only("dc3", "-branch", u1="server,gateway")
    federation.sleep(15)


def _known(server: Machine) -> set[str]:
    """Returns the datacenters of which a branch has rows, gateways or roots."""
    context = server.agent.core.server.context
    states = (row.datacenter for row in context.store.federation.all().value)
    anchors = context.store.metadata.get(FEDERATION_ANCHORS).value
    return {*known_datacenters(context.membership.current), *states, *anchors.branches}


def _configuration(machine: Machine, *units: str) -> dict[tuple[str, ...], bytes]:
    """Returns the resources of these proxies as Envoy gets them."""
    return {
        (unit, kind, name): next_listener(row.body, None, 0).body if kind == LISTENER else row.body
        for unit in units
        for kind in (CLUSTER, ENDPOINT, FILTER, LISTENER, SECRET)
        for name, row in machine.running[unit].program.resources.of_type(kind).items()
    }


@starts_from(two_branches)
def test_a_join_changes_no_envoy_of_a_branch_that_can_still_call_the_new_one(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    u1 = federation["u1"]
    orders = AddedService(s1, "orders")
    till = AddedService(u1, "till", ["orders"])
    s1.run("intention create branches:till orders")
    federation.until(lambda: till.calls(orders, "orders"))
    federation.sleep(5)
    of_hub = _configuration(s1, "gateway")
    of_branch = _configuration(u1, "gateway", "till")
    (v1,) = federation.add_outbound_only("dc4", "-branch", v1="server,gateway")
    federation.sleep(15)
    assert _configuration(s1, "gateway") != of_hub
    assert _configuration(u1, "gateway", "till") == of_branch

    stock = AddedService(v1, "stock")
    scanner = AddedService(u1, "scanner", ["stock.dc4"])
    s1.run("intention create dc:dc3/scanner stock")
    federation.until(lambda: scanner.calls(stock))
    assert u1.dig("stock.service.dc4.consul") == [v1.address]


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> Counter[tuple[str, str]]:
    """Counts the calls to other servers, by the calling machine and the method."""
    counts = Counter[tuple[str, str]]()
    call = RpcClientStream.call

    def counting(stream: RpcClientStream, method: str, *more: Any, **options: Any) -> Any:
        counts[running_agent(), method] += 1
        return call(stream, method, *more, **options)

    monkeypatch.setattr(RpcClientStream, "call", counting)
    return counts


@starts_from(two_branches)
def test_a_join_does_not_reach_an_unrelated_branch_but_a_removal_does(
    calls: Counter[tuple[str, str]], federation: Federation
) -> None:
    membership = federation["u1"].agent.core.server.context.membership
    received = membership.received_changes
    calls.clear()
    federation.add_outbound_only("dc4", "-branch -service till", v1="server,gateway")
    federation.sleep(35)
    assert _known(federation["u1"]) == {"dc1", "dc3"}
    assert _known(federation["v1"]) == {"dc1", "dc4"}
    assert membership.received_changes == received
    assert calls["u1", "ConnectCA.Anchors"] == 0
    assert calls["u1", "FederationState.List"] == calls["u1", "Federation.Roles"] == 0

    federation.invite("dc5", "-branch")
    hub = federation["s1"].agent.core.server.context.membership
    federation["s1"].wait(hub.commit(hub.roles.with_removal("dc4", removed=True)), unit="agent")
    federation.sleep(0.5)
    assert "dc4" in membership.roles.removed


@starts_from(two_branches)
def test_a_rotation_that_waits_for_one_branch_stops_asking_the_others(
    calls: Counter[tuple[str, str]], federation: Federation
) -> None:
    federation.add("dc2", "c2", "client").pause()
    started = federation.now
    federation["s1"].run("tls ca rotate")
    seconds = federation.now - started
    assert seconds > GRACE_S
    assert GRACE_S / 2 < calls["s1", "AgentCA.Progress"] < 2 * seconds


@starts_from(two_branches)
def test_an_intention_introduces_two_branches_which_then_get_each_others_revocations(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    u1 = federation["u1"]
    s1.run("intention create branches:till stock")
    federation.sleep(5)
    assert _known(u1) == {"dc1", "dc3"}
    AddedService(t1, "stock")
    federation.until(lambda: u1.dig("stock.service.dc2.consul") == [t1.address], 10)

    s1.run("intention delete branches:till stock")
    federation.sleep(5)
    s1.restart()
    federation.sleep(20)
    hub = s1.agent.core.server.context.membership
    (server,) = hub.current.members("dc2", "t1")
    s1.wait(hub.commit(revocation(server), about="dc2"), unit="agent")
    federation.sleep(0.5)
    assert not u1.agent.core.server.context.membership.current.is_active(server)


@starts_from(two_branches)
def test_branches_stay_unrelated_and_in_sync_through_a_rotation_a_promotion_and_restarts(
    federation: Federation,
) -> None:
    federation.add_site("dc4", "-full", v1="server,gateway")
    federation.set_relays("dc1", "dc4")
    federation["s1"].run("tls ca rotate")
    federation.until(lambda: federation.promote("dc4"))
    for name in ("s1", "v1", "u1"):
        federation[name].restart()
    federation.sleep(40)
    with mock.patch.object(ExchangeSession, "reconcile") as reconcile:
        federation.sleep(35)
    assert not reconcile.called
    assert _known(federation["u1"]) == {"dc1", "dc3", "dc4"}


@pytest.mark.nightly
@starts_from(two_branches)
def test_unrelated_branches_that_a_snapshot_lacks_return_after_the_loss_of_the_hub(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    snapshot = federation.snapshot("dc1")
    for name, node in (("dc4", "v1"), ("dc5", "w1")):
        federation.add_outbound_only(name, "-branch", **{node: "server,gateway"})
    s1.lose_disk()
    federation.recover("dc1", snapshot)
    hub = s1.agent.core.server.context.membership
    federation.until(lambda: hub.roles.branches & hub.roles.outbound_only == {"dc3", "dc4", "dc5"})
    federation.until(s1.status)


@starts_from(hub_and_branch)
def test_a_hub_that_keeps_responding_late_gets_few_further_connections(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    context = t1.agent.core.server.context
    request = DCSpecificRequest(datacenter="dc1")
    federation.sleep(15)
    pool = t1.agent.core.server.network.connections
    with mock.patch.object(pool._dialer, "dial", wraps=pool._dialer.dial) as dial:
        for _ in range(40):
            s1.pause()
            call = t1.running["agent"].create_task(context.call(methods.CONNECT_CA_ROOTS, request))
            federation.sleep(2)
            s1.resume()
            federation.sleep(1)
            assert call.result()
    assert 0 < dial.call_count < 30
