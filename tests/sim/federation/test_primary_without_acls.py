"""A branch keeps its rows, and gets changes, while the primary has ACLs switched off.

It cannot switch off the mesh, which federation through gateways needs.
"""

import pytest

from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.federation import Federation


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_the_branch_loses_nothing_and_gets_entries(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    s1.run("intention create -deny till web")
    federation.until(lambda: t1.get("/v1/connect/intentions"))
    before = [t1.get(path) for path in ("/v1/connect/intentions", "/v1/acl/policies")]
    (s1.config / "zz.hcl").write_text("acl { enabled = false }")
    s1.restart()
    entry = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
    federation.until(lambda: s1.http("PUT", "/v1/config", entry).status == 200)
    assert s1.http("GET", "/v1/acl/policies").status != 200
    federation.until(lambda: t1.get("/v1/config/service-defaults"), 120)
    assert [t1.get(path) for path in ("/v1/connect/intentions", "/v1/acl/policies")] == before
