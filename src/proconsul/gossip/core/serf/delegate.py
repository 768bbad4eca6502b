"""Translates memberlist's callbacks for Serf (Serf 0.9.4 `*delegate.go`)."""

import functools
from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING

from proconsul.gossip.core.memberlist.types import GossipNode
from proconsul.gossip.core.serf import clusters
from proconsul.gossip.core.serf.config import RECEIVED_BYTES_MAX
from proconsul.gossip.core.serf.coordinate import CoordinateError, VivaldiCoordinate
from proconsul.gossip.core.serf.member import Member, MemberStatus
from proconsul.gossip.core.serf.roster import Seen
from proconsul.util.errors import ProconsulError, WireError
from proconsul.util.refusal import Refusal
from proconsul.util.steps import Steps
from proconsul.wire import serf as wire
from proconsul.wire import serf_decode as decode
from proconsul.wire.memberlist import NodeRow, NodeState
from proconsul.wire.serf_state import decode_state, encode_state
lazy from proconsul.gossip.core.memberlist.broadcast import BroadcastQueue

if TYPE_CHECKING:
    from proconsul.gossip.core.serf.node import SerfNode


@functools.lru_cache(maxsize=1)  # tags are read when a new node is checked, and when it joins
def _tags_of(meta: bytes) -> Mapping[str, str]:
    try:
        return decode.decode_tags(meta)
    except WireError:
        return {}


def member_of(node: GossipNode, status: MemberStatus) -> Member:
    """Returns `node` as a member. Malformed tags count as no tags, as in Serf."""
    return Member(
        name=node.name,
        address=node.address,
        tags=_tags_of(node.meta),
        status=status,
        protocol_min=node.versions[0],
        protocol_max=node.versions[1],
        protocol_cur=node.versions[2],
        delegate_min=node.versions[3],
        delegate_max=node.versions[4],
        delegate_cur=node.versions[5],
    )


def _seen(node: GossipNode) -> Seen:
    return lambda status: member_of(node, status)


_GONE = {NodeState.LEFT: MemberStatus.LEFT, NodeState.DEAD: MemberStatus.FAILED}

# How many names and events of a peer's state are handled in one step.
_NAMES_PER_STEP = 500
_EVENTS_PER_STEP = 100


