"""Intentions that no local caller matches."""

from copy import replace

from proconsul.domain.mesh.caller_sites import CallerSite
from proconsul.domain.mesh.intentions.types import Intention, completed

WEB = completed(Intention(source_name="web", destination_name="db", action="allow"))


def test_an_intention_for_a_cluster_peer_applies_to_no_caller_of_the_federation() -> None:
    rows = [replace(WEB, source_peer="bank"), WEB]
    assert CallerSite().select(rows) == [WEB]
