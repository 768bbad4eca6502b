"""The memberlist machine without I/O (memberlist 0.2.2). Inputs carry the time and produce outputs.

After each input, the owner takes the outputs, executes them in order, and calls `get_timer` again.
"""

import logging
import math
from collections.abc import Callable

from msgspec import Struct

from proconsul.gossip.core.memberlist.config import MemberlistConfig
from proconsul.gossip.core.memberlist.membership import MemberTable
from proconsul.gossip.core.memberlist.overlay import Overlay
from proconsul.gossip.core.memberlist.packets import PacketSender, Sealer
from proconsul.gossip.core.memberlist.probe import Prober
from proconsul.gossip.core.memberlist.streams import Streams
from proconsul.gossip.core.memberlist.timers import TimerHeap
from proconsul.gossip.core.memberlist.types import (
    Delegate,
    GossipNode,
    JoinDone,
    LeaveDone,
    MemberlistOutput,
)
from proconsul.util.address import Address, host_port
from proconsul.util.clock import Rng
from proconsul.util.errors import WireError
from proconsul.util.steps import Steps, run_to_completion
from proconsul.util.throttle import Throttle
from proconsul.wire.memberlist import (
    Dead,
    MessageKind,
    NodeState,
    decode_ack,
    decode_alive,
    decode_dead,
    decode_indirect_ping,
    decode_nack,
    decode_ping,
    decode_suspect,
)
from proconsul.wire.memberlist_crypto import Keyring
from proconsul.wire.memberlist_packet import unwrap_packet

CALM_AFTER_S = 120.0
CALM_PROBE_TICKS = 4
CALM_PUSH_PULL_TICKS = 10
"""After `CALM_AFTER_S` without a rumour, a pool with `slows_when_calm` uses only one of so many ticks."""
_SCALE_THRESHOLD = 32
OVERLAY_ROWS_PER_INTERVAL = 8
"""With an overlay, the interval of push/pull grows with the table, so that its bandwidth is constant."""
PINGS_PER_PACKET_MAX = 4
"""Real members send one. Each ping causes a larger response, to an address that the sender chooses."""
_PINGS = (int(MessageKind.PING), int(MessageKind.INDIRECT_PING))


type _Handler = Callable[[bytes, Address, float], None]


def push_pull_scale(nodes: int) -> int:
    """Returns the factor for the push/pull interval: 1 up to 32 nodes, and one more for each doubling."""
    if nodes <= _SCALE_THRESHOLD:
        return 1
    return math.ceil(math.log2(nodes) - math.log2(_SCALE_THRESHOLD)) + 1


class Counters(Struct):
    """Counts packets and messages that could not be read."""

    packets_malformed: int = 0
    messages_malformed: int = 0


