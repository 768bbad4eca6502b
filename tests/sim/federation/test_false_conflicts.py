"""Only a datacenter that has had data can have conflicts with a new primary."""

from __future__ import annotations

import pytest

from tests.support.simulation.federation import Federation

pytestmark = pytest.mark.slow


def test_an_empty_machine_under_the_name_of_a_former_primary_has_no_conflicts(
    federation: Federation,
) -> None:
    (s1,) = federation.add_datacenter("dc1", s1="server,gateway")
    (t1,) = federation.add_datacenter("dc2", t1="server,gateway")
    s1.run("intention create web api")
    federation.sleep(2)
    s1.lose_disk()
    federation.until(lambda: federation.promote("dc2", force=True))
    federation.until(lambda: t1.run("federation remove dc1"), 400)
    federation.join(s1)
    federation.until(s1.status)
    assert s1.get("/v1/operator/federation/conflicts") == []
