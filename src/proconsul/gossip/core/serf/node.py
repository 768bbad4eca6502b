"""The state of one Serf node, and how messages and memberlist's callbacks change it.

Follows Serf 0.9.4 `serf.go`, without its vote about two nodes with the same name: Consul turns it off,
because the node that loses would stop its gossip.
"""

import logging
from collections.abc import Mapping
from enum import Enum

from msgspec.structs import replace

from proconsul.gossip.core.memberlist import LeaveDone, Memberlist
from proconsul.gossip.core.memberlist.broadcast import BroadcastQueue
from proconsul.gossip.core.serf.clusters import ClusterBoundary
from proconsul.gossip.core.serf.config import (
    PROTOCOL_MAX,
    PROTOCOL_MIN,
    USER_EVENT_BYTES_MAX,
    SerfConfig,
    SerfError,
)
from proconsul.gossip.core.serf.coordinate import CoordinateClient, VivaldiCoordinate
from proconsul.gossip.core.serf.delegate import SerfDelegate
from proconsul.gossip.core.serf.events import (
    MemberEvent,
    MemberEventKind,
    QueryEvent,
    SerfOutput,
    SnapshotAppend,
    UserEvent,
)
from proconsul.gossip.core.serf.internal import PREFIX, InternalQueries
from proconsul.gossip.core.serf.lamport import LamportClock, RecentRing
from proconsul.gossip.core.serf.member import Member
from proconsul.gossip.core.serf.queries import Queries
from proconsul.gossip.core.serf.roster import IntentVerdict, SerfRoster
from proconsul.gossip.core.serf.snapshot import SerfSnapshot
from proconsul.util.address import host_port
from proconsul.util.clock import Rng
from proconsul.wire import serf as wire

META_BYTES_MAX = 512


class SerfState(Enum):
    """The state of this node."""

    ALIVE = "alive"
    LEAVING = "leaving"
    LEFT = "left"


