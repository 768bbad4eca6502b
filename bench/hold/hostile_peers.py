"""Floods by RPC, gossip and Raft from a machine that poses as another agent.

None of them introduces a member or a later term, so that the cluster stays as it was.
"""

from __future__ import annotations

import struct
from collections.abc import Callable

from bench.hold.cluster import GOSSIP_PORT, RPC_PORT
from bench.hold.rpc_calls import frame
from bench.hold.scenario import Scenario
from bench.hold.senders import Send, Target, datagrams, flood
from bench.hold.state import NOBODY

from proconsul.wire import serf
from proconsul.wire.memberlist_packet import make_compound
from proconsul.wire.memberlist_stream import encode_push_pull
from proconsul.wire.msgpack import pack
from proconsul.wire.netrpc import encode_request

_MULTIPLEX, _USER = b"\x04", b"\x08"
_ENTRIES = b"\x01\x00\x81\xa7Entries"
"""The first bytes of a Raft connection, up to the entries of its first request."""
_ENTRY_COUNT, _ENTRY_BYTES = 1024, 16 << 20
_LONGEST_LIST = b"\xdc" + struct.pack(">H", _ENTRY_COUNT)
_DATA, _WINDOW, _SYN = 0, 1, 1
_SLOW = "(.?){120}$"
"""An expression that takes long to match."""
_LTIME = 400
"""A Lamport time after the cluster's own events and queries, and before those of other scenarios."""


def _held(port: int, count: int, payload: Callable[[], bytes]) -> Send:
    """Sends the same bytes on `count` connections, and never reads."""

    def send(target: Target) -> str:
        return flood(target, [payload()] * count, port)

    return send


def _sent(count: int, packet: Callable[[int], bytes]) -> Send:
    """Sends `count` different datagrams within two seconds."""

    def send(target: Target) -> str:
        return datagrams(target.leader, GOSSIP_PORT, [packet(n) for n in range(count)], 2.0)

    return send


def streams(count: int, data: bytes, window: int = 0) -> bytes:
    """Returns a multiplexed connection with the same data on `count` streams."""
    return _MULTIPLEX + b"".join(
        frame(_WINDOW, _SYN, stream, window) + frame(_DATA, 0, stream, len(data), data)
        for stream in range(1, 2 * count, 2)
    )


def _state(state: bytes) -> bytes:
    """Returns a push/pull without members, and with this state of Serf."""
    return encode_push_pull(False, [], b"\x02" + state)


def _unknown_keys() -> bytes:
    return _state(b"\xdf" + struct.pack(">I", 5_000_000) + b"\0\0" * 5_000_000)


def _nested_key() -> bytes:
    return _state(b"\x81\x9f" + pack([[[]] * 1000] * 1000) * 15 + b"\0")


def _pings(_: int) -> bytes:
    return make_compound([make_compound([b"\x00\x80"] * 255)] * 60)


def _queries(number: int) -> bytes:
    filters = (serf.encode_filter(serf.TagFilter("id", _SLOW)),) * 64
    queries = (
        serf.Query(_LTIME + number, n, ("127.0.0.66", 8301), "x", filters, 0, 0, 10**9, "x", b"")
        for n in range(30)
    )
    return make_compound([_USER + serf.encode_query(query) for query in queries])


def _events(number: int) -> bytes:
    events = ({"ID": f"{n:08}-0000-0000-0000-{0:012}", "n": "x", "nf": _SLOW} for n in range(250))
    messages = (
        serf.UserEventMessage(_LTIME + number, "consul:event:x", pack(event)) for event in events
    )
    return make_compound([_USER + serf.encode_user_event(message) for message in messages])


def _endless_entries() -> bytes:
    return _ENTRIES + _LONGEST_LIST + pack({"Data": bytes(1 << 20)}) * 60


def _largest_entries() -> bytes:
    """Returns a whole request of term 0, which the server decodes and refuses."""
    return _ENTRIES + pack([{"Data": bytes(_ENTRY_BYTES)}] * 4)


def _many_entries() -> bytes:
    """Returns eight requests of term 0, full of entries in the form that is slowest to decode."""
    entries = pack([{**dict.fromkeys(range(7), 0), "Data": "x"}] * _ENTRY_COUNT)
    return _ENTRIES[:1] + (_ENTRIES[1:] + entries) * 8


HOSTILE_PEERS = (
    Scenario("peer: 100,000 empty calls on one stream", NOBODY,
             _held(RPC_PORT, 1, lambda: streams(1, b"\x80\x80" * 100_000, 1 << 30)), short=True),
    Scenario("peer: an empty call on each of 16,000 streams", NOBODY,
             _held(RPC_PORT, 4, lambda: streams(4000, b"\x80\x80"))),
    Scenario("peer: one byte on each of 16,000 streams", NOBODY,
             _held(RPC_PORT, 4, lambda: streams(4000, b"\x82"))),
    Scenario("peer: 250 KB of method name on 300 streams", NOBODY,
             _held(RPC_PORT, 1, lambda: streams(300, encode_request("x" * 250_000, 1, b"\x80")))),
    Scenario("peer: 5 million unknown keys in Serf's state", NOBODY,
             _held(GOSSIP_PORT, 1, _unknown_keys)),
    Scenario("peer: 15 million lists as a key of Serf's state", NOBODY,
             _held(GOSSIP_PORT, 1, _nested_key), short=True),
    Scenario("peer: 100 requests for the table of members", NOBODY,
             _held(GOSSIP_PORT, 100, lambda: encode_push_pull(False, [], b""))),
    Scenario("peer: 20 datagrams of 15,000 pings", NOBODY, _sent(20, _pings)),
    Scenario("peer: 4 datagrams of 30 queries with 64 filters", NOBODY, _sent(4, _queries)),
    Scenario("peer: 2 datagrams of 250 events with slow filters", NOBODY, _sent(2, _events)),
    Scenario("peer: 20 Raft requests that never end", NOBODY,
             _held(RPC_PORT, 20, _endless_entries)),
    Scenario("peer: 3 Raft requests with entries of 16 MB", NOBODY,
             _held(RPC_PORT, 3, _largest_entries)),
    Scenario("peer: 400 Raft requests with 1,024 entries", NOBODY,
             _held(RPC_PORT, 50, _many_entries), short=True),
    Scenario("peer: 200,000 empty Raft requests", NOBODY,
             _held(RPC_PORT, 50, lambda: b"\x01" + b"\x00\x80" * 4000)),
    Scenario("peer: 90 Raft requests that announce nested lists", NOBODY,
             _held(RPC_PORT, 90, lambda: _ENTRIES + _LONGEST_LIST * 1000)),
)  # fmt: skip
