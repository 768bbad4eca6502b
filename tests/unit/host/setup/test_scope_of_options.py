"""`setup` takes no role that the operator has not chosen, and with `-dir` it leaves the system alone."""

from copy import replace
from pathlib import Path

import pytest

from proconsul.host.changes.actions import WriteFile
from proconsul.host.setup import observation, options
from proconsul.host.setup.startup import plan_startup
from tests.unit.host.setup.test_planner import (
    BOTH,
    CLIENT,
    GATEWAY,
    LINE,
    SERVER,
    Roles,
    installed,
    preview,
    spec,
)


@pytest.mark.parametrize(
    ("former", "invited", "chosen", "roles"),
    [
        (CLIENT, (), (), CLIENT),
        (CLIENT, BOTH, (), CLIENT),
        (CLIENT, BOTH, GATEWAY, GATEWAY),
        (SERVER, GATEWAY, (), BOTH),
        (SERVER, CLIENT, (), SERVER),
        (BOTH, (), GATEWAY, GATEWAY),
    ],
)
def test_an_invitation_for_one_role_adds_it_and_only_an_option_removes_one(
    monkeypatch: pytest.MonkeyPatch, former: Roles, invited: Roles, chosen: Roles, roles: Roles
) -> None:
    monkeypatch.setattr(options, "can_bind", lambda _address: True)
    invitation = replace(LINE, roles=invited)
    given = options.SetupOptions(
        address="10.0.0.1", roles=chosen, read_invitation=(lambda: invitation) if invited else None
    )
    assert set(options.resolve_spec(given, installed(former).agent_file).roles) == set(roles)


def test_an_agent_in_a_directory_changes_no_unit_of_the_system(tmp_path: Path) -> None:
    desired = spec(BOTH, directory=tmp_path)
    observed = observation.observe_machine(desired, None, is_dry_run=True)
    state = replace(observed, agent_file=installed(BOTH).agent_file)
    actions = list(plan_startup(state, desired, preview(desired.machine)))
    assert [type(action).__name__ for action in actions] == [
        "WriteFile",
        "Announce",
        "LoadSettings",
        "PrepareDevices",
    ]
    assert isinstance(actions[0], WriteFile)
    assert actions[0].path.is_relative_to(tmp_path)
