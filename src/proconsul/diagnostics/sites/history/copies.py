"""`Status.History`: the servers of a datacenter copy each other's histories, and sites send their accounts.

The copies let the history outlive the server that recorded it. An account is a site's own history of a time
in which the hub did not observe it, for example because its link was cut. The hub fills its gap with that.

Servers copy every 30 s, and before each reading. Those with ACLs but without `verify_server_hostname` copy
nothing, so each shows only what it has recorded as the leader.
"""

import asyncio
import logging
import secrets
from contextlib import suppress
from copy import replace

from proconsul.compat.capabilities import Capability
from proconsul.diagnostics.sites.history.store import HistoryStore
from proconsul.diagnostics.sites.parts import SiteParts
from proconsul.domain.base import decode, encode
from proconsul.domain.diagnosis import history as h
from proconsul.domain.errors import PermissionDeniedError, UnknownMethodError
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination
from proconsul.rpc.errors import complete_by
from proconsul.runtime.scope import run_concurrently
from proconsul.runtime.single_flight import SingleFlight
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.federation")

SITES_PER_RESPONSE = 10
COPY_TIMEOUT_S = 3.0
ACCOUNT_TIMEOUT_S = 15.0
REFUSED_RETRY_S = 600.0
CLOCK_BEHIND_S_MAX = 3600
"""An account is requested from this long before the gap, because the site's clock may be behind ours."""
SKEW_S_MAX = 3
"""A smaller difference between two clocks may be the delay of the response."""


