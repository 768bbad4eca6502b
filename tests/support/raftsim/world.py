"""Servers, clients, network and faults for one seed, from the first boot to the last check."""

import random
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from proconsul.domain.operator.standing import EMPTY, INTACT
from proconsul.raft.core.types import Config, Role
from proconsul.wire.raft import Configuration, RaftPeer, Suffrage
from tests.support.linearizability import Operation, OperationKind, assert_linearizable
from tests.support.raftsim.client import SimClient
from tests.support.raftsim.clock import Timeline
from tests.support.raftsim.faults import SimFaults
from tests.support.raftsim.invariants import Invariants, KnownLimit
from tests.support.raftsim.network import SimRaftNetwork
from tests.support.raftsim.server import ClientResult, SimServer
from tests.support.raftsim.wrong_disks import KINDS, WrongDisks

NOTES_MAX = 80
HEALED_S_MAX = 60.0
"""Virtual seconds after the last fault within which the servers must have recovered."""


@dataclass(frozen=True, slots=True)
class SimReport:
    """Figures about a run, so that tests can check that something happened in it."""

    operations: int
    unknown: int
    reads: int
    commits: int
    terms: int
    lost_disks: int
    healed_s: float
    fingerprint: int


class SimWorld:
    """A simulation. `seed` determines everything that is not given: servers, faults, timings.

    `old` names servers without support for pre-votes.
    """

    def __init__(
        self,
        seed: int,
        *,
        names: int = 0,
        peaceful: bool = False,
        focus: Sequence[str] = (),
        config: Config | None = None,
        old: Sequence[str] = (),
    ) -> None:
        self.seed = seed
        self.rng = rng = random.Random(seed)
        self.time = Timeline()
        self.checks = Invariants()
        self.history: list[Operation] = []
        self.notes: deque[str] = deque(maxlen=NOTES_MAX)
        """The last events, for the report of a failure."""
        self.names = [f"s{i}" for i in range(1, (names or rng.randint(3, 7)) + 1)]
        self.disk_faults = [kind for kind in KINDS if kind in focus]
        self.wrong_disks = WrongDisks(self)
        self.membership = rng.random() < (0.7 if self.disk_faults else 0.4) and not peaceful
        heartbeat = rng.choice([0.3, 0.6, 1.0])
        self.config = config or Config(
            heartbeat_timeout_s=heartbeat,
            election_timeout_s=heartbeat * rng.choice([1.0, 1.0, 1.5]),
            leader_lease_s=heartbeat * rng.choice([0.5, 0.5, 1.0]),
            commit_timeout_s=rng.choice([0.01, 0.05]),
            append_entries_max=rng.choice([1, 2, 8, 64]),
            inflight_max=rng.choice([1, 4, 64]),
            trailing_logs=rng.choice([0, 3, 20]),
        )
        self.drift = 1.0 if peaceful else rng.choice([1.0, 1.2, 2.0, 2.0])
        """The largest factor by which clocks are too fast or too slow."""
        self.unlucky = 0.0 if peaceful else rng.choice([0.0, 0.0, 0.002, 0.02])
        """The probability of a crash at critical moments."""
        self.network = SimRaftNetwork(self.time, rng, self.checks)
        old_share = 0.0 if peaceful else rng.choice([0.0, 0.0, 0.5, 0.8])
        drawn = [name for name in self.names if rng.random() < old_share]
        self.network.old = frozenset(old or drawn)
        self.servers = {name: SimServer(self, name) for name in self.names}
        self.network.servers = self.servers
        self.faults = SimFaults(self, focus, stopped=peaceful)
        self._bootstrap()
        count = 0 if peaceful else rng.randint(1, 4)
        keys = rng.randint(1, 3)
        pause_s = rng.choice([0.02, 0.1, 0.3])
        self._clients = [SimClient(self, f"c{i}", keys, pause_s) for i in range(count)]
        if not peaceful:
            self._clients.append(SimClient(self, "k", keys, 0.08, knowing=True))

    def _bootstrap(self) -> None:
        count = len(self.names)
        voters = self.names[: self.rng.randint(2, count) if self.membership else count]
        servers = tuple(RaftPeer(Suffrage.VOTER, name, name) for name in voters)
        for server in self.servers.values():
            if self.disk_faults and server.name not in voters:
                server.disk.state = EMPTY
            server.boot()
        for name in voters:
            self.servers[name].core.bootstrap(Configuration(servers), self.servers[name].now())
            self.servers[name].pump()

    def note(self, text: str) -> None:
        """Records an event for the report."""
        self.notes.append(f"{self.time.now:9.4f} {text}")

    def leaders(self) -> list[SimServer]:
        """Returns all servers that consider themselves leader."""
        return [
            server
            for server in self.servers.values()
            if server.life.alive and server.core.state.role is Role.LEADER
        ]

    def leader(self) -> SimServer | None:
        """Returns the leader of the latest term, or None. No server could know this."""
        return max(self.leaders(), key=lambda server: server.core.state.term, default=None)

    def run(self, duration_s: float) -> SimReport:
        """Runs with faults for this time, and then without. Raises `AssertionError` for any violation."""
        self.time.run(duration_s)
        self.faults.stop()
        self.unlucky = 0.0
        self.note("no more faults")
        for client in self._clients:
            client.stopped = True
        healed_at = self._heal()
        self._read_all()
        self.time.run(5)
        assert_linearizable(self.history)
        unknown = sum(op.returned is None for op in self.history)
        return SimReport(
            len(self.history),
            unknown,
            sum(op.kind.value == "read" for op in self.history),
            self.checks.commit_index,
            len(self.checks.leaders),
            sum(len(server.lost_disks) for server in self.servers.values()),
            healed_at - duration_s,
            self._fingerprint(),
        )

    def _heal(self) -> float:
        """Waits until a write is accepted and all members have all entries."""
        until = self.time.now + HEALED_S_MAX
        accepted: list[ClientResult] = []
        while not self._has_recovered(accepted):
            is_stuck = self.time.now >= until and not self.leaders()
            if is_stuck and self.disk_faults and not self.wrong_disks.has_intact_quorum():
                raise KnownLimit("no quorum of intact disks remains, so an operator has to decide")
            assert self.time.now < until, "not well again after the faults ended"
            leader = self.leader()
            if leader is not None and not any(outcome.ok for outcome in accepted):
                leader.propose(b"set final  1", accepted.append)
            self.time.run(0.5)
        return self.time.now

    def _read_all(self) -> None:
        """Reads all keys at the end, since acknowledged writes must still exist."""
        leader = self.leader()
        called = self.time.now
        assert leader is not None

        def seen(key: str, outcome: ClientResult) -> None:
            if outcome.ok:
                value = outcome.result.decode() if isinstance(outcome.result, bytes) else None
                times = called, self.time.now
                self.history.append(Operation("end", key, OperationKind.READ, None, value, *times))

        for key in sorted({operation.key for operation in self.history}):
            leader.read(key, partial(seen, key))

    def _has_recovered(self, accepted: list[ClientResult]) -> bool:
        leader = self.leader()
        if leader is None or not any(outcome.ok for outcome in accepted):
            return False
        members = leader.core.state.members
        return members.latest_index == members.committed_index and all(
            # Clients continue to write, so the others may be a few entries behind
            leader.applied_index - 50
            <= self.servers[server.id].applied_index
            <= leader.applied_index
            and self.servers[server.id].core.state.log.last_term == leader.core.state.term
            and self.servers[server.id].disk.state == INTACT
            for server in members.latest.servers
        )

    def _fingerprint(self) -> int:
        """Returns a number that is the same for equal runs, in other processes, too."""
        terms = sum(term * int(name[1:]) for term, name in self.checks.leaders.items())
        return self.time.count * 1_000_003 + self.checks.commit_index * 1_009 + terms


def run_seed(
    seed: int, duration_s: float = 30.0, focus: Sequence[str] = (), old: Sequence[str] = ()
) -> SimReport:
    """Runs a simulation, with all kinds of faults or only those in `focus` (see `faults`).

    `old` names servers without support for pre-votes. By default the seed determines them. The message of a
    failure contains the seed and the last events.
    """
    world = SimWorld(seed, focus=focus, old=old)
    try:
        return world.run(duration_s)
    except Exception as error:
        error.add_note(f"seed {seed}, virtual time {world.time.now:.4f} s; before that:")
        error.add_note("\n".join(world.notes))
        raise
