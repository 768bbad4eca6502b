"""Calls to the RPC port without TLS: what any machine of the network can send to a server."""

import struct

import msgpack

from bench.hold.cluster import RPC_PORT
from bench.hold.scenario import Scenario
from bench.hold.senders import RPC_RESPONSE, Send, Target, exchange, flood
from bench.hold.state import NOBODY
from proconsul.wire.netrpc import encode_request

_CONSUL = b"\x00"
_MULTIPLEX = b"\x04"
"""The first byte of a connection says what it carries."""


def call(method: str, *, token: str = "", **fields: object) -> bytes:
    """The bytes of one call to this datacenter."""
    body = {"Datacenter": "dc1", "Token": token, **fields}
    return encode_request(method, 1, msgpack.packb(body, use_bin_type=False))


def _raw(method: str, body: bytes) -> Send:
    """One call with a body that was not made by an encoder."""

    def send(target: Target) -> str:
        packet = _CONSUL + encode_request(method, 1, body)
        return exchange({target.leader: [packet]}, RPC_PORT, RPC_RESPONSE, 1)

    return send


def _array(field: bytes, item: bytes, count: int) -> bytes:
    """A msgpack map with one field: `count` equal items."""
    return (
        b"\x81"
        + bytes((0xA0 | len(field),))
        + field
        + b"\xdd"
        + struct.pack(">I", count)
        + item * count
    )


def frame(kind: int, flags: int, stream: int, length: int, data: bytes = b"") -> bytes:
    """A frame of yamux."""
    return struct.pack(">BBHII", 0, kind, flags, stream, length) + data


def _multiplexed(frames: bytes) -> Send:
    def send(target: Target) -> str:
        return flood(target, [_MULTIPLEX + frames], RPC_PORT)

    return send


_NIL = b"\xc0"

RPC_CALLS = (
    Scenario("RPC: ping with 60 million nils", NOBODY,
             _raw("Status.Ping", _array(b"a", _NIL, 60_000_000))),
    Scenario("RPC: a million streams opened and reset", NOBODY, _multiplexed(b"".join(
        frame(1, 1, 2 * n + 1, 0) + frame(1, 8, 2 * n + 1, 0) for n in range(500_000))),
             short=True, flood=True),
)  # fmt: skip
