"""tutorials/team.md, typed by ordinary users of a client, with Vault, SSH, PostgreSQL and a shop behind NAT.

The machines share this host's files, but have their own accounts and home directories.
"""

import re
import shlex
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from urllib.parse import urlencode

import pytest

from proconsul.dev import netns
from tests.e2e.bare_machines import ROOT, SLOW_S, steps_of
from tests.e2e.nat_sites import BOTH, NatSite, behind, start_router
from tests.e2e.setup_federation import Node
from tests.e2e.test_dial_from_a_client import _add, _join
from tests.e2e.typed_machines import only_gateways, some_machines
from tests.interop.test_oidc_login import authorize, configure_vault
from tests.support import peers
from tests.support.certs import TestAuthority
from tests.support.vault_support import NAME, Vault

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(900)]

PAGE = "tutorials/team.md"
STEPS = steps_of(PAGE)
CALLBACK = "http://localhost:8550/oidc/callback"
REMOVAL_S = 30
_ACCOUNTS = """
mount -t tmpfs -o mode=755 none /srv
grep '^root:' /etc/passwd > passwd
echo sshd:x:1500:1500::/:/bin/false >> passwd
id=1500
for user in ada bob grace; do
  echo "$user:*:$((++id)):$id::/srv/$user:/bin/bash" >> passwd
  install -d -m 700 -o $id /srv/$user /srv/$user/.ssh
done
mount --bind passwd /etc/passwd"""
_SSHD = """
mount -t tmpfs -o mode=755 none /run && mkdir /run/sshd
for package in $PACKAGES/{openssh-server,libwrap0}_*.deb; do dpkg-deb -x $package sshd; done
ssh-keygen -q -t ed25519 -N '' -f host-key
LD_LIBRARY_PATH=$(echo $PWD/sshd/usr/lib/*-gnu) $PWD/sshd/usr/sbin/sshd -f /dev/null \
  -h $PWD/host-key -o ListenAddress=127.0.0.1 -E $PWD/sshd.log"""
# PostgreSQL refuses to run as root, so it gets a user namespace.
_POSTGRESQL = """
programs="unshare --map-user=65534 --map-group=65534 $POSTGRESQL"
$programs/initdb --no-sync --no-locale -U ada -D data
(unshare --ipc $programs/postgres -D data -F -h 127.0.0.1 -k '' \
  --dynamic-shared-memory-type=mmap &> postgres.log &)"""


class Team(ExitStack):
    """The hub with the provider, the desk, and the shop."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self._directory = directory
        self.tokens: dict[str, str] = {}
        """The `CONSUL_HTTP_TOKEN` of each user who has one."""
        self.untyped = set(STEPS)

    def start(self) -> None:
        machines = some_machines(self._directory, (1, 2, 3), only_gateways((1, 2)))
        first, second, router = self.enter_context(machines)
        start_router(router)
        box = self.enter_context(behind(router, self._directory / "shop2", 103))
        self.hub = Node(first, "dc1", "s1", BOTH)
        self.desk = Node(second, "dc1", "desk", "client")
        self.shop = NatSite(router, box, "shop2")
        for node in self.hub, self.desk, self.shop:
            node.run(f"PATH=$PATH:{Path(peers.envoy()).parent}")
        self.desk.run(f"PATH={peers.postgresql()}:$PATH")
        self._start_provider()
        assert not self.hub.set_up()
        self.hub.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
        self.hub.wait_until_ready()
        _join(self.hub, self.desk, "-role client")
        self.shop.join(self.hub, "-branch -outbound-only -service ssh")
        self._start_applications()

    def _start_provider(self) -> None:
        namespace = self.hub.shell.namespace
        self.vault = Vault(self._directory / "vault", partial(netns.connect, namespace))
        self.vault.files = TestAuthority(self.vault.home).issue("provider", (NAME, "127.0.0.1"))
        self.enter_context(self.vault.running(netns.command(namespace, [])))
        config = configure_vault(self.vault, [CALLBACK])
        self.hub.run(
            f"export SSL_CERT_FILE={self.vault.files.ca} ISSUER={config['OIDCDiscoveryURL']}"
            f" CLIENT_ID={config['OIDCClientID']} CLIENT_SECRET={config['OIDCClientSecret']}"
        )

    def _start_applications(self) -> None:
        shop = self.shop
        shop.run(f"unset CONSUL_HTTP_TOKEN; POSTGRESQL={peers.postgresql()}{_POSTGRESQL}")
        _add(shop, "ssh -port 22 -protocol tcp")
        self.desk.shell.empty_roots_home()
        self.desk.run(_ACCOUNTS)
        shop.run(f"PACKAGES={peers.debian_packages()}/shop{_ACCOUNTS}{_SSHD}")
        for user in "ada", "bob":
            self.desk.run(self.command(user, "ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519"))
            key = self.desk.run(f"cat /srv/{user}/.ssh/id_ed25519.pub")
            shop.run(f"echo {key} > /srv/{user}/.ssh/authorized_keys")

    def step(self, name: str) -> str:
        self.untyped.discard(name)
        return STEPS[name]

    def command(self, user: str, script: str) -> str:
        """Returns a line for the desk that runs a script as this user. Each command has to succeed."""
        token = f"CONSUL_HTTP_TOKEN={self.tokens[user]}" if user in self.tokens else ""
        return (
            f"setpriv --reuid {user} --regid 1500 --clear-groups env -i -C /srv/{user}"
            f' HOME=/srv/{user} PATH="$PATH" {token} bash -ec {shlex.quote(script)}'
        )

    def types(self, user: str, step: str) -> str:
        output = self.desk.run(self.command(user, self.step(step)))
        print(output)
        return output

    def is_refused(self, user: str, step: str) -> str:
        output, status = self.desk.shell.tries(
            f"{self.command(user, self.step(step))} < /dev/null", SLOW_S
        )
        print(output)
        assert status, output
        return output

    def open_terminal(self, user: str, step: str) -> None:
        """Starts a step that keeps running. It reads the pipe `STEP.in`, and writes to `STEP.log`."""
        command = self.command(user, self.step(step))
        self.desk.run(
            f"rm -f {step}.*; mkfifo {step}.in; touch {step}.log;"
            f" ({{ {command}; echo ended with $?; }} <> {step}.in &> {step}.log &)"
        )

    def sign_in(self) -> str:
        """Runs Ada's `login`, and does the work of her browser."""
        self.open_terminal("ada", "login")
        (url,) = re.findall(r"https://\S+", self.desk.until("cat login.log", "Paste"))
        self.desk.run(f"curl -fsS '{CALLBACK}?{urlencode(authorize(self.vault, url))}'")
        return self.desk.until("cat login.log", "ended with")


