"""Every view names the fault that was injected, and none stays red after its end."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import NamedTuple

import pytest

from tests.sim.federation.layouts import only_primary, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.shared_keys import findings_at

pytestmark = pytest.mark.slow

SETTLE_S = 60
"""After this time, the views must have noticed a fault or its end."""


def hub_with_two_shops(federation: Federation) -> None:
    """Both are branches. The hub can dial dc3, but dc2 is behind NAT."""
    only_primary(federation)
    federation.add_outbound_only("dc2", "-branch", t1="server,gateway")
    federation.add_branch("dc3", u1="server,gateway")
    federation.until(federation["s1"].status)
    federation.sleep(15)


def root_causes(hub: Machine, site: str) -> dict[str, tuple[int, set[str]]]:
    """Returns the exit status and the root causes of each view at the hub."""

    def printed(command: str, pattern: str) -> tuple[int, set[str]]:
        result = hub.try_run(command)
        return result.status, set(re.findall(pattern, result.output))

    own = hub.as_root("status -format json")
    problems = [row["Problem"] for row in json.loads(own.output) if row["Remedy"]]
    scrape = hub.http("GET", "/v1/internal/federation/metrics").body.decode()
    alerts = set(re.findall(r'cause="([\w-]+)",severity="(?:critical|unknown)"', scrape))
    return {
        "federation status": printed("federation status", r"fails \(([\w-]+)\)"),
        "its site": printed(f"federation status {site}", r"(?:critical|unknown) \(([\w-]+)\)"),
        "its matrix": printed("federation status -matrix", r"\n  ([\w-]+): .*\n  severity"),
        "status": (own.status, {problem["Cause"] for problem in problems}),
        "Prometheus": (int(bool(alerts)), alerts),
    }


class Fault(NamedTuple):
    begin: Callable[[Machine], object]
    end: Callable[[Machine], object]
    behind_nat: str
    dialled: str


FAULTS = {
    "stopped agent": Fault(
        lambda shop: shop.stop("agent"),
        lambda shop: shop.start("agent"),
        "remote-servers-unreachable",
        "remote-servers-unreachable",
    ),
    "no power": Fault(Machine.power_off, Machine.power_on, "site-silent", "site-silent"),
    "stopped gateway": Fault(
        lambda shop: shop.stop("gateway"),
        lambda shop: shop.start("gateway"),
        "no-tunnel",
        "remote-gateway-unreachable",
    ),
    "cut link": Fault(
        lambda shop: shop.federation.cut_link("dc1", shop.datacenter),
        lambda shop: shop.federation.heal(),
        "site-silent",
        "site-silent",
    ),
}


@pytest.mark.parametrize("node", ["t1", pytest.param("u1", marks=pytest.mark.extended)])
@pytest.mark.parametrize(
    "name",
    ["stopped agent", *(pytest.param(name, marks=pytest.mark.extended) for name in [*FAULTS][1:])],
)
@starts_from(hub_with_two_shops)
def test_all_views_name_the_same_cause(federation: Federation, name: str, node: str) -> None:
    hub = federation["s1"]
    shop = federation[node]
    fault = FAULTS[name]
    cause = fault.behind_nat if node == "t1" else fault.dialled
    root_causes(hub, shop.datacenter)
    fault.begin(shop)
    federation.sleep(SETTLE_S)
    views = root_causes(hub, shop.datacenter)
    assert views == dict.fromkeys(views, (1, {cause}))
    fault.end(shop)
    federation.sleep(SETTLE_S)
    assert root_causes(hub, shop.datacenter) == dict.fromkeys(views, (0, set()))


@starts_from(hub_with_two_shops)
def test_a_refused_replacement_is_the_cause_of_its_silent_shop(federation: Federation) -> None:
    hub = federation["s1"]
    federation["t1"].power_off()
    federation.sleep(SETTLE_S)
    assert "no power" in hub.status().output
    line = federation.invite("dc2", "-replace t1")
    box = federation["t1"]
    box.lose_disk()
    assert not box.set_up(f"-join {line}")
    federation.sleep(SETTLE_S)
    for command in ("federation status", "federation status dc2", "federation status -matrix"):
        output = hub.try_run(command).output
        assert "add -start-empty" in output
        assert "power" not in output
        assert len(re.findall("what to do", output)) == 1
    assert "power" not in hub.as_root("status").output
    assert "add -start-empty" in hub.run("federation invitations")
    assert box.set_up(f"-join {line} -start-empty")
    assert "refused" not in federation.until(hub.status).output + hub.run("federation invitations")


@starts_from(hub_with_two_shops)
def test_a_box_in_the_post_lacks_no_keys(federation: Federation) -> None:
    hub = federation["s1"]
    federation.invite("dc4", "-branch")
    entry = {"Kind": "shared-keys", "Name": "prices", "Prefix": "prices/"}
    hub.put("/v1/config", entry | {"Datacenters": ["*", "dc4"]})
    federation.sleep(SETTLE_S)
    assert not findings_at(hub)
    hub.put("/v1/config", entry | {"Datacenters": ["*", "dc44"]})
    federation.sleep(SETTLE_S)
    assert "dc44 (no such datacenter" in hub.status().output


@starts_from(hub_with_two_shops)
def test_a_healthy_status_is_short_and_has_no_internals(federation: Federation) -> None:
    hub = federation["s1"]
    assert len(hub.run("federation status").splitlines()) <= 7
    assert "generation" not in hub.run("federation status") + hub.as_root("status").output
    assert "generation" in hub.run("federation status -all")
