"""The SSH recipe of how-to/people.md, with Debian's OpenSSH, real Envoys and two equal factories.

The hub has its own users and its own sshd, in a mount namespace. That sshd allows everything to other users.
"""

import json
import re
import time
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from urllib.parse import urlencode

import pytest

from proconsul.dev import netns
from tests.e2e.bare_machines import ROOT, SLOW_S
from tests.e2e.setup_federation import Node
from tests.e2e.test_dial_from_a_client import _join
from tests.e2e.typed_machines import Machine, only_gateways, some_machines
from tests.interop.test_oidc_login import authorize, configure_vault
from tests.support import peers
from tests.support.certs import TestAuthority
from tests.support.vault_support import NAME, Vault

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(900)]

HUB = "10.9.0.1"
PAGE = (ROOT / "docs/how-to/people.md").read_text().replace("hub.example.com ", f"{HUB} ")
STEPS = dict(re.findall(r"(?s)<!-- step: (\w+) -->\n```\w+\n(.*?)\n```", PAGE))
CALLBACK = "http://localhost:8550/oidc/callback"
CARL = f"carl@{HUB}"
END_S = 45
_OWN_FILES = """
mkdir layers && mount -t tmpfs none layers && mkdir layers/{upper,work} &&
mount -t overlay -o lowerdir=/etc,upperdir=$PWD/layers/upper,workdir=$PWD/layers/work none /etc &&
echo 127.0.0.1 localhost > /etc/hosts &&
mount -t tmpfs -o mode=755 none /run && mount -t tmpfs -o mode=755 none /var/lib &&
mount -t tmpfs -o mode=755 none /var/log"""
_SSHD = """
for package in $PACKAGES/{openssh-server,libwrap0}_*.deb; do dpkg-deb -x $package sshd; done
export LD_LIBRARY_PATH=$(echo $PWD/sshd/usr/lib/*-gnu) PATH=$PWD/sshd/usr/sbin:$PATH
rm -rf /etc/ssh; mkdir -p /run/sshd /etc/ssh/sshd_config.d
cp sshd/usr/share/openssh/sshd_config /etc/ssh; cp sshd/etc/pam.d/sshd /etc/pam.d
id sshd || useradd --system sshd
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
printf '%s\\n' "ListenAddress $LISTEN" 'AcceptEnv *' 'PermitTunnel yes' 'GatewayPorts yes' \
  'PermitUserEnvironment yes' > /etc/ssh/sshd_config.d/50-lax.conf
$PWD/sshd/usr/sbin/sshd -E $PWD/sshd.log"""
_ECHO = """python3 -S -c '
import socketserver, sys
name, *address = sys.argv[1:]
class Echo(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            if line == b"bye\\n":
                return
            self.wfile.write(name.encode() + b" " + line)
if address[1:]:
    socketserver.ThreadingTCPServer.allow_reuse_address = True
    socketserver.ThreadingTCPServer((address[0], int(address[1])), Echo).serve_forever()
socketserver.ThreadingUnixStreamServer(address[0], Echo).serve_forever()
'"""


def _tool(port: int) -> str:
    """Returns a command that sends a line to a local port, and prints the response."""
    return f"timeout 20 bash -c 'exec 8<> /dev/tcp/127.0.0.1/{port}; echo ping >&8; head -1 <&8'"


