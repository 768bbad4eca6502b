"""Limits what clients may ask of a server: connections, memory, and requests per second.

The settings are `limits.rpc_max_conns_per_client` and `limits.request_limits`. The latter follows Consul
since 1.14 (agent/consul/rate). Counted are the calls of other agents, and those that arrive through this
server's own HTTP and DNS interfaces. The agent's own background work is not counted.

A new view counts as one read, and so do 16 unchanged ones when a client changes servers. Heartbeats and
changes are free. No limit for requests applies to the leader's log or snapshots, because a server must be
able to follow a Consul leader.
"""

import asyncio
import logging
from collections.abc import Callable, Collection

from proconsul.domain.errors import RetryElsewhereError, RetryLaterError
from proconsul.net.stream import UNFINISHED_BYTES_MAX, Holder
from proconsul.rpc.allowance import CallAllowance
from proconsul.rpc.methods import policy_of
from proconsul.rpc.table import REQUEST_BYTES_MAX, Method
from proconsul.runtime.budget import ByteBudget
from proconsul.settings.limits import Limits, Rates
from proconsul.telemetry.metrics import Metrics
from proconsul.util.address import host_port
from proconsul.util.throttle import Throttle

log = logging.getLogger("proconsul.rpc")

GATEWAY_FACTOR = 20
"""All servers of all other datacenters may connect from the address of one gateway."""


class ConnectionLimiter:
    """Counts connections by key: the address before the TLS handshake, the certificate after it."""

    def __init__(self, limit: int, gateways: Collection[str] = ()) -> None:
        """0 or less means no limit. `gateways` are hosts from which many clients are expected."""
        self.limit = limit
        self.gateways = frozenset(gateways)
        self._held: dict[str, int] = {}

    def acquire(self, key: str) -> bool:
        """Counts one more connection. Returns False, without counting, if `key` has too many."""
        held = self._held.get(key, 0)
        limit = self.limit * (GATEWAY_FACTOR if key in self.gateways else 1)
        if 0 < limit <= held:
            return False
        self._held[key] = held + 1
        return True

    def release(self, key: str) -> None:
        """Counts one connection less."""
        held = self._held[key] - 1
        if held:
            self._held[key] = held
        else:
            del self._held[key]

    def held(self, key: str) -> int:
        """Returns the number of connections counted for `key`."""
        return self._held.get(key, 0)


UNSENT_BYTES_MAX = 256 << 20
"""The limit for the unread responses of all streams together."""
ENVELOPE_BYTES_MAX = 256 << 10
"""How much larger than its HTTP body a transaction may become, because RPC spells out every field."""


class SharedLimits:
    """The time and the memory that all RPC streams of a server share."""

    def __init__(self, value_bytes_max: int = Limits().value_bytes_max) -> None:
        """`value_bytes_max` is the larger of `limits.kv_max_value_size` and `limits.txn_max_req_len`."""
        self.values_bytes_max = max(REQUEST_BYTES_MAX, value_bytes_max + ENVELOPE_BYTES_MAX)
        """The limit for a request with values."""
        self.unfinished = ByteBudget[Holder](UNFINISHED_BYTES_MAX)
        self.unsent = ByteBudget[Holder](UNSENT_BYTES_MAX)

    def request_bytes_max(self, method: str) -> int:
        """Returns the size limit of a request on this server."""
        policy = policy_of(method)
        limit = policy.request_bytes_max
        return min(limit, self.values_bytes_max) if policy.has_values else limit

    def hold_response(self, stream: Holder, body: object, size: int) -> None:
        """Counts a response until `unsent.release`. Beyond the limit, the slowest streams are closed."""
        self.unsent.set_shared(stream, body, size)
        for slowest in self.unsent.evict_slowest():
            log.error(
                "closing the slowest RPC stream, because over %d bytes of responses are not read: from=%s",
                UNSENT_BYTES_MAX, host_port(slowest.peer.address),
            )  # fmt: skip
            slowest.abort()


rate_log = logging.getLogger("proconsul.rpc.rate_limit")

DISABLED = "disabled"
PERMISSIVE = "permissive"
ENFORCING = "enforcing"

BURST_S = 10
"""Requests that were not made during this time may be made in a burst later."""


class RequestLimits:
    """Counts requests. If the mode is `enforcing`, it refuses those above the limit."""

    def __init__(self, metrics: Metrics, is_leader: Callable[[], bool], rates: Rates) -> None:
        self._metrics = metrics
        self._is_leader = is_leader
        self._lines = Throttle()
        self._rates = rates
        self._reads = _allowance(rates.read_rate)
        self._writes = _allowance(rates.write_rate)

    @property
    def enabled(self) -> bool:
        """True if requests are counted."""
        return self._rates.mode != DISABLED

    def change(self, rates: Rates) -> None:
        """Applies new limits. A limit that did not change keeps its count."""
        old, self._rates = self._rates, rates
        if old.read_rate != rates.read_rate:
            self._reads = _allowance(rates.read_rate)
        if old.write_rate != rates.write_rate:
            self._writes = _allowance(rates.write_rate)

    def admit(self, method: Method, source: tuple[str, int] | None = None) -> None:
        """Counts a call. `source` is the caller's address, or None for this agent.

        Raises `RetryElsewhereError`, or `RetryLaterError` if no other server could answer.
        """
        if not self.enabled or not method.is_rate_limited:
            return
        now = asyncio.get_running_loop().time()
        allowance = self._reads if method.is_read else self._writes
        if allowance.take(now, controls_access=method.controls_access):
            return
        kind = "global/read" if method.is_read else "global/write"
        mode = self._rates.mode
        labels = (("limit_type", kind), ("op", method.name), ("mode", mode))
        self._metrics.incr("consul.rpc.rate_limit.exceeded", 1, labels)
        if self._lines.take(now) is None:
            self._metrics.incr("consul.rpc.rate_limit.log_dropped")
        else:
            rate_log.debug(
                "RPC exceeded allowed rate limit: rpc=%s source_addr=%s limit_type=%s"
                " limit_enforced=%s",
                method.name, host_port(source) if source else "local", kind, str(mode == ENFORCING).lower(),
            )  # fmt: skip
        if mode != ENFORCING:
            return
        if self._is_leader() and not method.is_read:
            raise RetryLaterError
        raise RetryElsewhereError


def _allowance(rate: float) -> CallAllowance:
    return CallAllowance(rate, int(rate) * BURST_S)
