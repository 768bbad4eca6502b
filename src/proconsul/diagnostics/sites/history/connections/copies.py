"""Keeps the record of connections on all servers of a datacenter, by the history's `Status.History`.

The server that gets a delivery passes it on at once. Among three or more servers, it confirms the delivery
only when a second one has it on disk, so the loss of one server loses nothing. A server that has missed a
delivery fetches it within 30 s, and before each reading.
"""

import asyncio
import logging
from copy import replace
from itertools import batched

from proconsul.compat.capabilities import Capability
from proconsul.diagnostics.sites.history.connections import retention
from proconsul.diagnostics.sites.history.connections.store import ConnectionStore
from proconsul.diagnostics.sites.history.copies import HistoryCopies
from proconsul.domain.diagnosis import connections as c
from proconsul.domain.diagnosis import history as h
from proconsul.domain.enrolment.machines import SSH
from proconsul.domain.errors import DomainError
from proconsul.rpc.dialer import Destination
from proconsul.runtime.scope import run_concurrently
from proconsul.runtime.single_flight import SingleFlight
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.federation")

COPY_S = 30.0
CALL_TIMEOUT_S = 5.0
CATCH_UP_S = CALL_TIMEOUT_S + 1
"""How long a reader waits for the copies. A server on a new disk may need longer."""


class ConnectionCopies:
    """One server's record. Each method loads the store first."""

    def __init__(self, context: ServerContext, history: HistoryCopies) -> None:
        self._context = context
        self._history = history
        self.store = ConnectionStore(context.config.state_dir)
        self._loaded = SingleFlight.of_task(
            "connection-files", self.store.load, context.spawn, float("inf")
        )
        self._refresh = SingleFlight.of_task("connection-copies", self._copy, context.spawn, 0.0)
        self._positions: dict[str, tuple[int, int]] = {}
        """By server, the epoch and the version up to which we have its news."""

    async def run(self) -> None:
        """Copies and deletes old rows until it is cancelled."""
        while True:
            await asyncio.sleep(COPY_S)
            await self._refresh
            await self.store.expire(self._context.unix_ns())
            await self._note_former_entrances()

    def listed_entrances(self) -> dict[str, int]:
        """Returns the active entrances of this datacenter, each with the time of its enrolment."""
        machines = self._context.membership.current.members(self._context.datacenter)
        return {row.node: row.enrolled_s * c.SECOND_NS for row in machines if SSH in row.roles}

    async def accept(self, entrance: str, delivery: c.ConnectionDelivery) -> None:
        """Returns once the entrance may forget the rows. Raises `DomainError` if it must repeat them."""
        delivery.check()
        await self._loaded
        people = [page.person for page in delivery.pages]
        if people and self.store.count_people(entrance, people) > retention.PEOPLE_MAX:
            raise DomainError(
                f"the record of an entrance has at most {retention.PEOPLE_MAX} people"
            )
        pages = tuple(replace(page, entrance=entrance) for page in delivery.pages)
        until_ns = self._context.unix_ns() if delivery.is_complete else 0
        part = c.EntranceLog(
            entrance,
            runs_ns=(delivery.run_ns,),
            spools=(c.SpoolPeriod(delivery.spool_ns, until_ns),),
            failed_logins=delivery.failed_logins,
        )
        exchange = c.ConnectionExchange(logs=(part,), pages=pages)
        passing_on = (self._pass_on(server, exchange) for server in self._others().values())
        stored = await run_concurrently("deliveries", [self._keep(exchange), *passing_on])
        if sum(stored) < self._copies_needed():
            raise DomainError(
                f"only {sum(stored)} of the servers could store the record of connections,"
                f" and it needs {self._copies_needed()}: check their disks, and `proconsul status`"
            )

    async def catch_up(self) -> bool:
        """Fetches what the other servers have. Returns True if we then have every confirmed row."""
        await self._loaded
        try:
            async with asyncio.timeout(CATCH_UP_S):
                responding = 1 + await self._refresh
        except TimeoutError:
            return False
        return len(self._context.raft_servers().replicas) - responding < self._copies_needed()

    async def respond(self, exchange: c.ConnectionExchange, epoch: int) -> h.HistoryCopy:
        """Serves another server. Raises `PermissionDeniedError` if callers need not prove to be servers."""
        self._context.config.require_proven_callers()
        await self._loaded
        await self.store.add(exchange.logs, exchange.pages)
        if exchange.version is None:
            pages = [await self.store.read(key) for key in exchange.wanted[: c.PAGES_PER_MESSAGE]]
            response = c.ConnectionExchange(pages=tuple(pages))
        else:
            response = self.store.news(exchange.version if epoch == self._history.epoch else 0)
        return h.HistoryCopy(epoch=self._history.epoch, connections=response)

    async def _note_former_entrances(self) -> None:
        """Ends the gap of an entrance that was removed. Otherwise, every report would have it for a year."""
        present = {name for name, row in self.store.logs.items() if row.left_ns <= row.reported_ns}
        if present and (former := present - self.listed_entrances().keys()):
            now_ns = self._context.unix_ns()
            logs = tuple(c.EntranceLog(name, left_ns=now_ns) for name in sorted(former))
            await self._keep(c.ConnectionExchange(logs=logs))

    def _copies_needed(self) -> int:
        """Two servers tolerate no failure anyway, and the second may be a read replica that is gone."""
        has_spare = len(self._context.raft_servers().replicas) >= 3
        return 2 if has_spare and self._context.config.has_proven_callers else 1

    def _others(self) -> dict[str, Destination]:
        return self._history.others(Capability.CONNECTION_RECORD)

    async def _keep(self, exchange: c.ConnectionExchange) -> bool:
        try:
            await self.store.add(exchange.logs, exchange.pages)
        except DomainError as error:
            log.warning("failed to store connections: error=%s", error)
            return False
        return True

    async def _pass_on(self, server: Destination, exchange: c.ConnectionExchange) -> bool:
        try:
            await self._call(server, exchange)
        except (ProconsulError, TimeoutError) as error:
            log.debug("failed to pass on connections: server=%s error=%s", server.node, error)
            return False
        return True

    async def _copy(self) -> int:
        """Returns the number of servers whose news we have."""
        await self._loaded
        others = self._others()
        self._positions = {node: row for node, row in self._positions.items() if node in others}
        copies = (self._copy_from(node, server) for node, server in sorted(others.items()))
        return sum(await run_concurrently("connection-copies", copies))

    async def _copy_from(self, node: str, server: Destination) -> bool:
        try:
            while True:
                epoch, version = self._positions.get(node, (0, 0))
                epoch, news = await self._call(server, c.ConnectionExchange(version), epoch)
                differing = [row.key for row in news.digests if self.store.differs(row)]
                for keys in batched(differing, c.PAGES_PER_MESSAGE, strict=False):
                    _, fetched = await self._call(server, c.ConnectionExchange(wanted=keys))
                    await self.store.add((), fetched.pages)
                await self.store.add(news.logs, ())
                self._positions[node] = epoch, news.version or 0
                if not news.has_more:
                    return True
        except (ProconsulError, TimeoutError) as error:
            log.debug("failed to copy connections: server=%s error=%s", node, error)
            return False

    async def _call(
        self, server: Destination, exchange: c.ConnectionExchange, epoch: int = 0
    ) -> tuple[int, c.ConnectionExchange]:
        request = h.HistoryCopyRequest(epoch, connections=exchange)
        response = await self._history.call(server, request, CALL_TIMEOUT_S)
        if response.connections is None:
            raise DomainError(f"the server {server.node} keeps no record of connections")
        return response.epoch, response.connections
