"""Who may call an added service and its upstreams."""

import json
import os
import socket
from contextlib import suppress
from copy import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from proconsul.cli.machine import firewall as command
from proconsul.cli.main import main
from proconsul.host import system as host
from proconsul.host.firewall import tables, users
from proconsul.host.services import callers, definition, edits, enforcement
from proconsul.host.services.callers import AllowedUsers
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.host.status.firewall import firewall_rows, observe_firewall
from proconsul.host.status.observations import LocalMachine
from proconsul.host.status.rows import StatusRow
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.util.command_errors import CommandError, UsageError
from tests.support.fake_firewall import FakeFirewall

DB = DeclaredUpstream("db", "", 20000, aliases=(("127.128.0.1", 5432), ("fd00::1", 5432)))
WEB = Definition("web", "web", port=0, check_path="", upstreams=(DB,))
ADA = "51001"
BOB = "51002"
DIRECTORY_USER = 1234401107
REFUSAL = [
    "tcp flags & (syn | ack) == syn reject with tcp reset",
    "meta skuid >= 0 reject with tcp reset",
]


def admitting(*named: str) -> list[str]:
    return [f"meta skuid {{ {', '.join(['0-999', *named, '61184-65519'])} }} return", *REFUSAL]


def add(folder: Path, service: Definition, *named: str) -> AllowedUsers:
    callers.store(folder, service.id, callers.choose(folder, service, named))
    definition.path_of(folder, service.id).write_text(definition.encode(service.document()))
    return callers.read(folder, service.id)


def test_a_new_service_refuses_everybody_but_the_systems_users(tmp_path: Path) -> None:
    allowed = add(tmp_path, WEB)
    ids = (0, 499, 500, 999, 1000, 60000, 60100, 61184, 65519, 65534, 100000, DIRECTORY_USER)

    def admitted() -> list[int]:
        return [user for user in ids if not allowed.refuses(user)]

    assert admitted() == [0, 499, 500, 999, 61184, 65519]
    users.LOGIN_DEFS.write_text("# UID_MIN 1\nSYS_UID_MIN 100\nUID_MIN\t500\nUID_MAX 200000\n")
    assert admitted() == [0, 499, 61184, 65519]
    users.LOGIN_DEFS.write_text("UID_MIN 200000\nSYS_UID_MAX 500\n")
    assert admitted() == [0, 499, 500, 61184, 65519]
    users.LOGIN_DEFS.write_text("UID_MIN 200000\n")
    assert admitted() == [0, 499, 500, 999, 1000, 60000, 61184, 65519]


