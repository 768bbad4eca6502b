"""How many calls `federation confine` costs."""

import asyncio
from collections import defaultdict
from itertools import product

import pytest

from tests.sim.federation.layouts import starts_from, two_datacenters
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import AddedService, Service

INTERVAL_S = 0.5
OBSERVED_S = 90


@pytest.mark.nightly
@pytest.mark.parametrize("promoted", ["", "dc2", "dc2 dc1"])
@starts_from(two_datacenters)
def test_calls_fail_only_in_the_first_second_of_a_confinement(
    federation: Federation, promoted: str
) -> None:
    """One promotion leaves the handover unfinished. After two, dc2 has leaves of a replaced intermediate."""
    machines = federation["s1"], federation["t1"]
    callees = [AddedService(machine, f"db-{machine.name}") for machine in machines]
    labels = [callee.label for callee in callees]
    callers = [AddedService(machine, f"web-{machine.name}", labels) for machine in machines]
    for source, callee in product(("*", "dc:dc1/web-s1", "dc:dc2/web-t1"), ("db-s1", "db-t1")):
        machines[0].run(f"intention create {source} {callee}")
    pairs = list(product(callers, callees))
    federation.until(lambda: all(caller.calls(callee) for caller, callee in pairs))
    for name in promoted.split():
        federation.until(lambda name=name: federation.promote(name))
    failed_at_s = defaultdict[str, list[float]](list)

    async def call(caller: Service, callee: Service, at_s: float) -> None:
        await asyncio.sleep(at_s)
        if not await caller.call(callee):
            failed_at_s[f"{caller.label} => {callee.label}"].append(at_s)

    tasks = [
        caller.machine.spawn(call(caller, callee, step * INTERVAL_S))
        for step in range(int(OBSERVED_S / INTERVAL_S))
        for caller, callee in pairs
    ]
    primary, target = (machines[1], "dc1") if promoted == "dc2" else (machines[0], "dc2")
    primary.run(f"federation confine -keep-connections {target}")
    federation.sleep(OBSERVED_S)
    federation.until(lambda: all(task.done() for task in tasks))
    assert not any(task.exception() for task in tasks)
    assert all(times in ([0], [INTERVAL_S]) for times in failed_at_s.values()), failed_at_s
