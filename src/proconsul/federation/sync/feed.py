"""The primary's side of a transfer: it waits for a change, and sends one state in limited responses.

A site commits only complete states. If every response described the latest state, a site whose link is slower
than the writes would never complete one. So the feed pins the state of each site's last response. The next
request names that state as its `target`, and gets the rest of it although the primary has moved on:

    the primary has   request    response
    state 1           tag 0      the first rows of state 1
    state 2           target 1   the last rows of state 1, which the site now commits
    state 3           tag 1      the first rows of state 3

At most one state is pinned for each site. Trees share their unchanged parts, so a pinned state costs only the
memory of what has changed since.

A response has about 64 KiB. A hostile branch can make the primary keep one earlier state, and no more.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Sequence
from copy import replace
from typing import Any, NamedTuple

from msgspec import Struct

from proconsul.compat.capabilities import Capability
from proconsul.domain.federation.sync import ChangesRequest, ChangesResponse, KnownRows, TreeChanges
from proconsul.federation.sync.history import ResponseCapacity, RowHistory
from proconsul.federation.sync.tree import RowTree
from proconsul.rpc.blocking import wait_s
from proconsul.runtime.wakeup import Signal
from proconsul.server.context import ServerContext
from proconsul.server.reads import with_meta

PIN_S = 120.0
"""How long the state in a site's last response is kept. That is the time for one response and one commit."""
BURST_S_MAX = 1.0
"""The longest time for which a response waits for the end of a burst of changes."""


class OfferedTree(NamedTuple):
    """One tree of a state."""

    header: TreeChanges
    """What a response says about it, apart from the rows."""
    tree: RowTree[Any]
    history: RowHistory
    """The history of this prefix. It may have advanced beyond `tree`, and is then of no use for it."""

    def changes_for(self, known: KnownRows, capacity: ResponseCapacity) -> TreeChanges:
        """Returns what a site lacks of the tree, as far as it fits. Raises `WireError`."""
        if self.header.is_suspended:
            return self.header
        history = self.history if self.history.tree is self.tree else RowHistory(self.tree)
        changes = history.changes_for(known, capacity)
        return replace(changes, share=self.header.share, overwrites=self.header.overwrites)


class Offer(Struct, frozen=True):
    """What one site gets of one state of the primary."""

    tag: str
    """Identifies the offer. It changes whenever the site would have to commit something."""
    index: int
    """The Raft index for the site's next blocking query."""
    trees: Sequence[OfferedTree]
    sequence: int = 0
    """A later state has a higher number, also after a restore."""
    readable: Capability = Capability.NONE
    """The capabilities for which the rows were chosen."""

    def scope(self) -> object:
        """Returns a value that changes when the site gains or loses a tree, or a capability."""
        headers = (row.header for row in self.trees)
        return self.readable, [(row.share.prefix, row.share.id, row.overwrites) for row in headers]


class Feed:
    """Responds to the requests of all sites for one group of trees.

    A response has about `response_bytes`. With `quiet_s`, bursts are debounced: a site that is already
    waiting gets the first change immediately. If its next request finds further changes, the response is
    delayed until there was none for `quiet_s`, but at most for `BURST_S_MAX`.
    """

    def __init__(self, context: ServerContext, response_bytes: int, quiet_s: float = 0.0) -> None:
        self._context = context
        self._response_bytes = response_bytes
        self._quiet_s = quiet_s
        self._changed = Signal()
        self._changes = 0
        self._sent: dict[Hashable, tuple[Offer, asyncio.TimerHandle]] = {}

    def last_sent(self, site: Hashable) -> Offer | None:
        """Returns the state in a site's last response, until its next request or for `PIN_S`."""
        return self._sent[site][0] if site in self._sent else None

    def wake(self) -> None:
        """Lets the waiting requests look at their offers again."""
        self._changes += 1
        self._changed.fire()

    def reset(self) -> None:
        """Forgets all states, and lets the waiting requests find out whether this server still leads."""
        for site in list(self._sent):
            self._unpin(site)
        self.wake()

    async def respond(
        self, site: Hashable, request: ChangesRequest, present: Callable[[], Awaitable[Offer]]
    ) -> ChangesResponse:
        """Returns the response for a site. `present()` returns its offer of the present state.

        The pinned state is stored under `site`. If a caller loses the permission to see that state, either
        its `site` or the `scope` of its offer must change, because it would otherwise get the rest.
        Raises the errors of `present`, and `WireError`.
        """
        context = self._context
        seen = self._changes
        offer = await present()
        sent = self._unpin(site)
        if sent and sent.tag == request.target and sent.scope() == offer.scope():
            offer = sent
        elif request.min_query_index and offer.tag == request.tag:
            offer = await self._next_offer(request, present, seen)
        elif request.tag and offer.tag != request.tag and self._quiet_s:
            offer = await self._after_burst(offer, present)
        if offer.tag == request.tag:
            return with_meta(context, ChangesResponse(tag=offer.tag), offer.index)
        self._unpin(site)
        self._sent[site] = offer, asyncio.get_running_loop().call_later(PIN_S, self._unpin, site)
        shares = self.changes_of(offer.trees, request)
        return with_meta(context, ChangesResponse(tag=offer.tag, shares=shares), offer.index)

    def changes_of(
        self, trees: Sequence[OfferedTree], request: ChangesRequest
    ) -> list[TreeChanges]:
        """Returns what the caller lacks of these trees, as far as it fits into one response."""
        known = {row.prefix: row for row in request.known or ()}
        capacity = ResponseCapacity(self._response_bytes)
        return [
            row.changes_for(known.get(row.header.share.prefix, KnownRows()), capacity)
            for row in trees
        ]

    def _unpin(self, site: Hashable) -> Offer | None:
        if site not in self._sent:
            return None
        offer, timer = self._sent.pop(site)
        timer.cancel()
        return offer

    async def _next_offer(
        self, request: ChangesRequest, present: Callable[[], Awaitable[Offer]], seen: int
    ) -> Offer:
        """Returns the first offer whose tag differs from the request's, or the present one after the wait.

        `seen` is the value of `_changes` from before the caller computed its offer. Comparing the two
        detects a call of `wake` during that computation, which would otherwise be lost.
        """
        context = self._context
        clock = asyncio.get_running_loop().time
        deadline = clock() + wait_s(request.max_query_time_ns, context.blocking_limits, context.rng)
        while True:
            if seen == self._changes:
                await self._changed.wait(deadline - clock())
            is_over = seen == self._changes or clock() >= deadline
            seen = self._changes
            offer = await present()
            if offer.tag != request.tag or is_over:
                return offer

    async def _after_burst(self, offer: Offer, present: Callable[[], Awaitable[Offer]]) -> Offer:
        for _ in range(round(BURST_S_MAX / self._quiet_s)):
            await asyncio.sleep(self._quiet_s)
            earlier = offer
            offer = await present()
            if offer.tag == earlier.tag:
                break
        return offer
