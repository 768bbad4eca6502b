"""Cheap members of a simulated pool, which answer a real member but keep no table of their own."""

from collections.abc import Sequence

from proconsul.gossip.core.memberlist import MemberlistOutput, OpenStream, SendPacket, WriteStream
from proconsul.gossip.core.memberlist.types import packed
from proconsul.gossip.core.serf import SerfConfig
from proconsul.util.address import Address
from proconsul.wire import memberlist, serf
from proconsul.wire.memberlist_packet import unwrap_packet
from proconsul.wire.memberlist_stream import encode_push_pull
from proconsul.wire.serf_state import encode_state

_COORDINATE = serf.encode_coordinate([0.001] * 8, 0.5, 0.0, 0.0001)


def encoded_table(members: Sequence[SerfConfig]) -> bytes:
    """Returns an uncompressed push/pull in which all `members` are alive."""
    rows = []
    for member in members:
        host, port = member.memberlist.advertise
        tags = serf.encode_tags(member.tags, member.protocol_version)
        alive = memberlist.NodeState.ALIVE
        versions = member.memberlist.versions
        rows.append(
            memberlist.NodeRow(member.node_name, packed(host), port, tags, 1, alive, versions)
        )
    state = serf.SerfPushPull(2, {row.name: 1 for row in rows}, [], 1, [], 1)
    return encode_push_pull(False, rows, encode_state(state))


class StandIn:
    """A `GossipMachine` that answers pings and push/pulls, and ignores rumours.

    In a real pool, a member receives as many pings and push/pulls as it sends. A stand-in therefore
    follows each response with the same request of its own, if `asks_back` is set.
    """

    def __init__(self, table: bytes) -> None:
        self.asks_back = False
        self._table = table
        self._outputs: list[MemberlistOutput] = []

    def handle_packet(self, data: bytes, source: Address, now: float) -> None:
        for kind, body in unwrap_packet(data):
            if kind == memberlist.MessageKind.PING:
                ping = memberlist.decode_ping(body)
                ack = memberlist.encode_ack(memberlist.Ack(ping.seq_no, _COORDINATE))
                self._outputs.append(SendPacket("", source, ack))
                if self.asks_back:
                    back = memberlist.Ping(ping.seq_no, ping.source_node, source_node=ping.node)
                    self._outputs.append(SendPacket("", source, memberlist.encode_ping(back)))

    def stream_accepted(self, sid: int, source: Address, now: float) -> None:
        self._outputs.append(WriteStream(sid, self._table))
        if self.asks_back:
            # Accepted streams have odd ids, so the next even one is free.
            self._outputs.append(OpenStream(sid + 1, "", source, float("inf")))

    def stream_connected(self, sid: int, now: float) -> None:
        self._outputs.append(WriteStream(sid, self._table))

    def take_outputs(self) -> list[MemberlistOutput]:
        outputs, self._outputs = self._outputs, []
        return outputs

    def _ignore(self, *_: object) -> None:
        """A stand-in has no timers and reads nothing from streams."""

    start = stream_data = stream_eof = stream_failed = handle_timer = get_timer = _ignore
