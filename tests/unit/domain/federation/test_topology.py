"""The routes that follow from relays and spokes."""

from itertools import permutations

from hypothesis import given
from hypothesis import strategies as st

from proconsul.compat.capabilities import Capability
from proconsul.domain.federation.roles import ROLES, Roles
from proconsul.domain.federation.topology import Topology
from proconsul.domain.requirements import guarded_needs, guarded_requirements
from proconsul.domain.system_metadata import SystemMetadataEntry

NAMES = "abcde"
some = st.lists(st.sampled_from(NAMES))
HUB = Roles().with_topology(Topology().changed("a", "bc"))


@given(some, some)
def test_every_pair_has_a_route_over_intended_links_and_named_relays(
    relays: list[str], spokes: list[str]
) -> None:
    topology = Topology().changed(relays, spokes)
    for source, destination in permutations(NAMES, 2):
        hops = topology.next_hops(source, destination)
        assert hops
        assert {*hops} <= ({*relays} if source in topology.spokes else {destination, *relays})
        assert all(
            topology.has_link(source, hop) and topology.has_link(hop, destination) for hop in hops
        )
        assert destination not in hops[1:]


def test_a_name_that_is_admitted_again_is_no_relay() -> None:
    assert HUB.topology.cut_off("a") == ("b", "c")
    again = HUB.with_removal("a", removed=True).with_removal("a", removed=False)
    assert again.merged(HUB).topology.next_hops("b", "c") == ("c",)


def test_older_servers_are_excluded_only_while_there_are_relays() -> None:
    def needs(roles: Roles) -> Capability:
        return guarded_needs(
            guarded_requirements(SystemMetadataEntry(ROLES.key(), ROLES.encode(roles)))
        )

    assert "relay" not in ROLES.encode(Roles().with_removal("a", removed=True))
    assert needs(HUB) == Capability.RELAYS
    assert needs(HUB.with_topology(HUB.topology.changed((), ()))) == Capability.NONE
