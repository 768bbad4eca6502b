"""Root's commands get hostile values in each field from a server, and in each file of the agent."""

import json
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from copy import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock, PropertyMock

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import asdict

from proconsul.cli import tokens
from proconsul.cli.command import err, out, out_bytes
from proconsul.cli.main import load_command, main
from proconsul.cli.setup.this_machine import options_from
from proconsul.client import ApiError, Client, ConnectionSettings
from proconsul.config.goflags import parse
from proconsul.config.sources import parse_object
from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.domain.errors import DomainError
from proconsul.enrolment import client
from proconsul.enrolment.token_recovery import token_file
from proconsul.enrolment.validation import check_enrolment
from proconsul.gossip import keyring_file
from proconsul.host import system as host
from proconsul.host import texts
from proconsul.host.privileges import as_user
from proconsul.host.setup import observation
from proconsul.host.setup.options import resolve_spec
from proconsul.host.setup.server_identity import ServerIdentity
from proconsul.host.setup.spec import HOST_DNS
from proconsul.runtime import regular_file
from proconsul.util.command_errors import CommandError
from proconsul.util.errors import ProconsulError
from tests.support.enrolment_support import Cluster, applicant, started_primary
from tests.unit.cli.cli_support import fake_agent

ADDRESS = f"127.252.{os.getpid() // 250 % 250}.{os.getpid() % 250 + 1}"
NOBODY = 65534
LINE = InvitationLine(
    "secret", (), "dc2", "consul", ("server",), "dc1", (("gw.example.", 443),), (("fd00::1", 8300),)
)
ATTACKS = (
    "\nExecStartPre=/bin/id", " LD_PRELOAD=/tmp/x", '" } pid_file = "x', "; $(id)", "\x1b[2J", "\0",
    "\r", "\x85", "\u2028", "%h x", "{{ GetPrivateIP }}", "provider=k8s kubeconfig=/x", "/../ x",
)  # fmt: skip
SYNTAX = st.lists(st.sampled_from([*"a \"'\\$%{};#=\n\r\0é", "${", "<<"])).map("".join)
type Output = pytest.CaptureFixture[str]

cluster = pytest.fixture(started_primary, name="cluster")
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")


def mutations(value: Any) -> Iterator[Any]:
    """Yields copies with an attack in one string, number or key, at any depth."""
    if isinstance(value, str):
        for attack in ATTACKS:
            yield from (attack, value + attack, attack + value)
    elif isinstance(value, int):
        yield from (-1, 1 << 40)
    elif isinstance(value, tuple):
        for at, item in enumerate(value):
            yield from ((*value[:at], new, *value[at + 1 :]) for new in mutations(item))
    else:
        for key, item in value.items():
            yield from (value | {key: new} for new in mutations(item))
            yield from (value | {new: item} for new in (*mutations(key), "initial_management"))


def set_up(directory: Path) -> int:
    (directory / "config").mkdir(exist_ok=True)
    (directory / "config/local.hcl").write_text(f'client_addr = "{ADDRESS}"\n')
    return main(["setup", "-dir", str(directory), "-node", "new", "-address", ADDRESS])


async def test_no_field_of_an_enrolment_can_carry_an_attack(cluster: Cluster) -> None:
    line = await cluster.invite("dc1", "client")
    machine = applicant("web")
    honest = replace(await client.enrol(line, machine), primary_gateways=("[fd00::1]:443",))
    check_enrolment(honest, line, machine)
    for field, value in asdict(honest).items():
        attacks = list(mutations(value))
        if field == "membership":  # Its rows are JSON, and those of unknown kinds are dropped.
            attacks = [value | {key: attack} for key in value for attack in ATTACKS]
        assert attacks, field
        for attack in attacks:
            with pytest.raises(DomainError, match=f"invalid {field.title().replace('_', '')},"):
                check_enrolment(replace(honest, **{field: attack}), line, machine)


