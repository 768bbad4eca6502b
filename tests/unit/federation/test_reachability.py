"""The declarations of outbound-only and often offline datacenters converge, and cut nobody off."""

from functools import reduce
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.app.last_seen import refuse_stale_data
from proconsul.cluster import membership_file
from proconsul.domain.enrolment.invitations import InviteRequest
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles
from proconsul.enrolment.admission import admitting_roles
from proconsul.federation.primary.relays import with_default_relay
from proconsul.server.lifecycle.takeover import raft_directory
from proconsul.server.sites.reachability_rules import check_roles
from proconsul.util.errors import ConfigError


def _invited(roles: Roles, name: str, **flags: bool) -> Roles:
    return admitting_roles(Membership(roles), InviteRequest(target=name, **flags), "dc1", 100)


def _relayed(roles: Roles, *relays: str) -> Roles:
    return roles.with_topology(roles.topology.changed(relays, roles.topology.spokes))


def _changed(roles: Roles, step: tuple[str, str, bool]) -> Roles:
    kind, name, flag = step
    if kind == "relay":
        return _relayed(roles, name)
    if kind == "remove" and name != "dc1":
        return roles.with_removal(name, removed=flag)
    return roles.with_reachability(name, 100, outbound_only=flag, often_offline=not flag)


SHIP = _invited(Roles(), "ship", outbound_only=True, often_offline=True)
STEPS = st.tuples(
    st.sampled_from(["relay", "remove", "declare"]), st.sampled_from(["dc1", "dc2"]), st.booleans()
)
COPIES = st.lists(STEPS, max_size=5).map(lambda steps: reduce(_changed, steps, Roles()))


@settings(max_examples=60)
@given(COPIES, COPIES, COPIES)
def test_copies_converge_on_a_relay_that_can_be_dialled(a: Roles, b: Roles, c: Roles) -> None:
    merged = a.merged(b).merged(c)
    assert merged == c.merged(b).merged(a).merged(b)
    repaired = merged.merged(with_default_relay(merged, "dc1"))
    assert with_default_relay(repaired, "dc1") is repaired
    assert repaired.outbound_only <= set(repaired.topology.spokes)


def test_the_primary_relays_for_the_first_outbound_only_site() -> None:
    assert (SHIP.topology.relays, SHIP.topology.spokes) == (("dc1",), ("ship",))


def test_an_invitation_for_further_machines_keeps_the_declarations() -> None:
    assert _invited(SHIP, "ship") == SHIP


def test_a_successor_under_the_same_name_inherits_nothing() -> None:
    successor = _invited(SHIP.with_removal("ship", removed=True), "ship").merged(SHIP)
    assert not {*successor.outbound_only, *successor.often_offline, *successor.topology.spokes}


@pytest.mark.parametrize(
    ("after", "reason"),
    [
        (_invited(SHIP, "dc1", outbound_only=True), "promote another"),
        (_invited(SHIP, "dc1", often_offline=True), "promote another"),
        (_relayed(SHIP, "dc1", "ship"), "name other relays"),
        (_relayed(SHIP, "dc2"), "keep dc1 in the list"),
        (_relayed(SHIP, "dc1", "cluster"), "Kubernetes"),
        (_invited(SHIP, "cluster", outbound_only=True), "Kubernetes"),
    ],
)
def test_a_change_that_cuts_a_site_off_is_refused(after: Roles, reason: str) -> None:
    assert reason in check_roles(SHIP, after, "dc1", {"cluster"}).reason
    assert check_roles(after, after, "dc1", {"cluster"}) is None


def test_only_an_often_offline_server_starts_with_old_data(tmp_path: Path) -> None:
    raft_directory(tmp_path).mkdir()
    (raft_directory(tmp_path) / "last-seen").write_text("1")
    membership_file.write(tmp_path, Membership(SHIP))
    refuse_stale_data(tmp_path, 3600, "ship")
    with pytest.raises(ConfigError, match="server_rejoin_age_max"):
        refuse_stale_data(tmp_path, 3600, "dc1")
