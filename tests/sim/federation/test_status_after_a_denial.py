"""The command that `status` advises after a deliberate denial makes the call work."""

import pytest

from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.sim.federation.test_rules_for_sites import remedy_in
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import AddedService


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_the_advice_of_status_lifts_the_denial_of_a_caller_in_one_site(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    plc = AddedService(federation["t1"], "plc")
    scada = AddedService(s1, "scada", ["plc.dc2"])
    s1.run("intention create -wait 30s scada plc")
    federation.until(lambda: scada.calls(plc))
    s1.run("intention create -wait 30s -deny dc:dc1/scada plc")
    federation.until(lambda: not scada.calls(plc))
    remedy = remedy_in(s1.as_root("status").output)
    assert "dc:dc1/scada" in remedy
    s1.run(remedy)
    federation.until(lambda: scada.calls(plc))
