"""Which leaves the anchors exclude after a machine has lost a name (docs/design/envoy.md)."""

import random
from copy import replace
from typing import Any

import pytest

from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.acl.requests import ACLTokenBatchSetRequest
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.enrolment.grants import Grant, GrantRequest
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation import branch_rows, ended_grants, exclusions
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import REPLACED, RETIRED, Revocation, Revoked
from proconsul.domain.federation.pruning import tombstones_for
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.token_ledger import token_row
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca.anchors import MeshAnchors, grant_marker
from proconsul.domain.mesh.ca.called import CalledCutoffs
from proconsul.domain.mesh.ca.types import (
    CA_SET_CONFIG,
    CAConfiguration,
    CARequest,
    CASignRequest,
    IndexedCARoots,
    Requester,
)
from proconsul.enrolment import grants
from proconsul.federation.membership import branch_border
from proconsul.mesh.ca.anchors import AnchorSources, AnchorView, anchors_of
from proconsul.mesh.ca.requesters import record_leaf
from proconsul.rpc.table import Call
from tests.support.listed_machines import leader_with
from tests.support.trust_values import POLICY, machine, record, revocation

APP = machine("app", "dc1", "client")
OTHER = machine("other", "dc1", "client")
TILL = machine("till", "dc2", "client")
BRANCH = Roles().with_branch("dc2")
GRANT = Grant(APP.enrolment_id, "web", 1)
ACCESSOR = "aaaaaaaa-0000-4000-8000-000000000001"


def anchors(copy: Membership) -> MeshAnchors:
    return anchors_of(AnchorSources("dc1", copy, IndexedCARoots()))


async def sign(leader: Any, node: str, service: str) -> tuple[str, ...]:
    request = CASignRequest(token="secret", requester=Requester("dc1", f"id-{node}"))
    return await record_leaf(leader, request, service)


def is_refused(leader: Any, markers: tuple[str, ...]) -> bool:
    return not set(markers).isdisjoint(
        anchors(leader.membership.current).federation.excluded_markers
    )


async def change(leader: Any, node: str, service: str, *, withdraw: bool) -> None:
    request = GrantRequest(target="dc1", node=node, services=(service,), withdraw=withdraw)
    await grants.change(leader, request, Call(AllowAll(), None))


@pytest.mark.parametrize("seed", range(3))
async def test_a_leaf_is_refused_exactly_if_its_name_was_withdrawn_since(seed: int) -> None:
    rng = random.Random(seed)
    leader = await leader_with(APP, OTHER)
    valid: dict[tuple[str, str], list[tuple[str, ...]]] = {}
    ended = []
    for _ in range(30):
        node = rng.choice(("app", "other"))
        name = rng.choice(("web", "api"))
        if (node, name) in valid and rng.randrange(2):
            await change(leader, node, name, withdraw=True)
            ended += valid.pop((node, name))
        else:
            await change(leader, node, name, withdraw=False)
            spelling = rng.choice((name, name.upper(), f"{name}-sidecar-proxy"))
            valid.setdefault((node, name), []).append(await sign(leader, node, spelling))
        assert all(is_refused(leader, leaf) for leaf in ended)
        assert not any(is_refused(leader, leaf) for leaves in valid.values() for leaf in leaves)
    assert ended


@pytest.mark.parametrize("kinds", [["service:web"], [""], []], ids=["listed", "clone", "unlisted"])
async def test_a_token_gets_no_lasting_leaf_through_another_machine(kinds: list[str]) -> None:
    rows = (token_row(APP, kind, "secret", ACCESSOR) for kind in kinds)
    leader = await leader_with(APP, OTHER, GRANT, *rows)
    description = "service:web token of enrolled node app in dc1"
    token = ACLToken(accessor_id=ACCESSOR, secret_id="secret", description=description)
    await leader.apply(MessageType.ACL_TOKEN_SET, ACLTokenBatchSetRequest([token]))
    leaf = await sign(leader, "other", "web")
    assert not is_refused(leader, leaf)
    await leader.membership.commit(GRANT.switched(is_active=False))
    assert is_refused(leader, leaf)
    with pytest.raises(PermissionDeniedError, match="app for web is revoked"):
        await sign(leader, "other", "web")


@pytest.mark.parametrize("reason", [REPLACED, RETIRED])
async def test_the_leaves_of_a_departed_machine_end_if_it_had_a_name(reason: str) -> None:
    leader = await leader_with(APP, OTHER, GRANT)
    leaves = [await sign(leader, node, "web") for node in ("app", "other")]
    await leader.membership.commit(
        *(replace(revocation(row), reason=reason) for row in (APP, OTHER))
    )
    assert [is_refused(leader, leaf) for leaf in leaves] == [True, False]