class Memberlist:
    """One node in one gossip pool."""

    def __init__(self, config: MemberlistConfig, delegate: Delegate, rng: Rng) -> None:
        self.config = config
        self.log = logging.getLogger(f"proconsul.{config.log_name}")
        self.counters = Counters()
        self._rng = rng
        self._delegate = delegate
        self._outputs: list[MemberlistOutput] = []
        self._timers = TimerHeap()
        self._now = 0.0
        self._probe_at: float | None = None
        """The earliest time for the next probe; None while a timer for it is set."""
        self._gossip_at: float | None = None
        """The earliest time for the next round of gossip; None while a timer for it is set."""
        self._rumour_at = 0.0
        self._push_pull_ticks = 0
        self._started = False
        self._throttle = Throttle()
        self._left = False
        emit = self._emit
        timers = self._timers
        self._membership = MemberTable(
            config=config, delegate=delegate, rng=rng, timers=timers, log=self.log
        )
        sealer = Sealer(config, rng)
        self._packets = PacketSender(
            config=config,
            delegate=delegate,
            membership=self._membership,
            sealer=sealer,
            emit=emit,
            log=self.log,
        )
        self._membership.on_left = self._inform_left_node
        self._streams = Streams(
            config=config,
            delegate=delegate,
            membership=self._membership,
            timers=timers,
            sealer=sealer,
            emit=emit,
            log=self.log,
        )
        self._prober = Prober(
            config=config,
            delegate=delegate,
            membership=self._membership,
            packets=self._packets,
            timers=timers,
            stream_ping=self._streams.ping,
            log=self.log,
        )
        self._prober.on_suspect_ack = self._fetch_refutation

        self._handlers = self._handlers_by_kind()

    # --- state -----------------------------------------------------------------------------------

    @property
    def nodes(self) -> dict[str, GossipNode]:
        """All known nodes by name, including those that died or left recently. Do not change them."""
        return self._membership.nodes

    @property
    def local(self) -> GossipNode:
        """This node. Available after `start`."""
        return self._membership.nodes[self.config.name]

    @property
    def keyring(self) -> Keyring | None:
        """The keys; None without encryption."""
        return self.config.keyring

    @property
    def health_score(self) -> int:
        """0 is healthy. Timeouts are multiplied by the score + 1."""
        return self._membership.awareness.score

    def members(self) -> list[GossipNode]:
        """Returns the nodes that are alive or suspect. Thread-safe: the list is copied in one step."""
        return [node for node in list(self._membership.nodes.values()) if not node.gone]

    def has_live_peers(self) -> bool:
        """Returns True if another node is alive or suspect."""
        return self._membership.has_live_peers()

    # --- requests of the owner -------------------------------------------------------------------

    def start(self, now: float) -> None:
        """Becomes a cluster of one node and starts the periodic work."""
        self._now = now
        if self._started:
            return
        self._started = True
        self._rumour_at = now
        self._membership.announce(now)
        config = self.config
        draw = self._rng.random
        if config.probe_interval_s > 0:
            self._probe_at = now + draw() * config.probe_interval_s
        if config.gossip_interval_s > 0 and config.gossip_nodes > 0:
            self._gossip_at = now + draw() * config.gossip_interval_s
        if config.push_pull_interval_s > 0:
            first = (1.0 + draw()) * config.push_pull_interval_s
            self._timers.add(now + first, self._tick_push_pull)

    def join(self, node: str, address: Address, now: float) -> int:
        """Exchanges states with the node at `address`. `JoinDone` with the returned sid follows.

        `node` is the node's name, or "" if it is not known.
        """
        self._now = now
        sid = 0

        def done(error: str | None) -> None:
            self._emit(JoinDone(sid, error))

        sid = self._streams.push_pull(node, address, True, now, done)
        return sid

    def leave(self, now: float) -> None:
        """Tells the others that this node leaves. `LeaveDone` follows. Gossip continues until the end."""
        self._now = now
        if self._membership.leaving:
            return
        self._membership.leave(now, self._leave_done)
        if self._membership.has_live_peers():
            self._timers.add(now + self.config.leave_timeout_s, lambda _: self._leave_done())
        else:
            self._leave_done()

    def update_node(self, now: float) -> None:
        """Tells the others that this node's meta data have changed."""
        self._now = now
        self._membership.announce(now)

    def exclude(self, matches: Callable[[str], bool], now: float) -> None:
        """Forgets and ignores the nodes whose names match."""
        self._now = now
        self._membership.exclude(matches, now)

    def set_distant(self, matches: Callable[[str], bool] | None) -> None:
        """Contacts only a few lasting neighbours among the names that match. None ends that."""
        overlay = Overlay(self.config.name, self.nodes, matches) if matches else None
        self._membership.overlay = overlay

    def declare_dead(self, peer: GossipNode, now: float) -> None:
        """Broadcasts that a member has failed, unless it has another address or a later incarnation."""
        if (known := self.nodes.get(peer.name)) is not None and known.address == peer.address:
            self._membership.dead(Dead(peer.incarnation, peer.name, self.config.name), now)

    def send_user(self, node: str, data: bytes, now: float, address: Address | None = None) -> bool:
        """Sends a user message in one datagram, which may get lost.

        Without `address`, it returns False if `node` is not known.
        """
        self._now = now
        if address is None:
            known = self._membership.nodes.get(node)
            if known is None:
                return False
            address = known.address
        self._packets.send_alone(node, address, bytes((MessageKind.USER,)) + data)
        return True

    # --- inputs ----------------------------------------------------------------------------------

    def handle_packet(self, data: bytes, source: Address, now: float) -> None:
        """Handles a datagram. Never raises: malformed packets are counted and dropped."""
        run_to_completion(self.packet_steps(data, source, now))

    def packet_steps(self, data: bytes, source: Address, now: float) -> Steps[None]:
        """Does the same as `handle_packet`, one message in each step. Other inputs may come in between."""
        self._now = now
        counters = self.counters
        keyring = self.config.keyring
        try:
            if keyring is not None:
                data = self._decrypt(keyring, data)
            messages = unwrap_packet(data)
        except WireError as error:
            counters.packets_malformed += 1
            self._log_dropped(f"dropped packet: {error}", source, now)
            return
        handlers = self._handlers
        pings = 0
        for kind, body in messages:
            yield
            pings += kind in _PINGS
            try:
                if kind in _PINGS and pings > PINGS_PER_PACKET_MAX:
                    raise WireError(f"more than {PINGS_PER_PACKET_MAX} pings in a packet")
                handlers[kind](body, source, now)
            except WireError as error:
                counters.messages_malformed += 1
                self._log_dropped(f"dropped message ({kind}): {error}", source, now)

    def _log_dropped(self, problem: str, source: Address, now: float) -> None:
        """Logs at a limited rate, since anybody can send malformed datagrams and fill the disk."""
        unlogged = self._throttle.take(now)
        if unlogged is not None:
            more = f" ({unlogged} more were not logged)" if unlogged else ""
            self.log.error("%s from=%s%s", problem, host_port(source), more)

    def stream_accepted(self, sid: int, source: Address, now: float) -> None:
        """Handles a stream that a peer opened. Its `sid` is odd."""
        self._now = now
        self._streams.accepted(sid, source, now)

    def stream_connected(self, sid: int, now: float) -> None:
        """Reports that `OpenStream` succeeded."""
        self._now = now
        self._streams.connected(sid, now)

    def stream_data(self, sid: int, data: bytes, now: float) -> None:
        """Handles bytes from a stream."""
        self._now = now
        self._streams.data(sid, data, now)

    def stream_eof(self, sid: int, now: float) -> None:
        """Reports that the peer has closed its side of the stream."""
        self._now = now
        self._streams.eof(sid)

    def stream_failed(self, sid: int, reason: str, now: float) -> None:
        """Reports that the stream could not be opened, or broke."""
        self._now = now
        self._streams.failed(sid, reason)

    def handle_timer(self, now: float) -> None:
        """Runs some of the timers that are due. `get_timer` reports any that remain."""
        self._now = now
        self._timers.run(now)

    def get_timer(self) -> float | None:
        """Returns when `handle_timer` must be called."""
        return self._timers.next_at()

    def take_outputs(self) -> list[MemberlistOutput]:
        """Returns the outputs in the order to execute them, and clears the list."""
        self._plan_probe()
        self._plan_gossip()
        outputs, self._outputs = self._outputs, []
        return outputs

    # --- inside ----------------------------------------------------------------------------------

    def _emit(self, output: MemberlistOutput) -> None:
        self._outputs.append(output)

    def _decrypt(self, keyring: Keyring, data: bytes) -> bytes:
        try:
            return keyring.open(data)
        except WireError:
            if self.config.verify_incoming:
                raise
            return data

    def _handlers_by_kind(self) -> tuple[_Handler, ...]:
        """Returns the handlers of all messages in packets, by message type."""
        member = self._membership
        prober = self._prober
        delegate = self._delegate
        handlers: list[_Handler] = [_unsupported] * 256
        handlers[MessageKind.ALIVE] = lambda body, _, now: member.alive(decode_alive(body), now)
        handlers[MessageKind.SUSPECT] = lambda body, _, now: member.suspect(
            decode_suspect(body), now
        )
        handlers[MessageKind.DEAD] = lambda body, _, now: member.dead(decode_dead(body), now)
        handlers[MessageKind.USER] = lambda body, _, now: delegate.notify_message(body)
        handlers[MessageKind.PING] = lambda body, source, _: prober.on_ping(
            decode_ping(body), source
        )
        handlers[MessageKind.ACK] = lambda body, _, now: prober.on_ack(decode_ack(body), now)
        handlers[MessageKind.NACK] = lambda body, _, now: prober.on_nack(decode_nack(body))
        handlers[MessageKind.INDIRECT_PING] = lambda body, source, now: prober.on_indirect_ping(
            decode_indirect_ping(body), source, now
        )
        return tuple(handlers)

    def _plan_probe(self) -> None:
        """Plans a probe only while another node is known, even a dead one: probes also forget those."""
        if self._probe_at is not None and len(self._membership.nodes) > 1:
            self._plan(self._tick_probe, self._probe_at, self.config.probe_interval_s)
            self._probe_at = None

    def _plan(self, tick: Callable[[float], None], at: float, interval_s: float) -> None:
        """Sets a timer for `at`. If that has passed, it skips whole intervals, and so keeps its phase."""
        self._timers.add(max(at, self._now + (at - self._now) % interval_s), tick)

    def _tick_probe(self, now: float) -> None:
        self._probe_at = now + self.config.probe_interval_s
        ticks = round((now - self._prober.probed_at) / self.config.probe_interval_s)
        if ticks >= CALM_PROBE_TICKS or not self._is_calm(now):
            self._prober.tick(now)

    def _is_calm(self, now: float) -> bool:
        is_quiet = now - self._rumour_at > CALM_AFTER_S and not self.health_score
        return self.config.slows_when_calm and is_quiet

    def _plan_gossip(self) -> None:
        """Plans a round only if there are rumours, because waking up is most of an idle agent's work."""
        membership = self._membership
        at = self._gossip_at
        if at is None or not (membership.broadcasts or self._delegate.has_broadcasts()):
            return
        if len(membership.nodes) > 1:
            self._plan(self._tick_gossip, at, self.config.gossip_interval_s)
            self._gossip_at = None

    def _tick_gossip(self, now: float) -> None:
        self._gossip_at = now + self.config.gossip_interval_s
        self._rumour_at = now
        self._packets.gossip(self._gossip_targets)

    def _gossip_targets(self) -> list[GossipNode]:
        """Returns random members, and nodes that died so recently that they may still refute it."""
        dead_since = self._now - self.config.gossip_to_the_dead_s
        me = self.config.name

        def wanted(node: GossipNode) -> bool:
            state = node.state
            if state is NodeState.DEAD:
                return node.state_change >= dead_since
            return state is not NodeState.LEFT and node.name != me

        return self._membership.random_nodes(self.config.gossip_nodes, wanted)

    def _inform_left_node(self, node: GossipNode, rumour: bytes) -> None:
        """Tells a node that it is said to have left, so that it can object immediately.

        Nobody gossips to nodes that left. Without this, it would only hear of it at the next push/pull.
        """
        by_name = self.config.addressed_by_name
        if by_name is None or not by_name(node.name):
            self._packets.send_alone(node.name, node.address, rumour)

    def _fetch_refutation(self, node: GossipNode, now: float) -> None:
        """Exchanges states with a suspect behind gateways that answers probes, unless it refutes soon.

        A node refutes each incarnation only once. If a gateway was unavailable then, all copies are lost,
        and the node ignores our further accusations as old. Each probe causes at most one exchange.
        """

        def done(error: str | None) -> None:
            if error is not None:
                self.log.debug("push/pull with suspect %s failed: %s", node.name, error)

        def fetch(at: float) -> None:
            if node.state is NodeState.SUSPECT:
                self._streams.push_pull(node.name, node.address, False, at, done)

        by_name = self.config.addressed_by_name
        if by_name is not None and by_name(node.name):
            self._timers.add(now + self.config.gossip_interval_s, fetch)

    def _tick_push_pull(self, now: float) -> None:
        scale = push_pull_scale(len(self._membership.nodes))
        if self._membership.overlay:
            scale = math.ceil(len(self.nodes) / OVERLAY_ROWS_PER_INTERVAL)
        interval_s = self.config.push_pull_interval_s * scale
        self._timers.add(now + interval_s, self._tick_push_pull)
        self._push_pull_ticks += 1
        if self._is_calm(now) and self._push_pull_ticks % CALM_PUSH_PULL_TICKS:
            return
        me = self.config.name
        peers = self._membership.random_nodes(
            1, lambda node: node.state is NodeState.ALIVE and node.name != me
        )
        for peer in peers:
            self._streams.push_pull(peer.name, peer.address, False, now, self._log_failure)

    def _log_failure(self, error: str | None) -> None:
        if error is not None:
            self.log.error("push/pull failed: %s", error)

    def _leave_done(self) -> None:
        if not self._left:
            self._left = True
            self._emit(LeaveDone())


def _unsupported(body: bytes, source: Address, now: float) -> None:
    raise WireError("message type not supported")
