"""A day of ordinary operation shows a branch no secret that works elsewhere (docs/design/branches.md).

A whole day costs minutes of CPU time, so all clocks jump ahead between the busy stretches.
`make endurance NAME=branch-day` simulates every second.
"""

import base64
import gzip
import json
import os
import re
import uuid
from collections.abc import Callable, Sequence

import pytest

from proconsul.interfaces.http.routes import OPERATIONS
from proconsul.pki.agent_ca import new_key
from tests.support.simulation import secrets
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService
from tests.support.simulation.wiretap import Wiretap, occurring

DAY_S = 86400
STRETCHES = ("browse", "enrol", "rotate", "restore", "reboot", "peer", "browse")
ARGUMENTS = {"service": "api", "node": "s1", "datacenter": "dc2", "state": "any", "key": ""}


class Day:
    """The centre dc1 and the site dc2 call each other, and an operator works in both."""

    def __init__(self, federation: Federation, add_site: Callable[..., list[Machine]]) -> None:
        self.federation = federation
        self.wiretap = Wiretap(federation, "dc2")
        (self.centre,) = federation.add_datacenter("dc1", s1="server,gateway")
        federation.set_relays("dc1")
        self.secrets = secrets.plant(self.centre)
        (self.site,) = add_site("dc2", t1="server,gateway")
        self.api = AddedService(self.centre, "api", ["till.dc2"])
        self.till = AddedService(self.site, "till", ["api.dc1"])
        self.centre.run("intention create api till")
        self.centre.run("intention create dc:dc2/till api")

    def leaks(
        self, wait: Callable[[float], None], stretches: Sequence[str] = STRETCHES
    ) -> dict[str, list[str]]:
        """Lives through the day, and returns where the site has had each secret of the centre."""
        for work in stretches:
            self.secrets |= secrets.held_by(self.centre)
            getattr(self, work)()
            self.federation.until(lambda: self.api.calls(self.till) and self.till.calls(self.api))
            self.operate()
            self.wiretap.copy_disks()
            wait(DAY_S / len(stretches))
        return self.wiretap.find(self.secrets | secrets.held_by(self.centre))

    def operate(self) -> None:
        centre = self.centre
        centre.run("kv put -datacenter dc2 price 1", token=self.secrets["global token"].decode())
        centre.try_run("kv get -datacenter dc2 price", token=self.secrets["local token"].decode())
        centre.put("/v1/event/fire/sale?dc=dc2")
        for query in centre.get("/v1/query"):
            centre.get(f"/v1/query/{query['ID']}/execute")
        assert centre.dig("till.service.dc2.consul") == [self.site.address]
        assert self.site.dig("api.service.dc1.consul") == [centre.address]
        centre.status()
        self.site.status()

    def enrol(self) -> None:
        self.secrets |= secrets.held_by(self.federation.add("dc1", "c1", "client"))
        self.federation.add("dc2", "c2", "client")
        for name in ("dc1/c1", "dc2/c2"):
            self.centre.run(f"machines revoke {name}")
            self.federation.machines.pop(name[-2:]).power_off()

    def rotate(self) -> None:
        path = "/v1/connect/ca/configuration"
        config = self.centre.get(path)["Config"] | {"PrivateKey": new_key(), "RootCert": ""}
        self.centre.put(path, {"Provider": "consul", "Config": config})
        self.centre.run("keyring -rotate")
        self.centre.run("tls ca rotate")

    def restore(self) -> None:
        self.centre.run(f"snapshot restore -access=restore {self.federation.snapshot('dc1')}")
        self.site.run(f"snapshot save {self.site.directory}/backup.snap")

    def reboot(self) -> None:
        self.site.power_off()
        self.federation.sleep(5)
        self.site.power_on()
        self.till.listen()
        self.federation.sleep(20)
        self.federation.until(self.centre.status)

    def peer(self) -> None:
        self.secrets |= secrets.plant_unusable(self.centre)

    def browse(self) -> None:
        """Each datacenter's operator requests every GET route, and so all of the console's, of the other."""
        for operation in OPERATIONS:
            method, pattern = operation.route.split()
            if "GET" in method and not re.search("monitor|stream|pprof|openapi|/host", pattern):
                path = re.sub(r":(\w+)", lambda name: ARGUMENTS.get(name[1], "api"), pattern)
                query = "recurse" if path == "/v1/kv/" else operation.example_query
                self.centre.http("GET", f"{path}?dc=dc2&{query}")
                self.site.http("GET", f"{path}?dc=dc1&{query}")

    def jump(self, seconds: float) -> None:
        self.federation.network.started_at += int(seconds)
        self.federation.sleep(35)


@pytest.mark.nightly
def test_a_branch_learns_no_secret_on_a_quiet_day(federation: Federation) -> None:
    day = Day(federation, federation.add_branch)
    assert day.leaks(day.jump, ("peer", "rotate", "browse")) == {}
    assert "traffic" in day.wiretap.find({"own": b"price"})["own"]


@pytest.mark.nightly
def test_a_branch_learns_no_secret(federation: Federation) -> None:
    day = Day(federation, federation.add_branch)
    wait = federation.sleep if os.environ.get("PROCONSUL_WHOLE_DAY") else day.jump
    assert day.leaks(wait) == {}
    assert {"traffic", "t1:backup.snap"} <= {*day.wiretap.find({"own": b"price"})["own"]}


@pytest.mark.nightly
def test_a_full_member_learns_all_that_the_centre_stores(federation: Federation) -> None:
    day = Day(federation, federation.add_spoke)
    leaks = day.leaks(day.jump)
    kept = {label.partition(" of ")[0] for label in day.secrets.keys() - leaks.keys()}
    assert kept == {"private key", "recovery token", "invitation"}
    assert {"traffic", "t1:backup.snap"} <= {*leaks["global token"]}


@pytest.mark.parametrize(
    "encode",
    [
        bytes.upper,
        lambda secret: uuid.UUID(secret.decode()).bytes,
        lambda secret: secret.hex().encode(),
        lambda secret: base64.urlsafe_b64encode(b"\xff" + secret),
        lambda secret: json.dumps(base64.encodebytes(bytes(40) + secret).decode()).encode(),
        lambda secret: gzip.compress(base64.b64encode(base64.encodebytes(secret * 9))),
    ],
)
def test_the_search_sees_through_encodings(encode: Callable[[bytes], bytes]) -> None:
    planted = {name: str(uuid.uuid5(uuid.NAMESPACE_DNS, name)).encode() for name in "ab"}
    assert occurring(planted, b"a" + encode(planted["a"]) + b"f") == ["a"]
