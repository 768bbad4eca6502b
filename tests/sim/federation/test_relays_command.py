"""What `federation relays` and `federation site` accept, and how they explain the rest."""

import re

import pytest

from tests.sim.federation.layouts import starts_from, two_datacenters
from tests.support.simulation.federation import Federation

pytestmark = pytest.mark.ci


@starts_from(two_datacenters)
def test_a_mistake_changes_nothing_and_names_its_remedy(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    (t1,) = federation.of("dc2")
    federation.add("dc3", "u1", "server")
    for options, reason in {
        "relays dc9": "choose from dc1, dc2, dc3",
        "site -spoke dc9": "choose from",
        "relays dc3": "dc3 has no mesh gateway",
        "site dc9": "choose from dc1, dc2",
        "site -spoke": "Name the datacenters",
        "site -spoke dc2": "only if other datacenters are the relays",
        "relays -none dc1": "contradict",
        "invite -spoke dc4": "proconsul federation relays dc1",
    }.items():
        result = t1.try_run(f"federation {options}")
        assert not result
        assert reason in result.output
    assert "Permission denied" in t1.try_run("federation relays dc1", token="").output
    assert s1.run("federation relays") == "Relays: none\nSpokes: none\n"
    t1.run("federation relays dc1")
    assert "only if other datacenters" in t1.try_run("federation site -spoke dc1").output
    assert re.search(r"dc2 +full +spoke +always-online", t1.run("federation site -spoke DC2"))
    undo = "`proconsul federation relays dc1`, and then `proconsul federation site -spoke dc2`"
    assert undo in s1.run("federation relays -none")
    assert "Relays: dc2, dc1\nSpokes: none\n" in t1.run("federation relays dc2,dc1")
    federation.until(lambda: "dc2, dc1" in t1.run("federation relays"))
    assert "Relays: none" in s1.run("federation relays -none")
