"""The SSH accounts of people, on a machine whose users, sshd and agent are stand-ins."""

import json
import os
import pwd
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest
from cryptography.hazmat.primitives import serialization as s
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from proconsul.cli import arrival
from proconsul.cli.acl import ssh_command
from proconsul.cli.command import out
from proconsul.cli.main import main
from proconsul.client.models import ACLToken
from proconsul.domain.acl.ready_roles import dialling_role
from proconsul.host import system
from proconsul.host.firewall import tables
from proconsul.host.ssh_accounts import account as accounts
from proconsul.host.ssh_accounts import lifecycle, sshd
from proconsul.host.ssh_accounts.account import SshRequest, parse_request, read_account
from proconsul.util.command_errors import CommandError
from tests.support.fake_firewall import FakeFirewall
from tests.unit.cli.cli_support import Agent, fake_agent


def new_key() -> str:
    public = Ed25519PrivateKey.generate().public_key()
    return public.public_bytes(s.Encoding.OpenSSH, s.PublicFormat.OpenSSH).decode()


ADD = "/v1/operator/people/add"
KEY = new_key()
OTHER_KEY = new_key()


class Hub:
    """`overrides` has the lines that `sshd -T` prints before those of our file."""

    def __init__(
        self,
        directory: Path,
        agent: Agent,
        capsys: pytest.CaptureFixture[str],
        firewall: FakeFirewall,
    ) -> None:
        self.directory = directory
        self.agent = agent
        self.homes = {"www": "/var/www"}
        self.overrides = ""
        self.firewall = firewall
        self._capsys = capsys
        role = dialling_role("people")
        for path, body in {
            "acl/replication": {},
            "acl/policies": [],
            "acl/policy": {"ID": "p", "Rules": role.rules},
            f"acl/role/name/{role.name}": {"ID": "r", "Policies": [{"ID": "p"}]},
            "acl/auth-methods": [{"Name": "staff", "Type": "oidc"}],
            "operator/people/add": {"Roles": [role.name], "Token": {"SecretID": "first-secret"}},
            "acl/token/self": {"Description": "person carl"},
            "operator/people": {},
            "operator/people/remove": {},
            "operator/people/restrict": {},
        }.items():
            agent.responses[f"/v1/{path}"] = 200, body

    def user(self, name: str) -> pwd.struct_passwd:
        return pwd.struct_passwd((name, "*", os.getuid(), os.getgid(), "", self.homes[name], ""))

    def run_program(self, program: str, *arguments: str, stdin: str = "") -> str:
        if program == "nft" or "tables" in program:
            return self.firewall.run(program, *arguments, stdin=stdin)
        if program == "useradd":
            assert "--system" not in arguments, "she could call every upstream of this machine"
            self.homes[arguments[-1]] = arguments[-2].removeprefix("--home-dir=")
            return ""
        user = arguments[-1].partition(",")[0].removeprefix("user=")
        lines = self.block(user).read_text().splitlines()[2:]
        return self.overrides + "\n".join(map(str.strip, lines))

    def block(self, user: str) -> Path:
        return sshd.CONFIG_DIRECTORY / f"0-proconsul-{user}.conf"

    def run(self, *arguments: str) -> str:
        """Returns the output, which begins with `failed` after an error."""
        status = main(["people", *arguments])
        return "failed " * bool(status) + "".join(self._capsys.readouterr())

    def add(self, name: str, *flags: str, keys: str = KEY) -> str:
        path = self.directory / "keys.pub"
        path.write_text(keys)
        return self.run("add", "-ssh-key", str(path), *flags, name)

    def tokens_created(self) -> int:
        additions = (row for row in self.agent.requests if row[1].startswith(ADD))
        return sum("dry-run" not in row[1] for row in additions)


@pytest.fixture
def hub(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Iterator[Hub]:
    with fake_agent(monkeypatch) as agent:
        found = Hub(tmp_path, agent, capsys, FakeFirewall(tmp_path, monkeypatch))
        monkeypatch.setenv("CONSUL_HTTP_TOKEN", "of-the-operator")
        monkeypatch.setenv("SSH_ORIGINAL_COMMAND", "plc.factory1")
        monkeypatch.setattr(accounts, "HOMES", tmp_path / "homes")
        monkeypatch.setattr(sshd, "CONFIG_DIRECTORY", tmp_path / "sshd_config.d")
        monkeypatch.setattr(sshd, "find_sshd", lambda: "sshd")
        monkeypatch.setattr(lifecycle, "check_machine", lambda: None)
        monkeypatch.setattr(system, "run", found.run_program)
        monkeypatch.setattr(ssh_command, "check_port", lambda *_: None)
        monkeypatch.setattr(pwd, "getpwnam", found.user)
        monkeypatch.setattr(arrival, "conclude", lambda *arguments: out(arguments[-1]))
        yield found


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("login", SshRequest("login")),
        ("plc.factory1", SshRequest("dial", "plc.factory1")),
        ("login.dc1", SshRequest("dial", "login.dc1")),
        ("forward plc.factory1", SshRequest("forward", "plc.factory1")),
    ],
)
def test_an_account_takes_three_forms(text: str, wanted: SshRequest) -> None:
    assert parse_request(text) == wanted


