"""What the benchmark measures: an operation, the change that precedes it, and the server that gets both."""

import http.client
import json
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from bench import beside

OPERATOR = "0c2e6a52-83f4-4b0b-8f55-7d1e3a9b4c02"
"""The token of the operations. Its rules allow everything, but they have to be evaluated."""


@dataclass(slots=True)
class Server:
    """A running server, with one kept-alive connection."""

    program: beside.Program
    running: beside.Running
    connection: http.client.HTTPConnection = field(init=False)

    def __post_init__(self) -> None:
        self.connection = http.client.HTTPConnection(self.running.host, beside.PORT, timeout=60)

    def request(self, method: str, path: str, body: object = None, token: str = OPERATOR) -> bytes:
        """Returns the body of the response. Raises SystemExit unless its status is 200."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        self.connection.request(method, path, data, {"X-Consul-Token": token})
        response = self.connection.getresponse()
        content = response.read()
        if response.status != 200:
            raise SystemExit(
                f"{self.program.name}: {method} {path}: {response.status} {content[:200]!r}"
            )
        return content


@dataclass(slots=True)
class Sample:
    """One execution of an operation."""

    server: Server
    number: int
    """It differs from that of every other sample at this server, and is the same for each program."""
    made: Any = None
    """The JSON that the change has returned."""
    caller_cpu_s: float = 0.0
    """The CPU time of a command or a client, which the step adds."""


type Step = Callable[[Sample], bytes]
"""Does something at the sample's server, and returns the response."""


@dataclass(frozen=True, slots=True)
class Operation:
    title: str
    run: Step
    change: Step | None = None
    """It precedes each sample and is not measured. For a read, it makes any cached response outdated."""
    samples: int = 15
    window_s: float = 0.0
    """How long CPU time is counted after the response, for the work that a write causes later."""
    is_paced: bool = False
    """True for a write that is repeated about once a second, and measured by `paced.measure`."""
    in_consul: bool = True


def send(
    method: str, path: str, body: object | Callable[[int], object] = None, token: str = OPERATOR
) -> Step:
    """Returns a request. `path` and `token` may contain `{n}` and `{made}`. `body` may be a function of n."""

    def step(sample: Sample) -> bytes:
        values = {"n": sample.number, "made": sample.made}
        content = body(sample.number) if callable(body) else body
        return sample.server.request(method, path.format(**values), content, token.format(**values))

    return step


def get(path: str) -> Step:
    return send("GET", path)


def put(path: str, body: object | Callable[[int], object] = None) -> Step:
    return send("PUT", path, body)


def delete(path: str) -> Step:
    return send("DELETE", path)
