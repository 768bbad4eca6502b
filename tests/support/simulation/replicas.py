"""Makes the servers of a simulated federation compare their states now, instead of within five minutes."""

from typing import Any

from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine


def server_of(machine: Machine) -> Any:
    """Returns the running `Server`."""
    return machine.agent.core.server


def request_comparison(*machines: Machine) -> None:
    """The leaders among these servers propose a checkpoint within ten seconds."""
    for machine in machines:
        server_of(machine).comparison.due_at = 0.0


def alerts(machine: Machine) -> list[str]:
    return server_of(machine).context.integrity.messages()


def assert_equal_replicas(federation: Federation) -> None:
    """All servers that have power must be part of a working quorum. An earlier alert fails, too."""
    running = [m for m in federation.machines.values() if m.is_server and "agent" in m.running]
    compared = [m for m in running if sum(m.datacenter == n.datacenter for n in running) > 1]
    pending = {machine: server_of(machine).raft.applied_index for machine in compared}
    for second in range(120):
        assert not (found := [alert for machine in running for alert in alerts(machine)]), found
        pending = {
            m: at for m, at in pending.items() if server_of(m).comparison.verified_index <= at
        }
        if not pending:
            return
        if second % 30 == 0:
            request_comparison(*compared)
        federation.sleep(1)
    raise AssertionError(f"{', '.join(map(str, pending))} did not compare their states")
