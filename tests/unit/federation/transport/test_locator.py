"""The gateway locator: its three states, what counts, and the order of candidates."""

import logging
import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.domain.federation.states import addresses, usable
from proconsul.domain.federation.topology import Topology
from proconsul.federation.transport.locator import (
    ADDRESSES_MAX,
    FAILURE_MEMORY_S,
    REPLICATION_FAILURES_BEFORE_BYPASS,
    Gateway,
    GatewayLocator,
    GatewaySource,
)
from tests.support.federation_support import gateway_node, state

LOCAL = ("10.2.0.1", 8443)
WAN = ("198.51.100.1", 443)
FALLBACK = ("203.0.113.1", 8443)


def locator(datacenter: str = "dc2") -> GatewayLocator:
    return GatewayLocator(datacenter, "dc1", random.Random(7))


def primary_state() -> list:  # type: ignore[type-arg]
    return [state("dc1", gateway_node(("10.1.0.1", 8443), WAN))]


def sources(found: list[Gateway]) -> list[GatewaySource]:
    return [gateway.source for gateway in found]


def test_only_healthy_gateways_that_carry_servers_count() -> None:
    nodes = [
        gateway_node(("10.0.0.1", 1), meta={}),
        gateway_node(("10.0.0.2", 1), meta={"consul-wan-federation": "0"}),
        gateway_node(("10.0.0.3", 1), status="critical"),
        gateway_node(("10.0.0.4", 1), status="warning"),
        gateway_node(("10.0.0.5", 1)),
        gateway_node(("10.0.0.5", 1), node="twin"),
    ]
    assert addresses(usable(nodes), wan=False) == (("10.0.0.4", 1), ("10.0.0.5", 1))


def test_wan_addresses_fall_back_to_the_nodes_own() -> None:
    nodes = [gateway_node(("10.0.0.1", 1), WAN), gateway_node(("10.0.0.2", 2))]
    assert addresses(nodes, wan=True) == (("10.0.0.2", 2), WAN)
    assert addresses(usable(nodes), wan=False) == (("10.0.0.1", 1), ("10.0.0.2", 2))


def test_first_state_configured_addresses_alone() -> None:
    gateway_locator = locator()
    assert gateway_locator.candidates("dc1", 0) == []
    assert "no mesh gateway is known" in gateway_locator.describe()
    gateway_locator.set_fallback([FALLBACK, FALLBACK])
    assert gateway_locator.candidates("dc1", 0) == [Gateway(FALLBACK, GatewaySource.CONFIGURED)]
    assert gateway_locator.candidates("dc3", 0) == [], (
        "other datacenters are reached by local gateways only"
    )
    assert not gateway_locator.in_normal_state


def test_second_state_replicated_addresses_and_configured_ones() -> None:
    gateway_locator = locator()
    gateway_locator.set_fallback([FALLBACK, WAN])
    gateway_locator.update(primary_state())
    assert {(g.address, g.source) for g in gateway_locator.known("dc1")} == {
        (WAN, GatewaySource.REPLICATED),
        (FALLBACK, GatewaySource.CONFIGURED),
    }
    assert not gateway_locator.in_normal_state


def test_third_state_local_gateways_first() -> None:
    gateway_locator = locator()
    gateway_locator.set_fallback([FALLBACK])
    gateway_locator.update(primary_state(), [gateway_node(LOCAL)])
    assert gateway_locator.candidates("dc1", 0)[0] == Gateway(LOCAL, GatewaySource.CATALOG)
    assert gateway_locator.candidates("dc3", 0) == [Gateway(LOCAL, GatewaySource.CATALOG)]
    assert gateway_locator.in_normal_state
    assert "local mesh gateways" in gateway_locator.describe()


def test_a_restarted_server_starts_with_stored_states() -> None:
    gateway_locator = locator()
    gateway_locator.update([*primary_state(), state("dc2", gateway_node(LOCAL))])
    assert gateway_locator.in_normal_state
    assert gateway_locator.candidates("dc1", 0)[0].source is GatewaySource.CATALOG