def test_an_untrusted_system_user_is_refused_like_a_login_user(
    tmp_path: Path, firewall: FakeFirewall, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(users, "UNTRUSTED_SYSTEM_USERS", ("700",))
    add(tmp_path, WEB)
    enforcement.enforce(tmp_path)
    admitted, *_ = firewall.rules_at(tables.SERVICES, "127.0.0.1 . 20000")
    assert admitted == "meta skuid { 0-699, 701-999, 61184-65519 } return"


def test_a_user_of_a_directory_is_stored_by_number(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(users, "name_of", {int(ADA): "ada", DIRECTORY_USER: "dora"}.get)
    allowed = add(tmp_path, WEB, ADA, str(DIRECTORY_USER))
    assert allowed.names == (str(DIRECTORY_USER), "ada")
    assert allowed.describe() == "only root, dora, ada and system services"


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
    assert add(tmp_path, replace(WEB, name="shop", id="shop")) == AllowedUsers(has_all_users=True)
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
    assert add(tmp_path, WEB, "root") == AllowedUsers(has_all_users=True)


@pytest.mark.parametrize("named", [BOB, "*"])
def test_a_failed_change_admits_nobody(tmp_path: Path, named: str) -> None:
    before = add(tmp_path, WEB, ADA)
    messages: list[str] = []
    with suppress(CommandError), callers.kept_on_failure(tmp_path, "web", messages.append):
        add(tmp_path, WEB, named)
        raise CommandError("The agent rejects the file")
    assert callers.read(tmp_path, "web") == before
    assert messages == ["==> web keeps its earlier users"]


def test_the_new_users_stay_with_a_new_definition_whose_sidecar_fails(tmp_path: Path) -> None:
    add(tmp_path, WEB, ADA)
    with suppress(CommandError), callers.kept_on_failure(tmp_path, "web", print):
        add(tmp_path, replace(WEB, port=1), BOB)
        raise CommandError("The unit does not start")
    assert callers.read(tmp_path, "web").names == (BOB,)


def test_every_address_of_an_upstream_gets_a_rule(tmp_path: Path, firewall: FakeFirewall) -> None:
    add(tmp_path, WEB, ADA)
    document = WEB.document()
    query = {"destination_type": "prepared_query", "destination_name": "q", "local_bind_port": 9}
    proxy = document["service"]["connect"]["sidecar_service"]["proxy"]
    proxy["upstreams"].append(query | {"local_bind_address": "0.0.0.0"})
    definition.path_of(tmp_path, "web").write_text(json.dumps(document))
    enforcement.enforce(tmp_path)
    for key in ("127.0.0.1 . 20000", "::1 . 20000", "127.128.0.1 . 5432", "fd00::1 . 5432", "9"):
        assert firewall.rules_at(tables.SERVICES, key) == admitting(ADA)
    assert "!= { 127.128.0.1 . 5432 } reject" in firewall.tables[tables.SERVICES]


def test_a_damaged_file_of_callers_admits_only_the_systems_users(
    tmp_path: Path, firewall: FakeFirewall
) -> None:
    add(tmp_path, WEB, ADA)
    callers.path_of(tmp_path, "web").write_text("{")
    enforcement.enforce(tmp_path)
    assert firewall.rules_at(tables.SERVICES, "127.0.0.1 . 20000") == admitting()


def test_a_typo_in_a_services_file_does_not_open_its_running_sidecar(
    tmp_path: Path, firewall: FakeFirewall
) -> None:
    add(tmp_path, WEB, ADA)
    edits.save_base(tmp_path, WEB)
    path = definition.path_of(tmp_path, "web")
    path.write_text(path.read_text() + ",")
    enforcement.enforce(tmp_path)
    assert firewall.rules_at(tables.SERVICES, "127.0.0.1 . 20000") == admitting(ADA)
    path.unlink()
    enforcement.enforce(tmp_path)
    assert not firewall.tables


@pytest.mark.parametrize(("listening", "is_spared"), [("127.0.0.1", False), ("0.0.0.0", True)])
def test_the_applications_port_is_guarded_however_it_listened_when_it_was_added(
    tmp_path: Path, listening: str, is_spared: bool
) -> None:
    with socket.create_server((listening, 0)) as application:
        api = replace(WEB, port=application.getsockname()[1], upstreams=())
        assert callers.is_open_to_all(api, add(tmp_path, api)) == is_spared
    assert not callers.is_open_to_all(api, add(tmp_path, api))  # It is stopped meanwhile.
    guards = enforcement.guards_for(enforcement.read_all(tmp_path)).callers
    assert [(str(row.port.ip), row.spares_wildcard) for row in guards] == [
        ("127.0.0.1", is_spared),
        ("::1", is_spared),
    ]


def device(host_name: str, port: int, *further: int) -> Definition:
    target = ExternalTarget(host=host_name, port=port, further_ports=further)
    return replace(WEB, port=port, upstreams=(), address=host_name, external=target)


def test_a_device_is_guarded_although_a_local_program_has_its_port(
    tmp_path: Path, firewall: FakeFirewall
) -> None:
    with socket.create_server(("0.0.0.0", 0)) as unrelated:
        port = unrelated.getsockname()[1]
        add(tmp_path, device("192.0.2.7", port))
    enforcement.enforce(tmp_path)
    assert firewall.rules_at(tables.SERVICES, f"192.0.2.7 . {port}") == admitting()


def test_every_port_of_a_device_is_guarded(tmp_path: Path, firewall: FakeFirewall) -> None:
    add(tmp_path, device("192.0.2.7", 80, 5900, 5901))
    enforcement.enforce(tmp_path)
    for port in (80, 5900, 5901):
        assert firewall.rules_at(tables.SERVICES, f"192.0.2.7 . {port}") == admitting()


def test_the_status_says_that_a_host_name_is_not_guarded(tmp_path: Path) -> None:
    add(tmp_path, device("plc.example", 502))
    assert status_of(tmp_path).state.startswith("plc.example:502 is not guarded")


def test_the_users_of_each_service_may_call_an_application_that_they_share(
    tmp_path: Path, firewall: FakeFirewall
) -> None:
    add(tmp_path, replace(WEB, port=1, upstreams=()), ADA)
    add(tmp_path, replace(WEB, port=1, upstreams=(), name="www", id="www"), BOB)
    enforcement.enforce(tmp_path)
    assert firewall.rules_at(tables.SERVICES, "127.0.0.1 . 1") == admitting(f"{ADA}-{BOB}")


def test_only_system_users_may_take_the_place_of_a_stopped_sidecar(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host, "runs_systemd", lambda: True)
    add(tmp_path, WEB, ADA)
    guards = enforcement.guards_for(enforcement.read_all(tmp_path)).listeners
    assert [row.users for row in guards] == [users.system_users()] * 4


def test_the_command_installs_the_rules_and_lists_the_users(
    tmp_path: Path,
    firewall: FakeFirewall,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    add(tmp_path, WEB, ADA)
    monkeypatch.setattr(command, "checked_folder", lambda _: tmp_path)
    assert main(["services", "firewall", "-format=json"]) == 0
    assert json.loads(capsys.readouterr().out) == [
        {"ID": "web", "Everybody": False, "Users": [ADA]}
    ]
    assert firewall.rules_at(tables.SERVICES, "127.0.0.1 . 20000") == admitting(ADA)
    firewall.has_nft = False
    assert main(["services", "firewall"]) == 1
    assert "nftables is not installed" in capsys.readouterr().err


def status_of(folder: Path) -> StatusRow:
    [row] = rows_of(folder)
    return row


def rows_of(folder: Path) -> list[StatusRow]:
    observed = observe_firewall(
        Mock(folder=folder, directory=None, has_units=False), definition.read_all(folder)
    )
    machine = LocalMachine(datacenter="dc1", node="n", address="", roles=(), folder=folder)
    return list(firewall_rows(machine, observed))


def test_the_status_names_the_callers_only_while_the_rules_are_there(
    tmp_path: Path, firewall: FakeFirewall, monkeypatch: pytest.MonkeyPatch
) -> None:
    add(tmp_path, replace(WEB, port=1), ADA)
    assert status_of(tmp_path).is_problem
    assert "other local users may reach" in status_of(tmp_path).state

    enforcement.enforce(tmp_path)
    assert (
        status_of(tmp_path).state
        == f"only root, {ADA} and system services may call its port 1 and its upstreams"
    )
    monkeypatch.setattr(callers, "users_at", lambda _: {int(BOB)})
    assert status_of(tmp_path).is_problem
    assert f"but it runs as {BOB}" in status_of(tmp_path).state

    firewall.tables[tables.SERVICES] += "accept"
    assert "missing or outdated" in status_of(tmp_path).state
    firewall.has_nft = False
    assert status_of(tmp_path).is_problem
    assert "nftables does not work" in status_of(tmp_path).state


def test_the_status_says_that_an_application_has_begun_to_listen_on_all_addresses(
    tmp_path: Path,
) -> None:
    with socket.socket() as application:
        application.bind(("0.0.0.0", 0))
        port = application.getsockname()[1]
        add(tmp_path, replace(WEB, port=port))
        enforcement.enforce(tmp_path)
        application.listen()
        of_port, of_upstreams = rows_of(tmp_path)
    assert of_port.state == (
        f"its port {port} listens on all addresses, so every local user can call it, except at 127.0.0.1"
    )
    assert of_upstreams.state.startswith("only root and system services may call its upstreams")


def test_the_status_names_all_callers_of_a_shared_port(tmp_path: Path) -> None:
    for name, user in (("api", ADA), ("shop", "*"), ("www", BOB)):
        add(tmp_path, replace(WEB, port=1, upstreams=(), name=name, id=name), user)
    enforcement.enforce(tmp_path)
    assert [row.state for row in rows_of(tmp_path)] == [
        f"only root, {ADA}, {BOB} and system services may call its port 1, which it shares with {others}"
        for others in ("www", "api, www", "api")
    ]


def test_udp_ports_are_guarded_as_udp(tmp_path: Path) -> None:
    target = ExternalTarget(host="192.0.2.7", port=161, udp_ports=(161,), is_udp_only=True)
    upstream = DeclaredUpstream.parse("plc/161/udp:20000")
    add(tmp_path, Definition("plc", "plc", 161, "", (), external=target))
    add(tmp_path, replace(WEB, upstreams=(upstream,)))
    guards = enforcement.guards_for(enforcement.read_all(tmp_path)).callers
    assert {(str(row.port.ip), row.port.number, row.port.transport) for row in guards} == {
        ("192.0.2.7", 161, "udp"),
        ("127.0.0.1", 20000, "udp"),
        ("::1", 20000, "udp"),
    }
