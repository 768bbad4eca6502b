"""Estimates how long a phase of `make test-all` takes, by playing its queues in simulated time.

A batch that runs in real time needs its recorded share of a core throughout. If such batches need more
than all cores, they slow down alike. Simulations have a low priority, so they get only the remaining time.
Their recorded seconds mostly measure that starvation, so only their CPU time counts.

The records lack the CPU time of processes that no test waits for, such as those under a machine's systemd.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from scripts.tiers.admission import CpuAdmission, CpuTicks
from scripts.tiers.plan import CORES, Batch, Lane, queue_of


@dataclass(slots=True)
class RunningBatch:
    cores: float
    remaining_s: float


class SimulatedCores:
    """Advances the running batches, and counts ticks as /proc/stat does."""

    def __init__(self) -> None:
        self.now_s = 0
        self.ticks = CpuTicks(spare=0, total=0)

    def run_one_second(self, running: Mapping[Lane, list[RunningBatch]]) -> None:
        """Removes the batches that have ended."""
        simulations = running.get(Lane.COMPUTING, [])
        others = [each for lane in running.keys() - {Lane.COMPUTING} for each in running[lane]]
        needed = sum(batch.cores for batch in others)
        spare = max(0.0, CORES - needed)
        for batch in others:
            batch.remaining_s -= CORES / max(needed, CORES)
        for batch in simulations:
            batch.remaining_s -= min(1.0, spare / len(simulations))
        for batches in running.values():
            batches[:] = [batch for batch in batches if batch.remaining_s > 0]
        self.now_s += 1
        self.ticks = CpuTicks(self.ticks.spare + round(100 * spare), 100 * CORES * self.now_s)


def estimate_s(phase: Mapping[Lane, Sequence[Batch]], jobs: int) -> int:
    """Returns how long a phase takes, if `jobs` waiting batches may run concurrently."""
    cores = SimulatedCores()
    admission = CpuAdmission(lambda: cores.ticks, lambda: cores.now_s)
    queues = {lane: queue_of(lane, [], jobs, admission) for lane in phase}
    pending = {lane: list(batches) for lane, batches in phase.items()}
    running: dict[Lane, list[RunningBatch]] = {lane: [] for lane in phase}
    while any(pending.values()) or any(running.values()):
        for lane, queue in queues.items():
            while pending[lane] and queue.may_start(len(running[lane])):
                batch = pending[lane].pop(0)
                seconds = batch.cpu_s if lane is Lane.COMPUTING else batch.seconds
                running[lane].append(RunningBatch(batch.cpu_s / max(seconds, 1.0), seconds))
        cores.run_one_second(running)
    return cores.now_s
