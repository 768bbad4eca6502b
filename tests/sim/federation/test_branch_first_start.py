"""`services add` on the first machine of a branch, before the branch has created its tokens.

See docs/design/branches.md.
"""

import pytest

from tests.sim.federation.layouts import only_primary, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

pytestmark = starts_from(only_primary)

ADD = "services add till -port 80"


def start_box(federation: Federation, options: str = "") -> Machine:
    """Returns the machine as soon as its agent responds."""
    federation.set_relays("dc1")
    federation.spokes.add("shop")
    federation.branches.add("shop")
    box = federation.machine("shop", "box", "server,gateway")
    line = federation.invite("shop", f"-branch -role server,gateway {options}")
    assert box.set_up(f"-join {line}")
    federation.sleep(0.05)
    return box


@pytest.mark.parametrize("options", ["", "-service till"], ids=["root grants", "invitation grants"])
def test_the_first_command_succeeds(federation: Federation, options: str) -> None:
    result = start_box(federation, options).as_root(ADD)
    assert result, result.output


@pytest.mark.ci
def test_a_branch_without_a_first_contact_says_so_and_does_not_ask_for_a_grant(
    federation: Federation,
) -> None:
    box = start_box(federation)
    federation.cut_link("dc1", "shop")
    refusal = box.as_root(ADD).output
    assert "after its first contact with dc1" in refusal
    assert "grant" not in refusal

    federation.heal()
    result = box.as_root(ADD)
    assert result, result.output


@pytest.mark.ci
def test_a_refused_token_is_named_beside_the_missing_grant(federation: Federation) -> None:
    refusal = start_box(federation).as_root(ADD, token="9d1f6c0e-unknown").output
    assert "no grant of the name till" in refusal
    assert "with your token (ACL not found" in refusal
