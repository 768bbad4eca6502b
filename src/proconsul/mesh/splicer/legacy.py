"""Falls back to the tunnel of release 0.2.0 while the other gateway has no splicer (ADR 64, ADR 79).

Delete this module together with `mesh.envoy.legacy_tunnels`.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import closing, suppress

from proconsul.mesh.splicer import sockets
from proconsul.mesh.splicer.budgets import CallKind
from proconsul.mesh.splicer.copying import Copier, reset_on_failure, wait_for_data
from proconsul.mesh.splicer.sockets import BareSocket
from proconsul.mesh.splicer_plan import SERVERS_PORT, RelayGateway, SiteGateway
from proconsul.runtime import portable
from proconsul.runtime.scope import TaskScope

POOLS = {
    CallKind.SERVICES: 4096,
    CallKind.VISITORS: 2048,
    CallKind.SERVERS: 896,
    CallKind.RELAYED: 896,
}
"""One tunnel gets half of each, which leaves at least 128 of its 2,048 streams to the relay's services."""
REFUSAL_S_MAX = 5.0
"""A slower failure is that of the link, which the legacy tunnel would not pass either."""
RETRY_S = 30.0
"""While a legacy tunnel is open, the relay's gateway has not restarted, so attempts are rare."""
SETTLED_S = 5.0
"""A younger legacy tunnel may have opened only because the relay's gateway was just starting."""
_KEEPALIVE_IDLE_S = 4
_SILENCE_S_MAX = 8
_QUEUED_BYTES_MAX = 64 * 1024


async def pass_call(gateway: SiteGateway, call: BareSocket, copier: Copier) -> None:
    """At a relay, passes a call to Envoy's stand-in. Raises `OSError`."""
    if gateway.legacy_host:
        with closing(await sockets.connect((gateway.legacy_host, gateway.legacy_port))) as onward:
            await join(call, onward, copier)


class LegacyGate:
    """At a site, holds Envoy's legacy tunnels back until the relay has refused a session."""

    def __init__(self, gateway: RelayGateway, scope: TaskScope, copier: Copier) -> None:
        self._relay = gateway.host, gateway.port
        self._copier = copier
        self._clock = asyncio.get_running_loop().time
        self._held: dict[BareSocket, asyncio.Timeout] = {}
        self._opened_at: dict[BareSocket, float] = {}
        self._has_ended = asyncio.Event()
        self._acceptor = None
        if gateway.legacy_host:
            address = gateway.legacy_host, SERVERS_PORT
            self._acceptor = sockets.BareListener(scope, address, self._serve)

    def close(self) -> None:
        if self._acceptor:
            self._acceptor.close()
        for tunnel in self._held:
            tunnel.close()

    async def note_failure(self, after_s: float) -> None:
        """Lets the waiting tunnels pass after a refusal. Returns when another session is worth a try."""
        while after_s < REFUSAL_S_MAX and self._held:
            _, hold = self._held.popitem()
            hold.reschedule(self._clock())
        if any(self._clock() - at > SETTLED_S for at in self._opened_at.values()):
            self._has_ended.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(RETRY_S):
                    await self._has_ended.wait()

    def note_success(self) -> None:
        """A settled tunnel stays for the calls that it carries. It gets no new ones, and no successor."""
        for tunnel, opened_at in self._opened_at.items():
            if self._clock() - opened_at < SETTLED_S:
                tunnel.close()

    async def _serve(self, tunnel: BareSocket) -> None:
        hello = await self._hold(tunnel)
        self._opened_at[tunnel] = self._clock()
        try:
            async with asyncio.timeout(REFUSAL_S_MAX):
                onward = await sockets.connect(self._relay, is_local=False)
            with closing(onward):
                set_link_options(onward)
                onward.send(hello)
                await join(tunnel, onward, self._copier)
        finally:
            del self._opened_at[tunnel]
            self._has_ended.set()

    async def _hold(self, tunnel: BareSocket) -> bytes:
        """Returns what Envoy has sent meanwhile. It reads in order to notice if Envoy gives up."""
        hello = b""
        try:
            async with asyncio.timeout(None) as self._held[tunnel]:
                while len(hello) < _QUEUED_BYTES_MAX:
                    hello += await tunnel.read(_QUEUED_BYTES_MAX)
        except TimeoutError:
            return hello
        finally:
            self._held.pop(tunnel, None)
        raise ConnectionError("this is no ClientHello")


def set_link_options(connection: BareSocket) -> None:
    """Sets the options that Envoy would set if it dialled the relay itself."""
    portable.enable_keepalive(connection.raw, _KEEPALIVE_IDLE_S, 1, _SILENCE_S_MAX)
    portable.set_user_timeout(connection.raw, _SILENCE_S_MAX)
    connection.raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, _QUEUED_BYTES_MAX)


async def join(first: BareSocket, second: BareSocket, copier: Copier) -> None:
    """Copies both directions without frames. After any failure, it resets both connections."""

    async def copy(source: BareSocket, target: BareSocket) -> None:
        while count := await wait_for_data(source):
            await copier.move(source, target, count)
        target.raw.shutdown(socket.SHUT_WR)

    async with reset_on_failure(first, second), asyncio.TaskGroup() as group:
        group.create_task(copy(second, first))
        await copy(first, second)
