"""Clients that abuse HTTP connections: with deep pipelines, without reading, without finishing."""

from bench.hold.http_reads import EVERY_KEY
from bench.hold.scenario import Scenario, pipelined
from bench.hold.senders import Send, Target, flood, http
from bench.hold.state import NOBODY, READER

_LARGE = 8_000_000


def _never_reads(count: int, path: str, who: str) -> Send:
    """`count` clients that ask and never take the response."""

    def send(target: Target) -> str:
        return flood(target, [http("GET", path, token=target.token(who)) * 20] * count)

    return send


def _unfinished(count: int) -> Send:
    """`count` bodies that lack their last byte."""
    body = http("PUT", "/v1/catalog/register", b"x" * _LARGE)[:-1]

    def send(target: Target) -> str:
        return flood(target, [body] * count)

    return send


_STATUS = "/v1/status/leader"

HTTP_CONNECTIONS = (
    Scenario("10,000 small requests in one packet", NOBODY,
             pipelined(10_000, http("GET", _STATUS), http("GET", _STATUS, close=True)),
             short=True, flood=True),
    Scenario("190 bodies without their last byte", NOBODY, _unfinished(190)),
    Scenario("50 clients that never read", READER, _never_reads(50, EVERY_KEY, READER)),
)  # fmt: skip
