"""What `setup` decides, as tables. No test here has a machine."""

import os
import socket
import subprocess
from copy import replace
from functools import cache
from itertools import permutations
from typing import Any

import pytest

from proconsul.cluster.tls_files import FIRST_CA_FILE
from proconsul.config.load import load_config
from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.host import texts
from proconsul.host.changes.actions import (
    CreateSocketDirectories,
    CreateUsers,
    DeleteFile,
    WriteFile,
)
from proconsul.host.changes.executor import HostAction
from proconsul.host.changes.unit_files import StartUnits, StopUnit, UnitFiles
from proconsul.host.setup.agent_file import AgentFile
from proconsul.host.setup.enrolment_actions import InviteSelf
from proconsul.host.setup.file_actions import (
    DeleteData,
    DeleteGatewayRegistration,
    SetRaftStateAside,
    WriteIdentity,
    WriteSecret,
    WriteSettings,
)
from proconsul.host.setup.observation import MachineState, SystemState
from proconsul.host.setup.planner import plan_changes
from proconsul.host.setup.preconditions import CheckCanStart
from proconsul.host.setup.spec import MachineSpec
from proconsul.host.texts import AGENT_UNIT, GATEWAY_UNIT
from proconsul.host.texts import CONFIG_DIRECTORY as CONFIG
from proconsul.host.texts import DATA_DIRECTORY as DATA
from proconsul.settings.agent import AgentConfig
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import AGENT_CERT_FILE

type Roles = tuple[str, ...]
CLIENT = ("client",)
SERVER = ("server",)
GATEWAY = ("gateway",)
BOTH = ("server", "gateway")
ADDRESS = "10.0.0.1"
DC1 = texts.DatacenterSettings("dc1", "dc1", retry_join=("10.0.0.2:8301",))
LINE = InvitationLine("secret", (), "dc1", "consul", BOTH, "dc1", (), ())
JOIN = {"invitation": LINE, "origin": "a new invitation"}
REBUILD = {"snapshot": "last.snap", "origin": "a snapshot"}
CERTIFICATE = DATA / AGENT_CERT_FILE


def spec(roles: Roles, **changes: Any) -> MachineSpec:
    usual = MachineSpec(
        machine=texts.AgentMachine("m1", ADDRESS, "server" in roles),
        datacenter="dc1",
        roles=roles,
        address_template=ADDRESS,
        wan_address=(ADDRESS, 8443) if "gateway" in roles else None,
        ssh_port=2222 if "ssh" in roles else 0,
        starts_units=True,
        wait_s=120,
    )
    return replace(usual, **changes)


@cache
def preview(machine: texts.AgentMachine, local: str = "") -> AgentConfig:
    flags = ["-hcl", texts.agent_config(machine, DC1), "-hcl", local]
    return load_config(flags, to_run_here=False).config


def blank(desired: MachineSpec) -> MachineState:
    system = SystemState(unit_files=UnitFiles("/usr/bin/proconsul"), resolved_is_active=True)
    return MachineState(preview=preview(desired.machine), system=system)


def installed(roles: Roles, **system: Any) -> MachineState:
    """Returns a machine that has joined with these roles, and has run."""
    earlier = spec(roles)
    before = blank(earlier)
    written = {step.path: step.text for step in of_type(WriteFile, plan_changes(before, earlier))}
    paths = {DATA, CERTIFICATE, DATA / "node-id", DATA / "acl-tokens.json", CONFIG / "agent.hcl"}
    of_role = {"server": DATA / "raft", "gateway": CONFIG / "tokens/gateway"}
    text = f"{earlier.stamp.lines}\n{earlier.agent_config(DC1)}"
    return replace(
        before,
        agent_file=AgentFile(CONFIG / "agent.hcl", earlier.stamp, text),
        paths=frozenset(paths | {of_role[role] for role in of_role.keys() & roles}),
        sockets_text=written[CONFIG / "sockets.hcl"],
        has_recovery_token=True,
        trusts_invitation=True,
        system=replace(
            before.system, unit_files=UnitFiles("/usr/bin/proconsul", contents=written), **system
        ),
    )