class HistoryCopies:
    """Serves and fetches copies. Await `refresh` to get what the other servers of this datacenter have."""

    def __init__(self, parts: SiteParts, store: HistoryStore) -> None:
        self._parts = parts
        self._context = parts.context
        self._store = store
        self._clock = asyncio.get_running_loop().time
        self.epoch = secrets.randbits(48) | 1 << 48  # It is never 0, which a first request has.
        self._positions: dict[str, h.HistoryCopyRequest] = {}
        self._refused_until: dict[str, float] = {}
        self.refresh = SingleFlight.of_task("history-copies", self._copy, parts.context.spawn, 0.0)
        self.recorded: dict[str, h.SiteHistory] = {}
        """The current parts that this server extends itself."""

    def now_s(self) -> int:
        return self._context.unix_ns() // 10**9

    async def respond(self, request: h.HistoryCopyRequest) -> h.HistoryCopy:
        """Raises `PermissionDeniedError` if ACLs are enabled, but callers need not prove to be servers."""
        self._context.config.require_proven_callers()
        if request.announces_changes:
            for _ in range(2):  # The first may join a copy that has begun before the changes.
                await self.refresh
            return h.HistoryCopy()
        if request.account_since_s is not None:
            await self.refresh
            return h.HistoryCopy(self.now_s(), sites=(self._account(request.account_since_s),))
        store = self._store
        known = request.version if request.epoch == self.epoch else 0
        known_changes = request.change_version if request.epoch == self.epoch else 0
        changed = sorted((at, name) for name, at in store.versions.items() if at > known)
        batch = changed[:SITES_PER_RESPONSE]
        has_more_sites = len(changed) > len(batch)
        changes, change_version = store.changes.since(known_changes)
        return h.HistoryCopy(
            epoch=self.epoch,
            version=batch[-1][0] if batch else known,
            has_more=has_more_sites or change_version < store.changes.version,
            sites=tuple(store.settled[name] for _, name in batch),
            # These come last. Without its findings, an observed period would look healthy.
            current=() if has_more_sites else tuple(self.recorded.values()),
            change_version=change_version,
            changes=changes,
        )

    def _account(self, since_s: int) -> h.SiteHistory:
        own = self._store.read(self._context.datacenter)
        episodes = (row for row in own.episodes if row.cause != h.TRUST_BUNDLE)
        return replace(
            own,
            observed=tuple(period for period in own.observed if period[1] >= since_s),
            episodes=tuple(row for row in episodes if row.until_s >= since_s),
        )

    async def fetch_account(self, name: str, gap: h.Period) -> bool:
        """Adds a site's own account of the gap. Returns False if another attempt may succeed."""
        servers = self._parts.servers_of(name)
        if not servers:
            return False
        was_branch = self._context.membership.roles.is_branch(name)
        request = h.HistoryCopyRequest(account_since_s=max(0, gap[0] - CLOCK_BEHIND_S_MAX))
        try:
            response = await self.call(servers[0], request, ACCOUNT_TIMEOUT_S)
        except UnknownMethodError, PermissionDeniedError:
            return True
        except (ProconsulError, TimeoutError) as error:
            log.debug("failed to fetch a site's history: site=%s error=%s", name, error)
            return False
        if self._context.membership.roles.is_branch(name) != was_branch:
            return False  # Its role has changed, so the response may have missed the checks for a branch.
        ahead_s = response.now_s - self.now_s()
        ahead_s = ahead_s if abs(ahead_s) > SKEW_S_MAX else 0
        for account in response.sites[:1]:
            accepted = h.accepted_account(replace(account, name=name), gap, ahead_s)
            self._store.add(h.without_blind_times(accepted, self._store.read(name), gap))
        return True

    async def announce_changes(self) -> None:
        """Makes the other servers copy now. One that misses this copies at its next regular time."""

        async def announce(server: Destination) -> None:
            request = h.HistoryCopyRequest(announces_changes=True)
            with suppress(ProconsulError, TimeoutError):
                await self.call(server, request, COPY_TIMEOUT_S)

        others = self.others(methods.STATUS_HISTORY.capability)
        due = sorted(others.keys() - self._refused_until.keys())
        await run_concurrently("announcements", (announce(others[node]) for node in due))

    def others(self, needed: Capability) -> dict[str, Destination]:
        """Returns the other servers of this datacenter that have a capability, by name."""
        own = self._context.config.identity.node_name
        return {
            server.node: server.destination
            for server in self._parts.network.router.servers(self._context.datacenter)
            if server.node != own and server.has(needed)
        }

    async def _copy(self) -> None:
        others = self.others(methods.STATUS_HISTORY.capability)
        self._positions = {node: row for node, row in self._positions.items() if node in others}
        self._refused_until = {
            node: until for node, until in self._refused_until.items() if until > self._clock()
        }
        due = sorted(others.keys() - self._refused_until.keys())
        await run_concurrently("copies", (self._copy_from(node, others[node]) for node in due))

    async def _copy_from(self, node: str, server: Destination) -> None:
        try:
            while True:
                request = self._positions.get(node, h.HistoryCopyRequest())
                response = await self.call(server, request, COPY_TIMEOUT_S)
                for history in response.sites:
                    self._store.add(history)
                for current in response.current:
                    if current.name not in self.recorded and not self._context.is_leader:
                        self._store.extend(current)
                for pool in response.changes:
                    self._store.changes.add(pool)
                self._positions[node] = h.HistoryCopyRequest(
                    response.epoch, response.version, change_version=response.change_version
                )
                if not response.has_more:
                    return
        except PermissionDeniedError:
            self._refused_until[node] = self._clock() + REFUSED_RETRY_S
        except (ProconsulError, TimeoutError) as error:
            log.debug("failed to copy the history: server=%s error=%s", node, error)

    async def call(
        self, server: Destination, request: h.HistoryCopyRequest, timeout_s: float
    ) -> h.HistoryCopy:
        """Sends `Status.History` to one server. Raises `ProconsulError` and `TimeoutError`."""
        deadline = self._clock() + timeout_s
        name = methods.STATUS_HISTORY.name
        call = self._parts.routes.send(server, name, encode(request), deadline)
        return decode(await complete_by(deadline, call), h.HistoryCopy)
