"""How the tables are installed and restored, and what happens without nftables or after an upgrade."""

import shutil
import socket
from copy import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from proconsul.client import AgentAbsentError
from proconsul.host import system as host
from proconsul.host import texts
from proconsul.host.firewall import agent_ports, gateway_limit, rules, tables
from proconsul.host.firewall.guards import GuardedPort
from proconsul.host.services import callers, enforcement, lifecycle, planning, service_tokens
from proconsul.host.services.callers import AllowedUsers
from proconsul.host.services.definition import DeclaredUpstream
from proconsul.runtime import atomic_file
from proconsul.settings.network import Addresses
from proconsul.util import closed_upstreams
from proconsul.util.command_errors import CommandError
from tests.support.fake_firewall import FakeFirewall
from tests.unit.host.firewall.test_callers import ADA, BOB, DIRECTORY_USER, WEB, add, status_of

THEIRS = "-A OUTPUT -j THEIRS"
OLD_CHAIN = [
    "-N PROCONSUL_UPSTREAMS",
    "-A OUTPUT -p tcp -m tcp --tcp-flags SYN SYN -j PROCONSUL_UPSTREAMS",
    "-A PROCONSUL_UPSTREAMS -d 127.0.0.1/32 -m owner --uid-owner 1000-60000 -j REJECT",
]


def reboot(firewall: FakeFirewall) -> None:
    shutil.rmtree(closed_upstreams.FILE.parent)
    firewall.tables = {}
    firewall.iptables = []


def fail_to_enforce(folder: Path) -> None:
    with pytest.raises(FileNotFoundError):
        enforcement.enforce(folder)


def test_a_deleted_or_changed_table_is_restored(tmp_path: Path, firewall: FakeFirewall) -> None:
    add(tmp_path, WEB)
    enforcement.enforce(tmp_path)
    installed = dict(firewall.tables)
    assert tables.restore() == []
    for changed in ({}, {tables.SERVICES: "accept"}):
        firewall.tables = changed
        assert tables.restore() == [tables.SERVICES]
        assert firewall.tables == installed


def test_a_saved_copy_of_a_table_that_we_no_longer_need_is_deleted_again(
    tmp_path: Path, firewall: FakeFirewall
) -> None:
    enforcement.enforce(tmp_path)
    firewall.tables = {tables.SERVICES: "outdated"}
    assert tables.restore() == [tables.SERVICES]
    assert not firewall.tables
    firewall.tables = {tables.SERVICES: "outdated"}
    enforcement.enforce(tmp_path)
    assert not firewall.tables


def test_an_outdated_copy_that_is_loaded_during_a_repair_is_not_taken_for_our_table(
    tmp_path: Path, firewall: FakeFirewall, monkeypatch: pytest.MonkeyPatch
) -> None:
    add(tmp_path, WEB)
    enforcement.enforce(tmp_path)
    installed = firewall.tables
    firewall.tables = {}

    def run_before_a_reload(*command: str, stdin: str = "") -> str:
        output = firewall.run(*command, stdin=stdin)
        if stdin:
            firewall.tables = {tables.SERVICES: "outdated"}
            monkeypatch.setattr(host, "run", firewall.run)
        return output

    monkeypatch.setattr(host, "run", run_before_a_reload)
    tables.restore()
    assert firewall.tables == installed


def notes_for_the_agent() -> set[str]:
    names = {path.name for path in closed_upstreams.FILE.parent.iterdir()}
    return names - {closed_upstreams.FILE.name, tables.state_directory().name}


def test_the_agent_is_told_of_a_table_while_it_cannot_be_installed(
    tmp_path: Path, firewall: FakeFirewall
) -> None:
    add(tmp_path, WEB)
    firewall.has_nft = False
    fail_to_enforce(tmp_path)
    assert notes_for_the_agent() == {"in-use", "missing-proconsul_services"}
    firewall.has_nft = True
    enforcement.enforce(tmp_path)
    assert notes_for_the_agent() == {"in-use"}


def test_a_machine_that_guards_no_service_needs_no_nftables(
    tmp_path: Path, firewall: FakeFirewall
) -> None:
    firewall.has_nft = False
    add(tmp_path, replace(WEB, name="open", id="open"), "*")
    table = agent_ports.table_for(Addresses(http=(("127.0.0.1", 8500),)))
    with pytest.raises(FileNotFoundError):
        tables.install(table)
    with pytest.raises(FileNotFoundError):
        enforcement.enforce(tmp_path, [enforcement.GuardedInstance(WEB, AllowedUsers())])
    assert notes_for_the_agent() == set()
    firewall.has_nft = True
    tables.install(table)
    assert notes_for_the_agent() == {"in-use"}


def test_only_guarded_upstreams_stay_closed_while_there_is_no_firewall(
    tmp_path: Path, firewall: FakeFirewall
) -> None:
    add(tmp_path, WEB)
    add(tmp_path, replace(WEB, name="open", id="open"), "*")
    assert closed_upstreams.are_closed("web")
    firewall.has_nft = False
    fail_to_enforce(tmp_path)
    assert list(filter(closed_upstreams.are_closed, ("web", "open"))) == ["web"]
    firewall.has_nft = True
    enforcement.enforce(tmp_path)
    assert not closed_upstreams.are_closed("web")


