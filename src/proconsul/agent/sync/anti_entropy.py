"""Anti-entropy keeps the catalog's view of this node in line with the agent's.

A change is sent immediately, and the HTTP request that made it completes when the servers have it
(`settled`). Every minute, or less often in large clusters, everything is compared. This also removes what was
not registered here. Follows Consul's `agent/ae` and `agent/local`.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Mapping
from copy import replace

from proconsul.agent.local_state import LocalState
from proconsul.agent.sync.catalog_writer import CatalogWriter, NodeIdentity
from proconsul.agent.sync.changes import send_changes
from proconsul.agent.sync.comparison import compare_checks, compare_services
from proconsul.agent.sync.delivery import Delivery
from proconsul.agent.sync.refusals import is_refusal
from proconsul.agent.tokens import AgentTokens
from proconsul.domain import errors
from proconsul.domain.catalog.types import Node
from proconsul.domain.options import NodeSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.time_limit import wait_for_event
from proconsul.util.clock import Rng
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.anti_entropy")

SCALE_THRESHOLD = 128
"""Cluster size from which the interval grows with its logarithm."""
STAGGER_S = 3.0
"""After an event that all agents see, their comparisons are spread over this time, times the scale factor."""
RETRY_S_MIN = 0.5
RETRY_S_MAX = 15.0
UNKNOWN_TOKEN_S_MIN = 2.0
"""How long to wait before a registration with an unknown token is tried again; doubled each time. The token
may be new, or still on its way to a new secondary datacenter."""


def scale_factor(nodes: int) -> int:
    """1 up to 128 nodes, then one more with every doubling."""
    if nodes <= SCALE_THRESHOLD:
        return 1
    return int(math.ceil(math.log2(nodes) - math.log2(SCALE_THRESHOLD)) + 1)


class AntiEntropy:
    """Runs as one supervised loop of the agent."""

    def __init__(
        self,
        node: NodeIdentity,
        state: LocalState,
        caller: RpcCaller,
        tokens: AgentTokens,
        rng: Rng,
        interval_s: float,
        cluster_size: Callable[[], int] = lambda: 1,
    ) -> None:
        """`cluster_size` returns the number of nodes. In large clusters, comparisons are less frequent."""
        self._state = state
        self._caller = caller
        self._tokens = tokens
        self._rng = rng
        self._interval_s = interval_s
        self._cluster_size = cluster_size
        self._writer = CatalogWriter(node, state, caller, tokens)
        self._delivery = Delivery()
        self._wake = asyncio.Event()
        self._full_wanted = True
        self._next_full_at = 0.0
        """On the event loop's clock."""
        self._backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX, rng=rng)
        self._unknown_token = Backoff(UNKNOWN_TOKEN_S_MIN, math.inf, rng=rng)

    def reconfigure(self, node_meta: Mapping[str, str]) -> None:
        """Give the node this metadata in the catalog from the next comparison on."""
        self._writer.node = replace(self._writer.node, meta=dict(node_meta))

    def trigger_full(self) -> None:
        """Compare everything now, because servers appeared or the catalog may have lost this node."""
        self._full_wanted = True
        self._wake.set()

    def trigger_staggered(self) -> None:
        """Compare everything after a random delay, because all agents have the same reason."""
        delay_s = self._rng.uniform(0, STAGGER_S * scale_factor(self._cluster_size()))
        asyncio.get_running_loop().call_later(delay_s, self.trigger_full)

    def server_joined(self) -> None:
        """Compare everything: at once in a small cluster, and staggered in a large one."""
        if self._cluster_size() <= SCALE_THRESHOLD:
            self.trigger_full()
        else:
            self.trigger_staggered()

    async def settled(self) -> None:
        """Wait until the servers were sent everything that is registered here now.

        As with Consul, the caller is not told whether they accepted it: that is in the log. Returns
        after `delivery.WAIT_S_MAX` at the latest, and immediately while the servers cannot be reached.
        """
        await self._delivery.wait_for(self._state.version)

    async def run(self) -> None:
        """Synchronise until cancelled."""
        clock = asyncio.get_running_loop().time
        unsubscribe = self._state.subscribe(self._wake.set)
        try:
            while True:
                wait_until = await self._synchronise()
                deferred = self._state.flush_deferred(clock())
                await wait_for_event(self._wake, min(wait_until, deferred or wait_until) - clock())
                self._state.flush_deferred(clock())
        finally:
            unsubscribe()
            self._delivery.failed()

    async def _synchronise(self) -> float:
        """Send what has changed, after a comparison if one is due. Returns when to do it again."""
        clock = asyncio.get_running_loop().time
        self._wake.clear()
        full = self._full_wanted or clock() >= self._next_full_at
        # Reset before the first await: a comparison that is requested meanwhile must follow.
        self._full_wanted = False
        version = self._state.version
        try:
            refused = await self._compare_if_allowed() if full else None
            await send_changes(self._state, self._writer)
            self._delivery.succeeded(version)
            if refused is not None:
                raise refused
        except (ProconsulError, TimeoutError) as error:
            if is_refusal(error):
                self._delivery.succeeded(version)
            else:
                self._delivery.failed()
            self._full_wanted = self._full_wanted or full
            return await self._back_off(error)
        if full:
            self._next_full_at = clock() + self._staggered_interval()
        due = self._unknown_tokens_due(clock(), full=full)
        self._next_full_at = min(self._next_full_at, due)
        self._backoff.reset()
        return self._next_full_at

    async def _back_off(self, error: Exception) -> float:
        """Log the error, and return when to try again."""
        log.warning(
            "failed to sync remote state: %s%s",
            error or "deadline exceeded",
            " (the servers do not know acl.tokens.agent, or not yet)"
            if isinstance(error, errors.AclNotFoundError) and self._tokens.agent
            else "",
        )
        retry_at = asyncio.get_running_loop().time() + self._backoff.fail()
        # Changes that pile up meanwhile must not turn the backoff into a hot loop.
        await asyncio.sleep(RETRY_S_MIN)
        return retry_at

    def _staggered_interval(self) -> float:
        base = self._interval_s * scale_factor(self._cluster_size())
        return base + self._rng.uniform(0, base)

    def _unknown_tokens_due(self, now: float, *, full: bool) -> float:
        """When to compare again because the servers did not know a token; infinity if there was none.

        `full`: this round tried such tokens again.
        """
        if not self._writer.has_unknown_token:
            self._unknown_token.reset()
            return math.inf
        return now + (self._unknown_token.fail() if full else self._unknown_token.delay_s())

    async def _compare_if_allowed(self) -> ProconsulError | None:
        """Compare, or return why the servers do not let the agent's token read the catalog.

        That token is not needed to register services that have tokens of their own. What ACLs blocked
        is tried again either way: the comparison finds it, or it is remembered.
        """
        writer = self._writer
        blocked = writer.blocked
        writer.blocked = []
        writer.has_unknown_token = False
        try:
            await self._compare()
        except ProconsulError as error:
            if not isinstance(error, errors.AccessDeniedError):
                writer.blocked = blocked
                raise
            for entry in blocked:
                entry.in_sync = False
            return error
        return None

    async def _compare(self) -> None:
        mine = self._writer.node
        request = NodeSpecificRequest(
            datacenter=mine.datacenter,
            node=mine.node,
            token=self._tokens.agent,
            allow_stale=True,
            max_stale_duration_ns=60_000_000_000,
        )
        services = await self._caller(methods.CATALOG_NODE_SERVICE_LIST, request)
        checks = await self._caller(methods.HEALTH_NODE_CHECKS, request)
        remote = services.node_services
        self._state.node_in_sync = remote.node is not None and _is_same(
            remote.node, self._writer.node
        )
        compare_services(self._state, {s.id: s for s in remote.services or ()})
        by_id = {check.check_id: check for check in checks.health_checks or ()}
        compare_checks(self._state, by_id)


def _is_same(row: Node, mine: NodeIdentity) -> bool:
    """Whether the catalog's row of this node is up to date."""
    return (
        row.id == mine.id
        and (row.tagged_addresses or {}) == mine.tagged_addresses
        and (row.meta or {}) == mine.meta
        and (row.locality or None) == mine.locality
        and row.address == mine.address
    )
