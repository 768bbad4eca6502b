"""No bundle lets its peer pose as another cluster, even if a leader of Consul has stored it."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from proconsul.domain.peering.trust import trusted_bundles
from proconsul.domain.peering.types import TrustBundle

OURS = "ours.consul"
VICTIM = TrustBundle("victim.consul", "victim", root_pems=["old\n", "new"], create_index=1)
DOMAINS = (OURS, "OURS.consul", "victim.consul", "Victim.consul", "victim.consul/", "a.consul", "")
BUNDLES = st.builds(
    TrustBundle,
    trust_domain=st.sampled_from(DOMAINS),
    peer_name=st.sampled_from("abc"),
    root_pems=st.lists(st.sampled_from(("old", "new", "forged"))),
    create_index=st.integers(2, 5),
)


@given(st.lists(BUNDLES, max_size=4))
def test_later_bundles_neither_claim_our_domain_nor_add_a_root_to_another(
    later: list[TrustBundle],
) -> None:
    trusted = trusted_bundles([*later, VICTIM], {OURS})
    assert trusted[0].peer_name == VICTIM.peer_name
    assert {row.trust_domain for row in trusted} <= {"victim.consul", "a.consul"}
    for row in trusted:
        roots = set(map(str.strip, row.root_pems or ()))
        assert roots
        assert row.trust_domain == "a.consul" or roots <= {"old", "new"}


def test_two_datacenters_of_one_federation_are_both_trusted() -> None:
    second = TrustBundle("victim.consul", "second", root_pems=["new\n", "old"], create_index=2)
    trusted = trusted_bundles([second, VICTIM], {OURS})
    assert [row.peer_name for row in trusted] == [VICTIM.peer_name, "second"]


def test_a_peer_that_claims_a_domain_first_cannot_keep_its_own_root_in_it() -> None:
    roots = [*(VICTIM.root_pems or ()), "own"]
    first = TrustBundle(VICTIM.trust_domain, "first", root_pems=roots, create_index=0)
    trusted = trusted_bundles([first, VICTIM], {OURS})
    assert [row.root_pems for row in trusted] == [VICTIM.root_pems] * 2
