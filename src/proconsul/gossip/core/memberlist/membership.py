"""The table of all nodes. Every change of a node's state happens in this file.

Follows SWIM with Lifeguard as in memberlist 0.2.2 `state.go`. A higher incarnation wins. At the same
incarnation, dead wins over suspect, and suspect over alive. Only the node itself raises its incarnation,
to refute a rumour.

    (unknown) --alive--> ALIVE --suspect--> SUSPECT --timeout, dead--> DEAD --alive--> ALIVE
    ALIVE, SUSPECT --dead from itself--> LEFT --alive--> ALIVE
"""

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence

from proconsul.gossip.core.memberlist.broadcast import BroadcastQueue
from proconsul.gossip.core.memberlist.config import MemberlistConfig
from proconsul.gossip.core.memberlist.overlay import Overlay
from proconsul.gossip.core.memberlist.suspicion import Awareness, Suspicion, suspicion_timeout_s
from proconsul.gossip.core.memberlist.timers import Timer, TimerHeap
from proconsul.gossip.core.memberlist.types import Delegate, GossipNode, host_of, packed
from proconsul.util.address import Address, host_port
from proconsul.util.clock import Rng
from proconsul.util.refusal import Refusal
from proconsul.wire.memberlist import (
    Alive,
    Dead,
    NodeRow,
    NodeState,
    Suspect,
    encode_alive,
    encode_dead,
    encode_suspect,
)

NODES_MAX = 200_000
"""Members and recent dead nodes together. Beyond this, new names are ignored."""

# How many unknown nodes unsolicited messages may introduce: in a burst, and per second. Once this many nodes
# are known, the limit also applies to tables that we request.
UNKNOWN_NODES_MAX = 10_000
UNKNOWN_NODES_PER_S = 100

META_BYTES_MAX = 512
INCARNATION_MAX = 1 << 31
"""The highest incarnation that is always accepted. It has 32 bits, and each refutation needs a higher one."""
LEAD_MAX = 1000
"""Beyond `INCARNATION_MAX`, an incarnation may be this much higher than the known one."""
_ADDRESS_REFUTATION_S = 5.0
_CLAIM_S = 60.0
_ALIVE, _SUSPECT, _DEAD, _LEFT = NodeState


