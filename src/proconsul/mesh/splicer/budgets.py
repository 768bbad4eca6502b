"""Divides a relay's calls to outbound-only sites among the kinds of callers, and among the sites (ADR 79).

Each kind has a pool of its own. A site gets another call only while it has fewer than the pool has left, so
one site takes at most half, and n greedy sites leave about 1/(n+1). These are the dynamic thresholds of
Choudhury and Hahne (IEEE/ACM Transactions on Networking, 1998). An open call is never evicted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from enum import StrEnum


class CallKind(StrEnum):
    SERVICES = "services"
    VISITORS = "visitors"
    """The calls of API and ingress gateways."""
    SERVERS = "servers"
    """Strangers may use this route, as for a first contact."""


POOLS = {CallKind.SERVICES: 8192, CallKind.VISITORS: 4096, CallKind.SERVERS: 9216}
"""Each call takes two or more of the 50,000 connections that Envoy accepts. A site's share for
servers exceeds the unfinished handshakes that a server keeps, since only that server can evict them."""


class BudgetSpentError(ConnectionRefusedError):
    """A site has its share of one kind of calls."""


class CallBudgets:
    """Counts the open calls."""

    def __init__(self, pools: Mapping[CallKind, int] = POOLS) -> None:
        self._free = dict(pools)
        self._open = Counter[tuple[str, CallKind]]()

    @contextmanager
    def admit(self, datacenter: str, kind: CallKind) -> Iterator[None]:
        """Counts a call for the duration of the block. Raises `BudgetSpentError`."""
        if (count := self._open[datacenter, kind]) >= self._free[kind]:
            raise BudgetSpentError(f"{datacenter} has its share of {count} calls of {kind}")
        self._open[datacenter, kind] += 1
        self._free[kind] -= 1
        try:
            yield
        finally:
            self._open[datacenter, kind] -= 1
            self._free[kind] += 1