def plan_for(state: MachineState, desired: MachineSpec, **observed: Any) -> list[HostAction]:
    """Plans without access to files, sockets and programs."""
    state = replace(state, **{"preview": preview(desired.machine)} | observed)
    with pytest.MonkeyPatch.context() as patch:
        for owner, name in ((os, "stat"), (os, "open"), (socket, "socket"), (subprocess, "run")):
            patch.delattr(owner, name)
        return plan_changes(state, desired)


def of_type(kind: type[HostAction], plan: list[HostAction]) -> list[Any]:
    return [action for action in plan if isinstance(action, kind)]


def kinds(plan: list[HostAction]) -> str:
    return " ".join(type(action).__name__ for action in plan if action.describe())


def removed(plan: list[HostAction]) -> set[str]:
    """Returns everything that a plan deletes or takes out of use."""
    return {
        *(step.pattern for step in of_type(DeleteData, plan)),
        *("/".join(step.path.parts[-2:]) for step in of_type(DeleteFile, plan)),
        *("raft" for _ in of_type(SetRaftStateAside, plan)),
        *("registration" for _ in of_type(DeleteGatewayRegistration, plan)),
    }


def secrets(plan: list[HostAction]) -> dict[str, int]:
    return {step.file.value: step.mode for step in of_type(WriteSecret, plan)}


WAN = {"serf/remote.*"}
OF_SERVER = {"raft", *WAN}
OF_GATEWAY = {"registration", "tokens/gateway", "proconsul-gateway.service.d/10-setup.conf"}
CHANGES_OF_ROLES = [
    # before, after, invited roles, ports that must be free, removed
    (CLIENT, SERVER, SERVER, [8300, 8302], set()),
    (CLIENT, GATEWAY, GATEWAY, [8443], WAN),
    (CLIENT, BOTH, BOTH, [8300, 8302, 8443], set()),
    (SERVER, CLIENT, CLIENT, [], OF_SERVER),
    (SERVER, GATEWAY, GATEWAY, [8443], OF_SERVER),
    (SERVER, BOTH, GATEWAY, [8443], set()),
    (GATEWAY, CLIENT, CLIENT, [], OF_GATEWAY | WAN),
    (GATEWAY, SERVER, SERVER, [8300, 8302], OF_GATEWAY),
    (GATEWAY, BOTH, SERVER, [8300, 8302], set()),
    (BOTH, CLIENT, CLIENT, [], OF_SERVER | OF_GATEWAY),
    (BOTH, SERVER, CLIENT, [], OF_GATEWAY),
    (BOTH, GATEWAY, CLIENT, [], OF_SERVER),
]


def test_the_table_has_every_change_of_roles() -> None:
    assert [row[:2] for row in CHANGES_OF_ROLES] == list(
        permutations((CLIENT, SERVER, GATEWAY, BOTH), 2)
    )


