"""Serf without I/O: membership with intents, events, queries and coordinates, on top of memberlist.

Follows Serf 0.9.4 `serf.go`. The inputs are memberlist's. After each input and each `handle_timer`, the
owner takes the outputs and calls `get_timer` again. `SnapshotAppend` comes before all other outputs of a
step. `node` changes the state of the node; this module has the inputs, the timers and the steps of a
leave.
"""

from collections.abc import Callable, Mapping

from proconsul.gossip.core.memberlist import JoinDone, LeaveDone, MemberlistOutput
from proconsul.gossip.core.serf.config import USER_EVENT_BYTES_MAX, SerfConfig, SerfError
from proconsul.gossip.core.serf.events import QueryEvent, SerfOutput
from proconsul.gossip.core.serf.node import SerfNode, SerfState
from proconsul.gossip.core.serf.queries import QueryParams
from proconsul.gossip.core.serf.rejoin import Rejoiner
from proconsul.gossip.core.serf.snapshot import SerfSnapshot
from proconsul.util.clock import Rng
from proconsul.util.steps import Steps
from proconsul.wire import serf as wire

type Output = MemberlistOutput | SerfOutput

_REAPING_PAUSE_S = 0.002
"""The pause between two steps of reaping, if very many members are gone."""


class Serf:
    """One node in one pool."""

    def __init__(self, config: SerfConfig, rng: Rng, previous: SerfSnapshot | None = None) -> None:
        self.config = config
        self.node = SerfNode(config, rng, previous or SerfSnapshot())
        self.memberlist = self.node.memberlist
        self.roster = self.node.roster
        self.rejoiner = Rejoiner(self.node)
        self._joins: set[int] = set()
        self._timers: dict[str, float] = {}
        self._leave_sent = False

    # --- inputs from the network ----------------------------------------------------------------

    def start(self, now: float) -> None:
        """Becomes a cluster of one node, and tries to rejoin the nodes in the snapshot."""
        self.node.now = now
        self.memberlist.start(now)
        self._timers["reap"] = now + self.config.reap_interval_s
        self._timers["reconnect"] = now + self.config.reconnect_interval_s
        self._timers["queues"] = now + self.config.queue_check_interval_s
        self.rejoiner.start()

    def handle_packet(self, data: bytes, source: tuple[str, int], now: float) -> None:
        """Handles a datagram."""
        self.node.now = now
        self.memberlist.handle_packet(data, source, now)

    def packet_steps(self, data: bytes, source: tuple[str, int], now: float) -> Steps[None]:
        """Does the same as `handle_packet` in steps. Other inputs may come in between."""
        self.node.now = now
        return self.memberlist.packet_steps(data, source, now)

    def stream_accepted(self, sid: int, source: tuple[str, int], now: float) -> None:
        """Handles a stream that a peer opened."""
        self.node.now = now
        self.memberlist.stream_accepted(sid, source, now)

    def stream_connected(self, sid: int, now: float) -> None:
        """Reports that `OpenStream` succeeded."""
        self.node.now = now
        self.memberlist.stream_connected(sid, now)

    def stream_data(self, sid: int, data: bytes, now: float) -> None:
        """Handles bytes from a stream."""
        self.node.now = now
        self.memberlist.stream_data(sid, data, now)

    def stream_eof(self, sid: int, now: float) -> None:
        """Reports that the peer has closed its side of the stream."""
        self.node.now = now
        self.memberlist.stream_eof(sid, now)

    def stream_failed(self, sid: int, reason: str, now: float) -> None:
        """Reports that the stream could not be opened, or broke."""
        self.node.now = now
        self.memberlist.stream_failed(sid, reason, now)

    # --- requests of the owner --------------------------------------------------------------------

    def join(
        self, node: str, address: tuple[str, int], now: float, *, ignore_old: bool = False
    ) -> int:
        """Joins through the node at `address`, named `node` or "". `JoinDone` with the returned sid follows.

        With `ignore_old`, earlier user events are not delivered. Raises `SerfError` after a leave.
        """
        self.node.now = now
        if self.node.state is not SerfState.ALIVE:
            raise SerfError("Serf can't Join after Leave or Shutdown")
        sid = self.memberlist.join(node, address, now)
        self._joins.add(sid)
        if ignore_old:
            self.node.joins_ignoring_old.add(sid)
        return sid

    def leave(self, now: float) -> None:
        """Leaves gracefully. `LeaveDone` follows. A second call changes nothing."""
        node = self.node
        node.now = now
        if node.state is not SerfState.ALIVE:
            if node.state is SerfState.LEFT:
                node.emit(LeaveDone())
            return
        node.state = SerfState.LEAVING
        node.record_leave()
        message = wire.Leave(node.clock.time, self.config.node_name)
        node.clock.increment()
        node.handle_leave(message)
        if self.roster.others_alive():
            self._timers["leave-broadcast"] = now + self.config.broadcast_timeout_s
            # The callback runs during a gossip step of memberlist, so it only sets a timer.
            sent = wire.encode_leave(message)
            node.intent_broadcasts.queue(
                sent, finished=lambda: self._timers.update({"leave-sent": now})
            )
        else:
            self._leave_memberlist()

    def stats(self) -> dict[str, str]:
        """Returns what `serf info` and `consul info` print."""
        node = self.node
        stats = {
            "members": len(self.roster),
            "failed": self.roster.failed_count,
            "left": self.roster.left_count,
            "health_score": self.memberlist.health_score,
            "member_time": node.clock.time,
            "event_time": node.event_clock.time,
            "query_time": node.queries.clock.time,
            "intent_queue": len(node.intent_broadcasts),
            "event_queue": len(node.event_broadcasts),
            "query_queue": len(node.query_broadcasts),
        }
        if node.coordinates is not None:
            stats["coordinate_resets"] = node.coordinates.resets
        encrypted = str(self.memberlist.keyring is not None).lower()
        return {name: str(value) for name, value in stats.items()} | {"encrypted": encrypted}

    def force_leave(self, name: str, now: float, *, prune: bool = False) -> None:
        """Marks a failed member as left. `prune` also forgets it. Raises `SerfError`."""
        node = self.node
        node.now = now
        if self.roster.get(name) is None:
            raise SerfError(f"No node found with name '{name}'")
        message = wire.Leave(node.clock.time, name, prune)
        node.clock.increment()
        node.handle_leave(message)
        if self.roster.others_alive():
            node.intent_broadcasts.queue(wire.encode_leave(message))

    def exclude(self, matches: Callable[[str], bool], now: float) -> None:
        """Forgets and ignores the members whose names match.

        Unlike `force_leave`, this tells no other node, and a running member cannot refute it.
        """
        self.node.now = now
        self.memberlist.exclude(matches, now)
        self.roster.forget(matches)

    def set_tags(self, tags: Mapping[str, str], now: float) -> None:
        """Replaces this node's tags. Raises `SerfError` if they do not fit into 512 bytes."""
        self.node.now = now
        self.node.set_tags(tags)
        self.memberlist.update_node(now)

    def user_event(self, name: str, payload: bytes, now: float, *, coalesce: bool = False) -> None:
        """Sends an event to all nodes, including this one. Raises `SerfError` if it is too large."""
        node = self.node
        node.now = now
        limit = min(self.config.user_event_size_limit, USER_EVENT_BYTES_MAX)
        if len(name.encode("utf-8", "surrogateescape")) + len(payload) > limit:
            raise SerfError(f"user event exceeds configured limit of {limit} bytes before encoding")
        message = wire.UserEventMessage(node.event_clock.time, name, payload, coalesce)
        raw = wire.encode_user_event(message)
        if len(raw) > limit:
            raise SerfError(
                f"encoded user event exceeds configured limit of {limit} bytes after encoding"
            )
        node.handle_user_event(message)
        node.event_broadcasts.queue(raw)

    def query(
        self, name: str, payload: bytes, now: float, params: QueryParams | None = None
    ) -> tuple[int, float]:
        """Sends a query to all nodes. Returns (id, deadline). `QueryReply` and `QueryDone` follow."""
        self.node.now = now
        query = self.node.queries.start(name, payload, params or QueryParams())
        return query.id, now + query.timeout_ns / 1e9

    def respond(self, event: QueryEvent, payload: bytes, now: float) -> None:
        """Answers a query. Raises `SerfError` if it is too late or the response is too large."""
        self.node.now = now
        self.node.queries.respond(event, payload)

    # --- time and outputs -------------------------------------------------------------------------

    def get_timer(self) -> float | None:
        """Returns when `handle_timer` must be called."""
        at = self.memberlist.get_timer()
        own = self._own_timer()
        return own if at is None or (own is not None and own < at) else at

    def _own_timer(self) -> float | None:
        candidates = [*self._timers.values()]
        if (prune := self.roster.next_prune()) is not None:
            candidates.append(prune)
        if (deadline := self.node.queries.next_deadline()) is not None:
            candidates.append(deadline)
        return min(candidates, default=None)

    def handle_timer(self, now: float) -> None:
        """Does some of the work that is due. `get_timer` reports any that remains."""
        self.node.now = now
        self.memberlist.handle_timer(now)
        own = self._own_timer()
        if own is None or own > now:
            return
        self.roster.handle_prunes(now)
        self.node.queries.handle_timer()
        for name in [name for name, at in self._timers.items() if at <= now]:
            del self._timers[name]
            self._handle_named_timer(name)

    def _handle_named_timer(self, name: str) -> None:
        config = self.config
        match name:
            case "reap":
                has_more = self.roster.reap(self.node.now)
                pause_s = _REAPING_PAUSE_S if has_more else config.reap_interval_s
                self._timers["reap"] = self.node.now + pause_s
            case "reconnect":
                if self.node.state is SerfState.ALIVE:
                    self.rejoiner.reconnect()
                self._timers["reconnect"] = self.node.now + config.reconnect_interval_s
            case "queues":
                self.node.report_dropped_broadcasts()
                self._timers["queues"] = self.node.now + config.queue_check_interval_s
            case "leave-broadcast":
                self.node.log.warning("timeout while waiting for graceful leave")
                self._leave_memberlist()
            case "leave-sent":
                self._leave_memberlist()
            case _:
                self.node.state = SerfState.LEFT
                self.node.emit(LeaveDone())

    def take_outputs(self) -> list[Output]:
        """Returns the outputs in the order to execute them, and clears the list."""
        below: list[MemberlistOutput] = []
        while batch := self.memberlist.take_outputs():
            below += [output for output in batch if self._is_for_owner(output)]
        return [*self.node.take_snapshot_lines(), *below, *self.node.take_outputs()]

    def _is_for_owner(self, output: MemberlistOutput) -> bool:
        """Handles memberlist's outputs for Serf. Returns True if the owner needs the output, too."""
        node = self.node
        match output:
            case JoinDone(sid, error):
                node.joins_ignoring_old.discard(sid)
                if sid not in self._joins:
                    self.rejoiner.join_done(sid, error)
                    return False
                self._joins.discard(sid)
                if error is None and node.state is SerfState.ALIVE:
                    node.broadcast_join()
                return True
            case LeaveDone():
                if self.roster.others_alive():
                    # Stay long enough to answer probes of nodes that have not heard of the leave yet.
                    delay_s = self.config.leave_propagate_delay_s
                    self._timers["leave-propagate"] = node.now + delay_s
                    return False
                node.state = SerfState.LEFT
                return True
            case _:
                return True

    def _leave_memberlist(self) -> None:
        self._timers.pop("leave-broadcast", None)
        if not self._leave_sent:
            self._leave_sent = True
            self.memberlist.leave(self.node.now)
