"""Calls to the RPC port without TLS: what any machine of the network can send to a server."""

from __future__ import annotations

import os
import struct

import msgpack
from bench.hold.cluster import RPC_PORT
from bench.hold.scenario import Scenario
from bench.hold.senders import RPC_RESPONSE, Send, Target, exchange, flood
from bench.hold.state import NOBODY, READER

from proconsul.wire.netrpc import encode_request

_CONSUL, _MULTIPLEX = b"\x00", b"\x04"
"""The first byte of a connection says what it carries."""
_TREES = [{"KV": {"Verb": "get-tree", "DirEnt": {"Key": "config/"}}}] * 64
_LISTS = (
    "KVS.List", "KVS.ListKeys", "Catalog.ListNodes", "Catalog.ListServices", "Catalog.ServiceList",
    "Internal.NodeDump", "Internal.ServiceDump", "Coordinate.ListNodes", "Session.List",
    "ConfigEntry.ListAll", "Intention.List", "PreparedQuery.List", "ACL.TokenList",
)  # fmt: skip


def call(method: str, *, token: str = "", **fields: object) -> bytes:
    """The bytes of one call to this datacenter."""
    body = {"Datacenter": "dc1", "Token": token, **fields}
    return encode_request(method, 1, msgpack.packb(body, use_bin_type=False))


def _calls(
    count: int, method: str, *, connections: int = 1, everywhere: bool = False, who: str = NOBODY,
    **fields: object,
) -> Send:  # fmt: skip
    """`count` equal calls in one packet, to the leader or to all servers in parallel."""

    def send(target: Target) -> str:
        packet = _CONSUL + call(method, token=target.token(who), **fields) * count
        hosts = target.cluster.servers if everywhere else (target.leader,)
        return exchange(
            {host: [packet] * connections for host in hosts}, RPC_PORT, RPC_RESPONSE, count
        )

    return send


def _every_list(target: Target) -> str:
    packets = [_CONSUL + call(method) * 50 for method in _LISTS]
    return exchange({target.leader: packets}, RPC_PORT, RPC_RESPONSE, 50)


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


def _unfinished(count: int, size: int) -> Send:
    """`count` messages of `size` bytes that lack their last byte."""
    text = b"\x81\xa1a\xdb" + struct.pack(">I", size) + b"x" * (size - 1)

    def send(target: Target) -> str:
        return flood(target, [_CONSUL + encode_request("Status.Ping", 1, text)] * count, RPC_PORT)

    return send


def _noise(target: Target) -> str:
    """Random bytes after every first byte that a connection may begin with."""
    noise = os.urandom(4_000_000)
    return flood(target, [bytes((kind,)) + noise for kind in range(9)], RPC_PORT)


def frame(kind: int, flags: int, stream: int, length: int, data: bytes = b"") -> bytes:
    """A frame of yamux."""
    return struct.pack(">BBHII", 0, kind, flags, stream, length) + data


def _multiplexed(frames: bytes) -> Send:
    def send(target: Target) -> str:
        return flood(target, [_MULTIPLEX + frames], RPC_PORT)

    return send


_LIST_KEYS = call("KVS.List")
_STREAMS = b"".join(
    frame(1, 1, 2 * n + 1, 0) + frame(0, 0, 2 * n + 1, len(_LIST_KEYS), _LIST_KEYS)
    for n in range(500)
)
_NIL, _EMPTY_MAP = b"\xc0", b"\x80"

RPC_CALLS = (
    Scenario("RPC: 200 x all keys in one packet", NOBODY, _calls(200, "KVS.List")),
    Scenario("RPC: every list 50 times", NOBODY, _every_list),
    Scenario("RPC: 64 get-tree, all servers in parallel", NOBODY,
             _calls(20, "Txn.Read", everywhere=True, Ops=_TREES), short=True),
    Scenario("RPC: 1 MB of filter", NOBODY,
             _calls(1, "Catalog.ListNodes", Filter=" or ".join(['Node == "a"'] * 65_000))),
    Scenario("RPC: registration, 30 MB of checks", NOBODY,
             _raw("Catalog.Register", _array(b"Checks", _EMPTY_MAP, 30_000_000))),
    Scenario("RPC: ping with 60 million nils", NOBODY,
             _raw("Status.Ping", _array(b"a", _NIL, 60_000_000))),
    Scenario("RPC: 20 messages without their last byte", NOBODY, _unfinished(20, 32_000_000)),
    Scenario("RPC: noise of all kinds", NOBODY, _noise),
    Scenario("RPC: all keys on 500 streams", NOBODY, _multiplexed(_STREAMS)),
    Scenario("RPC: a million pings of yamux", NOBODY, _multiplexed(frame(2, 1, 0, 7) * 1_000_000)),
    Scenario("RPC: a million streams opened and reset", NOBODY, _multiplexed(b"".join(
        frame(1, 1, 2 * n + 1, 0) + frame(1, 8, 2 * n + 1, 0) for n in range(500_000))), short=True),
    Scenario("RPC: 5 x all keys", READER, _calls(5, "KVS.List", who=READER)),
)  # fmt: skip
