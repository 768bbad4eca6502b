"""Clients that use HTTP connections as nobody should: in tiny chunks, without reading, without end."""

from __future__ import annotations

import time

from bench.hold.cluster import DNS_PORT, GOSSIP_PORT, HTTP_PORT, RPC_PORT
from bench.hold.http_reads import EVERY_KEY
from bench.hold.scenario import Scenario, pipelined
from bench.hold.senders import Send, Target, connect, exchange, flood, http
from bench.hold.state import NOBODY, READER

_LARGE = 8_000_000
_CONNECTIONS_MAX, _OPENING_S = 20_000, 3.0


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


def _behind_one_that_waits(count: int) -> Send:
    """On each connection a read that waits, and behind it as many large bodies as the server takes."""
    body = http("PUT", "/v1/kv/a", b"x" * _LARGE)

    def send(target: Target) -> str:
        waits = http("GET", f"/v1/kv/config/?recurse&index={1 << 60}&wait=60s")
        return flood(target, [waits + body * 16] * count)

    return send


def _in_chunks_of_one_byte(target: Target) -> str:
    head = b"PUT /v1/catalog/register HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n"
    body = b"1\r\n[\r\n" * 1_000_000 + b"0\r\n\r\n"
    return exchange({target.leader: [head + b"Connection: close\r\n\r\n" + body]})


def _opened_and_closed(target: Target) -> str:
    """Connections to every port that carry nothing."""
    ports = (HTTP_PORT, RPC_PORT, GOSSIP_PORT, DNS_PORT)
    began = time.monotonic()
    for number in range(_CONNECTIONS_MAX):
        if time.monotonic() > began + _OPENING_S:
            break
        connect(target.leader, ports[number % len(ports)]).close()
    return f"{number + 1} connections"


_STATUS, _UNKNOWN = "/v1/status/leader", "/v1/nothing"

HTTP_CONNECTIONS = (
    Scenario("10,000 small requests in one packet", NOBODY,
             pipelined(10_000, http("GET", _STATUS), http("GET", _STATUS, close=True)), short=True),
    Scenario("10,000 unknown paths in one packet", NOBODY,
             pipelined(10_000, http("GET", _UNKNOWN), http("GET", _UNKNOWN, close=True))),
    Scenario("connections opened and closed, all ports", NOBODY, _opened_and_closed),
    Scenario("a million chunks of one byte", NOBODY, _in_chunks_of_one_byte),
    Scenario("50 bodies without their last byte", NOBODY, _unfinished(50)),
    Scenario("190 bodies without their last byte", NOBODY, _unfinished(190)),
    Scenario("large bodies behind a read that waits", NOBODY, _behind_one_that_waits(5), short=True),
    Scenario("180 clients that never read", NOBODY, _never_reads(180, EVERY_KEY, NOBODY)),
    Scenario("50 clients that never read", READER, _never_reads(50, EVERY_KEY, READER)),
)  # fmt: skip
