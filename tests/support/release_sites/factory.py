"""A contractor reaches the devices of the branch dc2 through the SSH entrance of dc1, which sends alerts."""

import json
from pathlib import Path

import pytest

from proconsul.diagnostics.alerts import receivers
from tests.support.connection_record import start
from tests.support.release_sites.disks import save
from tests.support.simulation.declared_devices import NETWORK, declare, device
from tests.support.simulation.entrances import Entrance, Recording, add_with_key
from tests.support.simulation.federation import Federation
from tests.support.simulation.logins import login_method
from tests.support.simulation.machine import Machine

RECEIVER = "json://alerts.invalid"


def play(federation: Federation, disks: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(receivers, "run_job", _accept)  # It needs a real process, and a receiver.
        _play(federation, disks)


async def _accept(_job: object) -> None:
    pass


def _play(federation: Federation, disks: Path) -> None:
    s1, e1 = federation.add_datacenter("dc1", s1="server,gateway", e1="ssh")
    (t1,) = federation.add_outbound_only("dc2", "-branch", t1="server,gateway")
    (s1.config / "zz.json").write_text(json.dumps({"alerts": {"urls": [RECEIVER]}}))
    s1.run("reload")
    _declare_devices(s1, t1)
    add_with_key(s1, "-identity contractor -expires 5d carl")
    s1.run("intention create contractor dc:dc2/plc")
    Entrance(e1).leaf("carl")
    _limit_logins(s1)
    recording = Recording(e1)
    recording.connect("carl", "plc.dc2", "hmi.dc2")
    recording.do(start)
    federation.sleep(300)
    save(s1, disks / "centre")
    save(t1, disks / "factory")
    s1.power_off()
    recording.connect("carl", "plc.dc2")
    save(e1, disks / "entrance")


def _declare_devices(s1: Machine, t1: Machine) -> None:
    """The check of `hmi` fails, and `press` is removed again."""
    federation = s1.federation
    s1.run(f"machines grant -devices {NETWORK} dc2/t1")
    devices = [device("plc", 20, "502,503,161/udp", Check="none"), device("hmi", 21, "80")]
    declare(s1, "dc2", *devices, device("press", 22, Check="none"))
    federation.until(lambda: t1.get("/v1/catalog/service/press"))
    declare(s1, "dc2", *devices)
    federation.invite("dc2", f"-role client -devices {NETWORK}")
    added = s1.as_root("services add scada -upstream plc.dc2/503:5030,plc.dc2/161/udp:1610")
    assert added, added.output


def _limit_logins(s1: Machine) -> None:
    login_method(s1, "local")
    method = s1.get("/v1/acl/auth-method/ci") | {"MaxExpirationTime": "2099-02-01T00:00:00Z"}
    s1.put("/v1/acl/auth-method/ci", method)
