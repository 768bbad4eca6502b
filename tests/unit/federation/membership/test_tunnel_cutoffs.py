"""Which revocations in a branch end its reverse tunnels (docs/design/tunnels.md)."""

from copy import replace

import pytest

from proconsul.domain.federation.branch_rows import reported_by
from proconsul.domain.federation.branch_views import view_for
from proconsul.domain.federation.exclusions import gateway_leaf_note, may_have_tunnel, sparing
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import (
    UNLISTED_KEYS,
    ListedMachine,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.pruning import tombstones_for
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.domain.mesh.ca.anchors import CERTIFIED_NAMES, GATEWAY_NAME, Cutoffs
from proconsul.domain.mesh.ca.types import IndexedCARoots
from proconsul.federation.primary.removal.connections import revocation_effect
from proconsul.mesh.ca.anchors import AnchorSources, anchors_of
from proconsul.mesh.ca.requesters import publish_gateway_leaves
from tests.support.listed_machines import leader_with

TILL = ListedMachine("shop", "till", "key", "enrolment", ("client",))
REVOCATIONS = Revocation(Revoked.KEY, "key", 1), Revocation(Revoked.MACHINE, "enrolment", 1)
ROLE_CHANGE = Revocation(Revoked.INVITATION, "invitation/enrolment")
SHOP = TrustPolicy(
    datacenter="shop", primary_datacenter="dc1", domain="consul", has_managed_ca=True
)


def _outbound_branch(name: str) -> Roles:
    return (
        Roles()
        .with_branch(name)
        .with_reachability(name, 1, outbound_only=True, often_offline=False)
    )


def _cutoffs(record: Membership) -> Cutoffs:
    return anchors_of(AnchorSources("dc1", record, IndexedCARoots())).cutoffs


@pytest.mark.parametrize(
    ("role", "rows", "ends"),
    [
        ("client", [], False),
        ("gateway", [], True),
        ("server", [], True),
        ("client", [ROLE_CHANGE], True),
        ("client", [gateway_leaf_note(TILL)], True),
        ("gateway", [sparing(TILL)], False),
    ],
)
async def test_the_centre_ends_tunnels_for_a_machine_that_may_have_one_and_pruning_keeps_the_count(
    role: str, rows: list[Revocation], ends: bool
) -> None:
    machine = replace(TILL, roles=(role,))
    leader = await leader_with(UNLISTED_KEYS, _outbound_branch("shop"), connect_enabled=True)
    hub = leader.membership
    await hub.commit(
        *reported_by(hub.current, "shop", Membership.of(machine, *rows), is_primary=True)
    )
    assert _cutoffs(hub.current).tunnels == {"shop": 0}
    assert ("TUNNELS of shop" in revocation_effect(leader, machine, cuts=True)) is ends

    revoked = await hub.commit(*REVOCATIONS, about="shop")
    assert _cutoffs(revoked).tunnels == {"shop": int(ends)}

    batches = Membership.of(*tombstones_for(view_for(revoked, "shop"), SHOP, [machine], 0))
    pruned = revoked.merged(Membership.of(*reported_by(revoked, "shop", batches, is_primary=True)))
    assert not pruned.machines
    assert list(pruned.revocations.values()) == [UNLISTED_KEYS]
    assert _cutoffs(pruned) == _cutoffs(revoked)


def test_the_rows_of_another_branch_about_the_same_id_do_not_count() -> None:
    forged = (row.scoped("other@0:") for row in (ROLE_CHANGE, gateway_leaf_note(TILL)))
    assert not may_have_tunnel(Membership.of(_outbound_branch("shop"), TILL, *forged), TILL)


@pytest.mark.parametrize(("name", "is_noted"), [("web", False), (GATEWAY_NAME, True), ("*", True)])
async def test_a_branch_notes_a_clients_gateway_leaf_before_any_revocation(
    name: str, is_noted: bool
) -> None:
    client = replace(TILL, datacenter="dc1")
    leader = await leader_with(_outbound_branch("dc1"), client)
    await leader.put_record(CERTIFIED_NAMES, (name,), client.enrolment_id)
    await publish_gateway_leaves(leader)
    assert may_have_tunnel(leader.membership.current, client) is is_noted
    assert leader.membership.current.is_active(client)