@pytest.mark.parametrize(
    "text",
    [
        "", "forward", "-help", "-token=x", "forward -help", "forward a b", "login now", "plc\n",
        "plc;id", "$(id)", "../token", "/usr/lib/openssh/sftp-server", "scp -t .", "plc:22",
        "forward plc:0.0.0.0:22", "plc?x", "plç", "a" * 256,
    ],
)  # fmt: skip
def test_an_account_takes_nothing_else(text: str) -> None:
    assert parse_request(text) is None


@pytest.mark.parametrize(
    "text",
    [
        "",
        f'command="sh" {KEY}',
        f"cert-authority {KEY}",
        KEY[:-8],
        "-----BEGIN OPENSSH PRIVATE KEY-----",
        f"{KEY}\nnonsense",
    ],
)
def test_only_plain_public_keys_are_accepted(text: str) -> None:
    with pytest.raises(CommandError):
        sshd.public_keys(text)


def test_an_account_is_confined_and_keeps_her_token_to_itself(hub: Hub) -> None:
    printed = hub.add("carl", keys=f"# his laptop\r\n{KEY} carl@laptop\r\n")
    assert "ssh -L 5020:127.0.0.1:61001 carl@HUB forward" in printed
    assert "first-secret" not in printed
    account = read_account("carl")
    assert account.token_file.read_text() == "first-secret"
    assert account.token_file.parent.stat().st_mode & 0o077 == 0
    (line,) = account.keys_file.read_text().splitlines()
    assert line.startswith(
        'restrict,port-forwarding,permitopen="127.0.0.1:61001",permitlisten="127.0.0.1:1",expiry-time="'
    )
    assert line.endswith(f'people ssh-command carl 61001" {KEY}')
    assert {
        "Match User carl", "AllowTcpForwarding local", "PermitOpen 127.0.0.1:61001", "PermitTunnel no",
        "AllowStreamLocalForwarding no", "AllowAgentForwarding no", "X11Forwarding no", "PermitTTY no",
        "PermitUserRC no", "AuthenticationMethods publickey", "AcceptEnv PROCONSUL_UNUSED",
    } <= set(map(str.strip, hub.block("carl").read_text().splitlines()))  # fmt: skip


@pytest.mark.parametrize(
    "line",
    [
        "permitopen any", "acceptenv *", "allowtcpforwarding yes",
        "authorizedkeyscommand /usr/bin/directory-keys", "trustedusercakeys /etc/ssh/ca.pub",
    ],
)  # fmt: skip
def test_nobody_is_admitted_if_sshd_would_allow_more(hub: Hub, line: str) -> None:
    hub.overrides = f"{line}\n"
    assert "sshd would not apply" in hub.add("carl")
    assert not read_account("carl").keys_file.exists()
    assert not hub.block("carl").exists()
    assert hub.tokens_created() == 0


def test_no_user_of_somebody_else_is_taken_over(hub: Hub) -> None:
    hub.add("carl@example.com")
    assert "belongs to another person" in hub.add("carl@example.org")
    assert "already has an ordinary user www" in hub.add("www")
    assert "begins with a letter" in hub.add("ada", "-ssh-user", "../x")
    assert hub.tokens_created() == 1
    assert json.JSONDecoder().raw_decode(
        hub.add("carl@example.org", "-ssh-user", "carl2", "-format", "json")
    )[0] == {"User": "carl2", "Port": 61002, "Identity": "people"}


@pytest.mark.parametrize(
    "flags", ["-role read", "-identity a -identity b", "-sign-in nobody", "-sign-in=", "-ssh-key="]
)
def test_flags_that_do_not_fit_change_nothing(hub: Hub, flags: str) -> None:
    assert hub.add("carl", *flags.split()).startswith("failed")
    assert (hub.tokens_created(), accounts.all_accounts()) == (0, [])


