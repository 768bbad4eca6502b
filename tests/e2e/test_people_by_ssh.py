"""The SSH entrance of how-to/people.md under real systemd, with OpenSSH, PuTTY and a factory behind NAT.

One entrance has a machine of its own. The other is on the hub, at port 443.
"""

import json
import re
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode

import pytest

from proconsul.dev import netns
from tests.e2e.bare_machines import BLOCK, ROOT, boot, install, packages
from tests.e2e.nat_sites import behind, start_router
from tests.e2e.setup_federation import Node
from tests.e2e.ssh_laptop import Laptop, fingerprint_in, layers_with_sshd, save
from tests.e2e.typed_machines import only_gateways, some_machines
from tests.interop.test_oidc_login import authorize, configure_vault
from tests.support.certs import TestAuthority
from tests.support.vault_support import NAME, Vault

__all__ = ["packages"]

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(1500)]

STEPS = dict(BLOCK.findall((ROOT / "docs/how-to/people.md").read_text()))
DOOR = "ssh.example.com"
HUB = "hub.example.com"
PORTS = {DOOR: 2222, HUB: 443}
CARL = f"-p 2222 carl@{DOOR}"
DEVICES = {"plc": "192.168.1.10:502", "hmi": "192.168.1.11:80", "safe": "192.168.1.12:502"}
CALLBACK = "http://localhost:8550/oidc/callback"
END_S = 30
FIREWALL = only_gateways((1, 2)).replace(
    "-A INPUT -i lan -j DROP",
    "-A INPUT -p tcp -m multiport --dports 443,2222 -j ACCEPT\n-A INPUT -i lan -j DROP",
)
_CALL_BOTH = """timeout 60 bash -c '
exec 8<> /dev/tcp/127.0.0.1/5020 9<> /dev/tcp/127.0.0.1/8080
echo $0 >&8; echo $0 >&9; head -1 <&9; head -1 <&8'"""
_HOLD = "(exec 8<> /dev/tcp/127.0.0.1/5020; echo held >&8; cat <&8)"
_PID = "systemctl show --value -p MainPID proconsul-ssh"
_AS_ENTRANCE = "setpriv --reuid proconsul-ssh --regid proconsul-ssh --init-groups"


class Captured(NamedTuple):
    """One connection as the device has seen it."""

    began_s: float
    target: str
    sent: int
    received: int


class Company(ExitStack):
    """The datacenter main with two machines, a laptop, and a factory whose router forwards no port."""

    def __init__(self, directory: Path, packages: Path) -> None:
        super().__init__()
        self._directory = directory
        self._packages = packages
        self.untyped = set(STEPS)
        self.host_keys: dict[str, str] = {}

    def start(self) -> None:
        hub, door, laptop, router = self.enter_context(
            some_machines(self._directory, range(1, 5), FIREWALL)
        )
        start_router(router)
        router.types(
            "iptables -A FORWARD -i bridge -o bridge -j ACCEPT"
        )  # from the box to the devices
        self._devices = self.enter_context(behind(router, self._directory / "devices", 101))
        self._devices.types("ip address flush dev lan")
        for address in DEVICES.values():
            self._devices.types(f"ip address add {address.partition(':')[0]}/24 dev lan")
        arguments = " ".join(map("=".join, DEVICES.items()))
        self._devices.types(
            f"python -S {ROOT}/tests/e2e/applications/devices.py {arguments} > capture &"
        )
        box = self.enter_context(behind(router, self._directory / "box", 102))
        install([hub, door], self._packages)
        boot([box], self._packages, *layers_with_sshd(self._directory / "sshd", self._packages))
        self.hub = Node(hub, "main", "hub", "server,gateway")
        self.door = Node(door, "main", "door", "ssh")
        self.laptop = Laptop(laptop, f"{hub.address} {HUB}\n{door.address} {DOOR}")
        self.hub.run("hostname hub; proconsul setup -datacenter main -role server,gateway")
        self.door.run("hostname door")
        self._join_factory(Node(box, "factory1", "box", "server,gateway"))
        save(self.hub, "carl.pub", self.laptop.key)

    def _join_factory(self, box: Node) -> None:
        grants = " ".join(f"-service {name}" for name in (*DEVICES, "ssh"))
        invited = self.hub.until(
            f"proconsul federation invite -branch -outbound-only {grants} factory1"
        )
        box.run(f"hostname box; proconsul setup -role {box.roles} -join {_invitation_in(invited)}")
        for name, address in DEVICES.items():
            box.run(f"timeout 20 bash -c ': < /dev/tcp/{address.replace(':', '/')}'")
            box.until(f"proconsul services add {name} -external {address} -protocol tcp")
        box.until("proconsul services add ssh -port 22 -protocol tcp")
        box.run(f"mkdir -p /root/.ssh; echo {self.laptop.key} > /root/.ssh/authorized_keys")

    def start_provider(self) -> Vault:
        namespace = self.hub.shell.namespace
        vault = Vault(self._directory / "vault", partial(netns.connect, namespace))
        vault.files = TestAuthority(vault.home).issue("provider", (NAME, "127.0.0.1"))
        self.enter_context(vault.running(netns.command(namespace, [])))
        return vault

    def step(self, name: str) -> str:
        """Returns a block of the guide as one command, which fails if any of its lines does."""
        self.untyped.discard(name)
        return str(STEPS[name]).strip().replace("\n", " && ")

    def record(self) -> list[dict[str, Any]]:
        """Returns the rows of all entrances, the oldest first."""
        report = json.loads(self.hub.run("proconsul people connections -format json"))
        return list(reversed(report["Connections"]))

    def capture(self) -> list[Captured]:
        """Returns the connections that had data, the oldest first. A retransmission counts once."""
        targets = {
            address: f"{name}.factory1:{address.partition(':')[2]}"
            for name, address in DEVICES.items()
        }
        began_s: dict[tuple[str, str], float] = {}
        numbers = defaultdict[tuple[str, str], set[int]](set)
        for line in self._devices.types("cat capture").splitlines():
            at_s, source, destination, first, size = json.loads(line)
            numbers[source, destination].update(range(first, first + size))
            if destination in targets:
                began_s.setdefault((source, destination), at_s)
        return [
            Captured(
                at_s, targets[device], len(numbers[caller, device]), len(numbers[device, caller])
            )
            for (caller, device), at_s in began_s.items()
        ]


