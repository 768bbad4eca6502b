"""Clients of the simulated servers. Their operations and results are the history to be checked."""

from functools import partial

from tests.support.linearizability import Operation, OperationKind
from tests.support.raftsim.server import ClientResult, SimServer
lazy from tests.support.raftsim.world import SimWorld

RETRY_S = 0.05


class SimClient:
    """Makes one call at a time, to the server that it believes to be the leader."""

    def __init__(
        self, world: SimWorld, name: str, keys: int, pause_s: float, *, knowing: bool = False
    ) -> None:
        self._world = world
        self._name = name
        self._keys = keys
        self._pause_s = pause_s
        self._target = ""
        self._seen: dict[str, str] = {}
        """The last value by key that it has read or written. A CAS expects it."""
        self._serial = 0
        self._knowing = knowing
        """True if it knows the leaders: it writes to the latest one and reads from any server that considers
        itself leader."""
        self._timeout_s = 0.3 if knowing else world.rng.choice([0.5, 1.5, 4.0])
        self.stopped = False
        self._next()

    def _next(self) -> None:
        if not self.stopped:
            self._world.time.after(self._world.rng.expovariate(1 / self._pause_s), self._begin)

    def _begin(self) -> None:
        if self.stopped:
            return
        rng = self._world.rng
        kind = rng.choices(
            [OperationKind.READ, OperationKind.WRITE, OperationKind.CAS, OperationKind.DELETE],
            [8, 6, 5, 1],
        )[0]
        _Attempt(self, kind, f"k{rng.randrange(self._keys)}").send()

    def command(self, kind: OperationKind, key: str) -> tuple[bytes, object]:
        """Returns the log entry and the argument for the history. Each value is unique."""
        self._serial += 1
        new = f"{self._name}.{self._serial}"
        match kind:
            case OperationKind.CAS:
                old = self._seen.get(key, "")
                return f"cas {key} {old} {new}".encode(), (old or None, new)
            case OperationKind.DELETE:
                return f"set {key}  ".encode(), None
            case _:
                return f"set {key}  {new}".encode(), new

    def target(self, kind: OperationKind) -> SimServer:
        """Returns the server for the next attempt."""
        servers = self._world.servers
        if self._knowing and (leaders := self._world.leaders()):
            if kind is OperationKind.READ:
                return self._world.rng.choice(leaders)
            return max(leaders, key=lambda server: server.core.state.term)
        if self._target not in servers:
            self._target = self._world.rng.choice(list(servers))
        return servers[self._target]

    def redirect(self, leader: str) -> None:
        """Uses this server from now on, or a random one if the name is empty."""
        self._target = leader

    def done(self, operation: Operation, *, keep: bool) -> None:
        """Receives the end of an operation, whatever its outcome is."""
        if keep:
            self._world.history.append(operation)
            if operation.returned is not None:
                self._learn(operation)
        self._next()

    def _learn(self, operation: Operation) -> None:
        value: object = None
        match operation.kind:
            case OperationKind.READ:
                value = operation.result
            case OperationKind.WRITE:
                value = operation.argument
            case OperationKind.CAS:
                assert isinstance(operation.argument, tuple)
                if not operation.result:
                    return
                value = operation.argument[1]
            case OperationKind.DELETE:
                value = None
        self._seen[operation.key] = str(value) if value is not None else ""

    @property
    def name(self) -> str:
        """The client's name in the history."""
        return self._name

    @property
    def world(self) -> SimWorld:
        """The world of this client."""
        return self._world

    @property
    def timeout_s(self) -> float:
        """How long it waits for an operation, including all attempts."""
        return self._timeout_s


class _Attempt:
    """One operation. It is repeated until it is answered, undecided or out of time."""

    def __init__(self, client: SimClient, kind: OperationKind, key: str) -> None:
        self._client = client
        self._kind = kind
        self._key = key
        self._data, self._argument = client.command(kind, key)
        if kind is OperationKind.READ:
            self._argument = None
        self._called = client.world.time.now
        self._deadline = self._called + client.timeout_s
        self._tries = 0
        self._ended = False
        client.world.time.after(client.timeout_s, self._timed_out)
        self._open = False
        """True while a request is in progress. A timeout then leaves the outcome unknown."""

    def send(self) -> None:
        """Makes an attempt."""
        if self._ended:
            return
        world = self._client.world
        server = self._client.target(self._kind)
        self._tries += 1
        self._open = True
        for delay in world.network.transit_s(self._client.name, server.name)[:1]:
            world.time.after(delay, partial(self._arrive, server, self._tries))

    def _arrive(self, server: SimServer, number: int) -> None:
        time = self._client.world.time
        on_result = partial(self._respond, server, number)
        if not server.life.alive:
            on_result(ClientResult(False))  # connection refused
        elif server.life.paused_until > time.now:
            arrive = partial(self._arrive, server, number)
            time.at(server.life.paused_until, server.life, arrive)
        elif self._kind is OperationKind.READ:
            server.read(self._key, on_result)
        else:
            server.propose(self._data, on_result)

    def _respond(self, server: SimServer, number: int, outcome: ClientResult) -> None:
        world = self._client.world
        for delay in world.network.transit_s(server.name, self._client.name)[:1]:
            world.time.after(delay, partial(self._returned, number, outcome))

    def _returned(self, number: int, outcome: ClientResult) -> None:
        if self._ended or number != self._tries:
            return
        self._open = False
        if outcome.ok is False:
            self._client.redirect(outcome.leader)
            self._client.world.time.after(RETRY_S, self.send)
        elif outcome.ok is None:
            self._end(None, known=False, keep=True)
        else:
            self._end(outcome.result, known=True, keep=True)

    def _timed_out(self) -> None:
        if not self._ended:
            self._client.redirect("")
            self._end(None, known=False, keep=self._open)

    def _end(self, result: object, *, known: bool, keep: bool) -> None:
        self._ended = True
        if self._kind is OperationKind.READ:
            keep = keep and known
            result = result.decode() if isinstance(result, bytes) else result
        elif self._kind is not OperationKind.CAS:
            result = None
        operation = Operation(
            self._client.name, self._key, self._kind, self._argument, result, self._called,
            self._client.world.time.now if known else None,
        )  # fmt: skip
        self._client.done(operation, keep=keep)
