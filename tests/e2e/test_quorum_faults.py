"""Servers are killed, paused and cut off while clients write and read: nothing is lost, and writes
are accepted again. In `make test-all` real Consul suffers the same beside it, and must not be faster.
"""

import asyncio
import contextlib
import os
import random
import signal
import statistics
from collections.abc import Sequence
from copy import replace
from dataclasses import dataclass

import pytest

from proconsul.dev.spec import Software
from proconsul.dev.waiting import WAIT_TIMEOUT_S
from proconsul.testing.worlds import Worlds
from tests.e2e.e2e_support import QUIET_MACHINE
from tests.e2e.quorum_load import Load
from tests.support.linearizability import assert_linearizable
from tests.support.quorum_faults import ELECTION_TIMEOUT_S, Fault, Faults, quorum_spec

pytestmark = [
    pytest.mark.netns,
    pytest.mark.peer,
    pytest.mark.timeout(360),
    pytest.mark.asyncio_loop,
    pytest.mark.ci,
    pytest.mark.timed,
]

GAP_S_MAX = 15 * ELECTION_TIMEOUT_S
"""This is ten times the normal duration. The speed of elections is evaluated by comparison instead."""
PRESENT_S = 4.5
"""How long a fault stays at least. It stays until writes go on, too."""
CALM_S = 1.5
"""Between healing and the next fault, at least."""
SLACK_S = 0.25
"""Elections are drawn by lot: a few of them cannot tell smaller differences of medians."""
WITH_DEFAULTS = replace(quorum_spec(3), agent_config={"performance": {"raft_multiplier": 5}})
"""For tests that forbid elections. With a multiplier of 1, a pause of half a second causes one."""


@dataclass(frozen=True, slots=True)
class Step:
    """Simultaneous faults: of the leader, of a follower, or of both."""

    leader: Fault | None = None
    follower: Fault | None = None


_ONE = (
    Step(leader=Fault.KILL),
    Step(leader=Fault.PAUSE),
    Step(leader=Fault.CUT),
    Step(leader=Fault.CUT_IN),
    Step(leader=Fault.CUT_OUT),
    Step(follower=Fault.PAUSE),
    Step(follower=Fault.CUT),
)
_TWO = (
    Step(leader=Fault.KILL, follower=Fault.PAUSE),
    Step(leader=Fault.PAUSE, follower=Fault.KILL),
    Step(leader=Fault.CUT, follower=Fault.CUT_OUT),
    Step(leader=Fault.CUT_IN, follower=Fault.KILL),
    Step(leader=Fault.CUT_OUT, follower=Fault.CUT),
)


class Quorum:
    """One program's servers and clients, and the gaps they had."""

    def __init__(self, load: Load) -> None:
        self.load = load
        self._faults = Faults(load.world)
        self.has_revalidated = False
        self.gaps: list[tuple[Step, float, float]] = []
        """(what happened, the longest gap until it was healed, and after that)."""

    async def suffer(self, step: Step) -> None:
        """Let it happen, heal it, and measure both."""
        clock = asyncio.get_running_loop().time
        self.load.epoch += 1
        leader = await self.load.settled()
        follower = next(host for host in self.load.world.servers() if host is not leader)
        start = clock()
        for fault, host in ((step.leader, leader), (step.follower, follower)):
            if fault is not None:
                self._faults.inject(fault, host)
        await asyncio.sleep(PRESENT_S)
        while clock() < start + GAP_S_MAX and not self.load.accepts(clock()):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        healing = clock()
        self._faults.heal()
        await asyncio.sleep(CALM_S)
        await self.load.settled()
        gaps = self.load.longest_gap(start, healing), self.load.longest_gap(healing, clock())
        for client in self.load.world.clients():
            self.has_revalidated |= await self.load.has_revalidated(client)
        self.gaps.append((step, *gaps))

    def of_leaders(self) -> list[float]:
        return [gap for step, gap, _ in self.gaps if step.leader is not None]

    def show(self, name: str) -> None:
        """What was measured goes to the test's output."""
        load = self.load
        print(
            f"[measured] {name}: {len(load.acknowledged)} acknowledged, {len(load.refused)} refused,"
            f" {load.undecided} undecided, {len(load.history)} operations on registers"
        )
        for step, gap, after in self.gaps:
            who = {"leader": step.leader, "follower": step.follower}
            text = ", ".join(f"{role} {fault.value}" for role, fault in who.items() if fault)
            print(f"[measured] {name}: {text}: {gap:.2f} s, healed: {after:.2f} s")
        for text, count in sorted(load.errors.items()):
            print(f"[measured] {name}: {count} x {text}")