@pytest.mark.parametrize(("before", "after", "invited", "ports", "expected"), CHANGES_OF_ROLES)
def test_a_change_of_roles_removes_only_the_files_of_other_roles(
    before: Roles, after: Roles, invited: Roles, ports: list[int], expected: set[str]
) -> None:
    state = installed(before, agent_is_active=True)
    plan = plan_for(state, spec(after))
    has_gateway = "gateway" in after
    assert removed(plan) == expected
    assert {CreateUsers(has_gateway), CreateSocketDirectories(has_gateway)} <= set(plan)
    assert [step.roles for step in of_type(InviteSelf, plan)] == [list(invited)]
    assert [port for step in of_type(CheckCanStart, plan) for _, port in step.addresses] == ports
    assert of_type(WriteIdentity, plan) == [WriteIdentity(spec(after), keeps_key=True)]
    assert list(secrets(plan)) == ["tokens/gateway"] * has_gateway + ["secrets.hcl"]
    assert StartUnits((AGENT_UNIT,) + (GATEWAY_UNIT,) * has_gateway) in plan
    assert kinds(plan_for(state, spec(after, **JOIN))) == kinds(plan).replace("InviteSelf ", "")

    # The primary agrees before anything stops, and the stamp follows all that a repeated run would skip.
    stop = plan.index(StopUnit(AGENT_UNIT))
    assert kinds(plan[:stop]).endswith("CreateUsers InviteSelf ChangeRoles StopUnit")
    stamp = plan.index(WriteSettings(spec(after)))
    assert removed(plan[stop:stamp]) == {name for name in expected if not name.endswith(".conf")}
    assert not secrets(plan[stamp:])


@pytest.mark.parametrize("roles", [CLIENT, SERVER, GATEWAY, BOTH])
@pytest.mark.parametrize("options", [{}, {"invitation": LINE}])
def test_a_repeated_command_only_starts_the_units(roles: Roles, options: dict[str, Any]) -> None:
    assert kinds(plan_for(installed(roles), spec(roles, **options))) == (
        "CreateSocketDirectories LoadSettings PrepareDevices StartUnits StartHostDns WaitUntilReady"
    )


@pytest.mark.parametrize(
    ("options", "stopped", "expected"),
    [
        ({"wan_address": ("192.0.2.1", 443)}, [GATEWAY_UNIT], set()),
        ({"address_template": "10.0.0.9"}, [AGENT_UNIT, GATEWAY_UNIT], set()),
        ({"via": (("10.0.0.3", 8443),)}, [AGENT_UNIT], set()),
        ({"declined": ("snapshots",)}, [AGENT_UNIT], set()),
        ({"declined": ("host-dns",)}, [], {"proconsul-dns.service.d/10-setup.conf"}),
    ],
)
def test_another_option_stops_only_the_units_that_it_concerns(
    options: dict[str, Any], stopped: list[str], expected: set[str]
) -> None:
    plan = plan_for(installed(BOTH), spec(BOTH, **options))
    assert [step.unit for step in of_type(StopUnit, plan)] == stopped
    assert (removed(plan), secrets(plan)) == (expected, {})
    (settings,) = of_type(WriteSettings, plan)
    assert (
        settings.datacenter.retry_join == ("10.0.0.3:8301",) * ("via" in options) + DC1.retry_join
    )


def test_only_root_can_read_the_management_and_recovery_tokens() -> None:
    assert secrets(plan_for(blank(spec(BOTH)), spec(BOTH))) == {
        "tokens/management": 0o600,
        "first-start.hcl": 0o640,
        "tokens/recovery": 0o600,
        "tokens/gateway": 0o640,
        "secrets.hcl": 0o640,
    }


@pytest.mark.parametrize(
    ("options", "has_key", "trusts_invitation", "expected"),
    [
        (JOIN, True, True, {"acl-tokens.json"}),
        (JOIN | {"is_forced": True}, True, False, {"acl-tokens.json", FIRST_CA_FILE}),
        (JOIN | {"starts_empty": True}, True, True, {"acl-tokens.json"}),
        (REBUILD, True, False, {"raft", FIRST_CA_FILE}),
        (REBUILD, False, False, {"raft", FIRST_CA_FILE, "acl-tokens.json"}),
        (REBUILD | JOIN, True, True, {"raft", "acl-tokens.json"}),
    ],
)
def test_a_server_that_returns_loses_its_tokens_only_with_its_key(
    options: dict[str, Any], has_key: bool, trusts_invitation: bool, expected: set[str]
) -> None:
    state = installed(SERVER)
    paths = state.paths - (set() if has_key else {CERTIFICATE})
    paths |= {
        DATA / FIRST_CA_FILE,
        DATA / "bootstrap-once",
        CONFIG / "first-start.hcl",
        CONFIG / "join-key.pem",
    }
    plan = plan_for(
        state, spec(SERVER, **options), paths=paths, trusts_invitation=trusts_invitation
    )
    always = {"bootstrap-once", "proconsul/first-start.hcl", "proconsul/join-key.pem"}
    assert removed(plan) == expected | always
    assert ("tokens/recovery" in secrets(plan)) == ("acl-tokens.json" in expected)
    assert secrets(plan)["tokens/management"] == 0o600  # An invited server may found a branch.
    state_steps = "SetRaftStateAside WriteRaftState " * ("raft" in expected)
    assert f"WriteSettings {state_steps}DeleteFile" in kinds(plan)


