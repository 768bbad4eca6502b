"""Runs scenarios against a cluster, and evaluates their effects against the promise."""

import math
import sys
import tempfile
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from bench.hold.bystander import Bystander, Delay
from bench.hold.cluster import Leadership, running
from bench.hold.scenario import Scenario
from bench.hold.senders import Target
from bench.hold.state import BYSTANDER, create_session, fill, remove_leftovers

GROWTH_MB_MAX = 2048
"""The memory of an agent counts as unbounded if one scenario adds more than this."""
OK = "ok"
SLOW = "slow"
VERY_SLOW = "SLOW"
REFUSED = "REFUSED"
LOST = "LOST"
ERROR = "ERROR"
VERDICTS = {
    OK: "the promise held",
    SLOW: "the delay exceeded the limit, by less than a factor of two",
    VERY_SLOW: "the delay was at least twice the limit",
    REFUSED: "requests of the bystander failed",
    LOST: f"a leader, a member or an agent was lost, or an agent grew by {GROWTH_MB_MAX} MB",
    ERROR: "the scenario could not be carried out",
}


@dataclass(frozen=True, slots=True)
class Outcome:
    """The effects of one scenario on one cluster."""

    scenario: Scenario
    limit_s: float
    delays: Sequence[Delay]
    losses: Sequence[str]
    peak_mb: float
    """The largest resident memory of any agent."""
    growth_mb: float
    """The largest growth of any agent, at its peak."""
    responses: str
    """A summary of the responses to the scenario's requests, or the error that stopped it."""
    is_complete: bool
    has_recovered: bool
    """True if the cluster is fit for another scenario."""

    @property
    def errors(self) -> list[str]:
        """The errors that the bystander got."""
        return [error for delay in self.delays for error in delay.errors]

    @property
    def verdict(self) -> str:
        """One of `VERDICTS`."""
        if self.losses or self.growth_mb > GROWTH_MB_MAX:
            return LOST
        if not self.is_complete:
            return ERROR
        if self.errors and self.limit_s < math.inf:
            return REFUSED
        ratio = max(self.delays).seconds / self.limit_s
        return OK if ratio <= 1 else SLOW if ratio < 2 else VERY_SLOW


def run(
    program: str, command: Sequence[str], scenarios: Sequence[Scenario], scale: float, tries: int
) -> Iterator[Outcome]:
    """Yields the outcome of each scenario. One that was only slow is repeated, and its last try counts.

    Agents that a scenario has damaged or keeps busy are replaced, so that the next one finds the usual state.
    """
    pending = deque(scenarios)
    while pending:
        began = time.monotonic()
        with (
            tempfile.TemporaryDirectory(prefix="hold") as scratch,
            running(program, command, Path(scratch)) as cluster,
        ):
            leadership = cluster.leadership()
            leader = leadership.leader
            target = Target(cluster, leader, fill(cluster, leader, scale))
            session = create_session(cluster, leader)
            with closing(Bystander(leader, target.token(BYSTANDER), session)) as bystander:
                cluster.wait_until_idle()
                with bystander.watch():  # this also warms up connections and caches
                    cluster.base_load = min(cluster.measure_load() for _ in range(4))
                print(f"{program}: ready after {time.monotonic() - began:.0f} s", file=sys.stderr)
                while pending:
                    scenario = pending.popleft()
                    for _ in range(tries):
                        outcome = _measure(scenario, scale, target, bystander, leadership)
                        if outcome.verdict not in (SLOW, VERY_SLOW) or not outcome.has_recovered:
                            break
                    yield outcome
                    if not outcome.has_recovered:
                        print(f"{program}: the agents have not recovered", file=sys.stderr)
                        print(*cluster.last_log_lines(), sep="\n", file=sys.stderr)
                        break


def _measure(
    scenario: Scenario, scale: float, target: Target, bystander: Bystander, leadership: Leadership
) -> Outcome:
    """Sends a scenario's requests. The bystander continues until the agents are idle again."""
    cluster = target.cluster
    cluster.reset_peak_memory()
    before_mb = cluster.peak_memory_mb()
    with bystander.watch() as delays:
        try:
            responses = scenario.send(target)
            is_complete = True
        except Exception as error:  # noqa: BLE001 - it is reported, and the other scenarios still run
            responses = repr(error)
            is_complete = False
        is_idle = cluster.wait_until_idle()
    peak_mb = cluster.peak_memory_mb()
    growth_mb = max(peak - before for peak, before in zip(peak_mb, before_mb, strict=True))
    if is_idle:
        remove_leftovers(cluster, target.leader)
    losses = cluster.losses(leadership)
    return Outcome(
        scenario, scenario.limit_s(scale), delays, losses, max(peak_mb), growth_mb, responses, is_complete,
        has_recovered=is_idle and not losses,
    )  # fmt: skip
