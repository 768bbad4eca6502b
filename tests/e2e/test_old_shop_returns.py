"""A shop of the previous release is off for four years, while the hub renews its roots.

Nobody rotates anything, and at the shop the test only switches the power.

See docs/design/certificates.md.
"""

import json
import re
import time
from pathlib import Path

import pytest

from proconsul.compat.releases import BASELINE_VERSION
from tests.e2e.nat_sites import TILL, NatSite, nat_sites
from tests.e2e.setup_federation import GET, WITH_BUILD, Node
from tests.support.previous_build import extract_previous
from tests.support.shifted_clock import ShiftedClock

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(1200), pytest.mark.nightly]

YEAR_S = 8760 * 3600
LEAVES_AFTER_YEARS = 4.9
"""The hub's roots are not due yet, so the shop leaves with the oldest roots that it can have."""
STEP_YEARS = 0.25
ABSENT_STEPS = 16
CALL = "proconsul connect dial -service admin ssh.shop1 < /dev/null | grep hello"


def _open_shop(hub: Node, shop: NatSite) -> None:
    """A program that greets each caller stands in for SSH."""
    shop.join(hub, "-branch -outbound-only -service ssh")
    hub.run("proconsul intention create dc:dc1/admin ssh")
    shop.run(f"{TILL} hello > till.log 2>&1 &")
    output = shop.until("proconsul services add -dir own ssh -port 8080")
    (command,) = re.findall(r"connect envoy .*", output)
    shop.run(f"sidecar() {{ (unset CONSUL_HTTP_TOKEN; proconsul {command}) >> sidecar.log 2>&1; }}")
    _start_sidecar(shop)
    hub.until(CALL)


def _start_sidecar(shop: NatSite) -> None:
    shop.run("until sidecar; do sleep 2; done & sidecar=$!; disown")


def _roots(hub: Node) -> set[str]:
    mesh = json.loads(hub.run(f"{GET}/connect/ca/roots"))["ActiveRootID"]
    return {mesh, hub.run("sha256sum < own/data/tls/ca.pem")}


def test_an_old_shop_is_reached_after_four_years_and_the_renewal_of_both_roots(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    oldest = extract_previous(tmp_path)
    clock = ShiftedClock(tmp_path)
    for name, value in clock.environment.items():
        monkeypatch.setenv(name, value)
    with nat_sites(tmp_path, "shop1") as (hub, (shop,)):
        shop.run(f"BUILD={oldest}; {WITH_BUILD}")
        _open_shop(hub, shop)
        first_roots = _roots(hub)
        clock.advance(LEAVES_AFTER_YEARS * YEAR_S)
        hub.until(CALL)
        shop.stop("agent", "connect", "sidecar")
        assert _roots(hub) == first_roots

        for _ in range(ABSENT_STEPS):
            clock.advance(STEP_YEARS * YEAR_S)
            time.sleep(3)  # Each phase of the rotation needs a step, and the leader's time to act.
        hub.until(
            "proconsul tls ca status -format json | tr -d ' \\n'",
            '"Phase":"stable".*"IsRenewal":true',
        )
        assert _roots(hub).isdisjoint(first_roots)
        hub.stop()  # No process may still hold an old certificate.
        hub.start()
        hub.wait_until_ready()

        switched_on_at = time.monotonic()
        shop.start()
        _start_sidecar(shop)
        hub.until(CALL)
        print(f"[measured] reached {time.monotonic() - switched_on_at:.0f} s after power-on")
        assert f"proconsul={BASELINE_VERSION}" in shop.run("proconsul members -detailed")