def test_the_catalog_is_preferred_to_our_own_federation_state() -> None:
    gateway_locator = locator()
    gateway_locator.update([state("dc2", gateway_node(("10.2.0.9", 1)))], [gateway_node(LOCAL)])
    assert [g.address for g in gateway_locator.candidates("dc3", 0)] == [LOCAL]


def test_a_leader_bypasses_local_gateways_after_three_failures() -> None:
    gateway_locator = locator()
    gateway_locator.set_fallback([FALLBACK])
    gateway_locator.update(primary_state(), [gateway_node(LOCAL)])
    gateway_locator.set_leader(True)
    for _ in range(REPLICATION_FAILURES_BEFORE_BYPASS - 1):
        gateway_locator.replication_failed()
    assert gateway_locator.in_normal_state
    gateway_locator.replication_failed()
    assert not gateway_locator.in_normal_state
    assert sources(gateway_locator.candidates("dc1", 0))[-1] is GatewaySource.CATALOG, (
        "not forgotten, but last"
    )
    assert set(sources(gateway_locator.candidates("dc1", 0))) == set(GatewaySource)
    assert gateway_locator.candidates("dc3", 0) == [Gateway(LOCAL)]
    assert "failed 3 times" in gateway_locator.describe()
    gateway_locator.replication_succeeded()
    assert gateway_locator.in_normal_state


def test_followers_stay_with_local_gateways() -> None:
    gateway_locator = locator()
    gateway_locator.update(primary_state(), [gateway_node(LOCAL)])
    for _ in range(10):
        gateway_locator.replication_failed()
    assert gateway_locator.in_normal_state
    gateway_locator.set_leader(True)
    assert gateway_locator.in_normal_state, "failures before the election do not count"


def test_in_the_primary_everything_goes_by_local_gateways() -> None:
    gateway_locator = locator("dc1")
    gateway_locator.set_fallback([FALLBACK])
    gateway_locator.update(
        [*primary_state(), state("dc2", gateway_node(LOCAL))], [gateway_node(LOCAL)]
    )
    assert gateway_locator.candidates("dc2", 0) == [Gateway(LOCAL)]
    assert gateway_locator.candidates("dc1", 0) == [Gateway(LOCAL)]
    assert gateway_locator.in_normal_state


def test_failed_gateways_are_tried_last_until_they_work_or_time_passes() -> None:
    gateway_locator = locator()
    nodes = [gateway_node((f"10.2.0.{i}", 1), node=f"g{i}") for i in range(4)]
    gateway_locator.update([], nodes)
    one, two, *_ = (Gateway((f"10.2.0.{i}", 1)) for i in range(4))
    gateway_locator.failed(one, "dc3", 100.0, "refused")
    gateway_locator.failed(two, "dc3", 101.0, "refused")
    assert gateway_locator.candidates("dc3", 102.0)[-2:] == [one, two], "longest ago first"
    assert gateway_locator.is_failed(one, "dc3", 102.0)
    assert not gateway_locator.is_failed(one, "dc4", 102.0), "towards that datacenter only"
    gateway_locator.worked(one, "dc3")
    assert gateway_locator.candidates("dc3", 102.0)[-1] == two
    assert not gateway_locator.is_failed(two, "dc3", 101.0 + FAILURE_MEMORY_S)


def test_equals_are_drawn_at_random() -> None:
    gateway_locator = locator()
    gateway_locator.update([], [gateway_node((f"10.2.0.{i}", 1), node=f"g{i}") for i in range(3)])
    assert len({gateway_locator.candidates("dc3", 0)[0] for _ in range(100)}) == 3


def test_every_change_is_reported_and_nothing_else() -> None:
    gateway_locator = locator()
    reported: list[int] = []
    gateway_locator.on_change(lambda: reported.append(1))
    gateway_locator.set_fallback([FALLBACK])
    gateway_locator.set_fallback([FALLBACK])
    assert len(reported) == 1, "a secondary without local gateways waits for exactly this"
    gateway_locator.update(primary_state(), [gateway_node(LOCAL)])
    gateway_locator.update(primary_state(), [gateway_node(LOCAL)])
    assert len(reported) == 2