class Company(ExitStack):
    """The hub, a laptop without proconsul, and two factories whose devices have the same addresses."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self._directory = directory
        self.untyped = set(STEPS)

    def start(self) -> None:
        shells = self.enter_context(
            some_machines(self._directory, (1, 2, 3, 4), only_gateways((1,)))
        )
        for shell in shells:
            shell.types(_OWN_FILES)
            shell.empty_roots_home()
            shell.types("mkdir /root/.ssh")
            shell.types(f"PACKAGES={peers.debian_packages()}/shop")
            shell.types(f"PATH={Path(peers.envoy()).parent}:$PATH")
        self.hub = hub = Node(shells[0], "main", "hub", "server,gateway")
        self.laptop = Node(shells[1], "", "laptop", "")
        self.laptop.run(
            "PATH=/usr/bin; ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519;"
            " printf '%s\\n' 'StrictHostKeyChecking no' 'BatchMode yes' > /root/.ssh/config"
        )
        self.key = self.laptop.run("cat /root/.ssh/id_ed25519.pub")
        hub.run(f"echo {self.key} | tee carl.pub > ada.pub; LISTEN={HUB}{_SSHD}")
        hub.run("iptables -I INPUT -p tcp --dport 22 -j ACCEPT")
        assert not hub.set_up()
        hub.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
        hub.wait_until_ready()
        for number, shell in enumerate(shells[2:], 1):
            self._start_factory(shell, f"factory{number}")

    def _start_factory(self, shell: Machine, name: str) -> None:
        box = Node(shell, name, "box", "server,gateway")
        _join(self.hub, box, "-branch -outbound-only -service plc -service ssh")
        box.run(f"ip address add 192.168.0.10/32 dev lo; ({_ECHO} {name} 192.168.0.10 502 &)")
        box.run(f"hostname {name}; echo {self.key} > /root/.ssh/authorized_keys")
        box.run(f"LISTEN=127.0.0.1{_SSHD}")
        box.add_service("plc -external 192.168.0.10:502 -protocol tcp")
        box.add_service("ssh -port 22 -protocol tcp")

    def start_provider(self) -> Vault:
        namespace = self.hub.shell.namespace
        vault = Vault(self._directory / "vault", partial(netns.connect, namespace))
        vault.files = TestAuthority(vault.home).issue("provider", (NAME, "127.0.0.1"))
        self.enter_context(vault.running(netns.command(namespace, [])))
        return vault

    def step(self, name: str) -> str:
        self.untyped.discard(name)
        return STEPS[name]

    def add_carl(self, expires: str) -> str:
        script = (
            self.step("add").replace("2030-03-31", expires).replace("create", "create -replace")
        )
        return self.hub.run(script.replace("\n", " &&\n"))

    def open_terminal(self, name: str, command: str) -> None:
        """Starts a command on the laptop, whose input stays open. Its process is in the variable `name`."""
        self.laptop.run(
            f"rm -f {name}.*; mkfifo {name}.in; touch {name}.log;"
            f" {{ {command}; echo ended with $?; }} <> {name}.in &> {name}.log & {name}=$!; disown"
        )

    def refused(self, command: str) -> str:
        output, status = self.laptop.shell.tries(f"{{ {command}; }} < /dev/null", SLOW_S)
        assert status, f"{command}: {output}"
        return output


@pytest.fixture
def company(tmp_path: Path) -> Iterator[Company]:
    peers.namespaces()
    with Company(tmp_path) as found:
        found.start()
        yield found


def test_a_contractor_reaches_one_device_in_one_factory_until_a_date(company: Company) -> None:
    _reach_the_device(company)
    _reach_no_other_service(company)
    _get_nothing_else_from_sshd(company)
    _gain_nothing_from_the_operators_settings(company)
    _sign_in_as_a_colleague(company)
    _share_no_port(company)
    _log_in_to_a_factory(company)
    _lose_access_by_removal(company)
    _lose_access_on_a_date(company)
    assert not company.untyped


def _reach_the_device(company: Company) -> None:
    hub = company.hub
    laptop = company.laptop
    printed = company.add_carl(f"{datetime.now(UTC) + timedelta(days=2):%Y-%m-%d}")
    assert "ssh -L 5020:127.0.0.1:61001 carl@HUB forward" in printed
    assert "No running sshd" not in printed
    assert hub.run("cat /var/lib/proconsul-people/carl/private/token; echo") not in printed
    # Each later refusal must come from a rule, and not from a service that is still starting.
    hub.run("proconsul intention create dc:main/probe '*'")
    for site in "factory1", "factory2":
        hub.until(f"echo up | proconsul connect dial -service probe plc.{site}", f"{site} up")
        hub.until(f"proconsul connect dial -service probe ssh.{site} < /dev/null", "OpenSSH")
    laptop.until(f"echo ping | ssh {CARL} plc.factory1", "factory1 ping")
    company.open_terminal("forward", company.step("forward"))
    assert "Warning: no" not in laptop.until("cat forward.log", "Ready")
    assert laptop.run(_tool(5020)) == "factory1 ping"
    laptop.run("kill -- -$forward")
    hub.until("! ss -ltn | grep 61001")
    # His tool learns that the device has closed the connection, although his input is still open.
    company.open_terminal("call", f"ssh {CARL} plc.factory1 | (cat; echo device has closed)")
    laptop.run("echo bye | timeout 30 tee call.in")
    laptop.until("cat call.log", "device has closed")


def _reach_no_other_service(company: Company) -> None:
    hub = company.hub
    hub.run("proconsul intention create '*' plc")
    hub.until("echo up | proconsul connect dial -service anybody plc.factory2", "factory2 up")
    for target in "plc.factory2", "ssh.factory1":
        assert "no intention allows" in company.refused(f"ssh {CARL} {target}")
    company.open_terminal("other", company.step("forward").replace("factory1", "factory2"))
    company.laptop.until("cat other.log", "Warning: no intention allows.*Ready")
    assert "factory" not in company.laptop.shell.tries(_tool(5020))[0]
    company.laptop.run("kill -- -$other")
    history = company.hub.until(company.step("history").replace("\n", " && "), "to .plc.factory2")
    for line in (
        'connected to "plc.factory1"',
        'forwarded a port to "plc.factory1"',
        'was refused a call to "plc.factory2"',
    ):
        assert f"carl {line} as contractor" in history


def _get_nothing_else_from_sshd(company: Company) -> None:
    hub = company.hub
    laptop = company.laptop
    hub.run(f"(umask 0; {_ECHO} hub /run/echo.sock & {_ECHO} hub 0.0.0.0 7000 &)")
    hub.until(_tool(7000), "hub ping")
    for request in "", "'id -u'", "'plc.factory1; id'", "-- -token=x", "'forward -help'", "'$(id)'":
        assert "has no shell" in company.refused(f"ssh {CARL} {request}")
    assert "Connection closed" in company.refused(f"sftp {CARL}")
    assert "needs no sign-in" in company.refused(f"ssh {CARL} login")
    assert "PTY allocation request failed" in company.refused(f"ssh -tt {CARL}")
    for address in "127.0.0.1:7000", f"{HUB}:7000", "127.0.0.1:8500", f"{HUB}:61001":
        assert "administratively prohibited" in company.refused(f"ssh -W {address} {CARL}")
    strict = "timeout 20 ssh -N -o ExitOnForwardFailure=yes"
    for listener in "127.0.0.1:61001", "0", "/run/taken.sock":
        assert "forwarding failed" in company.refused(f"{strict} -R {listener}:localhost:1 {CARL}")
    company.open_terminal("socket", f"ssh -N -L 5021:/run/echo.sock {CARL}")
    laptop.until(f"{_tool(5021)}; cat socket.log", "open failed")
    laptop.run("kill -- -$socket")
    variables = "-o 'SetEnv=LD_PRELOAD=/missing.so CONSUL_HTTP_ADDR=127.0.0.1:7000'"
    output = laptop.run(f"echo ping | ssh {variables} {CARL} plc.factory1")
    assert output == "factory1 ping"


def _gain_nothing_from_the_operators_settings(company: Company) -> None:
    hub = company.hub
    laptop = company.laptop
    assert int(hub.run("id -u carl")) >= 1000, "the firewall trusts system users"
    laptop.run("for key in ca other; do ssh-keygen -q -t ed25519 -N '' -f $key; done")
    laptop.run("ssh-keygen -q -s ca -I other -n carl,root other.pub")
    hub.run(f"echo {laptop.run('cat ca.pub')} > /etc/ssh/ca.pub")
    hub.run(f"printf '#!/bin/sh\\necho %s\\n' '{laptop.run('cat other.pub')}' > /etc/ssh/keys")
    hub.run(
        "chmod 755 /etc/ssh/keys; printf '%s\\n' 'TrustedUserCAKeys /etc/ssh/ca.pub'"
        " 'AuthorizedKeysCommand /etc/ssh/keys' 'AuthorizedKeysCommandUser nobody'"
        " 'Match Address 10.0.0.0/8' 'AllowTcpForwarding yes' 'AllowStreamLocalForwarding yes'"
        " 'PermitOpen any' 'PermitListen any' > /etc/ssh/sshd_config.d/00-office.conf;"
        " kill -HUP $(cat /run/sshd.pid)"
    )
    other = "ssh -n -o IdentitiesOnly=yes -i other"
    laptop.until(f"{other} root@{HUB} echo admitted as '$USER'", "admitted as root")
    assert "Permission denied" in company.refused(f"{other} {CARL} plc.factory1")
    strict = "timeout 20 ssh -N -o ExitOnForwardFailure=yes"
    socket = "/var/lib/proconsul-people/carl/private/socket"
    assert "forwarding failed" in company.refused(f"{strict} -R {socket}:localhost:1 {CARL}")
    # If the operator's block does come first, the options of his key still confine him.
    hub.run("mv /etc/ssh/sshd_config.d/{00-office,0-first}.conf; kill -HUP $(cat /run/sshd.pid)")
    laptop.until(f"echo ping | ssh {CARL} plc.factory1", "factory1 ping")
    assert "administratively prohibited" in company.refused(f"ssh -W 127.0.0.1:7000 {CARL}")
    for listener in "7001", "0", "127.0.0.1:1":
        assert "forwarding failed" in company.refused(f"{strict} -R {listener}:localhost:1 {CARL}")
    hub.run("rm /etc/ssh/sshd_config.d/0-first.conf; kill -HUP $(cat /run/sshd.pid)")
    laptop.until(f"echo ping | ssh {CARL} plc.factory1", "factory1 ping")


def _sign_in_as_a_colleague(company: Company) -> None:
    hub = company.hub
    laptop = company.laptop
    vault = company.start_provider()
    config = configure_vault(vault, [CALLBACK])
    (hub.shell.directory / "staff.json").write_text(json.dumps(config))
    hub.run("proconsul acl auth-method create -name staff -type oidc -config @staff.json")
    hub.run(company.step("add_sign_in"))
    hub.run(
        "proconsul acl binding-rule create -method staff -bind-type role -bind-name people-dial"
    )
    hub.run("proconsul intention create dc:main/people dc:factory2/plc")
    hub.run(company.step("add_sign_in").replace("ada@example", "bob@example"))

    def sign_in(command: str) -> str:
        company.open_terminal("login", command)
        (url,) = re.findall(r"https://\S+", laptop.until("cat login.log", "Paste"))
        laptop.run(f"curl -fsS '{CALLBACK}?{urlencode(authorize(vault, url))}'")
        return laptop.until("cat login.log", "ended with")

    assert "not signed in" in company.refused(f"ssh ada@{HUB} plc.factory2")
    as_bob = company.step("login").replace("ada@", "bob@").replace("61002", "61003")
    assert "this account is for bob@example.com" in sign_in(as_bob)
    assert "not signed in" in company.refused(f"ssh bob@{HUB} plc.factory2")
    assert "Signed in as ada@example.com" in sign_in(company.step("login"))
    laptop.until(f"echo ping | ssh ada@{HUB} plc.factory2", "factory2 ping")


def _share_no_port(company: Company) -> None:
    hub = company.hub
    laptop = company.laptop
    hub.run(f"{_ECHO} squatter 127.0.0.1 61001 & squatter=$!; disown")
    hub.until("ss -ltn", "127.0.0.1:61001")
    assert "tell an administrator" in company.refused(company.step("forward"))
    assert "squatter" not in company.refused(f"echo ping | timeout 8 ssh -W 127.0.0.1:61001 {CARL}")
    hub.run("kill $squatter")
    company.open_terminal("forward", company.step("forward"))
    laptop.until("cat forward.log", "Ready")
    assert "prohibited" in company.refused(f"ssh -W 127.0.0.1:61001 ada@{HUB}")
    for user in "root", "nobody":
        assert "factory" not in hub.shell.tries(f"setpriv --reuid {user} {_tool(61001)}")[0]
    assert laptop.run(_tool(5020)) == "factory1 ping"


def _log_in_to_a_factory(company: Company) -> None:
    company.hub.run("proconsul intention create dc:main/contractor dc:factory1/ssh")
    company.laptop.run(f"echo '{company.step('ssh_config')}' >> /root/.ssh/config")
    company.laptop.until("ssh -n factory1 hostname", "^.*factory1\n")
    assert "no intention allows" in company.refused("ssh factory2 hostname")


def _lose_access_by_removal(company: Company) -> None:
    laptop = company.laptop
    company.open_terminal("shell", "ssh -T factory1")
    company.open_terminal("kept", f"ssh -N -M -S /run/kept {CARL}")
    laptop.until("echo 'echo I am $USER' > shell.in; cat shell.log", "I am root")
    laptop.until(f"echo ping | ssh -S /run/kept -F /dev/null {CARL} plc.factory1", "factory1 ping")
    began = time.monotonic()
    assert "SSH account carl on this machine is closed" in company.hub.run(company.step("remove"))
    laptop.until("cat shell.log", "ended with 255")
    laptop.until("cat forward.log", "ended with 1")
    assert time.monotonic() - began < END_S
    assert "Permission denied" in company.refused(f"ssh {CARL} plc.factory1")


def _lose_access_on_a_date(company: Company) -> None:
    laptop = company.laptop
    end = datetime.now(UTC) + timedelta(seconds=70)
    assert "127.0.0.1:61004" in company.add_carl(end.isoformat(timespec="seconds"))
    company.open_terminal("forward", company.step("forward").replace("61001", "61004"))
    laptop.until("cat forward.log", "Ready")
    company.open_terminal("tool", "(exec 8<> /dev/tcp/127.0.0.1/5020; echo held >&8; cat <&8)")
    laptop.until("cat tool.log", "factory1 held")
    # A connection from before his removal gets neither his new token nor his new port.
    kept = f"ssh -S /run/kept {CARL}"
    assert "keys have changed" in company.refused(f"{kept} plc.factory1")
    assert "refused by peer" in company.refused(f"{kept} -W 127.0.0.1:61004")
    assert "ended" not in laptop.run("cat tool.log")
    time.sleep(max(0.0, (end - datetime.now(UTC)).total_seconds()))
    laptop.until("cat tool.log", "ended with")
    laptop.until("cat forward.log", "The token of carl has expired.*ended with 1")
    assert (datetime.now(UTC) - end).total_seconds() < END_S
    assert "access of carl has ended" in company.refused(f"ssh {CARL} plc.factory1")