class SerfNode:
    """The state of one node. `machine.Serf` calls it."""

    def __init__(self, config: SerfConfig, rng: Rng, previous: SerfSnapshot) -> None:
        self.config = config
        self.rng = rng
        self.log = logging.getLogger(f"proconsul.{config.log_name}")
        self.now = 0.0
        self.state = SerfState.ALIVE
        self.tags: Mapping[str, str] = {}
        self.set_tags(config.tags)
        self.boundary = ClusterBoundary(config.node_name)
        self.roster = SerfRoster(config, self.emit, self.log)
        self.clock = LamportClock(1)
        self.event_clock = LamportClock(1)
        self.recent_events: RecentRing[tuple[str, bytes]] = RecentRing(config.event_buffer)
        self.coordinates = CoordinateClient(rng) if config.coordinates else None
        self.positions: dict[str, VivaldiCoordinate] = {}
        """The last known coordinates by node name, including this node's."""
        mult = config.memberlist.retransmit_mult
        capacity = config.memberlist.rumour_bytes_max
        depth = config.queue_depth_min
        self.intent_broadcasts = BroadcastQueue(self.roster.__len__, mult, capacity, depth)
        self.event_broadcasts = BroadcastQueue(self.roster.__len__, mult, capacity, depth)
        self.query_broadcasts = BroadcastQueue(self.roster.__len__, mult, capacity, depth)
        self.joins_ignoring_old: set[int] = set()
        self.snapshot = previous
        self.namesakes: dict[str, tuple[str, int]] = {}
        """By the name of a member, which may be this node: another address that has claimed it."""
        self.rival: Member | None = None
        """The last member at another address with this node's name, or with its tag `id`."""
        self._outputs: list[SerfOutput | LeaveDone] = []
        self._lines: list[str] = []
        self._durable = False
        # These parts call back into this node, so they get it once all its state exists.
        self.queries = Queries(self)
        self._restore_clocks(previous)
        self.memberlist = Memberlist(
            replace(
                config.memberlist,
                name=config.node_name,
                delegate_version_min=PROTOCOL_MIN,
                delegate_version_max=PROTOCOL_MAX,
                delegate_version=config.protocol_version,
            ),
            SerfDelegate(self),
            rng,
        )
        self._internal = InternalQueries(self, self.queries, self.memberlist.keyring)

    def _restore_clocks(self, previous: SerfSnapshot) -> None:
        self.clock.time = previous.clock + 1
        self.event_clock.time = previous.event_clock + 1
        self.queries.clock.time = previous.query_clock + 1
        self.recent_events.min_time = previous.event_clock + 1
        self.queries.recent.min_time = previous.query_clock + 1

    def set_tags(self, tags: Mapping[str, str]) -> None:
        """Sets the tags. Raises `SerfError` if they are too long for memberlist's meta data."""
        if len(wire.encode_tags(tags, self.config.protocol_version)) > META_BYTES_MAX:
            raise SerfError(f"Encoded length of tags exceeds limit of {META_BYTES_MAX} bytes")
        self.tags = dict(tags)

    # --- outputs --------------------------------------------------------------------------------

    def emit(self, output: SerfOutput | LeaveDone) -> None:
        """Emits an output for the owner, and records in the snapshot what must survive a restart."""
        if self.config.snapshot and not self.snapshot.left:
            self._record(output)
        if isinstance(output, MemberEvent) and self.config.separates_clusters:
            self.boundary.changed(output)
        if isinstance(output, MemberEvent) and output.kind is MemberEventKind.REAP:
            for member in output.members:
                self._forget_position(member.name)
        self._outputs.append(output)

    def _record(self, output: SerfOutput | LeaveDone) -> None:
        snapshot = self.snapshot
        line: str | None = None
        match output:
            case MemberEvent(MemberEventKind.JOIN | MemberEventKind.UPDATE, members):
                self._lines += [
                    snapshot.joined(member.name, member.address)
                    for member in members
                    if snapshot.can_record(member.name)
                    and (
                        output.kind is MemberEventKind.JOIN
                        or snapshot.has_moved(member.name, member.address)
                    )
                ]
            case MemberEvent(
                MemberEventKind.LEAVE | MemberEventKind.FAILED | MemberEventKind.REAP, members
            ):
                self._lines += [
                    snapshot.gone(member.name)
                    for member in members
                    if member.name in snapshot.alive
                ]
            case UserEvent():
                line = snapshot.event_seen(output.ltime)
            case QueryEvent() if output.name not in self.config.polls:
                line = snapshot.query_seen(output.ltime)
            case _:
                pass
        if line is not None:
            self._lines.append(line)

    def record_leave(self) -> None:
        """Writes the last line of the snapshot before the node leaves."""
        if self.config.snapshot:
            rejoin = self.config.rejoin_after_leave
            self._lines.append(self.snapshot.leave(rejoin_after_leave=rejoin))
            self._durable = True

    def take_snapshot_lines(self) -> list[SnapshotAppend]:
        """Returns the lines that the snapshot file still needs."""
        if self.config.snapshot and not self.snapshot.left:
            line = self.snapshot.clock_seen(self.clock.time - 1)
            if line is not None:
                self._lines.append(line)
        if not self._lines:
            return []
        append = SnapshotAppend(tuple(self._lines), self._durable)
        self._lines = []
        self._durable = False
        return [append]

    def take_outputs(self) -> list[SerfOutput | LeaveDone]:
        """Returns everything emitted since the last call."""
        outputs, self._outputs = self._outputs, []
        return outputs

    def send(self, node: str, address: tuple[str, int], message: bytes) -> None:
        """Sends one packet, which may get lost."""
        self.memberlist.send_user(node, message, self.now, address=address)

    # --- intents, events, queries -----------------------------------------------------------------

    def handle_leave(self, leave: wire.Leave) -> bool:
        """Handles a leave intent. Returns True if it must be passed on."""
        if not self.clock.witness(leave.ltime):
            return False  # The member could not refute a leave with such a high time.
        verdict = self.roster.leave_intent(
            leave.node,
            leave.ltime,
            self.now,
            prune=leave.prune,
            staying=self.state is SerfState.ALIVE,
        )
        if verdict is IntentVerdict.REFUTE:
            self.log.debug("refuting an older leave intent")
            self.broadcast_join()
        return verdict is IntentVerdict.NEWS

    def handle_join(self, join: wire.Join) -> bool:
        """Handles a join intent. Returns True if it must be passed on."""
        if not self.clock.witness(join.ltime):
            return False
        return self.roster.join_intent(join.node, join.ltime, self.now) is IntentVerdict.NEWS

    def broadcast_join(self) -> None:
        """Announces that this node has joined now. Used after a join, and to refute an older leave."""
        message = wire.Join(self.clock.time, self.config.node_name)
        self.handle_join(message)
        # It replaces an earlier announcement, since each of many forged leaves causes one.
        self.intent_broadcasts.queue(wire.encode_join(message), self.config.node_name)

    @property
    def ignoring_old_events(self) -> bool:
        """True during a join that should not deliver earlier events."""
        return bool(self.joins_ignoring_old)

    def handle_user_event(self, message: wire.UserEventMessage) -> bool:
        """Handles a user event. Returns True if it must be passed on."""
        size = len(message.name.encode("utf-8", "surrogateescape")) + len(message.payload)
        if size > USER_EVENT_BYTES_MAX:
            return False
        self.event_clock.witness(message.ltime)
        item = (message.name, message.payload)
        if not self.recent_events.add(message.ltime, item, self.event_clock.time, size):
            return False
        self.emit(UserEvent(message.ltime, message.name, message.payload, message.coalesce))
        return True

    def deliver_query(self, event: QueryEvent) -> None:
        """Answers Serf's internal queries, and passes others to the application."""
        if event.name.startswith(PREFIX):
            if self.config.snapshot and not self.snapshot.left:
                self._record(event)
            self._internal.handle(event)
        else:
            self.emit(event)

    def report_dropped_broadcasts(self) -> None:
        """Logs how many messages did not fit into the broadcast queues since the last call."""
        for queue in (self.intent_broadcasts, self.event_broadcasts, self.query_broadcasts):
            if queue.dropped:
                self.log.warning(
                    "dropped %d messages, because a broadcast queue was full", queue.dropped
                )
                queue.dropped = 0

    def name_conflict(self, name: str, existing: tuple[str, int], other: tuple[str, int]) -> None:
        """Handles two nodes with the same name. We know it at `existing`; another is at `other`."""
        self.namesakes[name] = other
        if name != self.config.node_name:
            claims = host_port(existing), host_port(other)
            self.log.warning("name conflict: %r is claimed by %s and %s", name, *claims)
            return
        self.log.error(
            "node name conflicts with another node at %s. Names must be unique! "
            "(Resolution enabled: False)",
            host_port(other),
        )

    # --- coordinates ------------------------------------------------------------------------------

    def observe(self, name: str, other: VivaldiCoordinate, rtt_s: float) -> None:
        """Updates the coordinates after a ping of `name` took `rtt_s`. Raises `CoordinateError`."""
        if self.coordinates is not None:
            coordinate = self.coordinates.update(name, other, rtt_s)
            self.positions[name] = other
            self.positions[self.config.node_name] = coordinate

    def _forget_position(self, name: str) -> None:
        self.positions.pop(name, None)
        if self.coordinates is not None:
            self.coordinates.forget(name)

    # --- for queries ----------------------------------------------------------------

    def alive_count(self) -> int:
        """Returns how many nodes memberlist considers alive, including this one."""
        return len(self.memberlist.members())

    def local_address(self) -> tuple[str, int]:
        """Returns the gossip address of this node."""
        return self.memberlist.local.address
