"""Floods by gossip and Raft from a machine that poses as another agent.

None of them introduces a member or a later term, so that the cluster stays as it was.
"""

from collections.abc import Callable

from bench.hold.cluster import GOSSIP_PORT, RPC_PORT
from bench.hold.rpc_calls import frame
from bench.hold.scenario import Scenario
from bench.hold.senders import Send, Target, datagrams, flood
from bench.hold.state import NOBODY
from proconsul.wire.memberlist_packet import make_compound
from proconsul.wire.msgpack import pack

_MULTIPLEX = b"\x04"
_ENTRIES = b"\x01\x00\x81\xa7Entries"
"""The first bytes of a Raft connection, up to the entries of its first request."""
_ENTRY_COUNT = 1024
_DATA = 0
_WINDOW = 1
_SYN = 1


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


def _pings(_: int) -> bytes:
    return make_compound([make_compound([b"\x00\x80"] * 255)] * 60)


def _many_entries() -> bytes:
    """Returns eight requests of term 0, full of entries in the form that is slowest to decode."""
    entries = pack([{**dict.fromkeys(range(7), 0), "Data": "x"}] * _ENTRY_COUNT)
    return _ENTRIES[:1] + (_ENTRIES[1:] + entries) * 8


HOSTILE_PEERS = (
    Scenario("peer: 20 datagrams of 15,000 pings", NOBODY, _sent(20, _pings)),
    Scenario("peer: 400 Raft requests with 1,024 entries", NOBODY,
             _held(RPC_PORT, 50, _many_entries), short=True),
)  # fmt: skip