@pytest.mark.parametrize("role", ["edge", "gateway"])
async def test_the_leaf_of_a_role_ends_with_that_role(role: str) -> None:
    changed = Revocation(Revoked.INVITATION, f"invitation/{APP.enrolment_id}")
    token = token_row(APP, role, "secret", ACCESSOR)
    leader = await leader_with(replace(APP, roles=(role,)), changed, token)
    leaf = await sign(leader, "app", role)
    assert not is_refused(leader, leaf)
    await leader.membership.commit(replace(APP, enrolled_s=1))
    assert is_refused(leader, leaf)


async def test_expired_withdrawals_displace_only_older_ones(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(exclusions, "MARKERS_MAX", 2)
    leader = await leader_with(APP, OTHER, TILL, Grant(TILL.enrolment_id, "web", 1))
    leaves = [await sign(leader, "other", "web")]
    await leader.membership.commit(revocation(OTHER), Revocation(Revoked.KEY, OTHER.key_id))
    for now_s, name in enumerate("dcba", 1):
        leaves.append(await sign(leader, "app", name))
        await leader.membership.commit(replace(GRANT, service=name).withdrawn(now_s, cuts=True))
    await leader.membership.commit(replace(revocation(TILL), at_s=9, reason=RETIRED))
    excluded = AnchorView(leader).query().value.federation.excluded_markers
    assert [leaf[0] in excluded or leaf[1] in excluded for leaf in leaves] == [
        True,
        False,
        False,
        True,
        True,
    ]


@pytest.mark.parametrize(
    ("age_h", "ttl", "count"), [(71, "72h", 1100), (75, "72h", 1024), (75, "96h", 1100)]
)
async def test_every_withdrawal_works_while_its_leaves_can_be_valid(
    age_h: int, ttl: str, count: int
) -> None:
    leader = await leader_with(APP)
    config = CAConfiguration(provider="consul", config={"LeafCertTTL": ttl})
    await leader.apply(MessageType.CONNECT_CA, CARequest(op=CA_SET_CONFIG, config=config))
    at_s = leader.unix_ns() // 10**9 - age_h * 3600
    rows = (Grant(APP.enrolment_id, f"s{n}", 2 * 11, at_s) for n in range(100))
    leader.membership.learn(Membership.of(*rows))
    assert len(set(AnchorView(leader).query().value.federation.excluded_markers)) == count


def test_all_withdrawals_of_one_name_count() -> None:
    found = anchors(record(APP, Grant(APP.enrolment_id, "web", 2 * 40, 1)))
    assert grant_marker(exclusions.marker_of(APP), "web", 0) in found.federation.excluded_markers


@pytest.mark.parametrize(("machines", "names", "spared"), [(2, 64, 2), (2, 65, 1), (129, 1, 0)])
def test_a_branch_keeps_its_bound_and_no_withdrawn_leaf_passes(
    machines: int, names: int, spared: int
) -> None:
    tills = [machine(f"till{n}", "dc2", "client") for n in range(machines)]
    rows = [Grant(till.enrolment_id, f"s{n}", 2, 1) for till in tills for n in range(names)]
    outside = anchors(record(BRANCH, *tills, *(row.scoped("dc2@0:") for row in rows)))
    inside = anchors_of(
        AnchorSources("dc2", record(BRANCH, *tills, *rows), IndexedCARoots(), own=("",))
    )

    def passing(excluded: tuple[str, ...], service: str) -> int:
        markers = map(exclusions.marker_of, tills)
        leaves = ({row, grant_marker(row, service, 0), row.partition("@")[2]} for row in markers)
        return sum(leaf.isdisjoint(excluded) for leaf in leaves)

    excluded = outside.branches["dc2"].excluded_markers
    assert len(excluded) <= exclusions.BRANCH_MARKERS_MAX
    assert not outside.federation.excluded_markers
    for markers, innocent in ((excluded, spared), (inside.own.excluded_markers, machines)):
        assert not any(passing(markers, f"s{n}") for n in range(names))
        assert passing(markers, "other") == innocent


def test_a_branchs_grants_do_not_block_a_revocation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(branch_rows, "SCOPED_ROWS_MAX", 1)
    full = record(BRANCH, TILL, Grant(f"dc2@0:{TILL.enrolment_id}", "web", 2))
    offered = Membership.of(revocation(TILL), Grant(TILL.enrolment_id, "api", 2))
    accepted = branch_rows.reported_by(full, "dc2", offered, is_primary=True)
    assert [type(row) for row in accepted] == [Revocation]


async def test_a_branch_withdraws_at_a_limited_rate_and_only_for_itself(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(branch_border, "BATCHES_BURST", 1000)
    membership = (await leader_with(BRANCH, TILL, APP, GRANT)).membership
    border = branch_border.BranchBorder(membership)
    for count in range(1, 2 * branch_border.REPEATED_WITHDRAWALS_BURST):
        rows = (Grant(row.enrolment_id, "web", 2 * count, cutoffs=count) for row in (TILL, APP))
        border.learn("dc2", Membership.of(*rows))
    found = anchors(membership.current)
    assert found.cutoffs.branches == {"dc2": 1 + branch_border.REPEATED_WITHDRAWALS_BURST}
    assert found.branches["dc2"].excluded_markers
    assert not any([found.federation.excluded_markers, found.cutoffs.services])
    assert found.cutoffs.tunnels == {"dc2": 0}


@pytest.mark.parametrize("scope", ["", "dc2@0:"])
def test_pruning_keeps_the_counts_of_withdrawals(scope: str) -> None:
    roles = BRANCH if scope else Roles()
    rows = revocation(TILL), Grant(TILL.enrolment_id, "web", 4, cutoffs=2)
    (batch,) = tombstones_for(record(roles, TILL, *rows), POLICY, [TILL], 0)
    before = record(roles, TILL, *(row.scoped(scope) for row in rows))
    after = before.merged(Membership.of(batch.with_scope(is_scoped=bool(scope))))
    counts = anchors(after).cutoffs
    assert not after.grants
    assert counts.called == {"dc2": CalledCutoffs(2, {} if scope else {"web": 2})}
    assert counts == replace(anchors(before).cutoffs, called=counts.called)
    assert counts.services | counts.branches == {"dc2" if scope else "web": 2}


def test_an_older_servers_row_closes_nothing_and_loses_no_count() -> None:
    assert not anchors(record(APP, replace(GRANT, changes=2))).cutoffs.services
    merged = record(APP, GRANT.withdrawn(7, cuts=True), replace(GRANT, changes=3))
    assert anchors(merged).cutoffs.services == {"web": 1}


def test_a_late_machine_row_counts_and_forged_counters_cause_no_more_markers() -> None:
    rows = [Grant(f"dc2@0:{TILL.enrolment_id}", name, 1 << 30) for name in "abcdefgh"]
    cache = ended_grants.WithdrawalCache()
    assert not cache.get(record(BRANCH, *rows)).expired
    found = cache.get(record(BRANCH, TILL, *rows))
    assert len(found.expired) == exclusions.BRANCH_MARKERS_MAX
    assert cache.get(record(BRANCH, TILL, APP, GRANT, *rows)) is found


@pytest.mark.parametrize("reason", [REPLACED, RETIRED])
@pytest.mark.parametrize(("role", "is_ended"), [("edge", True), ("gateway", False)])
async def test_the_leaves_of_a_departed_edge_end_although_it_had_no_grant(
    role: str, is_ended: bool, reason: str
) -> None:
    leader = await leader_with(
        replace(APP, roles=(role,)), token_row(APP, role, "secret", ACCESSOR)
    )
    leaf = await sign(leader, "app", role)
    assert not is_refused(leader, leaf)
    await leader.membership.commit(replace(revocation(APP), reason=reason))
    assert is_refused(leader, leaf) == is_ended


async def test_the_leaf_of_a_role_through_another_machine_ends_with_that_machines_grant() -> None:
    token = token_row(APP, "edge", "secret", ACCESSOR)
    leader = await leader_with(
        replace(APP, roles=("edge",)), OTHER, token, Grant(OTHER.enrolment_id, "web", 1)
    )
    leaf = await sign(leader, "other", "web")
    await change(leader, "other", "web", withdraw=True)
    assert is_refused(leader, leaf)


@pytest.mark.parametrize(
    "forged",
    [revocation(APP), Revocation(Revoked.INVITATION, f"invitation/{APP.enrolment_id}")],
    ids=["departure", "change of roles"],
)
def test_a_branch_cannot_end_the_leaves_of_another_sites_machine(forged: Revocation) -> None:
    assert anchors(record(BRANCH, APP, GRANT, forged)).federation.excluded_markers
    assert not anchors(
        record(BRANCH, APP, GRANT, forged.scoped("dc2@0:"))
    ).federation.excluded_markers


def test_a_revoked_machine_takes_no_second_marker_as_a_departed_one() -> None:
    copy = record(APP, GRANT, revocation(APP), Revocation(Revoked.KEY, APP.key_id))
    assert anchors(copy).federation.excluded_markers == (exclusions.marker_of(APP),)
