"""Certificates that were made by a wrong clock are replaced once it is corrected, without an operator."""

import pytest

from tests.sim.federation.layouts import client_in_secondary, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import Service

MAIN_JUMPS = {0.02: "t1", -0.02: "c2", 400: "s1", -400: "t1 c2", 4000: "c2", -4000: "s1 t1"}
"""By days: the machines whose clocks jump. `make explore` tries the other combinations."""
CASES = [
    (200, "s1 t1 c2", ""),
    (200, "s1 t1 c2", "tls ca rotate"),
    (200, "s1 t1 c2", "promote"),
    (-200, "s1 t1 c2", "tls ca rotate"),
    (4000, "s1 t1 c2", ""),
    *(
        pytest.param(days, machines, "", marks=() if machines == main else pytest.mark.explore)
        for days, main in MAIN_JUMPS.items()
        for machines in ("s1", "t1", "c2", "t1 c2", "s1 t1")
    ),
]


@pytest.mark.nightly
@pytest.mark.parametrize(("days", "machines", "meanwhile"), CASES)
@starts_from(client_in_secondary)
def test_calls_work_again_after_the_clocks_are_corrected(
    federation: Federation, days: float, machines: str, meanwhile: str
) -> None:
    (s1,) = federation.of("dc1")
    t1, c2 = federation.of("dc2")
    web = Service(s1, "web", ["api.dc2"])
    api = Service(c2, "api")
    s1.run("intention create web api")
    federation.until(lambda: web.calls(api))
    for name in machines.split():
        federation[name].clock_offset_s = days * 86400
    federation.sleep(60)
    if days < 0 and meanwhile:
        s1.restart()  # it notes the wrong time as that of its last run
        federation.until(s1.is_ready)
    if meanwhile == "promote":
        federation.promote("dc2")
    elif meanwhile:
        s1.run(meanwhile)
    federation.sleep(60)

    for machine in (s1, t1, c2):
        machine.clock_offset_s = 0
    federation.until(s1.status)
    assert web.calls(api)
    for machine in (s1, t1, c2):
        machine.restart()
    federation.until(lambda: t1.status() and web.calls(api))


def test_a_leaf_from_a_jump_between_two_checks_of_the_clock_is_replaced(
    federation: Federation,
) -> None:
    (s1,) = federation.add_datacenter("dc1", s1="server")
    path = "/v1/agent/connect/ca/leaf/"
    s1.get(path + "web")
    federation.sleep(0.5)
    s1.clock_offset_s = 86400
    early = s1.get(path + "api")["ValidAfter"]
    federation.sleep(0.1)
    s1.clock_offset_s = 0
    federation.until(lambda: s1.get(path + "api")["ValidAfter"] < early, 10)