def test_a_renewal_without_an_identity_keeps_that_of_his_role(hub: Hub) -> None:
    kept = {"Roles": ["people-dial-vendor"], "KeepsRoles": True, "Token": {"SecretID": "second"}}
    hub.agent.responses[ADD] = 200, kept
    with mock.patch("proconsul.cli.acl.people._ensure_role"):
        assert "keeps the role people-dial-vendor" in hub.add("carl")
    assert read_account("carl").identity == "vendor"
    assert not any("role=" in row[1] for row in hub.agent.requests)


def test_a_name_that_only_an_account_has_is_known_to_its_removal(hub: Hub) -> None:
    hub.add("ada@example.com", "-sign-in", "staff")
    assert hub.run("remove", "ada").startswith("failed")
    for _ in range(2):
        assert not hub.run("remove", "ada@example.com").startswith("failed")


def test_a_connection_of_a_withdrawn_key_gets_neither_the_new_token_nor_the_new_port(
    hub: Hub,
) -> None:
    hub.add("carl")
    first = read_account("carl")
    hub.add("carl", keys=f"{OTHER_KEY}\n{KEY}")
    assert read_account("carl") == first, "a renewal with a further key keeps the port"
    assert ssh_command._secret(first) == "first-secret"
    hub.add("carl", keys=OTHER_KEY)
    assert read_account("carl").port == 61002
    assert ssh_command._secret(first) == ""
    assert "keys have changed" in hub.run("ssh-command", "carl", "61001")


def test_only_she_may_listen_at_her_port_and_nobody_at_her_former_one(hub: Hub) -> None:
    for key in KEY, OTHER_KEY:
        hub.add("carl", keys=key)
    assert hub.firewall.rules_at(tables.PEOPLE, "127.0.0.1 . 61002") == [
        f"meta skuid {{ {os.getuid()} }} return",
        "drop",
    ]
    assert hub.firewall.rules_at(tables.PEOPLE, "127.0.0.1 . 61001") == ["drop"]


def test_a_removal_closes_the_account_and_its_port_is_never_given_out_again(hub: Hub) -> None:
    hub.add("carl")
    account = read_account("carl")
    hub.run("remove", "-dry-run", "carl")
    assert account.keys_file.exists()
    assert "account carl on this machine is closed" in hub.run("remove", "carl")
    assert (account.keys_file.exists(), account.token_file.read_text()) == (False, "")
    assert "was closed" in hub.run("ssh-command", "carl", "61001")
    assert ":61002 " in hub.add("ada")
    assert ":61003 " in hub.add("carl")


@pytest.mark.parametrize("owner", [(403, "ACL not found"), (200, {"Description": "person bob"})])
def test_no_call_is_made_without_a_valid_token_of_hers(hub: Hub, owner: tuple[int, object]) -> None:
    hub.add("carl")
    hub.agent.responses["/v1/acl/token/self"] = owner
    hub.agent.requests.clear()
    assert "access of carl has ended" in hub.run("ssh-command", "carl", "61001")
    assert [token for *_, token in hub.agent.requests] == ["first-secret"]


def test_an_account_that_signs_in_loses_its_token_and_never_uses_the_agents_default(
    hub: Hub,
) -> None:
    hub.add("carl")
    assert "carl@HUB login" in hub.add("carl", "-sign-in", "staff")
    assert hub.tokens_created() == 1
    hub.agent.requests.clear()
    assert "not signed in" in hub.run("ssh-command", "carl", "61001")
    assert hub.agent.requests == []


@pytest.mark.parametrize(
    ("person", "kept", "ended"), [("carl", "new", "old"), ("bob", "old", "new")]
)
def test_a_sign_in_is_kept_only_if_it_is_hers(
    hub: Hub, monkeypatch: pytest.MonkeyPatch, person: str, kept: str, ended: str
) -> None:
    hub.add("carl", "-sign-in", "staff")
    token_file = read_account("carl").token_file
    token_file.write_text("old")
    token = ACLToken(secret_id="new", description=f"person {person}")
    monkeypatch.setattr(ssh_command, "sign_in", lambda *_: token)
    monkeypatch.setattr(ssh_command, "_end_with_session", lambda: None)
    monkeypatch.setenv("SSH_ORIGINAL_COMMAND", "login")
    assert hub.run("ssh-command", "carl", "61001").startswith("failed") == (person != "carl")
    assert token_file.read_text() == kept
    assert hub.agent.requests[-1][1::2] == ("/v1/acl/logout", ended)
