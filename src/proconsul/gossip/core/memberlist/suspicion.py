"""The two ideas of Lifeguard, the paper about memberlist's failure detection.

The timeout of a suspicion shrinks when other nodes confirm it. A node that misses deadlines itself gives
others more time.
"""

import math


def suspicion_timeout_s(mult: int, nodes: int, interval_s: float) -> float:
    """Returns the shortest timeout in a cluster of `nodes`: `mult * max(1, log10 nodes) * interval`."""
    return mult * max(1.0, math.log10(max(1.0, float(nodes)))) * interval_s


def remaining_s(
    confirmations: int, wanted: int, elapsed_s: float, min_s: float, max_s: float
) -> float:
    """Returns the remaining time of a suspicion. A negative value means that it is over.

    The timeout falls from `max_s` to `min_s` with log(confirmations + 1) / log(wanted + 1).
    """
    fraction = math.log(confirmations + 1.0) / math.log(wanted + 1.0)
    timeout = math.floor(1000.0 * (max_s - fraction * (max_s - min_s))) / 1000.0
    return max(timeout, min_s) - elapsed_s


class Suspicion:
    """The nodes that suspect a node, and the deadline for its refutation."""

    __slots__ = ("_confirmed", "_max_s", "_min_s", "confirmations", "deadline", "start", "wanted")

    def __init__(self, source: str, wanted: int, min_s: float, max_s: float, now: float) -> None:
        """After `wanted` confirmations, the timeout is `min_s`. With `wanted` 0, it starts at `min_s`."""
        self.wanted = wanted
        self.confirmations = 0
        self.start = now
        self._min_s = min_s
        self._max_s = max_s
        self._confirmed = {source}
        self.deadline = now + (max_s if wanted > 0 else min_s)

    def confirm(self, source: str, now: float) -> bool:
        """Counts a confirmation. Returns True, with an earlier `deadline`, if `source` is new and needed."""
        if self.confirmations >= self.wanted or source in self._confirmed:
            return False
        self._confirmed.add(source)
        self.confirmations += 1
        elapsed = now - self.start
        self.deadline = now + max(
            0.0, remaining_s(self.confirmations, self.wanted, elapsed, self._min_s, self._max_s)
        )
        return True


class Awareness:
    """A score from 0 (healthy) to `limit - 1`. Timeouts are multiplied by score + 1."""

    __slots__ = ("_limit", "score")

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self.score = 0

    def apply(self, delta: int) -> None:
        """Adds to the score, within its limits."""
        self.score = max(0, min(self.score + delta, self._limit - 1))

    def scale(self, timeout_s: float) -> float:
        """Returns `timeout_s`, longer if this node is unhealthy."""
        return timeout_s * (self.score + 1)
