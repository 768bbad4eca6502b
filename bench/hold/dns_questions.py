"""DNS questions, which anybody may ask.

In default deny they find nothing. Where DNS is used, the anonymous token may read nodes and services.
"""

import struct
from collections.abc import Sequence

from bench.hold.cluster import DNS_PORT
from bench.hold.scenario import Scenario
from bench.hold.senders import DNS_RESPONSE, Send, Target, datagrams, exchange

OPEN = "DNS is open"
"""Anybody, where the anonymous token may read nodes and services."""
_ANONYMOUS = "/v1/acl/token/00000000-0000-0000-0000-000000000002"
_A = 1
_SRV = 33
_RATE = 300
_SECONDS = 2
_EDNS = b"\x00" + struct.pack(">HHIH", 41, 4096, 0, 0)


def question(name: str, kind: int) -> bytes:
    """A question that allows an answer of 4 KB."""
    labels = b"".join(bytes((len(label),)) + label.encode() for label in name.split("."))
    return (
        struct.pack(">6H", 7, 0x100, 1, 0, 0, 1)
        + labels
        + b"\x00"
        + struct.pack(">2H", kind, 1)
        + _EDNS
    )


def _sender(questions: Sequence[bytes]) -> Send:
    """Sends `_RATE` datagrams a second."""

    def send(target: Target) -> str:
        return datagrams(target.leader, DNS_PORT, questions, _SECONDS)

    return send


def _on_connections(query: bytes, count: int) -> Send:
    """Sends the same question on `count` TCP connections in parallel."""

    def send(target: Target) -> str:
        packet = struct.pack(">H", len(query)) + query
        return exchange({target.leader: [packet] * count}, DNS_PORT, DNS_RESPONSE, 1)

    return send


def _where_open(send: Send) -> Send:
    """The same while the anonymous token may read nodes and services."""

    def open_and_send(target: Target) -> str:
        def give(policies: list[dict[str, str]]) -> None:
            body = {"Description": "Anonymous Token", "Policies": policies}
            target.cluster.request("PUT", _ANONYMOUS, body, host=target.leader)

        give([{"Name": "reader"}])
        try:
            return send(target)
        finally:
            give([])

    return open_and_send


_TAGS = [question(f"tag-{n}.web.service.consul", _A) for n in range(_RATE * _SECONDS)]

DNS_QUESTIONS = (
    Scenario("DNS: 300 a second, each for another tag", OPEN, _where_open(_sender(_TAGS)), short=True),
    Scenario("DNS: SRV of a large service, 50 TCP connections", OPEN,
             _where_open(_on_connections(question("web.service.consul", _SRV), 50)), flood=True),
)  # fmt: skip