def _invitation_in(output: str) -> str:
    return str(re.findall(r"proconsul1_\S+", output)[0])


@pytest.fixture
def company(tmp_path: Path, packages: Path) -> Iterator[Company]:
    with Company(tmp_path, packages) as found:
        found.start()
        yield found


def test_people_reach_two_devices_through_either_entrance_and_are_recorded(
    company: Company,
) -> None:
    _set_up_two_entrances(company)
    _confine_the_entrance(company)
    _admit_contractors(company)
    _reach_both_devices(company)
    _reach_nothing_else(company)
    _agree_with_the_capture(company)
    _record_a_connection_despite_a_kill(company)
    _jump_to_a_machine(company)
    _sign_in_as_a_colleague(company)
    _lose_access_by_removal_and_on_a_date(company)
    _replace_a_hung_entrance(company)
    _remove_the_entrances(company)
    assert not company.untyped


def _set_up_two_entrances(company: Company) -> None:
    hub = company.hub
    door = company.door
    invitation = _invitation_in(hub.run(company.step("invite")))
    company.host_keys[DOOR] = fingerprint_in(
        door.run(f"{company.step('entrance')} <<< {invitation}")
    )

    hub.run("systemd-run --unit app python3 -m http.server -b 127.0.0.1 7000")
    hub.until("curl -fs localhost:7000")
    hub.run("proconsul services add app -port 7000")
    assert "already in use" in hub.run("! proconsul setup -role ssh -ssh-port 7000")
    output = hub.run("proconsul setup -role ssh -ssh-port 443")
    assert "server and gateway and SSH entrance" in output
    company.host_keys[HUB] = fingerprint_in(output)

    for name, machine in (DOOR, door), (HUB, hub):
        pid = machine.run(_PID)
        assert fingerprint_in(machine.run("proconsul setup")) == company.host_keys[name]
        assert machine.run(_PID) == pid
        assert company.laptop.host_key_at(name, PORTS[name]) == company.host_keys[name]
        machine.until("proconsul status", f"SSH entrance +at port {PORTS[name]}, host key")


def _confine_the_entrance(company: Company) -> None:
    hub = company.hub
    status = company.door.run(f"cat /proc/$({_PID})/status")
    assert re.search(r"Uid:\t[1-9].*CapBnd:\t0+\n", status, re.DOTALL)
    secrets = "/etc/proconsul/{secrets.hcl,tokens/management,tokens/gateway} /var/lib/proconsul/tls"
    assert hub.run(f"! {_AS_ENTRANCE} cat {secrets}").count("Permission denied") == 4
    hub.run(f"! {_AS_ENTRANCE} test -w /etc/proconsul-ssh-host-key")
    hub.run(f"curl -fs localhost:7000 && ! {_AS_ENTRANCE} curl -fs localhost:7000")