class MemberTable:
    """The table of nodes, and the rules by which rumours change it."""

    def __init__(
        self,
        config: MemberlistConfig,
        delegate: Delegate,
        rng: Rng,
        timers: TimerHeap,
        log: logging.Logger,
    ) -> None:
        self._config = config
        self._delegate = delegate
        self._rng = rng
        self._timers = timers
        self._log = log
        self.nodes: dict[str, GossipNode] = {}
        self._ring: list[GossipNode] = []
        """The same nodes in the order in which they are probed."""
        self._ring_index = 0
        self.overlay: Overlay | None = None
        """None if peers are chosen among all nodes."""
        self._names: dict[Address, str] = {}
        """The name of the node that was last alive at each address."""
        self._suspicions: dict[str, tuple[Suspicion, Timer]] = {}
        self._incarnation = 0
        self._refute_address_at = float("-inf")
        self._claims: dict[str, tuple[Alive, float]] = {}
        """Newer incarnations at other addresses, which were refused because the node seemed alive."""

        # How many unknown nodes may be introduced now, and the time of that count.
        self._tokens = float(UNKNOWN_NODES_MAX)
        self._refilled_at = 0.0

        self._is_solicited = False
        """True while merging a requested table that is exempt from the limit."""
        self._is_excluded: Callable[[str], bool] = lambda _name: False
        self.leaving = False
        self.on_left: Callable[[GossipNode, bytes], None] = lambda node, rumour: None
        """Called with another node that is said to have left, and with that rumour."""
        self.awareness = Awareness(config.awareness_max_multiplier)
        self.broadcasts = BroadcastQueue(
            lambda: len(self.nodes), config.retransmit_mult, config.rumour_bytes_max
        )

    # --- the local node ------------------------------------------------------------------------

    def announce(self, now: float) -> None:
        """Adds this node, or tells the others about its new meta data."""
        meta = self._delegate.node_meta(META_BYTES_MAX)
        if len(meta) > META_BYTES_MAX:
            raise ValueError("node meta is longer than the limit")
        host, port = self._config.advertise
        self._incarnation += 1
        alive = Alive(
            self._incarnation, self._config.name, packed(host), port, meta, self._config.versions
        )
        self.alive(alive, now, bootstrap=True)

    def leave(self, now: float, finished: Callable[[], None]) -> None:
        """Declares that this node has left. `finished` is called once the rumour has spread."""
        self.leaving = True
        me = self.nodes[self._config.name]
        self.dead(Dead(me.incarnation, me.name, me.name), now, finished)

    def has_live_peers(self) -> bool:
        """Returns True if another node is alive or suspect."""
        me = self._config.name
        return any(not node.gone and node.name != me for node in self._ring)

    def _refute(self, me: GossipNode, accused_incarnation: int) -> None:
        """Refutes a rumour with a higher incarnation, and lowers this node's health score."""
        self._incarnation = max(self._incarnation, accused_incarnation) + 1
        me.incarnation = self._incarnation
        self.awareness.apply(1)
        alive = Alive(me.incarnation, me.name, me.addr, me.port, me.meta, me.versions)
        self.broadcasts.queue(encode_alive(alive), me.name)

    def _is_plausible(self, node: GossipNode, incarnation: int) -> bool:
        """Returns False for an incarnation so high that no refutation could exceed it.

        For this node the limit is lower, so that others accept its refutation.
        """
        lead = LEAD_MAX // 2 if node.name == self._config.name else LEAD_MAX
        return incarnation <= max(INCARNATION_MAX, node.incarnation) + lead

    def exclude(self, matches: Callable[[str], bool], now: float) -> None:
        """Drops the other nodes whose names match, and ignores all rumours about them."""
        self._is_excluded = matches
        for node in self._ring:
            if matches(node.name) and node.name != self._config.name:
                self._clear_suspicion(node.name)
                was_gone = node.gone
                node.state = _DEAD
                node.state_change = float("-inf")
                if not was_gone:
                    self._delegate.notify_leave(node)
        self._reset_ring(now)

    def name_at(self, address: Address) -> str:
        """Returns the name of the node at `address`, or "". Peers older than Consul 1.8 do not send it."""
        return self._names.get(address, "")

    def _forget_address(self, node: GossipNode) -> None:
        if self._names.get(node.address) == node.name:
            del self._names[node.address]

    # --- rumours -------------------------------------------------------------------------------

    def alive(self, m: Alive, now: float, bootstrap: bool = False) -> None:
        """Handles the message that a node is alive. `bootstrap` marks this node's own message."""
        me = m.node == self._config.name
        if self.leaving and me:
            return
        node = self.nodes.get(m.node)
        if (
            node is not None
            and not me
            and m.incarnation <= node.incarnation
            and m.addr == node.addr
            and m.port == node.port
        ):
            return  # usually, the message is not new
        if node is not None and not self._is_plausible(node, m.incarnation):
            return
        if not bootstrap and not self._acceptable(m):
            return
        reclaimed = False
        if node is None:
            node = self._insert(m, now)
            if node is None:
                return
        elif not _same_address(node, m):
            if not self._may_move(node, m, now):
                return
            reclaimed = True
        if me:
            if m.incarnation < node.incarnation:
                return
        elif m.incarnation <= node.incarnation and not reclaimed:
            return
        self._clear_suspicion(m.node)
        if me and not bootstrap:
            # After a restart with other settings, the others still have this node's old data.
            if (m.incarnation, m.meta, m.versions) == (node.incarnation, node.meta, node.versions):
                return
            self._log.warning("refuting an alive message for %r", m.node)
            self._refute(node, m.incarnation)
            return
        self.broadcasts.queue(encode_alive(m), m.node)
        old_state = node.state
        old_meta = node.meta
        node.incarnation = m.incarnation
        node.meta = m.meta
        if m.versions:
            node.versions = m.versions
        self._forget_address(node)
        node.set_address(m.addr, m.port)
        self._names[node.address] = node.name
        if old_state is not _ALIVE:
            node.state = _ALIVE
            node.state_change = now
        if old_state >= _DEAD:
            self._delegate.notify_join(node)
        elif old_meta != m.meta or reclaimed:
            self._delegate.notify_update(node)

    def suspect(self, m: Suspect, now: float) -> None:
        """Handles the message that `m.source` got no response from `m.node`."""
        node = self.nodes.get(m.node)
        if node is None or m.incarnation < node.incarnation:
            return
        if not self._is_plausible(node, m.incarnation):
            return
        running = self._suspicions.get(m.node)
        if running is not None:
            suspicion, timer = running
            if suspicion.confirm(m.source, now):
                timer.cancel()
                timer = self._timers.add(suspicion.deadline, lambda at: self._expire(node, at))
                self._suspicions[m.node] = suspicion, timer
                self.broadcasts.queue(encode_suspect(m), m.node)
            return
        if node.state is not _ALIVE:
            return
        if m.node == self._config.name:
            self._log.warning("refuting a suspect message (from: %s)", m.source)
            self._refute(node, m.incarnation)
            return
        self.broadcasts.queue(encode_suspect(m), m.node)
        node.incarnation = m.incarnation
        node.state = _SUSPECT
        node.state_change = now
        config = self._config
        count = len(self.nodes)
        # The node that suspects first and this one do not confirm. In a small cluster, nobody could.
        wanted = config.suspicion_mult - 2
        if count - 2 < wanted:
            wanted = 0
        min_s = suspicion_timeout_s(config.suspicion_mult, count, config.probe_interval_s)
        max_s = config.suspicion_max_timeout_mult * min_s
        suspicion = Suspicion(m.source, wanted, min_s, max_s, now)
        timer = self._timers.add(suspicion.deadline, lambda at: self._expire(node, at))
        self._suspicions[m.node] = suspicion, timer
        claim, at = self._claims.pop(m.node, (None, now))
        if claim is not None and now - at < _CLAIM_S:
            self.alive(claim, now)

    def dead(self, m: Dead, now: float, finished: Callable[[], None] | None = None) -> None:
        """Handles the message that a node is dead, or has left if the message is its own."""
        node = self.nodes.get(m.node)
        if node is None or m.incarnation < node.incarnation:
            return
        if not self._is_plausible(node, m.incarnation):
            return
        self._clear_suspicion(m.node)
        if node.gone:
            return
        if m.node == self._config.name and not self.leaving:
            self._log.warning("refuting a dead message (from: %s)", m.source)
            self._refute(node, m.incarnation)
            return
        rumour = encode_dead(m)
        self.broadcasts.queue(rumour, m.node, finished)
        node.incarnation = m.incarnation
        node.state_change = now
        node.state = _LEFT if m.node == m.source else _DEAD
        self._delegate.notify_leave(node)
        if node.state is _LEFT and m.node != self._config.name:
            self.on_left(node, rumour)

    def merge(self, rows: Iterable[NodeRow], now: float, *, solicited: bool = True) -> int:
        """Merges a peer's table. Returns the number of rows that may have changed our table.

        If `solicited` is True, the table may introduce any number of nodes. Nodes that are dead in it become
        suspect here.
        """
        me = self._config.name
        nodes = self.nodes
        changes = 0
        self._is_solicited = solicited
        for row in rows:
            known = nodes.get(row.name)
            if row.state is _ALIVE:
                # Nearly all rows of a push/pull are already known.
                if (
                    known is not None
                    and row.incarnation <= known.incarnation
                    and row.addr == known.addr
                    and row.port == known.port
                    and row.name != me
                ):
                    continue
                self.alive(
                    Alive(row.incarnation, row.name, row.addr, row.port, row.meta, row.versions),
                    now,
                )
                changes += 1
                continue
            changes += known is not None and not known.gone
            if row.state is _LEFT:
                self.dead(Dead(row.incarnation, row.name, row.name), now)
            else:
                self.suspect(Suspect(row.incarnation, row.name, me), now)
        self._is_solicited = False
        return changes

    @property
    def is_large_cluster(self) -> bool:
        """True if so many nodes are known that requested tables are limited, too.

        We also request tables from invented members, which could answer with new names each time.
        """
        return len(self.nodes) >= UNKNOWN_NODES_MAX

    def _admit_unknown_node(self, now: float) -> bool:
        """Returns True if another unknown node may be added.

        The limit applies only without encryption, where anybody can invent members that all nodes would
        then probe, gossip about and register.
        """
        if self._is_solicited or self._config.keyring is not None:
            return True
        tokens = self._tokens + (now - self._refilled_at) * UNKNOWN_NODES_PER_S
        self._tokens = min(tokens, UNKNOWN_NODES_MAX)
        self._refilled_at = now
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True

    def _acceptable(self, m: Alive) -> bool:
        versions = m.versions
        if versions:
            low, high, _ = versions[:3]
            if low == 0 or high == 0 or low > high:
                self._log.warning("ignoring alive message for %r: bad protocol versions", m.node)
                return False
        else:
            self._log.warning("ignoring alive message for %r: no versions", m.node)
            return False
        reason = self._delegate.notify_alive(
            GossipNode(m.node, m.addr, m.port, m.meta, versions, _ALIVE, m.incarnation)
        )
        if reason is not None:
            self._log.warning("ignoring alive message for %r: %s", m.node, reason)
        return reason is None

    def _allowed(self, m: Alive) -> bool:
        allowed = self._config.address_allowed
        if allowed is None or m.node == self._config.name or allowed(host_of(m.addr)):
            return True
        self._log.warning("rejected node %r: %s is not allowed", m.node, host_of(m.addr))
        return False

    def _insert(self, m: Alive, now: float) -> GossipNode | None:
        if m.node != self._config.name and self._is_excluded(m.node):
            return None
        if not self._allowed(m) or not (
            m.node == self._config.name or self._admit_unknown_node(now)
        ):
            return None
        if len(self.nodes) >= NODES_MAX:
            self._log.error("more than %d nodes, ignoring %r", NODES_MAX, m.node)
            return None
        node = GossipNode(m.node, m.addr, m.port, m.meta, m.versions, _DEAD, 0, now)
        self.nodes[m.node] = node
        if self.overlay:
            self.overlay.add(m.node)
        ring = self._ring
        # A random place keeps the average time to detect a failure low.
        ring.append(node)
        place = self._rng.randrange(len(ring))
        ring[place], ring[-1] = ring[-1], ring[place]
        return node

    def _may_move(self, node: GossipNode, m: Alive, now: float) -> bool:
        """Returns True if another address may take over the node's name.

        This is allowed if the node left or died long ago. If the configuration permits it, a newer
        incarnation may also move a node that is suspected or found by name.
        """
        if not self._allowed(m):
            return False
        if m.node == self._config.name:
            self._refute_old_address(node, m, now)
        reclaim_s = self._config.dead_node_reclaim_s
        dead_long = reclaim_s > 0 and now - node.state_change > reclaim_s
        if (
            node.state is _LEFT
            or (node.state is _DEAD and dead_long)
            or (m.incarnation > node.incarnation and self._moves_freely(node))
        ):
            self._log.info(
                "updating address for left or failed node %s from %s to %s",
                node.name, host_port(node.address), host_port((host_of(m.addr), m.port)),
            )  # fmt: skip
            return True
        self._log.error(
            "conflicting address for %s. Mine: %s Theirs: %s Old state: %s",
            node.name, host_port(node.address), host_port((host_of(m.addr), m.port)),
            node.state.name,
        )  # fmt: skip
        if self._config.suspects_may_move and m.incarnation > node.incarnation:
            self._claims[m.node] = m, now
        other = GossipNode(m.node, m.addr, m.port, m.meta, m.versions, _ALIVE, m.incarnation)
        self._delegate.notify_conflict(node, other)
        return False

    def _moves_freely(self, node: GossipNode) -> bool:
        by_name = self._config.addressed_by_name
        if by_name is not None and by_name(node.name):
            return True
        return self._config.suspects_may_move and node.state in {_SUSPECT, _DEAD}

    def _refute_old_address(self, me: GossipNode, m: Alive, now: float) -> None:
        """Refutes an old address of this node from before a restart.

        It does so rarely, so that two running nodes with the same name do not outbid each other constantly.
        """
        moves = self._config.suspects_may_move or self._config.addressed_by_name is not None
        if moves and m.incarnation >= me.incarnation and now >= self._refute_address_at:
            self._refute_address_at = now + _ADDRESS_REFUTATION_S
            self._log.warning(
                "we are remembered at %s, we are at %s",
                host_port((host_of(m.addr), m.port)),
                host_port(me.address),
            )
            self._refute(me, m.incarnation)

    def _clear_suspicion(self, name: str) -> None:
        running = self._suspicions.pop(name, None)
        if running is not None:
            running[1].cancel()

    def _expire(self, node: GossipNode, now: float) -> None:
        """Declares a suspected node dead, because nobody refuted the suspicion in time."""
        running = self._suspicions.pop(node.name, None)
        if running is None or node.state is not _SUSPECT:
            return
        self._log.info(
            "marking %s as failed, suspect timeout reached (%d peer confirmations)",
            node.name,
            running[0].confirmations,
        )
        self.dead(Dead(node.incarnation, node.name, self._config.name), now)

    # --- choosing nodes ------------------------------------------------------------------------

    def next_probe(self, now: float) -> GossipNode | None:
        """Returns the next node to probe. After each round, nodes that died long ago are forgotten."""
        is_probed = self.overlay.probe_filter() if self.overlay else lambda _name: True
        checked = 0
        while checked < len(self._ring) + 1:
            if self._ring_index >= len(self._ring):
                self._reset_ring(now)
                self._ring_index = 0
                checked += 1
                if not self._ring:
                    return None
                continue
            node = self._ring[self._ring_index]
            self._ring_index += 1
            if node.name != self._config.name and not node.gone and is_probed(node.name):
                return node
            checked += 1
        return None

    def _reset_ring(self, now: float) -> None:
        keep_s = self._config.gossip_to_the_dead_s
        kept = []
        for node in self._ring:
            # Nodes that left are also removed, as in later memberlists. Version 0.2.2 keeps them for ever.
            aged = node.gone and now - node.state_change > keep_s
            if aged and node.name != self._config.name:
                del self.nodes[node.name]
                if self.overlay:
                    self.overlay.remove(node.name)
                self._forget_address(node)
                self._claims.pop(node.name, None)
            else:
                kept.append(node)
        self._rng.shuffle(kept)
        self._ring = kept

    def random_nodes(self, count: int, wanted: Callable[[GossipNode], bool]) -> list[GossipNode]:
        """Returns up to `count` different nodes that are `wanted`, from at most 3n random draws."""
        ring = list(self.overlay.neighbors().values()) if self.overlay else self._ring
        draw = self._rng.random
        size = len(ring)
        found: list[GossipNode] = []
        for _ in range(3 * size):
            node = ring[int(draw() * size)]
            if wanted(node) and node not in found:
                found.append(node)
                if len(found) >= count:
                    break
        return found

    def rows(self) -> Iterator[NodeRow]:
        """Returns the whole table for a push/pull. Each row is made only when it is iterated."""
        return (
            NodeRow(n.name, n.addr, n.port, n.meta, n.incarnation, n.state, n.versions)
            for n in self._ring.copy()
        )

    def incompatible(self, rows: Sequence[NodeRow]) -> Refusal | None:
        """Returns why `rows` cannot be merged, or None: a node uses a version that not all others support.

        All alive nodes must support the version, both of the protocol and of the delegate.
        """
        spans = [r.versions for r in rows if r.state is _ALIVE and r.versions]
        spans += {n.versions for n in self._ring if n.state is _ALIVE}
        if not spans:
            return None
        speakers = {r.versions or bytes(6): r.name for r in rows}
        speakers.update((n.versions, n.name) for n in self._ring)
        for offset, label in ((0, "protocol"), (3, "delegate protocol")):
            low = max(v[offset] for v in spans)
            high = min(v[offset + 1] for v in spans)
            for versions, name in speakers.items():
                if not low <= versions[offset + 2] <= high:
                    return Refusal(
                        f"Node '{name}' {label} version ({versions[offset + 2]}) "
                        f"is incompatible: [{low}, {high}]"
                    )
        return None


def _same_address(node: GossipNode, m: Alive) -> bool:
    return node.port == m.port and (node.addr == m.addr or node.address[0] == host_of(m.addr))
