"""Relays and spokes (ADR 45) across the accidents and procedures of a federation."""

from __future__ import annotations

import pytest

from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Service

pytestmark = pytest.mark.slow

BOTH = "server,gateway"


@pytest.fixture
def hub(federation: Federation) -> list[Machine]:
    """The primary dc1 is the only relay of the spokes dc2 and dc3."""
    federation.add_datacenter("dc1", a1=BOTH)
    federation.set_relays("dc1")
    federation.add_spoke("dc2", b1=BOTH)
    federation.add_spoke("dc3", c1=BOTH)
    return list(federation.machines.values())


def test_spokes_call_each_other_through_the_hub(federation: Federation, hub: list[Machine]) -> None:
    a1, b1, c1 = hub
    web, api = Service(b1, "web", ["api.dc3"]), Service(c1, "api")
    a1.run("intention create web api")
    federation.until(lambda: web.calls(api), 20)
    federation.cut_link("dc1", "dc3", both=False)
    assert not web.calls(api)
