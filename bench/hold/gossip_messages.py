"""Gossip without encryption: what any machine of the network can send to a member."""

import functools
import os
import struct
import time
import uuid
from collections.abc import Callable

from bench.hold.cluster import GOSSIP_PORT
from bench.hold.scenario import Scenario
from bench.hold.senders import Send, Target, hold
from bench.hold.state import NOBODY
from proconsul.wire import serf
from proconsul.wire.memberlist import NodeRow, NodeState
from proconsul.wire.memberlist_packet import encode_compress
from proconsul.wire.memberlist_stream import encode_push_pull

_SECONDS = 4.0
_FAILED = 4
_VERSIONS = bytes((1, 5, 2, 2, 5, 4))


def _streamed(message: Callable[[], bytes]) -> Send:
    """One message on a stream. It is made only when it is needed."""

    def send(target: Target) -> str:
        return hold(target.leader, [message()], GOSSIP_PORT)

    return send


@functools.cache
def _incompressible() -> bytes:
    """A compressed push/pull of 16 MB. Other messages of this size are refused unread."""
    return encode_compress(encode_push_pull(False, [], os.urandom(11_700_000)))


def _introduce_servers(target: Target) -> None:
    """Introduces 9,000 servers at addresses where nobody listens. A later call revives the same ones."""
    rows = []
    incarnation = int(time.monotonic())
    for number in range(9000):
        tags = {
            "role": "consul", "dc": "dc1", "id": str(uuid.UUID(int=number + 1)), "build": "1.8.7",
            "port": "8300", "vsn": "2", "vsn_min": "2", "vsn_max": "3", "raft_vsn": "3", "acls": "1",
        }  # fmt: skip
        address = struct.pack(">I", 0x7F4D0001 + number)
        meta = serf.encode_tags(tags, 4)
        rows.append(
            NodeRow(tags["id"], address, GOSSIP_PORT, meta, incarnation, NodeState.ALIVE, _VERSIONS)
        )
    hold(target.leader, [encode_push_pull(False, rows, b"")], GOSSIP_PORT)


def _invented_servers(target: Target) -> str:
    """Waits while the agents deal with invented servers."""
    _introduce_servers(target)
    time.sleep(2 * _SECONDS)
    return _members(target)


def _members(target: Target) -> str:
    members = target.cluster.request("GET", "/v1/agent/members", host=target.leader)
    return (
        f"{len(members)} members, {sum(member['Status'] == _FAILED for member in members)} failed"
    )


GOSSIP_MESSAGES = (
    Scenario("gossip: 16 MB of LZW on a stream", NOBODY, _streamed(_incompressible), short=True),
)  # fmt: skip
INVENTED_MEMBERS = (
    Scenario("gossip: 9,000 invented servers", NOBODY, _invented_servers, flood=True),
)
"""These come last, because the agents remember such members for days."""