def test_decisions_are_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    gateway_locator = locator()
    with caplog.at_level(logging.INFO, "proconsul.gateway_locator"):
        for _ in range(3):
            gateway_locator.update(primary_state(), [gateway_node(LOCAL)])
            gateway_locator.replication_succeeded()
    reasons = [r for r in caplog.messages if "through our local mesh gateways" in r]
    assert len(reasons) == 1


def test_gateways_render_as_addresses() -> None:
    assert str(Gateway(("2001:db8::1", 443))) == "[2001:db8::1]:443"
    assert str(Gateway(("gw.example", 443))) == "gw.example:443"


_ADDRESS = st.tuples(st.sampled_from(["10.0.0.1", "10.0.0.2", "10.0.0.3"]), st.just(8443))
_STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("fallback"), st.lists(_ADDRESS, max_size=2)),
        st.tuples(st.just("local"), st.lists(_ADDRESS, max_size=2)),
        st.tuples(st.just("primary"), st.lists(_ADDRESS, max_size=2)),
        st.tuples(st.just("leader"), st.booleans()),
        st.tuples(st.just("replicated"), st.booleans()),
        st.tuples(st.just("dial"), st.booleans()),
    ),
    max_size=30,
)


@settings(max_examples=60, deadline=None)
@given(_STEPS, st.sampled_from(["dc1", "dc3"]))
def test_candidates_are_always_exactly_the_known_gateways(steps: list, target: str) -> None:  # type: ignore[type-arg]
    """No gateway is lost or doubled, and failed ones are behind the others."""
    gateway_locator = locator()
    local: list = []  # type: ignore[type-arg]
    primary: list = []  # type: ignore[type-arg]
    for now, (kind, value) in enumerate(steps, 1):
        match kind:
            case "fallback":
                gateway_locator.set_fallback(value)
            case "local":
                local = [gateway_node(a) for a in value]
            case "primary":
                primary = [state("dc1", *(gateway_node(("10.9.9.9", 1), a) for a in value))]
            case "leader":
                gateway_locator.set_leader(value)
            case "replicated":
                (
                    gateway_locator.replication_succeeded
                    if value
                    else gateway_locator.replication_failed
                )()
            case _:
                for gateway in gateway_locator.candidates(target, now)[:1]:
                    (gateway_locator.worked if value else gateway_locator.failed)(
                        gateway, target, *(() if value else (float(now), "refused"))
                    )
        gateway_locator.update(primary, local)
        found = gateway_locator.candidates(target, now)
        assert sorted(found, key=str) == sorted(gateway_locator.known(target), key=str)
        assert len({(g.address, g.source) for g in found}) == len(found)
        failed = [gateway_locator.is_failed(g, target, now) for g in found]
        assert failed == sorted(failed)
        if target != "dc1":
            assert all(g.source is GatewaySource.CATALOG for g in found)


def test_only_so_many_gateways_of_a_datacenter_are_used() -> None:
    gateways = [gateway_node(("10.0.0.1", port), node=f"g{port}") for port in range(1, 1001)]
    locator = GatewayLocator("dc2", "dc1", random.Random(1))
    locator.update([state("dc1", *gateways)])
    assert len(locator.known("dc1")) == ADDRESSES_MAX


@pytest.mark.parametrize(("relay", "expected"), [("dc3", {WAN, FALLBACK}), ("dc1", {WAN})])
def test_a_configured_gateway_of_a_third_datacenter_counts_only_while_that_is_a_relay(
    relay: str, expected: set[tuple[str, int]]
) -> None:
    gateway_locator = locator()
    gateway_locator.set_fallback([FALLBACK])
    gateway_locator.topology = Topology(1, (relay,))
    gateway_locator.update(
        [*primary_state(), state("dc3", gateway_node(("10.3.0.1", 1), FALLBACK))]
    )
    assert {gateway.address for gateway in gateway_locator.known("dc1")} == expected