def _admit_contractors(company: Company) -> None:
    hub = company.hub
    last_day = f"{datetime.now(UTC) + timedelta(days=2):%Y-%m-%d}"
    hub.run(company.step("add").replace("2030-03-31", last_day))
    company.laptop.run("puttygen -q -t ed25519 -o petra.ppk --new-passphrase /dev/null")
    save(hub, "petra.pub", company.laptop.run("puttygen petra.ppk -O public"))
    hub.run("proconsul people add -identity contractor -ssh-key petra.pub petra")
    # Each later refusal must come from a rule, and not from a service that is still starting.
    hub.run("proconsul intention create probe '*'")
    for name in DEVICES:
        hub.until(f"echo up | proconsul connect dial -service probe {name}.factory1", f"{name} up")
    hub.until("proconsul connect dial -service probe ssh.factory1 < /dev/null", "OpenSSH")


def _open_tunnels(company: Company, command: str) -> None:
    company.laptop.open_terminal("tunnels", command)
    company.laptop.until("cat tunnels.log; ss -ltn", "(?=.*:5020 )(?=.*:8080 )")


def _reach_both_devices(company: Company) -> None:
    laptop = company.laptop
    openssh = company.step("tunnels")
    commands = [openssh, openssh.replace("2222", "443").replace(DOOR, HUB)]
    for host, port in PORTS.items():
        plink = f"plink -batch -i petra.ppk -hostkey {company.host_keys[host]} -P {port}"
        commands.append(f"{plink} -L 5020:plc.factory1:502 -L 8080:hmi.factory1:80 petra@{host}")
    for number, command in enumerate(commands, 1):
        _open_tunnels(company, command)
        line = "x" * 1000 * number
        assert laptop.run(f"{_CALL_BOTH} {line}") == f"hmi {line}\nplc {line}"
        if command.startswith("plink"):  # PuTTY opens a session, which must stay.
            laptop.until("cat tunnels.log", "You may reach.*hmi.factory1.*plc.factory1")
            assert not re.search("safe|ended", laptop.run("cat tunnels.log"))
        company.hub.until("! proconsul people connections | grep -w open")
        laptop.close_terminal("tunnels")


def _reach_nothing_else(company: Company) -> None:
    laptop = company.laptop
    plink = f"plink -batch -i petra.ppk -hostkey {company.host_keys[HUB]} -P 443 petra@{HUB}"
    for target in "safe.factory1:502", "ssh.factory1:22", "app.main:7000", "none.factory1:1":
        assert "not among the names" in laptop.refused(f"ssh -W {target} {CARL}")
        assert "not among the names" in laptop.refused(f"{plink} -nc {target}")
    for address in DEVICES["plc"], "127.0.0.1:8500":
        assert "is not a name" in laptop.refused(f"ssh -W {address} {CARL}")
    assert "only forwards" in laptop.refused(f"ssh {CARL} id")
    laptop.refused(f"sftp -P 2222 carl@{DOOR}")
    reverse = "timeout 20 ssh -N -o ExitOnForwardFailure=yes -R 7001:localhost:1"
    assert "forwarding failed" in laptop.refused(f"{reverse} {CARL}")
    assert "Permission denied" in laptop.refused(f"ssh -p 2222 petra@{DOOR}")


def _agree_with_the_capture(company: Company) -> None:
    company.hub.until("proconsul people connections", "127.0.0.1:8500")
    rows = company.record()
    answered = [row for row in rows if row["Outcome"] == "answered"]
    captured = company.capture()[len(DEVICES) :]  # The first are the administrator's probes.
    assert sorted(
        (row["Target"], row["BytesSent"], row["BytesReceived"]) for row in answered
    ) == sorted(row[1:] for row in captured)
    callers = [(row["Person"], row["Entrance"]) for row in answered[::2]]
    assert callers == [("carl", "door"), ("carl", "hub"), ("petra", "door"), ("petra", "hub")]
    assert {row["Address"].partition(":")[0] for row in rows} == {company.laptop.shell.address}
    assert [row["Outcome"] for row in rows[len(answered) :]] == ["refused"] * 10
    assert "plc.factory1:502" in company.hub.run(company.step("history"))


