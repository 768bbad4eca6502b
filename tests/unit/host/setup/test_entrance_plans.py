"""What `setup` decides about the role ssh."""

import shutil
import socket
import subprocess
from copy import replace
from pathlib import Path

import pytest

from proconsul.host import texts
from proconsul.host.changes.actions import WriteFile
from proconsul.host.changes.executor import Executor
from proconsul.host.changes.unit_files import StartUnits, StopUnit
from proconsul.host.entrance import host_key
from proconsul.host.firewall import users
from proconsul.host.setup.entrance import CheckSshPort, CreateHostKey
from proconsul.host.setup.observation import MachineState
from proconsul.host.setup.options import SetupOptions, resolve_spec
from proconsul.host.ssh_accounts.account import OldAccount
from proconsul.host.ssh_accounts.ending import LockAccounts
from proconsul.host.stamp import Stamp, without_stamp
from proconsul.host.texts import AGENT_UNIT, CONFIG_DIRECTORY, GATEWAY_UNIT, SSH_UNIT
from proconsul.util.command_errors import CommandError
from tests.unit.host.setup.test_planner import (
    BOTH,
    installed,
    kinds,
    of_type,
    plan_for,
    removed,
    secrets,
    spec,
)

ALL = (*BOTH, "ssh")


def entrance() -> MachineState:
    state = installed(ALL)
    return replace(
        state, paths=state.paths | {CONFIG_DIRECTORY / "tokens/ssh", texts.SSH_HOST_KEY_FILE}
    )


@pytest.mark.parametrize(
    ("before", "given", "after"),
    [
        ("server gateway", "ssh", "server gateway ssh"),
        ("server gateway", "", "server gateway"),
        ("client", "ssh", "ssh"),
        ("edge", "ssh", "edge ssh"),
        ("ssh", "edge", "edge ssh"),
        ("server", "ssh edge", "server edge ssh"),
        ("server ssh", "", "server ssh"),
        ("server ssh", "server", "server"),
        ("edge ssh", "client edge", "edge"),
        ("ssh", "client", "client"),
    ],
)
def test_the_role_ssh_alone_takes_no_role_away(before: str, given: str, after: str) -> None:
    earlier = installed(tuple(before.split())).agent_file
    desired = resolve_spec(SetupOptions(roles=given.split(), address="127.0.0.1"), earlier)
    assert desired.roles == tuple(after.split())
    assert desired.ssh_port == (2222 if "ssh" in after else 0)


def test_the_port_outlasts_a_setup_with_fewer_options(tmp_path: Path) -> None:
    stamp = spec(ALL, ssh_port=2200, wan_listeners=(("", 443),)).stamp
    text = f"{stamp.lines}\nserver = true\n"
    (tmp_path / "agent.hcl").write_text(text)
    assert (Stamp.read(tmp_path), without_stamp(text)) == (stamp, "server = true\n")
    assert (earlier := entrance().agent_file)
    for roles in ((), ["ssh"], ["edge"], ["server", "ssh"]):
        options = SetupOptions(roles=roles, address="127.0.0.1")
        assert resolve_spec(options, replace(earlier, stamp=stamp)).ssh_port == 2200


@pytest.mark.parametrize(
    ("roles", "port", "reason"),
    [(["ssh"], 0, "is no port"), (["ssh"], 65536, "is no port"), ([], 22, "add -role ssh")],
)
def test_a_wrong_port_is_refused(roles: list[str], port: int, reason: str) -> None:
    options = SetupOptions(roles=roles, ssh_port=port, address="127.0.0.1")
    with pytest.raises(CommandError, match=reason):
        resolve_spec(options, installed(BOTH).agent_file)


@pytest.mark.parametrize(("port", "owner"), [(8300, "agent"), (8443, "gateway"), (443, "edge")])
def test_the_port_of_another_role_is_refused_before_that_runs(port: int, owner: str) -> None:
    with pytest.raises(CommandError, match=f"The {owner} needs port {port}"):
        plan_for(installed(BOTH), spec((*BOTH, "edge", "ssh"), ssh_port=port))


def test_a_taken_port_is_an_error_that_names_the_flag() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        check = CheckSshPort(("127.0.0.1",), taken.getsockname()[1])
        with pytest.raises(CommandError, match=r"already in use.*-ssh-port"):
            check.check(Executor(print, print))


def test_adding_and_removing_an_entrance_spares_the_state_the_gateway_and_the_host_key() -> None:
    adding = plan_for(installed(BOTH), spec(ALL))
    assert kinds(adding).startswith("CheckSshPort")
    assert not removed(adding)
    assert secrets(adding)["tokens/ssh"] == 0o600
    assert CreateHostKey(texts.SSH_HOST_KEY_FILE) in adding
    assert StartUnits((AGENT_UNIT, GATEWAY_UNIT, SSH_UNIT)) in adding
    removing = plan_for(entrance(), spec(BOTH))
    assert removed(removing) == {"tokens/ssh", f"{SSH_UNIT}.service.d/10-setup.conf"}
    assert StopUnit(GATEWAY_UNIT) not in adding + removing


def test_a_repeated_setup_keeps_the_host_key_and_the_sessions() -> None:
    steps = kinds(plan_for(entrance(), spec(ALL))).split()
    assert not {"StopUnit", "CreateHostKey", "CheckSshPort"}.intersection(steps)


@pytest.mark.parametrize(("port", "has_capability"), [(443, True), (2200, False)])
def test_another_port_restarts_only_the_entrance(port: int, has_capability: bool) -> None:
    plan = plan_for(entrance(), spec(ALL, ssh_port=port))
    assert of_type(StopUnit, plan) == [StopUnit(SSH_UNIT)]
    (drop_in,) = of_type(WriteFile, plan)
    assert f" -listen :{port} " in drop_in.text
    assert ("CAP_NET_BIND_SERVICE" in drop_in.text) == has_capability


def test_every_setup_locks_old_accounts_before_a_server_can_refuse() -> None:
    accounts = (OldAccount("carl"),)
    assert LockAccounts(accounts) in plan_for(installed(BOTH), spec(BOTH), old_accounts=accounts)
    steps = kinds(plan_for(installed(BOTH), spec(ALL), old_accounts=accounts)).split()
    assert steps.index("LockAccounts") < steps.index("InviteSelf")


def test_the_firewall_refuses_the_entrances_user(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(users, "id_of", {texts.USER: 97, texts.SSH_USER: 98}.get)
    assert [uid in users.system_users() for uid in (97, 98, 99)] == [True, False, True]


def test_openssh_shows_the_same_fingerprint(tmp_path: Path) -> None:
    if not shutil.which("ssh-keygen"):
        pytest.skip("OpenSSH is not installed")
    host_key.create(path := tmp_path / "key")
    assert path.stat().st_mode & 0o777 == 0o600
    shown = subprocess.check_output(["ssh-keygen", "-lf", path], text=True)
    assert shown.split()[1] == host_key.fingerprint(path)


@pytest.mark.parametrize("content", [b"", b"ssh-ed25519 AAAA", bytes(range(256))])
def test_a_damaged_host_key_is_not_replaced_unasked(tmp_path: Path, content: bytes) -> None:
    (path := tmp_path / "key").write_bytes(content)
    with pytest.raises(CommandError, match="Restore it, or delete it"):
        host_key.fingerprint(path)
