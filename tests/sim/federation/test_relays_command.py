"""What `federation relays` accepts, and how it explains the rest."""

from __future__ import annotations

import pytest

from tests.sim.federation.layouts import starts_from, two_datacenters
from tests.support.simulation.federation import Federation

pytestmark = pytest.mark.slow


@starts_from(two_datacenters)
def test_a_mistake_changes_nothing_and_names_its_remedy(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    (t1,) = federation.of("dc2")
    federation.add("dc3", "u1", "server")
    for options, reason in {
        "relays dc9": "choose from dc1, dc2, dc3",
        "relays -spoke dc9 dc1": "choose from",
        "relays dc3": "dc3 has no mesh gateway",
        "relays -spoke dc2": "only if other datacenters are the relays",
        "relays -spoke dc1 dc1": "only if other datacenters are the relays",
        "relays -none dc1": "contradict",
        "invite -spoke dc4": "proconsul federation relays dc1",
    }.items():
        result = t1.try_run(f"federation {options}")
        assert not result
        assert reason in result.output
    assert "Permission denied" in t1.try_run("federation relays dc1", token="").output
    assert s1.run("federation relays") == "Relays: none\nSpokes: none\n"
    assert "Relays: dc1\nSpokes: dc2\n" in t1.run("federation relays -spoke DC2 dc1")
    assert "To go back, run `proconsul federation relays -spoke dc2 dc1`" in s1.run(
        "federation relays -none"
    )
    assert "Relays: dc2, dc1\nSpokes: none\n" in t1.run("federation relays dc2,dc1")
    federation.until(lambda: "dc2, dc1" in t1.run("federation relays"))
    assert "Relays: none" in s1.run("federation relays -none")
