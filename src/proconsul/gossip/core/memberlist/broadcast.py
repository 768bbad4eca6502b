"""The queue of rumours. Each is sent a limited number of times, and new ones first."""

import math
from bisect import insort
from collections.abc import Callable
from itertools import chain, islice


def retransmit_limit(mult: int, nodes: int) -> int:
    """Returns how often each rumour is sent in a cluster of `nodes`."""
    return mult * math.ceil(math.log10(nodes + 1))


class Broadcast:
    """A queued message. `finished` is called once, when it was sent often enough, replaced or dropped."""

    __slots__ = ("finished", "message", "name", "serial", "transmits")

    def __init__(
        self, name: str, message: bytes, finished: Callable[[], None] | None, serial: int
    ) -> None:
        self.name = name
        self.message = message
        self.finished = finished
        self.serial = serial
        self.transmits = 0


class _Tier:
    """Broadcasts that were sent equally often, in buckets by length, the newest last.

    With buckets, moving a broadcast to the next tier takes constant time. A busy queue does that a lot.
    """

    __slots__ = ("buckets", "lengths")

    def __init__(self) -> None:
        self.buckets: dict[int, dict[int, Broadcast]] = {}
        self.lengths: list[int] = []
        """The negated keys of `buckets`, sorted, so that the longest messages are first."""

    def add(self, broadcast: Broadcast) -> None:
        length = len(broadcast.message)
        bucket = self.buckets.get(length)
        if bucket is None:
            bucket = self.buckets[length] = {}
            insort(self.lengths, -length)
        bucket[broadcast.serial] = broadcast

    def take(self, free: int, overhead: int, taken: list[Broadcast]) -> int:
        """Moves the longest messages that fit to `taken`. Returns the remaining free bytes."""
        for negated in self.lengths:
            length = -negated
            if length <= free:
                bucket = self.buckets[length]
                while bucket and length <= free:
                    taken.append(bucket.popitem()[1])
                    free -= length + overhead
                if free <= 0:
                    break
        return free

    def last(self, count: int) -> list[Broadcast]:
        """Returns up to `count` messages: the shortest first, and of several the oldest."""
        buckets = (self.buckets[-negated].values() for negated in reversed(self.lengths))
        return list(islice(chain.from_iterable(buckets), count))


class BroadcastQueue:
    """Ordered by the number of transmits, then the longest first, then the newest first.

    A broadcast replaces an earlier one with the same name.
    """

    __slots__ = (
        "_by_name",
        "_cluster_size",
        "_depth_min",
        "_limit",
        "_message_bytes_max",
        "_mult",
        "_serial",
        "_shortest",
        "_size",
        "_tiers",
        "dropped",
    )

    def __init__(
        self,
        cluster_size: Callable[[], int],
        retransmit_mult: int,
        message_bytes_max: int = 1 << 16,
        depth_min: int | None = None,
    ) -> None:
        """`cluster_size` returns the number of nodes. `message_bytes_max` is the capacity of a packet.

        With `depth_min`, the queue keeps that many messages, or two for each node if that is more. Without
        it, only the names of the messages limit their number.
        """
        self._depth_min = depth_min
        self.dropped = 0
        """How many messages were dropped because the queue was full. The owner may reset it."""
        self._cluster_size = cluster_size
        self._message_bytes_max = message_bytes_max
        self._mult = retransmit_mult
        # Tier t contains the broadcasts that were sent t times.
        self._tiers: list[_Tier] = []
        self._by_name: dict[str, Broadcast] = {}
        self._serial = 0
        self._size = 0
        self._shortest = 0
        """No queued message is shorter, so smaller free space need not be searched."""
        self._limit = (0, 0)

    def __len__(self) -> int:
        return self._size

    def queue(
        self, message: bytes, name: str = "", finished: Callable[[], None] | None = None
    ) -> None:
        """Adds a message. Without a name, it replaces nothing. It is dropped if it fits into no packet."""
        if name:
            old = self._by_name.get(name)
            if old is not None:
                self._remove(old)
        if len(message) > self._message_bytes_max:
            if finished is not None:
                finished()
            return
        self._serial += 1
        broadcast = Broadcast(name, message, finished, self._serial)
        if name:
            self._by_name[name] = broadcast
        self._tier(0).add(broadcast)
        self._shortest = min(self._shortest, len(message)) if self._size else len(message)
        self._size += 1
        if self._depth_min is not None:
            depth = max(self._depth_min, 2 * self._cluster_size())
            self.dropped += max(self._size - depth, 0)
            self.prune(depth)

    def get(self, overhead: int, limit: int) -> list[bytes]:
        """Returns messages that fit into `limit` bytes. Each costs its length and `overhead`."""
        if not self._size:
            return []
        taken: list[Broadcast] = []
        free = limit - overhead
        for tier in self._tiers:
            if free <= 0 or free < self._shortest:
                break
            free = tier.take(free, overhead, taken)
        transmit_limit = self._transmit_limit()
        for broadcast in taken:
            broadcast.transmits += 1
            if broadcast.transmits < transmit_limit:
                self._tier(broadcast.transmits).add(broadcast)
            else:
                self._size -= 1
                self._finish(broadcast)
        if not self._size:
            self._tiers.clear()
        return [broadcast.message for broadcast in taken]

    def prune(self, keep: int) -> None:
        """Drops messages until `keep` are left: those sent most often, then the shortest, then the oldest."""
        for tier in reversed(self._tiers):
            if self._size <= keep:
                return
            for broadcast in tier.last(self._size - keep):
                self._remove(broadcast)

    def _tier(self, transmits: int) -> _Tier:
        tiers = self._tiers
        while len(tiers) <= transmits:
            tiers.append(_Tier())
        return tiers[transmits]

    def _remove(self, broadcast: Broadcast) -> None:
        bucket = self._tiers[broadcast.transmits].buckets[len(broadcast.message)]
        del bucket[broadcast.serial]
        self._size -= 1
        self._finish(broadcast)

    def _transmit_limit(self) -> int:
        nodes = self._cluster_size()
        if self._limit[0] != nodes:
            self._limit = nodes, retransmit_limit(self._mult, nodes)
        return self._limit[1]

    def _finish(self, broadcast: Broadcast) -> None:
        if broadcast.name:
            del self._by_name[broadcast.name]
        finished = broadcast.finished
        if finished is not None:
            broadcast.finished = None
            finished()
