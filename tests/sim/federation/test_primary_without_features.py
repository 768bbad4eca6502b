"""A branch keeps its rows, and gets changes, while the primary has ACLs or the mesh switched off."""

from __future__ import annotations

import pytest

from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.federation import Federation


@pytest.mark.nightly
@pytest.mark.parametrize("feature", ["acl", "connect"])
@starts_from(hub_and_branch)
def test_the_branch_loses_nothing_and_gets_entries(federation: Federation, feature: str) -> None:
    s1, t1 = federation.machines.values()
    s1.run("intention create -deny till web")
    federation.until(lambda: t1.get("/v1/connect/intentions"))
    before = [t1.get(path) for path in ("/v1/connect/intentions", "/v1/acl/policies")]
    (s1.config / "zz.hcl").write_text(f"{feature} {{ enabled = false }}")
    s1.restart()
    entry = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
    federation.until(lambda: s1.http("PUT", "/v1/config", entry).status == 200)
    path = {"acl": "/v1/acl/policies", "connect": "/v1/connect/ca/roots"}[feature]
    assert s1.http("GET", path).status != 200
    federation.until(lambda: t1.get("/v1/config/service-defaults"), 120)
    assert [t1.get(path) for path in ("/v1/connect/intentions", "/v1/acl/policies")] == before
