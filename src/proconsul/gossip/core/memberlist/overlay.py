"""A few lasting neighbours in place of random peers, for nodes to which a first packet is expensive.

Through gateways, a probe of a random node costs two TLS handshakes. So all nodes are placed on several hash
rings, and a node's neighbours are the next ones in both directions. Their union is an expander, as in Rapid
(Suresh et al., 2018): each node has six observers, and a join changes only the neighbours of a few others.
No message changes, and nodes that choose at random can share the pool (docs/design/gossip.md).
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Mapping
from hashlib import sha256

from proconsul.gossip.core.memberlist.types import GossipNode
from proconsul.wire.memberlist import NodeState

RINGS = 3
"""In a WAN pool, a suspicion reaches its shortest timeout with five accusers."""


class Overlay:
    """The rings of one node. `nodes` is its table, whose owner reports each added and removed name."""

    def __init__(
        self, own: str, nodes: Mapping[str, GossipNode], is_distant: Callable[[str], bool]
    ) -> None:
        self._own = own
        self._nodes = nodes
        self._is_distant = is_distant
        self._rings = [sorted(_position(ring, name) for name in nodes) for ring in range(RINGS)]

    def add(self, name: str) -> None:
        """Places a new node on the rings."""
        for number, ring in enumerate(self._rings):
            insort(ring, _position(number, name))

    def remove(self, name: str) -> None:
        """Takes a known node off the rings."""
        for number, ring in enumerate(self._rings):
            del ring[bisect_left(ring, _position(number, name))]

    def neighbors(self) -> dict[str, GossipNode]:
        """Returns up to `2 * RINGS` alive nodes by name, and the suspect and dead ones before them.

        A suspect is thus still probed, but the next node already takes its place.
        """
        found: dict[str, GossipNode] = {}
        for number, ring in enumerate(self._rings):
            start = bisect_left(ring, _position(number, self._own))
            for direction in (1, -1):
                for distance in range(1, len(ring)):
                    _, name = ring[(start + direction * distance) % len(ring)]
                    if name not in found:
                        found[name] = self._nodes[name]
                        if found[name].state is NodeState.ALIVE:
                            break
        return found

    def probe_filter(self) -> Callable[[str], bool]:
        """Returns a test for the names to probe now: the neighbours, and all that are not distant."""
        neighbors = self.neighbors()
        return lambda name: name in neighbors or not self._is_distant(name)


def _position(ring: int, name: str) -> tuple[bytes, str]:
    return sha256(f"{ring}/{name}".encode(errors="replace")).digest()[:8], name
