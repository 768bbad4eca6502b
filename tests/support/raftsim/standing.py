"""Decides with the product's `rules` whether a simulated server may vote and respond.

It does the work of `server.standing.keeper` and `raft.gate`. All servers have one lineage, so recoveries
and the setting aside of data are left to the simulated federation.

See docs/design/consensus.md.
"""

from collections.abc import Callable
from functools import partial

from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import INTACT, ListedServer, Position, StandingReport
from proconsul.raft.gate import HOLD_S
from proconsul.server.standing import rules
from proconsul.wire.raft import Configuration, Suffrage
lazy from tests.support.raftsim.server import SimServer

POLL_S = 0.1
DEFERENCE_S = 3.0
"""These are shorter than the product's, like the simulation's other timeouts."""
_LINEAGE = Lineage("simulated")
_NO_VOTE: Position = (1 << 64, 0)


class SimStanding:
    """The standing of one server from a boot to the next crash."""

    def __init__(self, server: SimServer) -> None:
        self._server = server
        self._world = server.world
        self._life = server.life
        self._proof: rules.Proof | None = None
        self._held: list[tuple[float, Callable[[], None]]] = []
        self._defer_until = self._world.time.now + DEFERENCE_S

    def start(self) -> None:
        """Keeps Raft, which has not started yet, from voting, and begins to poll."""
        self._server.core.state.vote_floor = _NO_VOTE
        self._after(0.0, self._poll)

    def admit(self, handle: Callable[[], None]) -> None:
        """Calls the handler of a request now, or once there is a proof."""
        if self._server.disk.state == INTACT or self._proof:
            handle()
        else:
            self._held.append((self._world.time.now + HOLD_S, handle))

    def _after(self, delay_s: float, action: Callable[[], None]) -> None:
        self._world.time.at(self._world.time.now + delay_s, self._life, action)

    def _poll(self) -> None:
        """The reports cross the faulty network, so they are from different moments or are missing."""
        world = self._world
        name = self._server.name
        reports: dict[str, StandingReport] = {}

        def respond(other: SimServer) -> None:
            for delay_s in world.network.transit_s(other.name, name):
                self._after(delay_s, partial(reports.update, {other.name: _report(other)}))

        for other in world.servers.values():
            if other is not self._server:
                for delay_s in world.network.transit_s(name, other.name):
                    world.time.at(world.time.now + delay_s, other.life, partial(respond, other))
        timeout_s = POLL_S * world.rng.choice([1, 1, 5])
        self._after(timeout_s, lambda: self._decide(list(reports.values())))

    def _decide(self, others: list[StandingReport]) -> None:
        own = _report(self._server)
        floor = rules.best_candidate(own, others)
        if own.disk != INTACT:
            self._recover(own, others)
        elif (own.leader and own.position >= floor) or self._world.time.now > self._defer_until:
            self._restrict((0, 0))
            return
        else:
            self._restrict(floor)
        self._poll()

    def _recover(self, own: StandingReport, others: list[StandingReport]) -> None:
        proof = self._proof or rules.prove(own, others)
        if not isinstance(proof, rules.Proof):
            return
        if self._proof is None:
            names = [row.name for row in others]
            self._world.note(f"{own.name} has {proof} from {names}")
            self._world.checks.proved(self._server, proof, [own, *others])
        self._proof = proof
        self._restrict(proof.position)
        for deadline, handle in self._held:
            if self._world.time.now < deadline:
                self._after(0.0, handle)
        self._held.clear()
        disk = self._server.disk
        if disk.last() >= proof.position and disk.hard.term >= proof.term:
            self._world.note(f"{own.name} is intact")
            disk.state = INTACT
            self._defer_until = 0.0

    def _restrict(self, floor: Position) -> None:
        server = self._server
        server.core.restrict(floor, self._proof.term if self._proof else 0, server.now())
        server.pump()


def _report(server: SimServer) -> StandingReport:
    state = server.core.state
    return StandingReport(
        id=server.name,
        name=server.name,
        address=server.name,
        lineage=_LINEAGE,
        disk=server.disk.state,
        term=state.term,
        last_term=state.acknowledged[0],
        last_index=state.acknowledged[1],
        commit_index=state.commit_index,
        leader=state.leader[1] if state.leader else "",
        servers=_listed(state.members.latest),
        servers_index=state.members.latest_index,
        committed_servers=_listed(state.members.committed),
        committed_servers_index=state.members.committed_index,
    )


def _listed(configuration: Configuration) -> tuple[ListedServer, ...]:
    return tuple(
        ListedServer(row.id, row.address, row.suffrage is Suffrage.VOTER)
        for row in configuration.servers
    )