@pytest.fixture
def team(tmp_path: Path) -> Iterator[Team]:
    peers.namespaces()
    with Team(tmp_path) as found:
        found.start()
        yield found


def test_a_colleague_signs_in_works_and_is_removed(team: Team) -> None:
    _add_the_database(team)
    _admit(team)
    _work(team)
    _change_the_policy(team)
    _remove(team)
    _read_the_history(team)
    _make_mistakes(team)
    assert not team.untyped


def _add_the_database(team: Team) -> None:
    team.hub.run(team.step("grant"))
    _add(team.shop, team.step("database").strip().removeprefix("proconsul services add "))


def _admit(team: Team) -> None:
    team.hub.run(f"bash -ec {shlex.quote(team.step('staff'))}")
    team.hub.run(f"bash -ec {shlex.quote(team.step('provider'))}")
    secrets = re.findall(r"(?m)^[-0-9a-f]{36}$", team.hub.run(team.step("add")))
    team.tokens = dict(zip(("grace", "bob"), secrets, strict=True))
    assert "Signed in as the person ada@example.com" in team.sign_in()


def _work(team: Team) -> None:
    desk = team.desk
    print(desk.until(team.command("ada", team.step("status")), "Seen from s1.*shop2 reports no"))
    for user in "ada", "bob":
        team.types(user, "ssh_config")
        desk.until(f"echo whoami | {team.command(user, team.step('ssh'))}", user)
    team.open_terminal("ada", "ssh")
    desk.run("echo 'echo I am $USER' | timeout 30 tee ssh.in")
    desk.until("cat ssh.log", "I am ada")
    team.open_terminal("ada", "forward")
    desk.until(team.command("ada", team.step("query")), "current_user.* ada")


def _change_the_policy(team: Team) -> None:
    assert "Permission denied" in team.is_refused("ada", "deny")
    team.types("ada", "query")
    team.types("grace", "deny")
    team.desk.until(f"! {team.command('ada', team.step('query'))}", "closed the connection")


def _remove(team: Team) -> None:
    desk = team.desk
    desk.run("echo 'echo still here' | timeout 30 tee ssh.in")
    assert "ended with" not in desk.until("cat ssh.log", "still here")
    began = time.monotonic()
    assert "CAN SIGN IN AGAIN" in team.types("grace", "remove")
    desk.until("cat ssh.log", "ended with 255")
    assert time.monotonic() - began < REMOVAL_S
    team.is_refused("ada", "ssh")
    team.is_refused("ada", "status")
    assert "bob" in desk.run(f"echo whoami | {team.command('bob', team.step('ssh'))}")


def _read_the_history(team: Team) -> None:
    (lines,) = re.findall(r"(?s)```text\n(.*?)```", (ROOT / "docs" / PAGE).read_text())
    in_order = ".*".join(re.escape(line.strip()) for line in lines.splitlines())
    team.desk.until(team.command("grace", team.step("history")), in_order)
    seen_by_bob = team.types("bob", "history")
    assert "grace changed the service-intentions db" in seen_by_bob
    assert 'they need acl = "read"' in seen_by_bob
    assert "ada@" not in seen_by_bob


def _make_mistakes(team: Team) -> None:
    """Nobody has disabled Ada at the provider, and Grace misspells her name."""

    def run(user: str, arguments: str) -> str:
        return team.desk.run(team.command(user, f"proconsul {arguments}"))

    assert "do not know your token" in run("ada", "logout")
    for _ in range(2):
        assert "Signed in" in team.sign_in()
    mistake = run("grace", "people remove ada 2>&1 || echo status $?")
    assert "KEEP THEIR ACCESS: ada@example.com" in mistake
    assert "status 1" in mistake
    assert "ada" in team.desk.run(f"echo whoami | {team.command('ada', team.step('ssh'))}")
    run("ada", "logout")
    assert re.search(r"ada@example.com +- +0 ", run("grace", "people list"))
    assert "login -type=oidc" in team.is_refused("ada", "ssh")
    assert "ada@example.com CAN SIGN IN AGAIN" in team.types("grace", "remove")
    assert "With an account at a provider, bob" in run("grace", "people remove -dry-run bob")
