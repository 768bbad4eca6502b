"""Keeps the WAN pool complete through gateways, and the addresses of the primary's gateways current.

Every server, also in the primary, looks every 2 s for datacenters that have a federation state but no living
member, and joins `*.<dc>`. Nothing is sent while the pool is complete.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Sequence

from proconsul.cluster.retry_join import JoinFunction, Resolver
from proconsul.federation.transport.locator import GatewayLocator
from proconsul.federation.transport.names import wan_join_address
from proconsul.runtime.backoff import RETRY_S_MAX, RETRY_S_MIN, Backoff
from proconsul.runtime.polling import poll_delay_s
from proconsul.runtime.time_limit import wait_for_event
from proconsul.runtime.wakeup import Signal
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent")


WAN_CHECK_S = 2.0
"""How often a server checks that it knows an alive server of every datacenter."""

DISTANT_S_MIN = 5.0
DISTANT_S_MAX = 60.0
"""The delays for joining other spokes. They are multiplied by the number of those that are missing."""

NEED_CHECK_S = 1.0
"""How often to check whether the configured addresses are needed again. The check sends nothing."""


class WanJoiner:
    """Joins every datacenter of which this server knows no alive member.

    In Consul, only a secondary does so, and only for the primary. Here, every server also does it for each
    datacenter that has a federation state. A restarted server finds the others immediately, and a repaired
    connection is noticed within seconds instead of Serf's reconnect interval.

    `wanted()` returns the datacenters to join now. Each datacenter has its own retry delay.
    """

    def __init__(
        self,
        wanted: Callable[[], Sequence[str]],
        join: JoinFunction,
        changed: Signal,
        errors: dict[str, str] | None = None,
        distant: Callable[[], Collection[str]] = tuple,
    ) -> None:
        """`errors` is kept filled with the last error for each datacenter that is still wanted.

        The `distant()` datacenters are joined late and rarely, because gossip usually brings them.
        """
        self._distant = distant
        self._wanted = wanted
        self._join = join
        self._changed = changed
        self._next: dict[str, tuple[float, Backoff]] = {}
        self._complaints = {} if errors is None else errors

    async def run(self) -> None:
        """Joins until it is cancelled."""
        clock = asyncio.get_running_loop().time
        while True:
            wanted = self._wanted()
            self._next = {dc: self._next[dc] for dc in wanted if dc in self._next}
            for joined in self._complaints.keys() - wanted:
                del self._complaints[joined]
            distant = set(wanted).intersection(self._distant())
            # Equal delays would make all attempts come together.
            for place, datacenter in enumerate(sorted(distant - self._next.keys()), len(distant)):
                backoff = Backoff(DISTANT_S_MIN, DISTANT_S_MAX)
                self._next[datacenter] = (clock() + backoff.fail() * place, backoff)
            for datacenter in wanted:
                due, backoff = self._next.get(datacenter, (0.0, Backoff(RETRY_S_MIN, RETRY_S_MAX)))
                if clock() < due or datacenter not in self._wanted():  # One join may bring all.
                    continue
                if await self._attempt(datacenter):
                    self._next.pop(datacenter, None)
                else:
                    factor = len(distant) if datacenter in distant else 1
                    self._next[datacenter] = (clock() + backoff.fail() * factor, backoff)
            delays_s = [
                poll_delay_s(WAN_CHECK_S),
                *(due - clock() for due, _ in self._next.values()),
            ]
            if await self._changed.wait(max(RETRY_S_MIN / 4, min(delays_s))):
                self._next.clear()

    async def _attempt(self, datacenter: str) -> bool:
        try:
            await self._join([wan_join_address(datacenter)])
        except (ProconsulError, TimeoutError) as error:
            if str(error) != self._complaints.get(datacenter):
                self._complaints[datacenter] = str(error)
                log.warning("Join of datacenter %s failed, will retry: %s", datacenter, error)
            return False
        self._complaints.pop(datacenter, None)
        log.info("Joined datacenter %s in the WAN through mesh gateways", datacenter)
        return True


class PrimaryGatewayRefresher:
    """Resolves `primary_gateways` and gives the addresses to the locator.

    It does so at the start, and again every few seconds while the locator is not in its normal state.
    Consul stops after the first success, and cannot recover if all gateways of the primary are
    replaced immediately.
    """

    def __init__(
        self,
        entries: Sequence[str],
        resolver: Resolver,
        locator: GatewayLocator,
        interval_s: float,
        needs_help: Callable[[], bool],
    ) -> None:
        self.entries = tuple(entries)
        self._resolver = resolver
        self._locator = locator
        self._interval_s = interval_s
        self._needs_help = needs_help
        self._wake = asyncio.Event()

    def reload(self, entries: Sequence[str]) -> None:
        """Replaces the configured entries."""
        if tuple(entries) != self.entries:
            self.entries = tuple(entries)
            self._wake.set()

    async def run(self) -> None:
        """Refreshes until it is cancelled."""
        known = False
        while True:
            reloaded = self._wake.is_set()
            self._wake.clear()
            # The need may arise at any time, so check for it more often than names are resolved
            delay = min(self._interval_s, NEED_CHECK_S)
            if reloaded and not self.entries:
                self._locator.set_fallback(())
            elif self.entries and (not known or reloaded or self._needs_help()):
                delay = min(self._interval_s, RETRY_S_MAX)
                found = await self._resolver.gateway_addresses(self.entries)
                if found:
                    known = True
                    self._locator.set_fallback(found)
                else:
                    log.warning(
                        "Refreshing mesh gateways failed, will retry: cluster=primary "
                        "retry_interval=%gs error=No mesh gateways found",
                        delay,
                    )
            await wait_for_event(self._wake, poll_delay_s(delay))


log = logging.getLogger("proconsul.server")

PAUSE_S = 2.0
"""The pause between two rounds."""
WAITING_MAX = 256


class Greeter:
    """Joins servers that were reported as `missed`, which exchanges the member lists.

    Gossip does not notice a server that restarts immediately. The new process answers pings, but knows no
    other members until the next push/pull, up to a minute later. A server may also have missed that we
    joined, because no gateway led there yet. Servers of proconsul look for other datacenters themselves
    (`WanJoiner`), Consul's do not. The sign of both cases is a connection, for RPC or for packets, that
    succeeds after it had failed or broken.
    """

    def __init__(self, join: JoinFunction) -> None:
        self._join = join
        self._waiting: dict[str, None] = {}
        self._missed = asyncio.Event()

    def missed(self, address: str) -> None:
        """Reports that a server is back. `address` is its join address, `name/host:port`."""
        if len(self._waiting) < WAITING_MAX:
            self._waiting[address] = None
            self._missed.set()

    async def run(self) -> None:
        """Greets servers until it is cancelled. After a failure, normal gossip has to suffice."""
        while True:
            await self._missed.wait()
            self._missed.clear()
            waiting, self._waiting = self._waiting, {}
            for address in waiting:
                try:
                    await self._join([address])
                except (ProconsulError, TimeoutError) as error:
                    log.debug("Failed to greet server at %s: %s", address, error)
                else:
                    log.debug("greeted server at %s, which was away", address)
            await asyncio.sleep(PAUSE_S)
