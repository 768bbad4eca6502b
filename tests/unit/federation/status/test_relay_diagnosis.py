"""Which hop is blamed on the routes from the spoke `a` to the spoke `b`, through the relays `r1` and `r2`."""

import pytest

from proconsul.domain.catalog import types as catalog
from proconsul.domain.federation.topology import Topology
from proconsul.federation.status.faults import GatewayGroup
from proconsul.federation.status.health.agreement import differences
from proconsul.federation.status.relays import ObservedRoute, RelayDiagnosis
from proconsul.federation.status.reports import Beliefs

TOPOLOGY = Topology(1, ("r1", "r2"), ("a", "b"))
DIRECT, VIA_R1, VIA_R2 = (
    f"HTTP/1.1 400 Bad Request\r\nserver: {text}\r\n\r\n"
    for text in ("gateway ready", "relay r1", "relay r2")
)
OLD = "gateway ready\n"
SILENT = ""


def diagnosis(**banners: str) -> RelayDiagnosis:
    service = catalog.NodeService(port=8443, meta={catalog.META_WAN_FEDERATION: "1"})
    rows = [catalog.CheckServiceNode(catalog.Node(node="g1"), service, [])]
    routes = {
        name: ObservedRoute(GatewayGroup(name, rows), TOPOLOGY.next_hops("a", name)).with_banners(
            [banners.get(name, DIRECT)], TOPOLOGY
        )
        for name in ("a", "b", "r1", "r2")
    }
    return RelayDiagnosis("a", routes)


def test_the_first_relay_of_a_spoke_is_no_detour() -> None:
    assert diagnosis(b=VIA_R1).detour("b") is None


@pytest.mark.parametrize(
    ("r1", "fault"),
    [
        (DIRECT, "link/b and r1"),
        (VIA_R2, "link/a and r1"),
        (SILENT, "gateway/r1"),
        (OLD, "gateway/r1"),
    ],
)
def test_the_second_relay_is_a_detour_around_the_hop_that_fails(r1: str, fault: str) -> None:
    assert str(diagnosis(b=VIA_R2, r1=r1).detour("b").fault) == fault


@pytest.mark.parametrize(
    ("banners", "cause", "fault", "openings"),
    [
        ({}, "remote-gateway-unreachable", "gateway/b", ["the gateways of r1 to b"]),
        ({"r1": SILENT}, "remote-gateway-unreachable", "gateway/b", ["the gateways of r2 to b"]),
        (
            {"r1": SILENT, "r2": SILENT},
            "relay-unreachable",
            "gateway/r1",
            ["the gateways of a to r1"],
        ),
        ({"r1": OLD, "r2": SILENT}, "gateway-ignores-relays", "gateway/r1", []),
        ({"a": OLD}, "gateway-ignores-relays", "gateway/a", []),
    ],
)
def test_a_silent_spoke_is_never_blamed_on_its_missing_link(
    banners: dict[str, str], cause: str, fault: str, openings: list[str]
) -> None:
    failure = diagnosis(b=SILENT, **banners).outage("b")
    assert (failure.cause.id, str(failure.fault or "")) == (cause, fault)
    steps = (step for step in failure.remedy if step.action == "allow-tcp")
    assert [f"{step.argv[0]} to {step.datacenter}" for step in steps] == openings


def test_servers_with_different_relays_are_a_finding() -> None:
    (found,) = differences(Beliefs("a", "s1", "r1", relays=("r1",)), Beliefs("b", "s1", "r1"))
    assert found.cause.id == "relays-differ"
