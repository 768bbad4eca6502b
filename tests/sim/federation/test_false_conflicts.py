"""Only a datacenter that has had data can have conflicts with a new primary."""

import pytest

from tests.sim.federation.layouts import starts_from, two_datacenters
from tests.support.simulation.federation import Federation

pytestmark = pytest.mark.ci


@starts_from(two_datacenters)
def test_an_empty_machine_under_the_name_of_a_former_primary_has_no_conflicts(
    federation: Federation,
) -> None:
    (s1,) = federation.of("dc1")
    (t1,) = federation.of("dc2")
    s1.run("intention create web api")
    federation.sleep(2)
    s1.lose_disk()
    federation.until(lambda: federation.promote("dc2", force=True))
    federation.until(lambda: t1.run("federation remove dc1"), 400)
    federation.join(s1)
    federation.until(s1.status)
    assert s1.get("/v1/operator/federation/conflicts") == []
