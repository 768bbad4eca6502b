"""The laws that let copies of the membership record meet in any order."""

from hypothesis import given
from hypothesis import strategies as st

from proconsul.domain.enrolment.agent_ca import KnownSigner, Phase, Root, Trust
from proconsul.domain.federation import membership as m
from proconsul.domain.federation.membership_rows import (
    Datacenter,
    Endorsement,
    Generation,
    ListedMachine,
    ListedToken,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.mesh_trust import MeshRoot, MeshTrust
from proconsul.domain.federation.roles import Promotion, Roles
from proconsul.domain.operator.lineage import Lineage

names = st.sampled_from(["dc1", "dc2"])
ids = st.sampled_from("ab")
numbers = st.integers(0, 2)
trusts = st.builds(
    Trust,
    st.lists(st.builds(Root, ids, st.integers(1, 2)), min_size=2, max_size=3).map(tuple),
    st.lists(st.builds(KnownSigner, names, ids, ids, st.booleans()), max_size=3).map(tuple),
    st.sampled_from(Phase),
    st.lists(names, max_size=2).map(tuple),
)
rows = st.one_of(
    trusts,
    st.builds(Endorsement, trusts, ids, ids),
    st.builds(Roles().promoted, st.builds(Promotion, numbers, numbers, names, names)),
    st.builds(Roles, removals=st.dictionaries(names, numbers)),
    st.builds(Datacenter, names, numbers, numbers, st.binary(max_size=1), st.booleans()),
    st.builds(ListedMachine, names, ids, ids, ids, st.just(("server",)), numbers, ids, numbers),
    st.builds(ListedToken, ids, ids, names, numbers, ids, ids, ids),
    st.builds(Revocation, st.sampled_from(Revoked), ids, numbers),
    st.builds(MeshTrust, numbers, ids, ids, st.tuples(st.builds(MeshRoot, ids, ids, ids, numbers))),
    st.builds(Generation, names, ids, ids, st.builds(Lineage, ids, numbers, ids, numbers)),
)
copies = st.lists(rows, max_size=20).map(lambda found: m.Membership.of(*found))


@given(copies, copies, copies)
def test_merging_is_commutative_associative_and_idempotent(
    a: m.Membership, b: m.Membership, c: m.Membership
) -> None:
    assert a.merged(b).encode() == b.merged(a).encode()
    assert a.merged(b).merged(c) == a.merged(b.merged(c))
    assert a.merged(a) == a


@given(copies, copies)
def test_merging_never_undoes_a_removal_a_revocation_or_an_epoch(
    a: m.Membership, b: m.Membership
) -> None:
    merged = a.merged(b)
    assert merged.roles.latest >= a.roles.latest
    assert merged.trust.progress >= a.trust.progress
    assert merged.revocations.keys() >= a.revocations.keys()
    assert all(merged.generations[key].rank >= row.rank for key, row in a.generations.items())
    for row in a.machines.values():
        if row.incarnation <= a.roles.incarnation(row.datacenter) and not a.is_active(row):
            assert not merged.is_active(row)


@given(copies)
def test_the_rows_in_raft_give_the_same_record_back(record: m.Membership) -> None:
    assert m.Membership.decode(record.encode() | {"proconsul/other:": "?"}) == record