class SerfDelegate:
    """The `memberlist.Delegate` of one `SerfNode`."""

    def __init__(self, serf: SerfNode) -> None:
        self._serf = serf

    # --- data that memberlist sends for us ------------------------------------------------------

    def node_meta(self, limit: int) -> bytes:
        """Returns the tags. `SerfNode.set_tags` has checked their size."""
        meta = wire.encode_tags(self._serf.tags, self._serf.config.protocol_version)
        return meta if len(meta) <= limit else b""

    def has_broadcasts(self) -> bool:
        """Returns True if an intent, a query or an event waits to be sent."""
        serf = self._serf
        return bool(serf.intent_broadcasts or serf.query_broadcasts or serf.event_broadcasts)

    def get_broadcasts(self, overhead: int, limit: int) -> list[bytes]:
        """Returns intents first, then queries, then events."""
        serf = self._serf
        messages: list[bytes] = []
        for queue in (serf.intent_broadcasts, serf.query_broadcasts, serf.event_broadcasts):
            taken = queue.get(overhead, limit)
            limit -= sum(overhead + len(message) for message in taken)
            messages += taken
        return messages

    def local_state(self, join: bool) -> bytes:
        """Returns clocks, status times, nodes that left, and recent events."""
        serf = self._serf
        return encode_state(
            wire.SerfPushPull(
                ltime=serf.clock.time,
                status_ltimes=serf.roster.status_ltimes(),
                left_members=serf.roster.left_names(),
                event_ltime=serf.event_clock.time,
                events=[
                    wire.RecentEvents(ltime, tuple(events))
                    for ltime, events in serf.recent_events.entries()
                ],
                query_ltime=serf.queries.clock.time,
            )
        )

    def merge_remote_state(self, data: bytes, join: bool) -> Steps[None]:
        """Merges the peer's `local_state`."""
        serf = self._serf
        try:
            state = yield from decode_state(data)
        except WireError as error:
            serf.log.error("remote state: %s", error)
            return
        # One less, because no message with that time has been sent yet.
        serf.clock.witness(state.ltime - 1)
        serf.event_clock.witness(state.event_ltime - 1)
        serf.queries.clock.witness(state.query_ltime - 1)
        left: set[str] = set()
        for at, name in enumerate(state.left_members, 1):
            if name not in left:
                left.add(name)
                # We know only that the node left after its last known status.
                serf.handle_leave(wire.Leave(state.status_ltimes.get(name, 0) + 1, name))
            if at % _NAMES_PER_STEP == 0:
                yield
        for at, (name, ltime) in enumerate(state.status_ltimes.items(), 1):
            if name not in left:
                serf.handle_join(wire.Join(ltime, name))
            if at % _NAMES_PER_STEP == 0:
                yield
        if join and serf.ignoring_old_events:
            recent = serf.recent_events
            recent.min_time = max(recent.min_time, state.event_ltime)
        heard = ((group.ltime, *event) for group in state.events for event in group.events)
        for at, (ltime, name, payload) in enumerate(heard, 1):
            serf.handle_user_event(wire.UserEventMessage(ltime, name, payload))
            if at % _EVENTS_PER_STEP == 0:
                yield

    # --- messages -------------------------------------------------------------------------------

    def notify_message(self, data: bytes) -> None:
        """Handles one Serf message, and passes it on if it is new."""
        try:
            self._dispatch(data)
        except ProconsulError as error:
            self._serf.log.warning("serf message dropped: %s", error)

    def _dispatch(self, data: bytes) -> None:
        if len(data) > RECEIVED_BYTES_MAX:
            raise WireError(f"serf message of {len(data)} bytes exceeds {RECEIVED_BYTES_MAX}")
        serf = self._serf
        queue: BroadcastQueue = serf.intent_broadcasts
        is_new = False
        match decode.message_type(data):
            case wire.SerfMessageType.LEAVE:
                is_new = serf.handle_leave(decode.decode_leave(data))
            case wire.SerfMessageType.JOIN:
                is_new = serf.handle_join(decode.decode_join(data))
            case wire.SerfMessageType.USER_EVENT:
                is_new = serf.handle_user_event(decode.decode_user_event(data))
                queue = serf.event_broadcasts
            case wire.SerfMessageType.QUERY:
                is_new = serf.queries.handle_query(decode.decode_query(data))
                queue = serf.query_broadcasts
            case wire.SerfMessageType.QUERY_RESPONSE:
                serf.queries.handle_response(decode.decode_query_response(data))
            case wire.SerfMessageType.RELAY:
                relay = decode.decode_relay(data)
                serf.send(relay.node, relay.address, relay.message)
            case other:
                raise WireError(f"unexpected serf message {other.name}")
        if is_new:
            queue.queue(bytes(data))

    # --- members --------------------------------------------------------------------------------

    def notify_join(self, node: GossipNode) -> None:
        """`node` is reachable."""
        self._serf.roster.joined(node.name, _seen(node), self._serf.now)

    def notify_leave(self, node: GossipNode) -> None:
        """`node` is unreachable, on purpose or not."""
        self._serf.roster.left(node.name, self._serf.now)

    def notify_update(self, node: GossipNode) -> None:
        """`node` has new tags, versions or a new address."""
        self._serf.roster.updated(node.name, _seen(node))

    def notify_conflict(self, existing: GossipNode, other: GossipNode) -> None:
        """Two nodes use the same name."""
        self._serf.name_conflict(existing.name, existing.address, other.address)

    def notify_merge(self, peers: Sequence[GossipNode]) -> Refusal | None:
        """Checks nodes before a join. Returns a reason to refuse, or None."""
        return self._call_merge_hook(peers)

    def notify_alive(self, peer: GossipNode) -> Refusal | None:
        """Checks a node that is said to be alive. Returns a reason to refuse, or None."""
        return self._call_merge_hook([peer]) or self._check_cluster(peer)

    def notify_table(self, rows: Sequence[NodeRow]) -> Refusal | None:
        """Checks a peer's table at every push/pull. Returns a reason to refuse, or None."""
        tag = clusters.SERVER_TAG.encode()
        limit = clusters.SERVERS_MAX
        # Searching the bytes saves decoding the tags of thousands of clients.
        tagged = (
            row for row in rows if tag in row.meta and row.state not in _GONE and row.versions
        )
        live = [member_of(GossipNode.of(row), MemberStatus.NONE) for row in islice(tagged, limit)]
        if (refusal := self._serf.boundary.table_refusal(live)) is not None:
            known = (
                row for row in rows if row.name in self._serf.memberlist.nodes and row.versions
            )
            for row in islice(known, limit):
                self._check_cluster(GossipNode.of(row))
        return refusal

    def _check_cluster(self, peer: GossipNode) -> Refusal | None:
        serf = self._serf
        member = member_of(peer, MemberStatus.NONE)
        refusal = serf.boundary.member_refusal(member)
        if refusal and serf.boundary.is_server and not serf.boundary.has_server(member):
            # It has joined two clusters concurrently and chosen the other, but still responds to probes.
            serf.memberlist.declare_dead(peer, serf.now)
        return refusal

    def _call_merge_hook(self, peers: Sequence[GossipNode]) -> Refusal | None:
        hook: Callable[[Sequence[Member]], Refusal | None] | None = self._serf.config.merge
        if hook is None:
            return None
        members = [member_of(peer, _GONE.get(peer.state, MemberStatus.NONE)) for peer in peers]
        for member in filter(self._is_rival, members):
            self._serf.rival = member
        return hook(members)

    def _is_rival(self, member: Member) -> bool:
        config = self._serf.config
        has_id = member.tags.get("id") == self._serf.tags.get("id", "")
        is_elsewhere = member.address != config.memberlist.advertise
        return is_elsewhere and (has_id or member.name == config.node_name)

    # --- coordinates ----------------------------------------------------------------------------

    def ack_payload(self) -> bytes:
        """Returns this node's coordinate."""
        client = self._serf.coordinates
        if client is None:
            return b""
        here = client.coordinate
        return wire.encode_coordinate(here.vec, here.error, here.adjustment, here.height)

    def notify_ping_complete(self, node: GossipNode, rtt_s: float, payload: bytes) -> None:
        """Updates the coordinates after a direct ping. The payload is the coordinate of `node`."""
        if self._serf.coordinates is None or not payload:
            return
        try:
            vec, error, adjustment, height = decode.decode_coordinate(payload)
            other = VivaldiCoordinate(tuple(vec), error, adjustment, height)
            self._serf.observe(node.name, other, rtt_s)
        except (WireError, CoordinateError) as error_:
            self._serf.log.debug("rejected coordinate from %s: %s", node.name, error_)
