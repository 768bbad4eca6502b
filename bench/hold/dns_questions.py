"""DNS questions, which anybody may ask.

In default deny they find nothing. Where DNS is used, the anonymous token may read nodes and services.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence

from bench.hold.cluster import DNS_PORT
from bench.hold.nodes import COSTLY, instance, registered
from bench.hold.scenario import Scenario
from bench.hold.senders import DNS_RESPONSE, Send, Target, datagrams, exchange
from bench.hold.state import NOBODY

OPEN = "DNS is open"
"""Anybody, where the anonymous token may read nodes and services."""
_ANONYMOUS = "/v1/acl/token/00000000-0000-0000-0000-000000000002"
_A, _PTR, _SRV, _ANY = 1, 12, 33, 255
_RATE, _SECONDS = 300, 2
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
        return datagrams(target.leader, DNS_PORT, questions[: _RATE * _SECONDS], _SECONDS)

    return send


def _over_tcp(questions: Sequence[bytes]) -> Send:
    """All questions in one packet on one connection."""

    def send(target: Target) -> str:
        packet = b"".join(struct.pack(">H", len(one)) + one for one in questions)
        return exchange({target.leader: [packet]}, DNS_PORT, DNS_RESPONSE, len(questions))

    return send


def _on_connections(query: bytes, count: int) -> Send:
    """Sends the same question on `count` TCP connections in parallel."""

    def send(target: Target) -> str:
        packet = struct.pack(">H", len(query)) + query
        return exchange({target.leader: [packet] * count}, DNS_PORT, DNS_RESPONSE, 1)

    return send


def _every_service(target: Target) -> str:
    """Asks for 250 services in parallel, each on a TCP connection of its own."""
    questions = (question(f"service-{number}.service.consul", _A) for number in range(250))
    packets = [struct.pack(">H", len(one)) + one for one in questions]
    return exchange({target.leader: packets}, DNS_PORT, DNS_RESPONSE, 1)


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


def _of_large_node(node: Mapping[str, object], service: Mapping[str, object]) -> Send:
    """Registers a node with 64 instances, asks for their SRV records and addresses, and deletes it."""

    def send(target: Target) -> str:
        instances = (
            {"SkipNodeUpdate": True, **instance(port, Port=port, **service)}
            for port in range(1, 65)
        )
        with registered(target, [node, *instances]):
            questions = [question(f"{COSTLY}.service.consul", kind) for kind in (_SRV, _A)]
            return _over_tcp(questions)(target)

    return _where_open(send)


def _spelt(name: str, number: int) -> str:
    """The name in another mixture of small and capital letters for each number: all are equal."""
    return "".join(c.upper() if number >> i & 1 else c for i, c in enumerate(name))


_TAGS = [question(f"tag-{n}.web.service.consul", _A) for n in range(1200)]
_SPELT = [question(_spelt("web.service.consul", n), _SRV) for n in range(1200)]
_REVERSE = [question(f"{n & 255}.{n >> 8}.0.10.in-addr.arpa", _PTR) for n in range(1200)]
_NODES = [question(f"node-{n}.node.consul", _ANY) for n in range(1200)]
_LONG = [question(".".join(["a"] * 60 + [str(n)]) + ".web.service.consul", _A) for n in range(1200)]
_META = {"NodeMeta": {f"k{n}": "v" for n in range(1024)}}
_CHECKS = {"Checks": [{"CheckID": f"c{n}", "Name": "c", "Status": "passing"} for n in range(1024)]}
_ESCAPED = {"TaggedAddresses": {"lan_ipv4": {"Address": "\\a" + "b" * 60_000}}}

DNS_QUESTIONS = (
    Scenario("DNS: 300 a second, each for another tag", NOBODY, _sender(_TAGS)),
    Scenario("DNS: 300 a second, each for another tag", OPEN, _where_open(_sender(_TAGS)), short=True),
    Scenario("DNS: 300 a second, SRV of a large service", OPEN, _where_open(_sender(_SPELT))),
    Scenario("DNS: SRV of a large service, 50 TCP connections", OPEN,
             _where_open(_on_connections(_SPELT[0], 50))),
    Scenario("DNS: addresses of a large service, 50 TCP connections", OPEN,
             _where_open(_on_connections(question("web.service.consul", _A), 50))),
    Scenario("DNS: 250 services, each on a TCP connection", OPEN, _where_open(_every_service)),
    Scenario("DNS: 300 a second, reverse", OPEN, _where_open(_sender(_REVERSE))),
    Scenario("DNS: 300 a second, nodes", OPEN, _where_open(_sender(_NODES))),
    Scenario("DNS: 300 a second, 60 labels", NOBODY, _sender(_LONG)),
    Scenario("DNS: 1,200 tags in one packet over TCP", OPEN, _where_open(_over_tcp(_TAGS))),
    Scenario("DNS: 64 instances on a node with 1,024 pairs of metadata", OPEN, _of_large_node(_META, {})),
    Scenario("DNS: 64 instances on a node with 1,024 checks", OPEN, _of_large_node(_CHECKS, {})),
    Scenario("DNS: 64 instances whose address is such a node", OPEN,
             _of_large_node(_META, {"Address": f"{COSTLY}.node.consul"})),
    Scenario("DNS: 64 instances with escaped addresses of 60 KB", OPEN, _of_large_node({}, _ESCAPED)),
)  # fmt: skip
