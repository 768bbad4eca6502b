"""Shops of the previous release stay in reach of a hub of this build, which then upgrades them.

The world is that of tutorials/shops.md. The boxes have the real packages of that release.
The test types only at the hub.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from proconsul.compat.releases import BASELINE_VERSION
from tests.e2e.bare_machines import (
    NEW,
    SLOW_S,
    install_oldest,
    packages,
    repack_with_broken_runtime,
    steps_of,
)
from tests.e2e.test_shops_tutorial import Retailer
from tests.e2e.typed_machines import Machine, until_seen

__all__ = ["packages"]

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(2400)]

SHOPS = ("shop1", "shop2")
OLDEST = BASELINE_VERSION
UPGRADE = steps_of("how-to/upgrading.md")["upgrade_shops"]
UNITS = "proconsul proconsul-gateway proconsul-sidecar@ssh"
DROP_IN = "/run/systemd/system/proconsul.service.d/fault.conf"
NEW_AGENT_FAILS = f'[Service]\nExecStartPre=sh -c "! proconsul version | grep {NEW}"'


@pytest.fixture
def retailer(tmp_path: Path, packages: Path) -> Iterator[Retailer]:
    oldest = install_oldest(tmp_path / "oldest", packages)
    with Retailer(tmp_path, packages, oldest) as found:
        found.start()
        yield found


def test_old_shops_are_reached_after_rotations_and_upgraded_from_the_hub(
    retailer: Retailer, tmp_path: Path, packages: Path
) -> None:
    hub = retailer.hub
    for step in ("hub", "policy", "enrol", "ssh_config"):
        retailer.types(step)
    for shop in SHOPS:
        retailer.send_box(shop)
    for shop in SHOPS:
        retailer.wait_for_first_boot(shop)
        _wait_for_release(hub, shop, OLDEST)

    with retailer.switched_off("shop2"):
        _rotate_roots(hub)
        _wait_for_release(hub, "shop1", OLDEST)
    _wait_for_release(hub, "shop2", OLDEST)

    hub.types("cd $(mktemp -d) && mkdir new && cp ~/new/*.deb new")
    _stop_at_a_shop_that_does_not_respond(hub)
    hub.types("echo 'shop[1:2]' > shops.ini")
    repack_with_broken_runtime(packages, tmp_path / "broken")
    with _under_calls(hub, "shop1"):
        _stop_at_a_shop_whose_new_runtime_is_broken(hub)
        _stop_at_a_shop_whose_new_agent_fails(hub)
    _upgrade_all(hub)
    assert hub.types("proconsul machines list -detailed").count(" 3.15.") == 1 + len(SHOPS)


@contextmanager
def _under_calls(hub: Machine, shop: str) -> Iterator[None]:
    """One connection stays open, and new ones keep coming. None of them may fail."""
    hub.types(f"ssh -n {shop} sleep infinity &> /dev/null & held=$!")
    hub.types(
        f"while sleep 2; do ssh -n {shop} echo answered || echo FAILED; done &> calls & loop=$!"
    )
    yield
    # The shell's notice of the ended job quotes both words, so only whole lines count.
    calls = hub.types("kill $held && kill $loop && cat calls").splitlines()
    print(calls.count("answered"), "calls were answered")
    assert "answered" in calls
    assert "FAILED" not in calls, calls


def _wait_for_release(hub: Machine, shop: str, release: str) -> None:
    command = f"sleep 2; ssh -n {shop} proconsul members -detailed"
    until_seen(hub, command, re.escape(f"proconsul={release}"), SLOW_S)


def _processes(hub: Machine, shop: str) -> list[str]:
    """Returns the IDs of the agent, the gateway and the sidecar."""
    return hub.types(f"ssh -n {shop} systemctl show -P MainPID {UNITS}", SLOW_S).split()


def _rotate_roots(hub: Machine) -> None:
    """The restart ends all connections that were verified under the old roots."""
    print(hub.types("proconsul tls ca rotate -skip shop2", SLOW_S))
    print(hub.types("proconsul connect ca rotate", SLOW_S))
    hub.types("systemctl restart proconsul proconsul-gateway", SLOW_S)


def _stop_at_a_shop_that_does_not_respond(hub: Machine) -> None:
    hub.types("printf '%s\\n' shop3 shop1 > shops.ini")  # shop3 has no box
    output, status = hub.tries(UPGRADE, SLOW_S)
    assert status != 0
    assert "unreachable=1" in output
    assert re.search(r"shop1 +: ok=0 +changed=0", output)


def _stop_at_a_shop_whose_new_runtime_is_broken(hub: Machine) -> None:
    envoys = _processes(hub, "shop1")[1:]
    output, status = hub.tries(UPGRADE.replace("$PWD/new", "/mnt/machines/broken"), SLOW_S * 2)
    print(output)
    assert status != 0
    assert "this release cannot run here" in output
    _wait_for_release(hub, "shop1", OLDEST)
    assert _processes(hub, "shop1")[1:] == envoys


def _stop_at_a_shop_whose_new_agent_fails(hub: Machine) -> None:
    hub.types(f"echo '{NEW_AGENT_FAILS}' | ssh shop1 'cat > {DROP_IN}'")
    first, second = (_processes(hub, shop) for shop in SHOPS)
    output, status = hub.tries(UPGRADE, SLOW_S * 2)
    print(output)
    assert status != 0
    assert "Starting the previous agent" in output
    assert "shop2" not in output
    _wait_for_release(hub, "shop1", OLDEST)
    assert _processes(hub, "shop1")[1:] == first[1:]
    assert _processes(hub, "shop2") == second
    runtime = hub.types(f"ssh -n shop1 readlink /proc/{_processes(hub, 'shop1')[0]}/exe")
    assert runtime == "/opt/python3.15/bin/python3.15"
    hub.types(f"ssh -n shop1 rm {DROP_IN}")


def _upgrade_all(hub: Machine) -> None:
    before = {shop: _processes(hub, shop) for shop in SHOPS}
    output = hub.types(UPGRADE, SLOW_S * 3)
    print(output)
    assert output.count("unreachable=0    failed=0") == len(SHOPS)
    after = {shop: _processes(hub, shop) for shop in SHOPS}
    for shop in SHOPS:
        assert f"proconsul={NEW}" in hub.types(f"ssh -n {shop} proconsul members -detailed")
        assert set(after[shop]).isdisjoint([*before[shop], "0"])

    assert hub.types(UPGRADE, SLOW_S * 2).count("changed=0") == len(SHOPS)
    assert {shop: _processes(hub, shop) for shop in SHOPS} == after
