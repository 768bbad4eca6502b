"""Devices in a branch share one Envoy, from the packages under real systemd, also across an upgrade."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.bare_machines import SLOW_S, boot, install, install_oldest, packages, reboot
from tests.e2e.typed_machines import Machine, only_gateways, some_machines, until_seen

__all__ = ["packages"]

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(1500)]

SHARED = "proconsul-sidecar@_external"
DEVICES = {"old": 7000, "plc": 7001, "scale": 7002, "camera": 7003, "press": 7004}
HOLD = """cat > hold <<'END'
import socket, sys, time
connection = socket.create_connection(("127.0.0.1", int(sys.argv[1])), 20)
while True:
    connection.sendall(b"GET / HTTP/1.1\\r\\n\\r\\n")
    assert connection.recv(999)
    print("open", flush=True)
    time.sleep(0.2)
END"""


@pytest.fixture
def site(tmp_path: Path, packages: Path) -> Iterator[list[Machine]]:
    """The hub has this build, and the factory's machine has the previous release."""
    with some_machines(tmp_path, (1, 2), only_gateways((1,), (2,))) as (hub, box):
        install([hub], packages)
        boot([box], packages, install_oldest(tmp_path / "oldest", packages))
        hub.types("hostname hub; proconsul setup -role server,gateway", SLOW_S)
        names = " ".join(f"-service {name}" for name in DEVICES)
        invitation = hub.types(f"proconsul federation invite f2 -branch {names}")
        (line,) = set(re.findall(r"proconsul1_\S+", invitation))
        box.types(f"hostname box; proconsul setup -join - -role server,gateway <<< {line}", SLOW_S)
        _start_devices(box)
        upstreams = " ".join(f"-upstream {name}.f2:{port}" for name, port in DEVICES.items())
        hub.types(f"{HOLD}\nproconsul services add scada {upstreams}", SLOW_S)
        for name in DEVICES.keys() - {"press"}:
            hub.types(f"proconsul intention create scada {name}")
        yield [hub, box]


def _start_devices(box: Machine) -> None:
    for name, port in DEVICES.items():
        box.types(f"systemd-run -u device-{name} /usr/local/sbin/traffic serve {port}")


def _add(name: str, options: str = "") -> str:
    return f"proconsul services add {name} -external 127.0.0.1:{DEVICES[name]} {options}"


def _call(hub: Machine, *names: str) -> None:
    for name in names:
        port = DEVICES[name]
        until_seen(hub, f"curl -sm 5 127.0.0.1:{port} || sleep 1", f"box:{port}", 60)


def _hold(hub: Machine, name: str) -> None:
    hub.types(f"(python3 hold {DEVICES[name]}; echo ended) > {name}.held 2>&1 & disown")
    until_seen(hub, f"cat {name}.held", "^open")


def _is_held(hub: Machine, name: str) -> bool:
    return "ended" not in hub.types(f"sleep 1; cat {name}.held")


def _envoys(box: Machine) -> list[str]:
    units = (
        "systemctl list-units --plain --no-legend --state=active,activating 'proconsul-sidecar@*'"
    )
    return sorted(re.findall(r"@(\w+)\.service", box.types(units)))


def test_devices_share_an_envoy_and_fail_alone(site: list[Machine]) -> None:
    hub, box = site
    box.types(_add("old"), SLOW_S)
    _call(hub, "old")
    _hold(hub, "old")
    box.types("dpkg -i new/proconsul_*.deb", SLOW_S)
    until_seen(box, "proconsul status && echo all is well; sleep 1", "all is well", 60)
    box.types(_add("plc", "-check none"), SLOW_S)
    _call(hub, "plc")
    _hold(hub, "plc")
    others = (_add("scale", "-check-interval 2s"), _add("camera", "-protocol http"), _add("press"))
    box.types(f"printf '%s\\n' {' '.join(map(repr, others))} | xargs -P 3 -I % sh -c %", SLOW_S)
    box.types("proconsul services add old", SLOW_S)
    assert _envoys(box) == ["_external"]
    assert _is_held(hub, "old")

    _call(hub, "old", "scale")
    assert "box" not in hub.tries(f"curl -sm 5 127.0.0.1:{DEVICES['press']}")[0]
    _check_reports(hub, box)
    _check_that_each_fails_alone(hub, box)
    assert _is_held(hub, "plc")

    box.types(f"systemctl restart {SHARED}", SLOW_S)
    _call(hub, "plc")
    reboot(box)
    _start_devices(box)
    _call(hub, "plc")
    assert _envoys(box) == ["_external"]
    assert "box" not in hub.tries(f"curl -sm 5 127.0.0.1:{DEVICES['scale']}")[0]
    for name in DEVICES.keys() - {"press"}:
        box.types(f"proconsul services remove {name}", SLOW_S)
    assert not _envoys(box)
    assert box.tries(f"systemctl is-enabled {SHARED}")[0] == "disabled"


def _check_reports(hub: Machine, box: Machine) -> None:
    status = until_seen(box, "proconsul status && echo all is well", "all is well", 60)
    assert re.search(r"Service plc +not checked", status), status
    assert "is not checked" in hub.tries("proconsul mesh why scada plc.f2")[0]
    assert "no-envoy" not in box.tries("proconsul mesh top -format json")[0].lower()
    box.types("systemctl stop device-scale")
    remedy = r"device at \S?127\.0\.0\.1:7002"
    until_seen(hub, "proconsul mesh why scada scale.f2; sleep 1", remedy, 60)
    until_seen(hub, "proconsul status; sleep 1", remedy, 60)
    box.types("systemd-run -u device-scale /usr/local/sbin/traffic serve 7002")


def _check_that_each_fails_alone(hub: Machine, box: Machine) -> None:
    """The connections to `old` and `plc` are open, and the second stays so through all of this."""
    _call(hub, "scale")
    _hold(hub, "scale")
    assert "still open (1)" in box.tries("proconsul services drain -force -timeout 8s old")[0]
    box.types("proconsul services drain -force camera && proconsul services undrain camera", SLOW_S)
    box.types("proconsul services remove press", SLOW_S)
    box.types("systemctl restart proconsul", SLOW_S)
    assert _is_held(hub, "old")
    hub.types("proconsul intention delete scada old")
    until_seen(hub, "cat old.held", "ended", 60)
    assert _is_held(hub, "scale")
    hub.types("proconsul machines withdraw f2/box scale", SLOW_S)
    until_seen(hub, "curl -sm 5 127.0.0.1:7002 || echo refused; sleep 1", "refused", 60)
    until_seen(box, "proconsul status; sleep 1", "Service scale +its token is not valid", 60)
    box.types("systemctl restart proconsul", SLOW_S)
    _call(hub, "plc")