@pytest.mark.parametrize("is_forced", [False, True])
def test_a_server_whose_root_has_expired_keeps_its_state_and_unless_forced_its_key(
    is_forced: bool,
) -> None:
    desired = spec(BOTH, **JOIN, is_forced=is_forced)
    plan = plan_for(installed(BOTH), desired, has_expired_roots=True, trusts_invitation=False)
    assert removed(plan) == ({"acl-tokens.json", "proconsul/join-key.pem"} if is_forced else set())
    assert ("ChangeRoles" in kinds(plan)) != is_forced


@pytest.mark.parametrize("has_state", [True, False])
def test_a_rebuild_is_repeated_only_until_the_server_has_state(has_state: bool) -> None:
    plan = plan_for(installed(SERVER), spec(SERVER, snapshot="last.snap"), has_raft_state=has_state)
    assert ("WriteRaftState" in kinds(plan)) == bool(removed(plan)) == (not has_state)


@pytest.mark.parametrize(
    ("options", "observed", "refusal"),
    [
        (REBUILD | {"is_forced": True}, {"has_raft_state": True}, "This server has state"),
        (JOIN | {"starts_empty": True}, {"has_raft_state": True}, "This server has state"),
        (JOIN | {"starts_empty": True, "roles": BOTH}, {"has_raft_state": True}, "has state"),
        (JOIN, {"trusts_invitation": False}, "another CA"),
        (JOIN | {"is_forced": True}, {"agent_file": None}, "in another way"),
        (JOIN | {"datacenter": "dc2"}, {}, "cannot change"),
        ({}, {"paths": {CONFIG / "agent.hcl"}}, "has lost its certificate"),
        ({"via": ((ADDRESS, 1),)}, {"paths": set(), "agent_file": None}, "-via has no effect"),
    ],
)
def test_a_server_is_not_replaced_by_mistake(
    options: dict[str, Any], observed: dict[str, Any], refusal: str
) -> None:
    with pytest.raises(CommandError, match=refusal):
        plan_for(installed(SERVER), replace(spec(SERVER), **options), **observed)


def test_a_running_agent_does_not_get_another_key() -> None:
    with pytest.raises(CommandError, match="already runs as a client"):
        plan_for(installed(CLIENT, agent_is_active=True), spec(CLIENT, **JOIN))


@pytest.mark.parametrize(
    "local", ['node_name = "a"', 'data_dir = "/z"', "ports { grpc = -1 }", "ports { http = -1 }"]
)
def test_the_operators_files_must_not_contradict_the_options(local: str) -> None:
    desired = spec(GATEWAY, **JOIN)
    for state in (blank(desired), installed(CLIENT)):
        with pytest.raises(CommandError, match="remove that setting"):
            plan_for(state, desired, preview=preview(desired.machine, local))


def test_envoys_on_tcp_ports_and_an_agent_without_sockets_are_restarted() -> None:
    plan = plan_for(installed(BOTH), spec(BOTH), sockets_text="", unprotected_units={GATEWAY_UNIT})
    assert [step.unit for step in of_type(StopUnit, plan)] == [AGENT_UNIT, GATEWAY_UNIT]