def test_without_a_firewall_a_service_is_refused_and_keeps_its_users(
    tmp_path: Path, firewall: FakeFirewall, monkeypatch: pytest.MonkeyPatch
) -> None:
    add(tmp_path, WEB, ADA)
    firewall.has_nft = False
    for module, name, result in (
        (service_tokens, "wait_for_own_tokens", None),
        (planning, "plan", WEB),
        (planning, "effective", WEB),
        (lifecycle.service_options, "requested", Mock(protocol="", choice="")),
        (lifecycle, "_publish_names", None),
        (lifecycle.missing, "forget", None),
    ):
        monkeypatch.setattr(module, name, Mock(return_value=result))
    monkeypatch.setattr(lifecycle, "_install", install := Mock())
    machine = Mock(folder=tmp_path, directory=None)
    request = planning.InstanceRequest(name="web")
    with pytest.raises(CommandError, match=r"nftables is not installed.*-allow-user '\*'"):
        lifecycle.add(machine, request, print, [BOB])
    assert (install.called, callers.read(tmp_path, "web").names) == (False, (ADA,))
    lifecycle.add(machine, request, print, ["*"])
    assert install.called


def test_the_old_chain_stays_through_a_reboot_until_the_table_is_in_force(
    tmp_path: Path, firewall: FakeFirewall
) -> None:
    add(tmp_path, WEB)
    firewall.has_nft = False
    firewall.iptables = [*OLD_CHAIN, THEIRS]
    fail_to_enforce(tmp_path)
    reboot(firewall)
    fail_to_enforce(tmp_path)
    assert sorted(firewall.iptables) == sorted(OLD_CHAIN)
    assert not closed_upstreams.are_closed("web")
    row = status_of(tmp_path)
    assert row.finding
    assert (row.finding.cause.id, row.is_problem) == ("firewall-outdated", False)

    firewall.has_nft = True
    firewall.iptables.append(THEIRS)
    enforcement.enforce(tmp_path)
    assert (firewall.iptables, list(firewall.tables)) == ([THEIRS], [tables.SERVICES])
    assert not (tmp_path / "old-chains").exists()


def test_an_upgrade_without_any_firewall_leaves_a_running_sidecar_open_until_the_next_boot(
    tmp_path: Path, firewall: FakeFirewall
) -> None:
    firewall.has_nft = False
    with socket.create_server(("127.0.0.1", 0)) as sidecar:
        add(
            tmp_path,
            replace(WEB, upstreams=(DeclaredUpstream("db", "", sidecar.getsockname()[1]),)),
        )
        callers.store(tmp_path, "web", AllowedUsers())
        fail_to_enforce(tmp_path)
    fail_to_enforce(tmp_path)
    assert not closed_upstreams.are_closed("web")
    reboot(firewall)
    fail_to_enforce(tmp_path)
    assert closed_upstreams.are_closed("web")


def test_the_upgrade_admits_the_applications_present_user_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    add(tmp_path, replace(WEB, port=1))
    callers.path_of(tmp_path, "web").write_text(f'{{"names":["{ADA}"]}}\n')
    for listening in ({DIRECTORY_USER, int(BOB), 65534}, {DIRECTORY_USER + 1}):
        monkeypatch.setattr(callers, "users_at", Mock(return_value=listening))
        enforcement.enforce(tmp_path)
        assert callers.read(tmp_path, "web").names == (str(DIRECTORY_USER), ADA)


def test_only_system_users_may_respond_at_the_agents_ports(firewall: FakeFirewall) -> None:
    addresses = Addresses(http=(("127.0.0.1", 8500), "/run/socket"), dns=(("127.0.0.1", 8600),))
    tables.install(agent_ports.table_for(addresses))
    for port in (8500, 8600):
        assert firewall.rules_at(tables.AGENT, f"127.0.0.1 . {port}") == [
            "meta skuid { 0-999, 61184-65519 } return",
            "drop",
        ]
    rules.SYN_COOKIES.write_text("2\n")
    body = agent_ports.table_for(addresses).body
    assert ("tcp sport" in body, "udp sport" in body) == (False, True)


def test_no_text_of_an_address_reaches_the_rules() -> None:
    assert str(GuardedPort.at(("fe80::1%x; flush ruleset", 1)).ip) == "fe80::1"
    assert str(GuardedPort.at(("::ffff:192.0.2.7", 1)).ip) == "192.0.2.7"
    assert GuardedPort.at(("; flush ruleset", 1)).ip is None


@pytest.mark.parametrize(("tracked", "limit"), [(262144, 25000), (16384, 4096)])
def test_a_gateway_limits_all_addresses_but_those_of_gateways_and_of_its_datacenter(
    tmp_path: Path,
    firewall: FakeFirewall,
    monkeypatch: pytest.MonkeyPatch,
    tracked: int,
    limit: int,
) -> None:
    monkeypatch.setattr(gateway_limit, "TRACKED_MAX", tmp_path / "nf_conntrack_max")
    gateway_limit.TRACKED_MAX.write_text(f"{tracked}\n")
    machine = Mock(folder=tmp_path, stamp=Mock(wan_listeners=(("", 443),)))
    gateway_limit.enforce(machine)
    assert not firewall.tables

    atomic_file.write(tmp_path / texts.GATEWAY_TOKEN_FILE, "token")
    client = machine.client.return_value
    client.catalog.nodes.return_value = [Mock(address="10.0.0.2")]
    service = Mock(address="gw.example", tagged_addresses={"wan": Mock(address="198.51.100.2")})
    client.federation.mesh_gateways.return_value = {
        "dc2": [Mock(node=Mock(address="10.1.0.1"), service=service)]
    }
    for _ in range(2):
        gateway_limit.enforce(machine)
        table = firewall.tables.pop(tables.GATEWAY)
        assert "tcp dport { 443, 8443 }" in table
        assert "ip saddr { 10.0.0.2, 10.1.0.1, 198.51.100.2 } accept" in table
        assert f"ip saddr ct count over {limit} }} reject" in table
        machine.client.side_effect = AgentAbsentError("stopped")
