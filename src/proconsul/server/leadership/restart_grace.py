"""Keeps a node healthy in the catalog while only its agent restarts (docs/design/calls.md).

The grace period needs both the agent's announcement and a proxy that still accepts connections. So it does
not apply to an accident, and it ends early if the machine shuts down.

At its end, the node is marked as critical, or as left if the agent would have left. Never leaving on SIGTERM
would keep the machines of an autoscaling group in the catalog for days. A new leader begins the period again.
All servers of the datacenter need the capability `RESTARTS`.

No check runs during the period, and the node's sessions last until its end. A holder of the gossip key can
start it.
"""

import asyncio
import logging
from collections.abc import Callable

from proconsul.cluster.restarts import STOPPED_TAG, THEN_LEAVES, has_running_proxy
from proconsul.cluster.server_members import server_of
from proconsul.domain.catalog.types import PASSING, SERF_CHECK_ID
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.gossip.pool import GossipPool
from proconsul.server.context import ServerContext

log = logging.getLogger("proconsul.server")

GRACE_S = 30.0
"""It begins when gossip reports the failure."""
PROBE_INTERVAL_S = 0.5
MISSES_MAX = 2


class RestartGrace:
    """The grace periods of one term of leadership. `on_end` gets the name of a node whose period is over."""

    def __init__(
        self, context: ServerContext, lan: GossipPool, on_end: Callable[[str], None]
    ) -> None:
        self._context = context
        self._lan = lan
        self._on_end = on_end
        self._periods: dict[str, asyncio.Task[None]] = {}

    def covers(self, member: Member) -> bool:
        """Returns True if the catalog must not learn yet that the member is gone. It starts the period."""
        name = member.name
        # Autopilot marks a failed server as left within seconds.
        is_gone = member.status is MemberStatus.FAILED or (
            member.status is MemberStatus.LEFT and server_of(member) is not None
        )
        check = self._context.store.catalog.check(name, SERF_CHECK_ID)
        if not (is_gone and self._announcement(name) and check and check.status == PASSING):
            self.forget(name)
            return False
        if name not in self._periods:
            log.info("waiting for a stopped agent while its proxies run: member=%s", name)
            self._periods[name] = self._context.spawn("restart-grace", self._wait(member))
        return not self._periods[name].done()

    async def complete_leave(self, member: Member) -> None:
        """Marks a failed client as left if it has only postponed leaving. Raises `SerfError`."""
        if self._announcement(member.name) == THEN_LEAVES and server_of(member) is None:
            await self._lan.force_leave(member.name)

    def forget(self, name: str) -> None:
        """Drops a node's period, if it has one."""
        if period := self._periods.pop(name, None):
            period.cancel()

    def close(self) -> None:
        """Drops all periods. The next leader starts its own."""
        for name in list(self._periods):
            self.forget(name)

    def _announcement(self, name: str) -> str:
        """Returns the tag `stopped` from unverified gossip, as a stopped server cannot confirm it."""
        hint = self._lan.member(name)
        return hint.tags.get(STOPPED_TAG, "") if hint else ""

    async def _wait(self, member: Member) -> None:
        clock = asyncio.get_running_loop().time
        deadline = clock() + GRACE_S
        found = self._context.store.catalog.node_services(member.name).value
        services = list((found.services or {}).values()) if found else []
        misses = 0
        while misses < MISSES_MAX and clock() < deadline:
            misses = 0 if await has_running_proxy(services, member.address[0]) else misses + 1
            await asyncio.sleep(PROBE_INTERVAL_S)
        self._on_end(member.name)
