"""The splicer's work at a relay: it stands in for each gateway of an outbound-only site.

Envoy has authenticated the site, and has chosen the Unix socket by that identity. Nothing that a site sends
names a site or a gateway.

A stand-in responds to Envoy's health checks itself, once the site has acknowledged the last message and has
supplied a spare. So checks cost the site nothing. Diagnoses still fetch the real banner.

See docs/design/tunnels.md.
"""

import asyncio
import logging
import math
import socket
from contextlib import ExitStack, suppress
from functools import partial

from proconsul.domain.federation.gateway_banner import (
    BANNER_NODE,
    Banner,
)
from proconsul.mesh.splicer import protocol, sockets
from proconsul.mesh.splicer.budgets import BudgetSpentError, CallBudgets, CallKind
from proconsul.mesh.splicer.copying import LINGER_S, Copier
from proconsul.mesh.splicer.handshakes import HandshakeProgress
from proconsul.mesh.splicer.sockets import BareSocket
from proconsul.mesh.splicer.spares import Spare, SpareStock
from proconsul.mesh.splicer_plan import (
    RELAYED_PORT,
    SERVERS_PORT,
    SERVICES_PORT,
    VISITOR_HINT,
    SiteGateway,
)
from proconsul.runtime.scope import TaskScope

log = logging.getLogger("proconsul.splicer")

SETUP_TIMEOUT_S = 10.0
"""The time for each step before a call runs. Callers give up sooner."""
SUSPICION_S = 2.5
"""If a spare is silent for this long, the others are replaced before the caller's next attempt."""
WARNING_INTERVAL_S = 60.0
HELLO_BYTES_MAX = 4096
_CHECK_NAMES = tuple(f"{label}.{BANNER_NODE}.server.".encode() for label in ("servers", "services"))


class StandIn:
    """Accepts the calls for one gateway of a site, and that gateway's connections."""

    def __init__(
        self, gateway: SiteGateway, scope: TaskScope, copier: Copier, budgets: CallBudgets
    ) -> None:
        """Raises `OSError` if it cannot listen."""
        self._gateway = gateway
        self._copier = copier
        self._budgets = budgets
        self._warned_at: dict[str, float] = {}
        self._server_carriers: set[Spare] = set()
        self.stock: SpareStock | None = None
        with ExitStack() as stack:
            for address, serve in (
                (gateway.path, self._serve_site),
                ((gateway.host, SERVICES_PORT), partial(self._serve_call, CallKind.SERVICES)),
                ((gateway.host, SERVERS_PORT), partial(self._serve_call, CallKind.SERVERS)),
                ((gateway.host, RELAYED_PORT), partial(self._serve_call, CallKind.RELAYED)),
            ):
                stack.callback(sockets.BareListener(scope, address, serve).close)
            self._acceptors = stack.pop_all()

    def close(self) -> None:
        """The calls of services go on. Envoy ends those of a site that is no longer trusted."""
        self._acceptors.close()
        self._set_stock(None)

    def _set_stock(self, stock: SpareStock | None) -> None:
        """As on a direct link, the connections of servers end with a silent route, since they reconnect."""
        if self.stock:
            self.stock.close()
        while self._server_carriers:
            self._server_carriers.pop().close()
        self.stock = stock

    async def _serve_site(self, connection: BareSocket) -> None:
        async with asyncio.timeout(SETUP_TIMEOUT_S):
            greeting = await connection.read_exactly(1 + protocol.SESSION_ID_BYTES)
        if greeting.startswith(protocol.CONTROL):
            await self._run_session(SpareStock(greeting[1:], connection))
        elif self.stock and greeting == protocol.SPARE + self.stock.session_id:
            await self.stock.keep(connection)

    async def _run_session(self, stock: SpareStock) -> None:
        """The newest session wins, because a site is the first to notice that its address has changed."""
        self._set_stock(stock)
        try:
            await stock.run()
        except OSError as error:
            reason = error if self.stock is stock else "it was replaced or removed"
            self._warn("session", f"a tunnel of {self._gateway.datacenter} has ended: {reason}")
        finally:
            if self.stock is stock:
                self._set_stock(None)

    async def _serve_call(self, kind: CallKind, call: BareSocket) -> None:
        """Envoy has waited for the whole ClientHello. A caller that forges a name in it gains nothing."""
        async with asyncio.timeout(SETUP_TIMEOUT_S):
            hello = await call.read(HELLO_BYTES_MAX, socket.MSG_PEEK)
            if self.stock and any(name in hello for name in _CHECK_NAMES):
                await self.stock.wait_until_usable()
                await _pass_check(call)
                return
        if not self.stock:
            return
        if kind is not CallKind.SERVERS and VISITOR_HINT.encode() in hello:
            kind = CallKind.VISITORS
        try:
            await self._admit(kind, call)
        except BudgetSpentError as error:
            self._warn(kind, f"{error}, so further ones are refused")

    async def _admit(self, kind: CallKind, call: BareSocket) -> None:
        budget = self._budgets[kind]
        datacenter = self._gateway.datacenter
        eviction = asyncio.timeout(None)

        def evict() -> None:
            eviction.reschedule(0)
            self._warn(
                "eviction", f"too many unfinished handshakes with {datacenter}, closing the oldest"
            )

        try:
            async with eviction:
                with budget.admit(datacenter, evict) as slot:
                    await self._carry(kind, call, HandshakeProgress(partial(budget.protect, slot)))
        except TimeoutError:
            call.reset()

    async def _carry(self, kind: CallKind, call: BareSocket, handshake: HandshakeProgress) -> None:
        spare = None
        async with asyncio.timeout(SETUP_TIMEOUT_S):
            while spare is None and self.stock:
                spare = await self.stock.take(kind)
        if spare is None:
            return
        if kind is CallKind.SERVERS:
            self._server_carriers.add(spare)
        try:
            spare.connection.send(protocol.START)
            await self._copier.carry(
                call, spare.connection, partial(self._confirm, spare), handshake
            )
        finally:
            self._server_carriers.discard(spare)
            spare.close()

    async def _confirm(self, spare: Spare) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(SUSPICION_S):
                await spare.has_responded.wait()
            return
        if self.stock:
            self.stock.replace_old_spares()
        async with asyncio.timeout(SETUP_TIMEOUT_S):
            await spare.has_responded.wait()

    def _warn(self, topic: str, message: str) -> None:
        """Sites and strangers cause these events, so each topic has a rate limit."""
        now = asyncio.get_running_loop().time()
        if now - self._warned_at.get(topic, -math.inf) >= WARNING_INTERVAL_S:
            self._warned_at[topic] = now
            log.warning("%s", message)


async def _pass_check(check: BareSocket) -> None:
    """Responds in the site's place, so that no health check costs it a connection."""
    await check.read(HELLO_BYTES_MAX)
    check.send(Banner.READY.encode())
    try:
        async with asyncio.timeout(LINGER_S):
            await check.read(1)
    finally:
        check.reset()  # After a FIN, a stranger could keep its connection to Envoy.
