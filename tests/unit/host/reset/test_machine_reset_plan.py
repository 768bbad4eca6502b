"""What `reset` refuses, and what it does to a system. No test here runs systemctl or nft."""

from copy import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.client import ApiError
from proconsul.host import system as host
from proconsul.host import texts, units
from proconsul.host.changes.executor import Executor
from proconsul.host.firewall import tables
from proconsul.host.firewall.rules import FirewallTable
from proconsul.host.installed import Installed
from proconsul.host.reset import actions, planner
from proconsul.host.reset.dependents import Dependents
from proconsul.host.reset.retirement import Retirement
from proconsul.host.services import hosts_file
from proconsul.host.ssh_accounts import account as accounts
from proconsul.runtime import atomic_file
from proconsul.util.command_errors import CommandError
from proconsul.util.refusal import Refusal
from tests.support.old_ssh_accounts import OldHub

ONE = frozenset({"a"})
TWO = frozenset({"a", "b"})
SERVER = Dependents(datacenter="dc2", is_voter=True)
RULES = """\
-N PROCONSUL_AGENT
-N PROCONSUL_PEOPLE
-N PROCONSUL_UPSTREAMS
-A OUTPUT -p udp -j PROCONSUL_AGENT
-A OUTPUT -p udp -j THEIRS"""


@pytest.mark.parametrize(
    ("facts", "reason"),
    [
        ({"datacenters": ONE, "is_last_gateway": True}, ""),
        ({"is_primary": True}, ""),
        ({"is_primary": True, "datacenters": ONE}, "a would lose the primary"),
        ({"spokes": ONE}, "a would lose the only relay"),
        ({"machines": ONE}, "a would lose the last server"),
        ({"voters": ONE, "responding": ONE, "is_primary": True, "datacenters": ONE}, ""),
        ({"voters": ONE, "responding": ONE, "has_leader": False}, "until it has a leader"),
        ({"voters": TWO, "responding": ONE}, "lose its quorum: first start b"),
        ({"voters": TWO | {"c"}, "responding": TWO}, ""),
        ({"voters": TWO | {"c", "d"}, "responding": TWO}, "lose its quorum"),
        ({"is_voter": False, "voters": TWO}, ""),
        ({"is_voter": False, "is_last_gateway": True, "machines": ONE}, ""),
        (
            {"is_voter": False, "is_last_gateway": True, "machines": ONE, "datacenters": ONE},
            "no other working gateway",
        ),
    ],
)
def test_it_is_refused_only_if_others_lose_something(facts: dict[str, Any], reason: str) -> None:
    refusal = replace(SERVER, **facts).refusal()
    assert reason in refusal.reason if refusal and reason else not (refusal or reason)


