"""Real agents and Envoys run for eleven years, and no operator touches them (docs/design/certificates.md)."""

import json
import re
import time
from datetime import datetime
from pathlib import Path

import pytest

from tests.e2e.nat_sites import TILL, NatSite, nat_sites
from tests.e2e.setup_federation import GET, Node
from tests.support.shifted_clock import ShiftedClock

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(2400), pytest.mark.nightly]

HOUR_S = 3600
YEAR_S = 8760 * HOUR_S
STEP_S = 0.51 * YEAR_S
"""Each step makes the intermediates due."""
STEPS = 22
ROTATIONS = 10, 20
"""The steps after which the roots are due."""
ABSENCE = range(9, 17)
"""The steps during which `shop2` is off: four years, from just before the first rotation."""
KINDS = {"dc2": "-full", "shop1": "-branch", "shop2": "-branch"}
PORTS = {"dc1": 5000, "dc2": 5001, "shop1": 5002, "shop2": 5003}
"""The local port of each datacenter's service at its callers."""


def _call(target: Node) -> str:
    name = target.datacenter
    return f"timeout 10 head -1 < /dev/tcp/127.0.0.1/{PORTS[name]} | grep -q {name}"


def _service(node: Node) -> str:
    return "office" if node.datacenter == "dc1" else "till"


def _add_service(node: Node, called: list[Node]) -> None:
    """Starts the application, and makes its sidecar a unit of the machine."""
    node.run(f"{TILL} {node.datacenter} > till.log 2>&1 &")
    upstreams = "".join(
        f" -upstream {_service(each)}.{each.datacenter}:{PORTS[each.datacenter]}" for each in called
    )
    output = node.until(f"proconsul services add -dir own {_service(node)} -port 8080{upstreams}")
    (command,) = re.findall(r"connect envoy .*", output)
    node.run(f"sidecar() {{ (unset CONSUL_HTTP_TOKEN; proconsul {command}) >> sidecar.log 2>&1; }}")
    _start_sidecar(node)


def _start_sidecar(node: Node) -> None:
    node.run("until sidecar; do sleep 2; done & sidecar=$!; disown")


def _authorities(node: Node) -> dict[str, float]:
    """Returns the ends of the roots and the intermediate in use, by their names in the status."""
    output = node.until("proconsul federation status -format json | tr -d ' \\n'")
    rows = re.findall(
        r'"Use":"(meshrootCA|meshsigningCA|agentCA)".*?"ValidUntil":"([^"]+)"', output
    )
    assert len(dict(rows)) == 3, output
    return {use: datetime.fromisoformat(end).timestamp() for use, end in rows}


def _roots(node: Node) -> set[str]:
    mesh = json.loads(node.run(f"{GET}/connect/ca/roots"))["ActiveRootID"]
    return {mesh, node.run("sha256sum < own/data/tls/ca.pem")}


def _wait_for_calls(hub: Node, sites: list[NatSite]) -> None:
    for site in sites:
        site.until(_call(hub))
        hub.until(_call(site))


def _skip_to_just_before_the_rotation(clock: ShiftedClock) -> None:
    """Returns half a minute before the leaders' hourly check finds that their three hours are over.

    A skip times out the health checks that are in flight, so none may happen during the calls.
    """
    clock.advance(2.5 * HOUR_S)
    time.sleep(10)  # The leaders check, and begin to wait for an hour.
    clock.advance(HOUR_S - 55)
    time.sleep(15)


def _rotate_under_calls(clock: ShiftedClock, hub: Node, sites: list[NatSite]) -> None:
    """New leaders wait for three hours, so the leaves of the new date are in use before the roots change."""
    nodes = hub, *sites
    for node in nodes:
        node.stop("agent", signal="TERM")
    clock.advance(STEP_S)
    for node in nodes:
        node.start("agent")
    _wait_for_calls(hub, sites)
    before = [_roots(node) for node in nodes]
    _skip_to_just_before_the_rotation(clock)
    _wait_for_calls(hub, sites)
    for site in sites:
        for caller, target in ((hub, site), (site, hub)):
            loop = (
                f"while [ ! -e stop ]; do {_call(target)} && echo ok || echo lost; sleep 0.2; done"
            )
            caller.run(f"rm -f stop; ({loop}) >> calls 2>&1 & disown")
    assert _roots(hub) == before[0], "the calls begin before the rotation"
    hub.until(
        "proconsul tls ca status -format json | tr -d ' \\n'", '"Phase":"stable".*"IsRenewal":true'
    )
    time.sleep(60)  # Agents renew their leaves within 30 s.
    for node, roots in zip(nodes, before, strict=True):
        outcomes = node.run("touch stop; sleep 1; cat calls; rm calls").split()
        print(
            f"[measured] {node.datacenter}: {outcomes.count('ok')} of {len(outcomes)} calls arrived"
        )
        assert set(outcomes) == {"ok"}
        # The own root of `shop2` was renewed after its return, and is not due yet.
        assert len(roots & _roots(node)) == (node.datacenter == "shop2")


def test_eleven_years_need_no_operator(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = ShiftedClock(tmp_path)
    for name, value in clock.environment.items():
        monkeypatch.setenv(name, value)
    with nat_sites(tmp_path, *KINDS) as (hub, sites):
        for site in sites:
            offline = "-often-offline" if site.datacenter == "shop2" else ""
            site.join(hub, f"{KINDS[site.datacenter]} -outbound-only {offline} -service till")
            hub.run(f"proconsul intention create dc:{site.datacenter}/till office")
            _add_service(site, [hub])
        hub.run("proconsul intention create dc:dc1/office till")
        _add_service(hub, [*sites])
        _wait_for_calls(hub, sites)
        for step in range(1, STEPS + 1):
            began = time.monotonic()
            if step == ABSENCE.start:
                sites[-1].stop("agent", "connect", "sidecar")
            present = sites[:-1] if step in ABSENCE else sites
            if step in ROTATIONS:
                _rotate_under_calls(clock, hub, present)
            else:
                clock.advance(STEP_S)
            if step == ABSENCE.stop:
                sites[-1].start()
                _start_sidecar(sites[-1])
            _wait_for_calls(hub, present)
            for node in (hub, *(sites[:-1] if step <= ABSENCE.stop + 1 else sites)):
                for use, ends_s in _authorities(node).items():
                    is_intermediate = (node.datacenter, use) == ("dc2", "meshsigningCA")
                    assert ends_s - clock.now_s > (1 if is_intermediate else 10) * YEAR_S / 4, use
            print(f"[measured] year {step * STEP_S / YEAR_S:.1f}: {time.monotonic() - began:.0f} s")
