"""Gossip without encryption: what any machine of the network can send to a member."""

from __future__ import annotations

import functools
import itertools
import os
import struct
import time
import uuid
from collections.abc import Callable

from bench.hold.cluster import GOSSIP_PORT
from bench.hold.scenario import Scenario
from bench.hold.senders import Send, Target, datagrams, hold
from bench.hold.state import NOBODY

from proconsul.wire import serf
from proconsul.wire.memberlist import NodeRow, NodeState, Suspect, encode_suspect
from proconsul.wire.memberlist_packet import encode_compress, make_compound
from proconsul.wire.memberlist_stream import encode_push_pull

_SECONDS = 4.0
_SUSPICION_S = 16.0
"""How long a confirmed suspicion lasts among 9,000 members."""
_FAILED = 4
_DATAGRAM_BYTES = 1400
_VERSIONS = bytes((1, 5, 2, 2, 5, 4))
_USER, _COMPOUND = b"\x08", b"\x07"


def _streamed(message: Callable[[], bytes]) -> Send:
    """One message on a stream. It is made only when it is needed."""

    def send(target: Target) -> str:
        return hold(target.leader, [message()], GOSSIP_PORT)

    return send


def _sent(count: int, message: Callable[[int], bytes]) -> Send:
    """`count` different datagrams, spread over some seconds."""

    def send(target: Target) -> str:
        return datagrams(target.leader, GOSSIP_PORT, [message(n) for n in range(count)], _SECONDS)

    return send


@functools.cache
def _incompressible() -> bytes:
    """A compressed push/pull of 16 MB. Other messages of this size are refused unread."""
    return encode_compress(encode_push_pull(False, [], os.urandom(11_700_000)))


def _strangers() -> bytes:
    """A push/pull of 100,000 nodes that nobody knows."""
    rows = [
        NodeRow(
            f"x{n}", struct.pack(">I", 0x0A000000 + n), 8301, b"", 1, NodeState.ALIVE, _VERSIONS
        )
        for n in range(100_000)
    ]
    return encode_push_pull(True, rows, b"")


def _introduce_servers(target: Target) -> list[NodeRow]:
    """Introduces 9,000 servers at addresses where nobody listens. A later call revives the same ones."""
    rows, incarnation = [], int(time.monotonic())
    for number in range(9000):
        tags = {
            "role": "consul", "dc": "dc1", "id": str(uuid.UUID(int=number + 1)), "build": "1.8.7",
            "port": "8300", "vsn": "2", "vsn_min": "2", "vsn_max": "3", "raft_vsn": "3", "acls": "1",
        }  # fmt: skip
        address, meta = struct.pack(">I", 0x7F4D0001 + number), serf.encode_tags(tags, 4)
        rows.append(
            NodeRow(tags["id"], address, GOSSIP_PORT, meta, incarnation, NodeState.ALIVE, _VERSIONS)
        )
    hold(target.leader, [encode_push_pull(False, rows, b"")], GOSSIP_PORT)
    return rows


def _invented_servers(target: Target) -> str:
    """Waits while the agents deal with invented servers."""
    _introduce_servers(target)
    time.sleep(2 * _SECONDS)
    return _members(target)


def _forged_suspicions(target: Target) -> str:
    """Three senders suspect all invented servers, so that the suspicions soon expire together."""
    rows = _introduce_servers(target)
    time.sleep(_SECONDS)
    suspects = [
        encode_suspect(Suspect(row.incarnation, row.name, source))
        for source in "xyz"
        for row in rows
    ]
    packets = [
        encode_compress(make_compound(suspects[first : first + 100]))
        for first in range(0, len(suspects), 100)
    ]
    datagrams(target.leader, GOSSIP_PORT, packets, _SECONDS / 2)
    time.sleep(_SUSPICION_S + _SECONDS)
    return _members(target)


def _members(target: Target) -> str:
    members = target.cluster.request("GET", "/v1/agent/members", host=target.leader)
    return (
        f"{len(members)} members, {sum(member['Status'] == _FAILED for member in members)} failed"
    )


def _forged_leaves(target: Target) -> str:
    """Says again and again that the leader left, each time later than its refutation."""
    name = target.cluster.request("GET", "/v1/agent/self", host=target.leader)["Member"]["Name"]
    times = itertools.count(time.time_ns(), 10)
    leaves = (_USER + serf.encode_leave(serf.Leave(ltime, name)) for ltime in times)
    packets = [make_compound(list(itertools.islice(leaves, 30))) for _ in range(4000)]
    return datagrams(target.leader, GOSSIP_PORT, packets, _SECONDS)


def _small_messages(number: int) -> bytes:
    """A datagram of 250 messages of unknown kinds."""
    parts = [b"\xfa" + bytes((number & 255,))] * 250
    return _COMPOUND + bytes((250,)) + struct.pack(">H", 2) * 250 + b"".join(parts)


def _query(number: int) -> bytes:
    """A query whose filters are slow expressions over the tags of every member."""
    filters = [
        serf.encode_filter(serf.TagFilter("build", f"(.*)(.*)(.*)(.*){n}$")) for n in range(30)
    ]
    query = serf.Query(
        ltime=number + 1000, id=number, address=("127.0.0.66", 8301), source="x", filters=tuple(filters),
        flags=1, relay_factor=0, timeout_ns=10**9, name="x", payload=b"",
    )  # fmt: skip
    message = _USER + serf.encode_query(query)
    assert len(message) <= _DATAGRAM_BYTES, len(message)
    return message


def _event(number: int) -> bytes:
    event = serf.UserEventMessage(ltime=number + 1000, name=f"e{number}", payload=b"x" * 400)
    return _USER + serf.encode_user_event(event)


GOSSIP_MESSAGES = (
    Scenario("gossip: 16 MB of LZW on a stream", NOBODY, _streamed(_incompressible), short=True),
    Scenario("gossip: 400 datagrams of 250 unknown messages", NOBODY, _sent(400, _small_messages)),
    Scenario("gossip: 1,000 queries with slow filters", NOBODY, _sent(1000, _query)),
    Scenario("gossip: 4,000 events", NOBODY, _sent(4000, _event)),
    Scenario("gossip: 120,000 forged leaves of the leader", NOBODY, _forged_leaves),
    Scenario("gossip: 100,000 strangers on a stream", NOBODY, _streamed(_strangers)),
)  # fmt: skip
INVENTED_MEMBERS = (
    Scenario("gossip: 9,000 invented servers", NOBODY, _invented_servers),
    Scenario("gossip: 9,000 forged suspicions that expire", NOBODY, _forged_suspicions),
)
"""These come last, because the agents remember such members for days."""