async def test_a_machine_refuses_a_domain_with_a_line_of_a_unit(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    line = await cluster.invite("dc1", "client")
    honest = await client.enrol(line, applicant("web"))
    forged = replace(honest, domain="consul\nExecStartPre=/bin/id")
    monkeypatch.setattr("proconsul.enrolment.provisioning.Enrolment", lambda **_: forged)
    with pytest.raises(DomainError, match="invalid Domain"):
        await client.enrol(await cluster.invite("dc1", "client"), applicant("db"))


@pytest.mark.parametrize("field", sorted(asdict(LINE).keys() - {"secret", "pins"}))
def test_no_field_of_an_invitation_can_carry_an_attack(field: str) -> None:
    """The secret and the pins are never written or shown."""
    assert InvitationLine.parse(LINE.encode()) == LINE
    for attack in mutations(getattr(LINE, field)):
        with pytest.raises(DomainError, match="has an invalid"):
            InvitationLine.parse(replace(LINE, **{field: attack}).encode())


@pytest.mark.parametrize(
    ("domain", "options", "is_routed"),
    [("consul", [], True), ("com", [], False), ("corp.example", ["-host-dns"], True)],
)
def test_only_the_operator_gives_the_agent_another_domain_of_the_host(
    domain: str,
    options: list[str],
    is_routed: bool,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(texts, "CONFIG_DIRECTORY", tmp_path)
    line = replace(LINE, domain=domain).encode()
    flags = ["-node", "new", "-address", ADDRESS, "-join", line, *options]
    spec = resolve_spec(options_from(parse(load_command("setup").flags, flags)), None)
    assert (HOST_DNS not in spec.declined) == is_routed


@given(SYNTAX, SYNTAX)
def test_any_string_stays_one_value_in_hcl(key: str, value: str) -> None:
    written = parse_object(texts.secrets_config(value, {key: value}), "hcl", "secrets.hcl")
    assert written == {"encrypt": value, "acl": {"tokens": {key: value}}}


@given(SYNTAX)
def test_any_string_stays_one_word_in_a_unit_or_is_refused(domain: str) -> None:
    if not domain.isprintable():
        with pytest.raises(CommandError, match="cannot be written into a unit"):
            texts.dns_drop_in("a:1", domain)
        return
    _, line = texts.dns_drop_in("a:1", domain).splitlines()
    words = shlex.shlex(line, posix=True)
    words.whitespace_split = True
    words.escapedquotes = "'\""  # unlike a shell, systemd has escapes in both kinds of quotes
    assert list(words) == ["Environment=SERVER=a:1", f"DOMAIN={domain.replace('%', '%%')}"]


def test_no_control_character_reaches_a_terminal(
    capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = "".join(map(chr, range(0xA0)))
    out(json.dumps(text, ensure_ascii=False))
    assert json.loads(capsys.readouterr().out) == text
    out_bytes(text.encode())
    assert capsys.readouterr().out == text + "\n"
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    out(text)
    err(text)
    out_bytes(text.encode())
    assert {char for char in "".join(capsys.readouterr()) if not char.isprintable()} == {"\t", "\n"}


def test_a_token_from_a_file_adds_no_header() -> None:
    with pytest.raises(ApiError, match="HTTP does not allow"):
        Client(ConnectionSettings(token="a\r\n b")).agent.info()


def test_no_file_of_the_agent_makes_a_command_wait(tmp_path: Path) -> None:
    assert set_up(tmp_path) == 0
    data = tmp_path / "data"
    (data / "acl-tokens.json").touch()
    files = [path for path in data.rglob("*") if path.is_file()]
    assert len(files) > 7
    for path in files:
        saved = path.rename(tmp_path / "saved")
        os.mkfifo(path)
        assert main(["status", "-dir", str(tmp_path)]) == 1
        token_file.read(data)
        with suppress(OSError, ProconsulError):
            ServerIdentity.read(data)
            keyring_file.load(data / keyring_file.LAN_FILE, None, "LAN")
        saved.replace(path)


def test_a_device_and_a_huge_file_are_not_read(tmp_path: Path) -> None:
    with pytest.raises(OSError, match="Not a regular file"):
        regular_file.read(Path("/dev/zero"))
    (sparse := tmp_path / "sparse").touch()
    os.truncate(sparse, regular_file.BYTES_MAX + 1)
    with pytest.raises(OSError, match="too large"):
        regular_file.read(sparse)


@pytest.mark.parametrize("part", [".", "config", "config/tokens", "config/local.hcl", "data"])
def test_no_command_trusts_a_directory_that_others_can_change(
    part: str, tmp_path: Path, capsys: Output
) -> None:
    assert set_up(tmp_path) == 0
    (tmp_path / part).chmod(0o777)
    for command in (
        "setup",
        "status",
        "acl recover",
        "reset -yes -force",
        "services add web",
        "services names",
        "services remove web",
    ):
        assert main([*command.split(), "-dir", str(tmp_path)])
        assert "Another user can change" in capsys.readouterr().err


@needs_root
def test_root_keeps_none_of_its_groups_in_the_agents_directory() -> None:
    before = os.getgroups()
    os.setgroups([0])
    try:
        with as_user(NOBODY, NOBODY):
            inside = os.geteuid(), os.getegid(), os.getgroups()
        assert inside == (NOBODY, NOBODY, [])
        assert (os.geteuid(), os.getgroups()) == (0, [0])
    finally:
        os.setgroups(before)


@needs_root
def test_root_takes_no_token_from_another_users_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "tokens").mkdir()
    (tmp_path / "tokens/management").write_text("secret")
    monkeypatch.setattr(tokens, "CONFIG_DIRECTORY", str(tmp_path))
    monkeypatch.setattr(ConnectionSettings, "has_expected_listener", lambda _: True)
    assert tokens.with_root_token(ConnectionSettings()).token == "secret"
    os.chown(tmp_path, NOBODY, NOBODY)
    assert not tokens.with_root_token(ConnectionSettings()).token


@needs_root
def test_root_refuses_a_file_of_settings_that_another_user_owns(tmp_path: Path) -> None:
    (target := tmp_path / "target").touch()
    (tmp_path / "local.json").symlink_to(target)
    host.check_directories(tmp_path, None)
    os.chown(target, NOBODY, 0)
    with pytest.raises(CommandError, match=f"Another user can change {target}"):
        host.check_directories(tmp_path, None)


@needs_root
def test_the_remedy_does_not_give_the_management_token_to_the_agent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert set_up(tmp_path) == 0
    config = tmp_path / "config"
    monkeypatch.setattr(host, "CONFIG_DIRECTORY", config)
    os.chown(config, NOBODY, NOBODY)
    with pytest.raises(CommandError) as refusal:
        host.check_directories(config, None)
    subprocess.run(["sh", "-c", str(refusal.value).split("`")[1]], check=True)
    host.check_directories(config, None)
    assert (config / "secrets.hcl").stat().st_mode & 0o777 == 0o640
    assert (config / "tokens/management").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("command", ["kv export", "kv get -recurse", "kv get -detailed a"])
def test_a_pipe_gets_the_control_characters_of_a_key(
    command: str, capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = "a\x7f\x85"  # JSON escapes neither of them
    with fake_agent(monkeypatch) as agent:
        agent.responses["/v1/kv/"] = agent.responses["/v1/kv/a"] = (200, [{"Key": key}])
        assert main(command.split()) == 0
    assert key in capsys.readouterr().out


def test_setup_loads_its_code_for_raft_before_it_drops_root(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    as_owner = Mock(return_value=nullcontext())
    lazy_module = Mock()
    # Its function reports whether the user had changed at the time of the import.
    type(lazy_module).has_state = PropertyMock(
        side_effect=lambda: Mock(return_value=as_owner.called)
    )
    monkeypatch.setattr(host, "as_owner", as_owner)
    monkeypatch.setattr(observation, "raft_log", lazy_module)
    was_dropped = observation._has_raft_state(Mock(data=tmp_path), is_dry_run=False)
    assert (was_dropped, as_owner.called) == (False, True)
