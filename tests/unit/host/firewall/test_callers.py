"""Who may call an added service and its upstreams. No test here runs iptables."""

import json
import os
import socket
from copy import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from proconsul.cli.machine import firewall
from proconsul.cli.main import main
from proconsul.host import system as host
from proconsul.host.firewall import agent_ports, chains, users
from proconsul.host.installed import Installed
from proconsul.host.services import callers, definition
from proconsul.host.services.callers import AllowedUsers
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.host.status.firewall import firewall_rows, observe_firewall
from proconsul.host.status.observations import LocalMachine
from proconsul.host.status.rows import StatusRow
from proconsul.settings.network import Addresses
from proconsul.util.command_errors import UsageError

DB = DeclaredUpstream("db", "", 20000, aliases=(("127.128.0.1", 5432), ("fd00::1", 5432)))
WEB = Definition("web", "web", port=0, check_path="", upstreams=(DB,))
ADA = "51001"
BOB = "51002"


@pytest.fixture(autouse=True)
def iptables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Mock:
    """It lists no rules."""
    monkeypatch.setattr(host, "run", program := Mock(return_value=""))
    monkeypatch.setattr(users, "LOGIN_DEFS", tmp_path / "login.defs")
    monkeypatch.delenv("SUDO_UID", raising=False)
    return program


def add(folder: Path, service: Definition, *named: str) -> AllowedUsers:
    callers.store(folder, service.id, callers.choose(folder, service, named))
    definition.path_of(folder, service.id).write_text(definition.encode(service.document()))
    return callers.read(folder, service.id)


def test_a_new_service_refuses_login_users_and_nobody_but_no_system_user(tmp_path: Path) -> None:
    allowed = add(tmp_path, WEB)
    refused = filter(allowed.refuses, (0, 999, 1000, 60000, 60001, 61184, 65534, 100000))
    assert list(refused) == [1000, 60000, 65534]
    users.LOGIN_DEFS.write_text("# UID_MIN 1\nSYS_UID_MIN 100\nUID_MIN\t500\nUID_MAX 200000\n")
    assert list(filter(allowed.refuses, (499, 500, 61184, 100000))) == [500, 100000]


