"""A branch's machine serves, bounds, ends and adopts declared devices, with real Envoys and without units."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.factory_devices import (
    HMI,
    NETWORK,
    PLC,
    SPARE,
    HeldCall,
    asked,
    devices_behind,
    entry_file,
)
from tests.e2e.nat_sites import SITE_ADDRESS, NatSite, nat_sites, set_record
from tests.e2e.setup_federation import Node

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(900)]

UPSTREAMS = {"plc.f1": 8000, "plc.f1/7001": 8001, "hmi.f1": 8002, "old.f1": 8003, "named.f1": 8004}
LIST = "proconsul services list -dir own"


class Factory:
    """`scada` at the hub may call all devices of f1, whose machine has added `old`."""

    def __init__(self, hub: Node, box: NatSite, directory: Path) -> None:
        self.hub = hub
        self.box = box
        self.directory = directory
        self.devices: dict[str, dict[str, object]] = {}
        set_record(directory, "named.test", HMI)
        box.run(f"mount --bind {directory}/hosts /etc/hosts")
        box.join(hub, "-branch -service old -outbound-only")
        box.add_service(f"old -external {SPARE}:7000 -protocol tcp -check-interval 7s -tag line1")
        upstreams = " ".join(f"-upstream {name}:{port}" for name, port in UPSTREAMS.items())
        hub.add_service(f"scada {upstreams}")
        for name in ("plc", "hmi", "old", "named"):
            hub.run(f"proconsul intention create dc:dc1/scada dc:f1/{name}")

    def declare(self, **changes: dict[str, object] | None) -> None:
        """Changes the entry. None removes a device."""
        self.devices = {name: row for name, row in (self.devices | changes).items() if row}
        self.hub.run(entry_file("f1.json", "f1", self.devices))
        self.hub.run("proconsul config write f1.json")

    def hold(self, upstream: str) -> HeldCall:
        return HeldCall(self.hub.shell, UPSTREAMS[upstream])

    def reaches(self, upstream: str, address: str) -> None:
        """With "", it waits until the call fails."""
        heard = f"7 at {address}" if address else ""
        self.hub.until(asked(UPSTREAMS[upstream]), re.escape(f"[{heard}]"))

    def refuses(self, name: str, reason: str) -> None:
        """Waits until the centre, `services list` and `status` all give the reason."""
        self.hub.until("! proconsul machines devices f1", rf"{name} [^\n]*not served[^\n]*{reason}")
        self.box.until(LIST, rf"{name} +declared[^\n]*not served[^\n]*{reason}")
        self.box.until("! proconsul status -dir own", rf"Device {name}[^\n]*{reason}")


@pytest.fixture
def factory(tmp_path: Path) -> Iterator[Factory]:
    with nat_sites(tmp_path, "f1") as (hub, (box,)), devices_behind(box.router, tmp_path, 7):
        yield Factory(hub, box, tmp_path)


def _at(address: str, *ports: str) -> dict[str, object]:
    return {"Address": address, "Ports": ports or ["7000"]}


def _adopt(factory: Factory) -> HeldCall:
    hub = factory.hub
    box = factory.box
    old = factory.hold("old.f1")
    printed = hub.until("proconsul machines devices -entry f1 | tee adopted.hcl", "line1")
    assert 'CheckInterval = "7s"' in printed
    hub.run(f"proconsul machines grant -devices {NETWORK} f1/box")
    hub.run("proconsul config write adopted.hcl")
    box.until(LIST, rf"old +declared +{SPARE}:7000 +served.*has adopted old")
    hub.until("proconsul machines devices f1", "old [^\n]* served")
    old.assert_open()
    assert "is declared at the centre" in box.run("! proconsul services add -dir own old")
    factory.devices["old"] = _at(SPARE)
    return old


def _change_and_remove(factory: Factory) -> None:
    factory.declare(plc=_at(PLC, "7000-7001"), hmi=_at(HMI))
    first, further, hmi = map(factory.hold, ("plc.f1", "plc.f1/7001", "hmi.f1"))

    factory.declare(plc=_at(PLC))
    further.wait_for_end()
    first.assert_open()

    factory.declare(plc=_at(SPARE))
    first.wait_for_end()
    factory.reaches("plc.f1", f"{SPARE}:7000")
    hmi.assert_open()

    factory.declare(hmi=None)
    hmi.wait_for_end()
    factory.reaches("hmi.f1", "")


def _stay_within_bounds(factory: Factory) -> None:
    box = factory.box
    factory.declare(hmi=_at(SITE_ADDRESS, "8443"), named=_at("named.test"))
    factory.refuses("hmi", f"{SITE_ADDRESS} is an address of this machine")
    named = factory.hold("named.f1")

    # The name moves to the machine itself, and then to another device.
    set_record(factory.directory, "named.test", "127.0.0.1")
    named.wait_for_end()
    factory.refuses("named", "resolves to 127.0.0.1")
    set_record(factory.directory, "named.test", PLC)
    factory.reaches("named.f1", f"{PLC}:7000")

    box.run(f"ip addr add {PLC}/32 dev lo")
    factory.refuses("named", f"{PLC} is an address of this machine")
    box.run(f"ip addr del {PLC}/32 dev lo")
    factory.reaches("named.f1", f"{PLC}:7000")

    box.run(f"proconsul setup -dir own -device-networks {SPARE},10.0.0.0/8")
    factory.refuses("named", "outside this machine's .setup -device-networks")


def test_declared_devices_are_adopted_changed_bounded_and_removed(factory: Factory) -> None:
    box = factory.box
    old = _adopt(factory)
    _change_and_remove(factory)
    _stay_within_bounds(factory)
    old.assert_open()

    box.stop("agent")
    box.start("agent")
    box.until(LIST, r"plc +declared +\S+ +served")
    old.assert_open()

    # Its file is still there, and must not bring it back.
    factory.declare(old=None)
    old.wait_for_end()
    box.run("proconsul reload")
    assert not re.search("(?m)^old ", box.run(LIST))
    box.run("proconsul services remove -dir own old")
    factory.reaches("plc.f1", f"{SPARE}:7000")
    assert "adopted" not in box.until(f"! {LIST} | grep adopted")
