"""Rejoins the nodes in the snapshot at the start, and failed members from time to time."""

from collections.abc import Iterator

from proconsul.gossip.core.serf.node import SerfNode
from proconsul.gossip.core.serf.snapshot import parse_address
from proconsul.util.address import host_port
from proconsul.util.errors import WireError


class Rejoiner:
    """Makes joins through memberlist that the machine's owner does not see."""

    def __init__(self, node: SerfNode) -> None:
        self._node = node
        self._untried = list(self._known_nodes())  # before the start records our new address
        self._unreached: list[tuple[str, tuple[str, int]]] = []
        """The nodes of the snapshot that were tried in vain, as long as this node has met no other."""
        self._give_up_at = 0.0
        self._rejoin_sid: int | None = None
        self.is_trying = False
        """True until a node of the snapshot has answered, or all have failed."""

    def start(self) -> None:
        """Tries the nodes in the snapshot one after the other, in random order, until one responds."""
        self._give_up_at = self._node.now + self._node.config.reconnect_timeout_s
        self._node.rng.shuffle(self._untried)
        self._try_next()

    def _known_nodes(self) -> Iterator[tuple[str, str]]:
        """Yields the name and "ip:port" of the other nodes in the snapshot.

        If this node now has the address of one of them, a join there would succeed and find nobody. They may
        have swapped addresses, so this node's former address is tried instead.
        """
        config = self._node.config
        alive = self._node.snapshot.alive
        own = host_port(config.memberlist.advertise)
        by_name = config.memberlist.addressed_by_name
        former = alive.get(config.node_name, own)
        for name, address in alive.items():
            if name == config.node_name:
                continue
            if address != own or (by_name is not None and by_name(name)):
                yield name, address
            elif former != own:
                yield name, former

    def join_done(self, sid: int, error: str | None) -> None:
        """Handles the end of an attempt, and starts the next if it failed."""
        if sid != self._rejoin_sid:
            return
        self._rejoin_sid = None
        if error is None:
            self._untried.clear()
            self._unreached.clear()
            self.is_trying = False
            self._node.log.info("re-joined through a previously known node")
            return
        self._try_next()
        if self._rejoin_sid is None:
            self._node.log.warning("failed to re-join any previously known node")

    def _try_next(self) -> None:
        node = self._node
        while self._untried and self._rejoin_sid is None:
            name, text = self._untried.pop()
            try:
                address = parse_address(text)
            except WireError as error:
                node.log.warning("snapshot: %s", error)
                continue
            node.log.info("attempting re-join to previously known node %s: %s", name, text)
            self._unreached.append((name, address))
            self._rejoin_sid = node.memberlist.join(name, address, node.now)
        self.is_trying = self._rejoin_sid is not None

    def reconnect(self) -> None:
        """Tries a failed member with a probability such that the cluster tries each once per interval.

        Unlike in Serf, a node that is still alone tries a node of its snapshot. The others may have started
        later, and found each other first.
        """
        node = self._node
        if len(node.roster) > 1 or node.now >= self._give_up_at:
            self._unreached.clear()
        if self._unreached:
            node.memberlist.join(*node.rng.choice(self._unreached), node.now)
        failed = node.roster.failed()
        if not failed:
            return
        alive = len(node.roster) - len(failed) - node.roster.left_count
        if node.rng.random() > len(failed) / max(alive, 1):
            return
        member = node.rng.choice(failed)
        node.log.info("attempting reconnect to %s %s", member.name, host_port(member.address))
        node.memberlist.join(member.name, member.address, node.now)