async def _suffer(quorums: Sequence[Quorum], steps: Sequence[Step]) -> None:
    for quorum in quorums:
        await quorum.load.settled()
    for step in steps:
        await asyncio.gather(*(quorum.suffer(step) for quorum in quorums))


async def _run(quorums: Sequence[Quorum], steps: Sequence[Step]) -> None:
    async with contextlib.AsyncExitStack() as stack:
        for quorum in quorums:
            await stack.enter_async_context(quorum.load.running())
        await _suffer(quorums, steps)
    lost, there = await quorums[0].load.kept()
    assert not lost, f"acknowledged, but lost: {sorted(lost)}"
    assert not there, f"refused, but carried out: {sorted(there)}"


@pytest.mark.alone
@pytest.mark.parametrize(
    ("servers", "clients", "steps"),
    [(3, 2, _ONE), pytest.param(5, 0, _TWO, marks=pytest.mark.nightly)],
)
async def test_nothing_is_lost_and_writes_go_on(
    worlds: Worlds, servers: int, clients: int, steps: Sequence[Step]
) -> None:
    default_seed = random.randrange(1, 1 << 32) if QUIET_MACHINE else 1
    seed = int(os.environ.get("QUORUM_SEED", default_seed))
    print(f"QUORUM_SEED={seed}")
    rng = random.Random(seed)
    order = rng.sample(steps, len(steps))
    programs = [Software.PROCONSUL, Software.CONSUL] if QUIET_MACHINE else [Software.PROCONSUL]
    with contextlib.ExitStack() as stack:
        started = [
            stack.enter_context(worlds(quorum_spec(servers, kind, clients))) for kind in programs
        ]
        quorums = [Quorum(Load(world, rng)) for world in started]
        try:
            await _run(quorums, order)
        finally:
            for quorum, program in zip(quorums, programs, strict=True):
                quorum.show(program.value)
    mine = quorums[0]
    assert_linearizable(mine.load.history)
    assert mine.has_revalidated or not clients
    worst = max(max(gap, after) for _, gap, after in mine.gaps)
    assert worst <= GAP_S_MAX, f"no write was accepted for {worst:.2f} s"
    if QUIET_MACHINE:
        ours, theirs = (statistics.median(quorum.of_leaders()) for quorum in quorums)
        print(f"[measured] median without a write: ours {ours:.2f} s, Consul {theirs:.2f} s")
        assert ours <= theirs + SLACK_S


@pytest.mark.nightly
@pytest.mark.parametrize("how", [pytest.param("leave", marks=pytest.mark.nightly), "SIGTERM"])
async def test_a_leader_that_goes_costs_no_election(worlds: Worlds, how: str) -> None:
    with worlds(WITH_DEFAULTS) as world:
        load = Load(world, random.Random(0))
        clock = asyncio.get_running_loop().time
        async with load.running():
            leader = await load.settled()
            start = clock()
            if how == "leave":
                await load.request(leader, "PUT", "/v1/agent/leave", timeout_s=WAIT_TIMEOUT_S)
            else:
                world.agent(leader).signal(signal.SIGTERM)
            assert await asyncio.to_thread(world.agent(leader).wait, WAIT_TIMEOUT_S)
            await load.settled()
            await asyncio.sleep(CALM_S)
            log = world.agent(leader).log.read_text()
            gap = load.longest_gap(start, clock())
        print(f"[measured] {how} of the leader: no write for {gap:.3f} s")
        assert "leadership handed over" in log, "nobody has to notice its silence"
        if QUIET_MACHINE:
            assert gap < PRESENT_S
        lost, there = await load.kept()
        assert not lost
        assert not there
        assert_linearizable(load.history)


@pytest.mark.nightly
async def test_a_follower_that_was_cut_off_for_25_s_does_not_depose_the_leader(
    worlds: Worlds,
) -> None:
    with worlds(WITH_DEFAULTS) as world:
        load = Load(world, random.Random(0))
        faults = Faults(world)
        clock = asyncio.get_running_loop().time
        async with load.running():
            leader = await load.settled()
            terms = [await load.term(leader)]
            follower = next(host for host in world.servers() if host is not leader)
            faults.inject(Fault.CUT, follower)
            await asyncio.sleep(25)
            healing = clock()
            faults.heal()
            await asyncio.sleep(PRESENT_S)
            terms.append(await load.term(await load.settled()))
            gap = load.longest_gap(healing, clock())
        print(f"[measured] return of a follower: no write for {gap:.3f} s")
        assert terms[0] == terms[1], "there was an election"
