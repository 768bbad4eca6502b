"""Calls that follow Envoy's resources do what `intention check`, `mesh why` and what-if say.

FUZZ_SECONDS   plays new seeds for this long in each layout
FUZZ_SEED      the first seed, to repeat a failure
"""

import pytest

from tests.sim.federation.layouts import outbound_sites, starts_from
from tests.support.agreement.cases import draw_case
from tests.support.agreement.comparison import Comparison, all_calls
from tests.support.agreement.simulated import SimulatedDeployment
from tests.support.simulation.federation import Federation


@pytest.mark.parametrize("seed", range(21))
@starts_from(outbound_sites)
def test_x(federation: Federation, seed: int) -> None:
    deployment = SimulatedDeployment(federation)
    Comparison(deployment, draw_case(seed, deployment.sites), all_calls(deployment.sites)).play()
