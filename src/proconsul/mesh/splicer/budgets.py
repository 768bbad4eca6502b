"""Divides a relay's calls to outbound-only sites among the kinds of callers, and among the sites.

Each kind has a pool of its own. A site gets another call only while it has fewer than the pool has left, so
one site takes at most half, and n greedy sites leave about 1/(n+1). These are the dynamic thresholds of
Choudhury and Hahne (IEEE/ACM Transactions on Networking, 1998). Only an unfinished handshake is evicted.

The evicted call is the oldest whose caller has not replied to the site's first flight. It belongs to the same
site, or to one with more calls. Envoy's own limits for these routes are higher, because Envoy cannot evict.
API and ingress gateways mark their visitors by an ALPN name.

These limits remain:

- Visitors can use up the budget of visitors.
- A stranger that replies to the first flight with a part of a message is not evicted, and keeps its place for
  up to 13 s. About 160 such connections a second fill a site's share of relayed calls.
- A call whose site has vanished silently holds its place for up to half an hour.
- A hostile site can leave 16,384 connections half-closed. They count against Envoy's 50,000.

See docs/design/tunnels.md.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from enum import StrEnum


class CallKind(StrEnum):
    SERVICES = "services"
    VISITORS = "visitors"
    """The calls of API and ingress gateways."""
    SERVERS = "servers"
    """Strangers may use this route, as for a first contact."""
    RELAYED = "other datacenters"
    """Their calls of services. Strangers can send such streams, too."""


POOLS = {
    CallKind.SERVICES: 8192,
    CallKind.VISITORS: 4096,
    CallKind.SERVERS: 6144,
    CallKind.RELAYED: 4096,
}
"""Each call takes two or more of the 50,000 connections that Envoy accepts. A site's share for
servers exceeds the unfinished handshakes that a server keeps for one gateway."""
UNFINISHED_SHARE_MIN = 1 / 8
"""If fewer of a site's calls are unfinished, an eviction would only exchange one honest call for another."""


class BudgetSpentError(ConnectionRefusedError):
    """A site has its share of one kind of calls."""


@dataclass(eq=False, slots=True)
class CallSlot:
    """The place of one call in a budget."""

    datacenter: str
    is_held: bool = True


class CallBudget:
    """Counts the open calls of one kind."""

    def __init__(self, kind: CallKind, size: int) -> None:
        self._kind = kind
        self._free = size
        self._open = Counter[str]()
        self._unfinished = defaultdict[str, dict[CallSlot, Callable[[], None]]](dict)
        """By datacenter, the oldest first."""

    @contextmanager
    def admit(self, datacenter: str, evict: Callable[[], None] | None = None) -> Iterator[CallSlot]:
        """Counts a call for the duration of the block. Raises `BudgetSpentError`.

        With `evict`, which has to end the call, a newer call may take the slot until `protect` is called.
        """
        if self._open[datacenter] >= self._free:
            self._evict_for(datacenter)
        slot = CallSlot(datacenter)
        self._open[datacenter] += 1
        self._free -= 1
        if evict:
            self._unfinished[datacenter][slot] = evict
        try:
            yield slot
        finally:
            self._release(slot)

    def protect(self, slot: CallSlot) -> None:
        """Exempts a call from eviction."""
        self._unfinished[slot.datacenter].pop(slot, None)

    def _evict_for(self, datacenter: str) -> None:
        """Takes a slot from the same site, or from one that has more calls."""
        count = self._open[datacenter]
        queues = [
            queue
            for name, queue in self._unfinished.items()
            if (name == datacenter or self._open[name] > count)
            and len(queue) > self._open[name] * UNFINISHED_SHARE_MIN
        ]
        if not queues:
            raise BudgetSpentError(f"{datacenter} has its share of {count} calls of {self._kind}")
        oldest, evict = next(iter(max(queues, key=len).items()))
        self._release(oldest)
        evict()

    def _release(self, slot: CallSlot) -> None:
        if slot.is_held:
            slot.is_held = False
            self.protect(slot)
            self._open[slot.datacenter] -= 1
            self._free += 1


type CallBudgets = Mapping[CallKind, CallBudget]


def new_budgets(pools: Mapping[CallKind, int] = POOLS) -> CallBudgets:
    """Returns unused budgets. `pools` has the number of calls of each kind, for all sites together."""
    return {kind: CallBudget(kind, size) for kind, size in pools.items()}