def _record_a_connection_despite_a_kill(company: Company) -> None:
    laptop = company.laptop
    earlier = len(company.capture())
    _open_tunnels(company, company.step("tunnels"))
    laptop.open_terminal("tool", _HOLD)
    laptop.until("cat tool.log", "plc held")
    company.door.run("systemctl kill -s KILL proconsul-ssh")
    laptop.until("cat tunnels.log", "ended with 255")
    company.hub.until("proconsul people connections", "unknown +carl +plc")
    row = company.record()[-1]
    (captured,) = company.capture()[earlier:]
    assert (row["Target"], row["End"], row["BytesSent"]) == (captured.target, "unknown", None)
    assert 0 < captured.began_s - datetime.fromisoformat(row["Began"]).timestamp() < END_S
    assert laptop.host_key_at(DOOR, 2222) == company.host_keys[DOOR]


def _jump_to_a_machine(company: Company) -> None:
    company.hub.run("proconsul intention create contractor dc:factory1/ssh")
    company.laptop.until(f"{company.step('jump')} hostname < /dev/null", "box\n")


def _sign_in_as_a_colleague(company: Company) -> None:
    hub = company.hub
    laptop = company.laptop
    vault = company.start_provider()
    save(hub, "staff.json", json.dumps(configure_vault(vault, [CALLBACK])))
    hub.run("proconsul acl auth-method create -name staff -type oidc -config @staff.json")
    laptop.run(
        "ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/ada; printf '%s\\n'"
        " 'Match user ada@example.com' 'IdentityFile /root/.ssh/ada' 'Match all' >> /root/.ssh/config"
    )
    save(hub, "ada.pub", laptop.run("cat /root/.ssh/ada.pub"))
    hub.run(company.step("add_sign_in"))
    hub.run(
        "proconsul acl binding-rule create -method staff -bind-type role -bind-name people-dial"
    )
    hub.run("proconsul intention create people dc:factory1/safe")
    call = f"echo ping | ssh -W safe.factory1:502 -p 443 ada@example.com@{HUB}"
    laptop.until(f"! {call}", "not signed in")
    laptop.open_terminal("login", company.step("login"))
    (url,) = re.findall(r"https://\S+", laptop.until("cat login.log", "Paste"))
    laptop.run(f"curl -fsS --noproxy '*' '{CALLBACK}?{urlencode(authorize(vault, url))}'")
    laptop.until("cat login.log", "You may reach.*safe.factory1")
    laptop.until(call, "safe ping")


def _lose_access_by_removal_and_on_a_date(company: Company) -> None:
    hub = company.hub
    laptop = company.laptop
    laptop.open_terminal("shell", company.step("jump"))
    laptop.until("echo 'echo I am $USER' > shell.in; cat shell.log", "I am root")
    began = time.monotonic()
    hub.run(company.step("remove"))
    laptop.until("cat shell.log", "ended with 255")
    assert time.monotonic() - began < END_S
    for host, port in PORTS.items():
        assert "Permission denied" in laptop.refused(f"ssh -p {port} carl@{host}")

    end = datetime.now(UTC) + timedelta(seconds=70)
    expires = end.isoformat(timespec="seconds")
    hub.run(f"proconsul people add -identity contractor -expires {expires} -ssh-key carl.pub carl")
    laptop.until(f"echo ping | ssh -W plc.factory1:502 {CARL}", "plc ping")
    _open_tunnels(company, company.step("tunnels"))
    laptop.open_terminal("tool", _HOLD)
    laptop.until("cat tool.log", "plc held")
    laptop.until("cat tool.log", "ended with")
    assert -2 < (datetime.now(UTC) - end).total_seconds() < END_S
    laptop.refused(f"ssh -W plc.factory1:502 {CARL}")


def _replace_a_hung_entrance(company: Company) -> None:
    door = company.door
    pid = door.run(_PID)
    door.run("systemctl kill -s STOP proconsul-ssh")
    assert "nothing responds at port 2222" in door.run("! proconsul status")
    door.until(f"test $({_PID}) != {pid} && proconsul status", "SSH entrance +at port")


def _remove_the_entrances(company: Company) -> None:
    hub = company.hub
    is_gone = "! systemctl is-active proconsul-ssh && ! ss -ltn | grep -E ':(443|2222) '"
    read_token = f"proconsul acl token read -self -token {hub.run('cat /etc/proconsul/tokens/ssh')}"
    hub.run(f"{read_token} && proconsul setup -role server,gateway")
    hub.run(f"{is_gone} && ! {read_token}")
    company.door.run(f"proconsul reset -yes && {is_gone} && ! ls /etc/proconsul-ssh-host-key")
    assert {row["Entrance"] for row in company.record()} == {"door", "hub"}