@pytest.fixture
def system(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Installed:
    """A machine whose directories are all below `tmp_path`."""
    for module, name in (
        (host, "UNIT_DIRECTORY"),
        (host, "PACKAGED_UNIT_DIRECTORY"),
        (texts, "CONFIG_DIRECTORY"),
        (texts, "DATA_DIRECTORY"),
        (texts, "HTTP_PROXY_FILE"),
        (texts, "SSH_HOST_KEY_FILE"),
        (texts, "SSH_DATA_DIRECTORY"),
        (planner, "BACKUPS"),
        (hosts_file, "SYSTEM_FILE"),
        (accounts, "HOMES"),
    ):
        monkeypatch.setattr(module, name, tmp_path / name)
    monkeypatch.setattr(host, "runs_systemd", lambda: True)
    return Installed(None, Mock(data_dir=str(texts.DATA_DIRECTORY)), None)


def test_a_data_directory_that_setup_has_not_chosen_is_not_moved(system: Installed) -> None:
    with pytest.raises(CommandError, match="has not made this agent"):
        planner.places_aside(replace(system, config=Mock(data_dir="/srv")))


def test_all_units_and_rules_go_and_all_data_stays(
    system: Installed, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    hub = OldHub(tmp_path, monkeypatch)
    keys = [path.read_text() for path in hub.homes.glob("*/authorized_keys")]
    wants = host.UNIT_DIRECTORY / "multi-user.target.wants"
    override = units.drop_in("proconsul").with_name("override.conf")
    edited = host.UNIT_DIRECTORY / "proconsul-edge.service"
    data = {
        texts.CONFIG_DIRECTORY / "agent.hcl": "settings",
        texts.DATA_DIRECTORY / "raft/data.mdb": "state",
        planner.BACKUPS / "old.snap": "snapshot",
        texts.HTTP_PROXY_FILE: "password",
        texts.SSH_HOST_KEY_FILE: "host key",
        texts.SSH_DATA_DIRECTORY / "connections.journal": "undelivered rows",
    }
    files = {
        **{
            host.UNIT_DIRECTORY / f"{name}.service": text
            for name, text in texts.units(host.program()).items()
        },
        **dict.fromkeys(
            map(units.drop_in, ("proconsul", "proconsul-sidecar@_external")), "[Service]"
        ),
        **dict.fromkeys((override, edited, wants / "proconsul-sidecar@orphan.service"), "theirs"),
        hosts_file.SYSTEM_FILE: "127.0.0.1 localhost\n127.128.0.1 api.mesh # proconsul\n",
    }
    for path, text in (files | data).items():
        atomic_file.write(path, text)
    calls: list[str] = []
    firewall = hub.firewall
    for name in (tables.AGENT, tables.SERVICES, tables.GATEWAY, tables.PEOPLE):
        tables.install(FirewallTable(name, "rules"))
    firewall.iptables = RULES.splitlines()

    def run(*command: str, stdin: str = "") -> str:
        calls.append(" ".join(command))
        return "" if command[0] == "systemctl" else hub.run(*command, stdin=stdin)

    monkeypatch.setattr(host, "run", run)
    monkeypatch.setattr(actions.LeaveDatacenter, "apply", lambda *_: calls.append("disable leave"))
    retirement = Mock(**{"request.side_effect": lambda **_: calls.append("disable retire")})
    places = planner.places_aside(system)
    Executor(print, print).run(planner.plan_reset(system, places, retirement))

    assert [call.split()[-1].removeprefix("proconsul-") for call in calls if "disable" in call] == [
        *("sidecar@_external", "sidecar@orphan", "edge", "ssh", "retire", "gateway", "leave"),
        *("proconsul", "dns", "firewall"),
    ]
    left = {
        path for path in host.UNIT_DIRECTORY.rglob("*") if path.is_file() and path.parent != wants
    }
    assert left == {override, edited.with_suffix(".service.previous")}
    assert (list(firewall.tables), tables.restore()) == ([], [])
    assert firewall.iptables == ["-A OUTPUT -p udp -j THEIRS"]
    assert hosts_file.SYSTEM_FILE.read_text() == "127.0.0.1 localhost\n"
    assert not any(map(Path.exists, (*data, hub.homes)))
    assert not hub.users
    kept = (path.read_text() for place in places for path in place.rglob("*") if path.is_file())
    assert sorted(kept) == sorted((*data.values(), *keys))
    assert {place.stat().st_mode & 0o777 for place in places} == {0o700}


def test_the_sidecars_start_again_if_the_leader_refuses_at_the_last_moment(
    system: Installed, monkeypatch: pytest.MonkeyPatch
) -> None:
    atomic_file.write(units.drop_in("proconsul-sidecar@web"), "[Service]")
    run = Mock(return_value="")
    monkeypatch.setattr(host, "run", run)
    monkeypatch.setattr(units, "state", lambda name: "active" if "web" in name else "inactive")
    retirement = Mock(**{"request.return_value": Refusal("s1 is the last server")})
    plan = planner.plan_reset(system, [texts.CONFIG_DIRECTORY / "aside"], retirement)
    with pytest.raises(CommandError, match="because s1 is the last server"):
        Executor(print, print).run(plan)
    assert run.call_args.args[1:] == ("enable", "--now", "--no-block", "proconsul-sidecar@web")


@pytest.mark.parametrize(
    ("is_server", "status", "is_forced", "goes"),
    [
        (True, 500, False, False),
        (True, 500, True, True),
        (True, 404, False, True),
        (False, 500, False, True),
    ],
    ids=["server", "forced", "older servers", "client"],
)
def test_only_a_server_has_to_wait_for_a_leader(
    monkeypatch: pytest.MonkeyPatch, is_server: bool, status: int, is_forced: bool, goes: bool
) -> None:
    monkeypatch.setattr(Retirement, "_send", Mock(side_effect=ApiError("No leader", status)))
    retirement = Retirement(Mock(config=Mock(server=is_server)), is_forced, is_last_server=False)
    assert (retirement.request(is_dry_run=False) is None, retirement.is_retired) == (goes, False)


def test_an_agent_that_refuses_to_leave_is_no_dead_end(
    system: Installed, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent = Mock()
    agent.agent.leave.side_effect = ApiError("Permission denied", 403)
    monkeypatch.setattr(actions, "own_agent", lambda _: agent)
    with pytest.raises(CommandError, match=r"Permission denied.*stop it, and repeat .* -force"):
        actions.LeaveDatacenter(system).apply(Executor(print, print))
