"""The network between simulated servers: delay, loss, duplication, reordering, cuts."""

from collections.abc import Callable, Iterable
from functools import partial

from proconsul.raft.core.pre_vote import liveness_probe
from proconsul.raft.core.types import Reply, Role, Send, SendMode
from proconsul.wire.raft import (
    InstallSnapshotRequest,
    RaftRequest,
    RaftResponse,
    RequestPreVoteRequest,
    encode_configuration,
)
from tests.support.raftsim.clock import Life, Timeline
lazy from proconsul.util.clock import Rng
lazy from tests.support.raftsim.disk import Image
lazy from tests.support.raftsim.invariants import Invariants
lazy from tests.support.raftsim.server import SimServer


class _Call:
    """One request in progress, and its only response."""

    __slots__ = ("image", "life", "request", "responded", "send", "source")

    def __init__(
        self, source: SimServer, send: Send, request: RaftRequest, image: Image | None
    ) -> None:
        self.source = source
        self.life = source.life
        self.send = send
        self.request = request
        self.image = image
        self.responded = False


class SimRaftNetwork:
    """Delivers requests and responses. The world fills `servers`."""

    def __init__(self, time: Timeline, rng: Rng, checks: Invariants) -> None:
        self._time = time
        self._rng = rng
        self._checks = checks
        self.servers: dict[str, SimServer] = {}
        self.old: frozenset[str] = frozenset()
        """Servers without support for pre-votes."""
        self.cut: set[tuple[str, str]] = set()
        """Interrupted links as (from, to), each for one direction."""
        self.loss = self.duplication = 0.0
        """The probability for each message."""
        self.stragglers = 0.02
        """The probability that a message takes twenty times as long."""
        self.slow_links: dict[tuple[str, str], float] = {}
        """The additional delay of a link in seconds."""
        self.ordered = rng.random() < 0.5
        """True if appends arrive in order, as on one connection."""
        self.rpc_timeout_s = rng.choice([0.3, 0.8, 2.0])
        self._last_arrival: dict[tuple[str, str], float] = {}

    def send(self, source: SimServer, items: Iterable[Send | Reply]) -> None:
        """Sends the requests and responses of a server's machine."""
        for item in items:
            if isinstance(item, Send):
                self._request(source, item)
            else:
                assert isinstance(item.token, _Call)
                self._respond(item.token, item.response)

    def push_snapshot(self, source: SimServer, target: str) -> None:
        """Sends a leader's snapshot without need, which is allowed at any time.

        Nobody waits for the response.
        """
        state = source.core.state
        image = source.disk.image
        if image is not None and state.role is Role.LEADER and target != source.name:
            send = Send(0, target, target, None, SendMode.SNAPSHOT)
            self._request(source, send)

    def transit_s(self, source: str, target: str) -> list[float]:
        """Returns the delays after which a message arrives: one, two or none."""
        rng = self._rng
        path = (source, target)
        if path in self.cut or (self.loss and rng.random() < self.loss):
            return []
        delays = [self._delay(path)]
        if self.duplication and rng.random() < self.duplication:
            delays.append(self._delay(path) + rng.uniform(0, 0.5))
        return delays

    def _delay(self, path: tuple[str, str]) -> float:
        delay = 0.0005 + 0.01 * self._rng.random()
        if self._rng.random() < self.stragglers:
            delay *= 20
        return delay + self.slow_links.get(path, 0.0) if self.slow_links else delay

    def _request(self, source: SimServer, send: Send) -> None:
        request = send.request
        image = None
        if send.channel is SendMode.SNAPSHOT:
            image = source.disk.image
            assert image is not None, "a snapshot is sent that does not exist"
            request = _install(source, image)
        assert request is not None
        if isinstance(request, RequestPreVoteRequest) and send.server_id in self.old:
            request = liveness_probe(request)
        self._checks.requested(source, request)
        call = _Call(source, send, request, image)
        self._time.at(
            self._time.now + self.rpc_timeout_s, call.life, partial(self._end, call, None)
        )
        path = (source.name, send.server_id)
        for delay in self.transit_s(*path):
            when = self._time.now + delay
            if self.ordered and send.channel is SendMode.PIPELINE:
                when = self._last_arrival[path] = max(when, self._last_arrival.get(path, 0.0))
            self._time.at(when, self._time.world, partial(self._arrive, call))

    def _arrive(self, call: _Call) -> None:
        target = self.servers.get(call.send.server_id)
        if target is None or not target.life.alive:
            return
        self._when_running(target.life, partial(target.serve, call, call.request, call.image))

    def _when_running(self, life: Life, action: Callable[[], None]) -> None:
        """Delays messages to a paused process, as if they waited in its socket."""
        if life.paused_until > self._time.now:
            self._time.at(life.paused_until, life, action)
        else:
            action()

    def _respond(self, call: _Call, response: RaftResponse | None) -> None:
        target = self.servers[call.send.server_id]
        if response is not None:
            self._checks.responded(target, call.request, response)
        for delay in self.transit_s(call.send.server_id, call.source.name):
            self._time.at(self._time.now + delay, call.life, partial(self._end, call, response))

    def respond(self, token: object, response: RaftResponse) -> None:
        """Sends the response to an InstallSnapshot, which the machine leaves to its driver."""
        assert isinstance(token, _Call)
        self._respond(token, response)

    def _end(self, call: _Call, response: RaftResponse | None) -> None:
        if call.responded:
            return
        call.responded = True
        snapshot_index = call.image.meta.index if call.image is not None else None
        call.source.on_response(call.send.rid, response, snapshot_index)


def _install(source: SimServer, image: Image) -> InstallSnapshotRequest:
    meta = image.meta
    state = source.core.state
    return InstallSnapshotRequest(
        state.term, state.candidate_name, meta.index, meta.term,
        encode_configuration(meta.configuration), meta.configuration_index, 0,
    )  # fmt: skip
