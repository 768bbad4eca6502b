"""A scenario has a name, a caller, the promise that applies, and a function that sends its requests."""

import json
import math
from dataclasses import dataclass

from bench.hold.senders import Send, Target, exchange, http
from bench.hold.state import NOBODY

WITHOUT_PERMISSION_S = 0.1
ORDINARY_S = 0.25
FLOOD_S = 1.0
STORED = "stored once"
"""Needs something that a caller with permissions has stored; then anybody can do it."""


@dataclass(frozen=True, slots=True)
class Scenario:
    """A hostile request of one caller."""

    name: str
    who: str
    send: Send
    short: bool = False
    """Whether it is part of the short form, which tests run."""
    administrative: bool = False
    """True for administrative work and for states beyond the promised size, where delays have no limit."""
    flood: bool = False
    """True if it sends a thousand or more requests, streams or members, or several very large requests."""

    def limit_s(self, scale: float) -> float:
        """Returns the longest delay that is allowed with `scale` times the promised state."""
        if self.who in (NOBODY, STORED):
            limit_s = WITHOUT_PERMISSION_S
        else:
            limit_s = math.inf if self.administrative else ORDINARY_S
        return max(limit_s, FLOOD_S * scale) if self.flood else limit_s


def concurrent(
    method: str,
    path: str,
    body: bytes = b"",
    *,
    count: int = 1,
    who: str = NOBODY,
    via_client: bool = False,
) -> Send:
    """Sends the same request on `count` connections, to the leader or to the client agent."""

    def send(target: Target) -> str:
        request = http(method, path, body, token=target.token(who), close=True)
        host = target.cluster.client if via_client else target.leader
        return exchange({host: [request] * count})

    return send


def pipelined(count: int, request: bytes, last: bytes) -> Send:
    """Sends the same request `count` times in one packet. `last` closes the connection."""

    def send(target: Target) -> str:
        return exchange({target.leader: [request * (count - 1) + last]})

    return send


def repeated(field: str, item: object, size: int, **others: object) -> bytes:
    """A JSON object whose `field` is a list of equal items, about `size` bytes long."""
    one = json.dumps(item)
    items = ",".join([one] * (size // (len(one) + 1)))
    return f'{{"{field}": [{items}], {json.dumps(others)[1:]}'.replace("], }", "]}").encode()
