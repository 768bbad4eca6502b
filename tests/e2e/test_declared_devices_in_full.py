"""One `config apply` gives two factories with equal addresses their devices, from the packages."""

import re
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

from proconsul.dev import netns
from proconsul.dev.waiting import until
from tests.e2e.bare_machines import SLOW_S, install, packages, power_off, reboot
from tests.e2e.factory_devices import HMI, NETWORK, PLC, devices_behind, entry_file
from tests.e2e.nat_sites import behind, start_router
from tests.e2e.typed_machines import Machine, only_gateways, some_machines, until_seen
from tests.support import peers

__all__ = ["packages"]

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(2400)]

SHARED = "proconsul-sidecar@_external"
NUMBERS = (1, 2)
DEVICES: dict[str, dict[str, object]] = {
    "plc": {"Address": PLC, "Ports": ["502"]},
    "plc-snmp": {"Address": PLC, "Ports": ["161/udp"]},
    "hmi": {"Address": HMI, "Ports": ["80", "7000-7002"], "Check": "/"},
}
FIRST_PORTS = {"scada": 8000, "guest": 9000}
"""Each caller has an upstream for each device of each factory. Only `scada` is allowed."""


class Company(NamedTuple):
    hub: Machine
    boxes: dict[int, Machine]
    routers: dict[int, Machine]


@pytest.fixture
def company(tmp_path: Path, packages: Path) -> Iterator[Company]:
    with ExitStack() as stack:
        hub, *outer = stack.enter_context(some_machines(tmp_path, (1, 2, 3), only_gateways()))
        routers = dict(zip(NUMBERS, outer, strict=True))
        boxes = {}
        for number, router in routers.items():
            start_router(router)
            _start_snmp(stack.enter_context(devices_behind(router, tmp_path, number)), number)
            box = behind(router, tmp_path / f"box{number}", 100 + number)
            boxes[number] = stack.enter_context(box)
        install([hub, *boxes.values()], packages)
        hub.types("hostname hub; proconsul setup -role server,gateway", SLOW_S)
        for number, box in boxes.items():
            line = _invite(hub, f"-branch -outbound-only -devices {NETWORK} factory{number}")
            setup = f"proconsul setup -join - -role server,gateway <<< {line}"
            box.types(f"hostname box; {setup}", SLOW_S)
        yield Company(hub, boxes, routers)


def _start_snmp(devices: Machine, number: int) -> None:
    settings = f"--rocommunity=public --sysLocation=factory{number} --persistentDir=$PWD"
    command = f"{peers.snmpd()} -f -C -Le -m '' -I system_mib,vacm_conf {settings} udp:{PLC}:161"
    devices.types(f"{command} > snmpd.log 2>&1 & disown")


def _invite(hub: Machine, options: str) -> str:
    printed = hub.types(f"proconsul federation invite {options}", SLOW_S)
    return str(re.findall(r"proconsul1_\S+", printed)[0])


def _port(caller: str, number: int, device: str) -> int:
    return FIRST_PORTS[caller] + 10 * number + list(DEVICES).index(device)


def _declare_and_call(hub: Machine) -> None:
    hub.types("mkdir policy")
    for number in NUMBERS:
        hub.types(entry_file(f"policy/factory{number}.json", f"factory{number}", DEVICES))
    for name in DEVICES:
        sources = 'Sources = [{ Name = "dc:dc1/scada", Action = "allow" }]'
        entry = f'Kind = "service-intentions"\nName = "{name}"\n{sources}'
        hub.types(f"echo '{entry}' > policy/{name}.hcl")
    hub.types("proconsul config apply policy < /dev/null", SLOW_S)
    for caller in FIRST_PORTS:
        upstreams = (
            f"-upstream {name}.factory{number}{'/161/udp' * name.endswith('snmp')}"
            f":{_port(caller, number, name)}"
            for number in NUMBERS
            for name in DEVICES
        )
        hub.types(f"proconsul services add {caller} {' '.join(upstreams)}", SLOW_S)


def _reached(hub: Machine, caller: str, number: int, device: str) -> bool:
    """Runs the device's real client in the hub's network. Returns True if the right factory responds."""
    port = _port(caller, number, device)
    if device == "plc":
        command = f"{peers.mbpoll()} -1 -o 10 -t 4 -p {port} 127.0.0.1"
        expected = rf"\[1\]:\s+{number}\b"
    elif device == "plc-snmp":
        options = "-v2c -c public -m '' -r 0 -t 5 -Oqv"
        command = f"{peers.snmpget()} {options} 127.0.0.1:{port} 1.3.6.1.2.1.1.6.0"
        expected = f"factory{number}"
    else:
        options = f"--headless --no-sandbox --no-proxy-server --user-data-dir={hub.directory}/web"
        resolver = "--host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.*'"
        command = f"{peers.chromium()} {options} {resolver} --dump-dom http://127.0.0.1:{port}/"
        expected = f">panel of {number}<"
    script = f"timeout 120 {command} 2>&1; true"
    printed = netns.run(netns.command(hub.namespace, ["sh", "-c", script]))
    return bool(re.search(expected, printed))


def _reach_all(hub: Machine, number: int) -> None:
    served = f"proconsul machines devices factory{number} && echo all served; sleep 1"
    until_seen(hub, served, "all served", SLOW_S)
    for device in DEVICES:
        until(partial(_reached, hub, "scada", number, device), device, SLOW_S, accept=bool)


def test_one_apply_serves_two_factories_and_a_replacement_needs_only_setup(
    company: Company, tmp_path: Path, packages: Path
) -> None:
    hub, boxes, routers = company
    assert boxes[1].tries(f"systemctl is-active {SHARED}")[0] == "inactive"
    _declare_and_call(hub)
    for number in NUMBERS:
        _reach_all(hub, number)
        assert not any(_reached(hub, "guest", number, device) for device in DEVICES)

    box = boxes[1]
    assert re.search(
        rf"hmi +declared +{HMI}:80,7000-7002 +served", box.types("proconsul services list")
    )
    until_seen(box, "proconsul status && echo all is well; sleep 1", "all is well", SLOW_S)
    box.types("useradd visitor")
    direct = f"curl -sm 5 {HMI}/panel"
    assert "panel of" in box.types(direct)
    assert "panel of" not in box.tries(f"runuser -u visitor -- {direct}")[0]

    # The first factory reboots while it is cut off.
    routers[1].types("ip link set lan down")
    reboot(box)
    until_seen(box, "proconsul services list; sleep 1", r"(declared +\S+ +served.*){3}", SLOW_S)
    routers[1].types("ip link set lan up")

    power_off(boxes[2])
    boxes[2].types("ip link set lan down")
    with behind(routers[2], tmp_path / "successor", 103) as successor:
        install([successor], packages)
        line = _invite(hub, "-replace box factory2")
        setup = f"proconsul setup -join - -start-empty <<< {line} && echo set up || sleep 10"
        until_seen(successor, setup, "set up$", 2 * SLOW_S)
        _reach_all(hub, 2)
        assert not _reached(hub, "guest", 2, "plc")
    _reach_all(hub, 1)

    hub.types("proconsul machines withdraw -devices factory1/box", SLOW_S)
    until_seen(box, f"systemctl is-active {SHARED}; sleep 1", "^inactive", SLOW_S)
    assert not _reached(hub, "scada", 1, "plc")
