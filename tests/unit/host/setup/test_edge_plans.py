"""What `setup` decides about the role edge."""

from copy import replace

import pytest

from proconsul.host.changes.unit_files import StartUnits, StopUnit
from proconsul.host.setup.options import SetupOptions, resolve_spec
from proconsul.host.texts import AGENT_UNIT, CONFIG_DIRECTORY, EDGE_UNIT, GATEWAY_UNIT
from proconsul.util.command_errors import CommandError
from tests.unit.host.setup.test_planner import (
    BOTH,
    installed,
    kinds,
    plan_for,
    removed,
    secrets,
    spec,
)

ALL = (*BOTH, "edge")


@pytest.mark.parametrize(
    ("before", "given", "after"),
    [
        ("server gateway", "edge", "server gateway edge"),
        ("client", "edge", "edge"),
        ("server edge", "", "server edge"),
        ("server edge", "server", "server"),
        ("gateway edge", "client edge", "edge"),
        ("edge", "client", "client"),
    ],
)
def test_the_role_edge_alone_takes_no_role_away(before: str, given: str, after: str) -> None:
    earlier = installed(tuple(before.split())).agent_file
    options = SetupOptions(roles=given.split(), address="127.0.0.1")
    assert resolve_spec(options, earlier).roles == tuple(after.split())


def test_adding_and_removing_an_edge_spares_the_state_and_the_gateway() -> None:
    adding = plan_for(installed(BOTH), spec(ALL))
    assert kinds(adding).startswith("CheckCanStart CheckWebPorts")
    assert not removed(adding)
    assert secrets(adding)["tokens/edge"] == 0o600
    assert StartUnits((AGENT_UNIT, GATEWAY_UNIT, EDGE_UNIT)) in adding
    state = installed(ALL)
    state = replace(state, paths=state.paths | {CONFIG_DIRECTORY / "tokens/edge"})
    removing = plan_for(state, spec(BOTH))
    assert removed(removing) == {
        "registration",
        "tokens/edge",
        f"{EDGE_UNIT}.service.d/10-setup.conf",
    }
    assert StopUnit(GATEWAY_UNIT) not in adding + removing
    assert "Stop" not in kinds(plan_for(state, spec(ALL)))


def test_a_gateway_at_port_443_is_in_the_way() -> None:
    with pytest.raises(CommandError, match="another port"):
        plan_for(installed(BOTH), spec(ALL, wan_address=("192.0.2.5", 443)))