def test_the_user_of_sudo_and_that_of_the_application_may_call(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as application:
        listening = replace(WEB, port=application.getsockname()[1])
        assert callers.application_users(listening) == {os.geteuid()}
        assert not callers.application_users(replace(listening, address="192.0.2.2"))
    monkeypatch.setenv("SUDO_UID", ADA)
    monkeypatch.setattr(callers, "users_at", lambda _: {int(BOB)})
    assert add(tmp_path, listening).names == (ADA, BOB)


def test_the_users_stay_until_others_are_named_and_pass_to_a_new_version(tmp_path: Path) -> None:
    add(tmp_path, WEB, ADA)
    assert add(tmp_path, WEB).names == (ADA,)
    assert add(tmp_path, replace(WEB, id="web-v2")).names == (ADA,)
    assert add(tmp_path, replace(WEB, name="shop", id="shop")) == AllowedUsers()
    assert add(tmp_path, WEB, BOB).names == (BOB,)
    assert add(tmp_path, WEB, "*").is_everybody
    for unknown in ("no such user", "", "1\n2", "4294967295"):
        with pytest.raises(UsageError, match="is no user"):
            add(tmp_path, WEB, unknown)


def test_a_service_that_was_added_without_the_rule_stays_open_until_users_are_named(
    tmp_path: Path,
) -> None:
    definition.path_of(tmp_path, "web").write_text(definition.encode(WEB.document()))
    assert add(tmp_path, WEB).is_everybody
    assert add(tmp_path, WEB, "root") == AllowedUsers()


def test_every_address_of_an_upstream_gets_a_rule(tmp_path: Path, iptables: Mock) -> None:
    add(tmp_path, WEB)
    document = WEB.document()
    query = {"destination_type": "prepared_query", "destination_name": "q", "local_bind_port": 9}
    proxy = document["service"]["connect"]["sidecar_service"]["proxy"]
    proxy["upstreams"].append(query | {"local_bind_address": "0.0.0.0"})
    definition.path_of(tmp_path, "web").write_text(json.dumps(document))
    callers.enforce(tmp_path)
    scripts = {row.args[0]: row.kwargs["stdin"] for row in iptables.call_args_list if row.kwargs}
    refusal = f"{chains.SYN} -m owner --uid-owner 1000-60000 -j REJECT"
    for program, place, port in (
        ("iptables", "-d 127.0.0.1/32", 20000),
        ("iptables", "-d 127.128.0.1/32", 5432),
        ("ip6tables", "-d fd00::1/128", 5432),
        ("iptables", "-o lo", 9),
        ("ip6tables", "-o lo", 9),
    ):
        assert f"{place} -p tcp -m tcp --dport {port} {refusal}" in scripts[f"{program}-restore"]


@pytest.mark.parametrize(("listening", "is_guarded"), [("127.0.0.1", True), ("0.0.0.0", False)])
def test_the_applications_own_port_gets_a_rule_unless_the_whole_network_reaches_it(
    tmp_path: Path, listening: str, is_guarded: bool
) -> None:
    with socket.create_server((listening, 0)) as application:
        api = replace(WEB, port=application.getsockname()[1], upstreams=())
        add(tmp_path, api)
    rules = callers.rules_for(api, add(tmp_path, api))  # The application is stopped meanwhile.
    refusal = f"-d 127.0.0.1/32 -p tcp -m tcp --dport {api.port} {chains.SYN} -m owner --uid-owner 1000-60000"
    assert any(rule.text.startswith(f"{refusal} -j REJECT") for rule in rules) == is_guarded
    assert not callers.rules_for(replace(api, address="192.0.2.2"), AllowedUsers())


def test_the_users_of_each_service_may_call_an_application_that_they_share(
    tmp_path: Path, iptables: Mock
) -> None:
    add(tmp_path, replace(WEB, port=1, upstreams=()), ADA)
    add(tmp_path, replace(WEB, port=1, upstreams=(), name="www", id="www"), BOB)
    callers.enforce(tmp_path)
    script = iptables.call_args.kwargs["stdin"]
    assert max(script.index(ADA), script.index(BOB)) < script.index("REJECT")


def test_the_other_ports_of_a_name_are_refused_after_the_users_are_checked(
    tmp_path: Path, iptables: Mock
) -> None:
    add(tmp_path, WEB)
    callers.enforce(tmp_path)
    scripts = {row.args[0]: row.kwargs["stdin"] for row in iptables.call_args_list if row.kwargs}
    rules = [row for row in scripts["iptables-restore"].splitlines() if "127.128.0.1" in row]
    assert "--uid-owner" in rules[0]
    assert [row.partition("-m tcp ")[2] for row in rules[-2:]] == [
        "--dport 5432 -j RETURN",
        f"{chains.SYN} -j REJECT --reject-with tcp-reset",
    ]


def test_only_system_users_may_respond_at_the_agents_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host, "agent_user", lambda: Mock(pw_uid=1500))
    addresses = Addresses(http=(("127.0.0.1", 8500), "/run/socket"), dns=(("127.0.0.1", 8600),))
    rules = [rule.text for rule in agent_ports.rules_for(addresses)]
    for match in (
        f"--sport 8500 {chains.SYN_ACK}",
        f"--sport 8600 {chains.SYN_ACK}",
        "udp --sport 8600",
    ):
        assert [rule.partition(f"{match} ")[2] for rule in rules if match in rule] == [
            "-m owner --uid-owner 0-999 -j RETURN",
            "-m owner --uid-owner 1500 -j RETURN",
            "-j DROP",
        ]


def test_the_command_restores_the_rules_and_lists_the_users(
    tmp_path: Path,
    iptables: Mock,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    add(tmp_path, WEB, ADA)
    monkeypatch.setattr(firewall, "checked_folder", lambda _: tmp_path)
    monkeypatch.setattr(Installed, "load", lambda _: Mock(has_units=False))
    assert main(["services", "firewall", "-format=json"]) == 0
    assert json.loads(capsys.readouterr().out) == [
        {"ID": "web", "Everybody": False, "Users": [ADA]}
    ]
    assert f"--uid-owner {ADA} -j RETURN" in iptables.call_args.kwargs["stdin"]


def status_of(folder: Path) -> StatusRow:
    observed = observe_firewall(
        Mock(folder=folder, directory=None, has_units=False), definition.read_all(folder)
    )
    machine = LocalMachine(datacenter="dc1", node="n", address="", roles=(), folder=folder)
    [row] = firewall_rows(machine, observed)
    return row


def test_the_status_names_the_callers_only_while_the_rules_are_there(
    tmp_path: Path, iptables: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    web = replace(WEB, port=1)
    rules = callers.rules_for(web, add(tmp_path, web, ADA))
    lines = [f"-A {callers.CHAIN.name} {rule.text}" for rule in rules]
    iptables.return_value = "\n".join(lines)
    assert status_of(tmp_path).is_problem
    assert "every local user can call" in status_of(tmp_path).state

    iptables.return_value += f"\n-A OUTPUT {callers.CHAIN.jumps[0]}"
    assert (
        status_of(tmp_path).state
        == f"only root, {ADA} and system services may call its port 1 and its upstreams"
    )
    monkeypatch.setattr(callers, "users_at", lambda _: {int(BOB)})
    assert status_of(tmp_path).is_problem
    assert f"but it runs as {BOB}" in status_of(tmp_path).state

    iptables.side_effect = FileNotFoundError
    assert not status_of(tmp_path).is_problem
    assert "every local user can call" in status_of(tmp_path).state
