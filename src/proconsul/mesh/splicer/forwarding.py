"""The splicer's work behind an HTTP proxy: it stands in for each gateway that its Envoy has to dial.

Envoy connects to a loopback address as if that were the gateway, so its tunnels, calls and checks all pass
here. It never learns the proxy's password, which its admin interface would show.

While the proxy does not lead to a gateway, the splicer refuses connections at that address, so that Envoy
tries the next gateway.
"""

import asyncio
import logging
import socket
from contextlib import closing

from proconsul.mesh.splicer import sockets
from proconsul.mesh.splicer.copying import Copier
from proconsul.mesh.splicer.sockets import BareSocket
from proconsul.mesh.splicer_plan import SERVICES_PORT, ProxiedGateway
from proconsul.net import http_proxy
from proconsul.net.proxy_refusals import ProxyRefusals
from proconsul.runtime import portable
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import host_port

log = logging.getLogger("proconsul.splicer")

CONNECT_S = 7.0
"""It is below Envoy's time for a tunnel's handshake."""
CONFIRM_S = 1.0
"""A proxy that fails one tunnel has this long to open another, before the gateway counts as unreachable."""
RETRY_S = (0.1, 2.0)
KEEPALIVE = (15, 15, 120)
"""As in Envoy: the idle time, the interval, and the number of probes."""


class ProxyForwarder:
    """Listens only while the proxy leads to the gateway.

    Envoy takes an accepted connection for a working gateway. After a refusal, it tries another one.
    """

    def __init__(
        self, gateway: ProxiedGateway, scope: TaskScope, copier: Copier, refusals: ProxyRefusals
    ) -> None:
        """Raises `OSError` if it cannot listen."""
        self._gateway = gateway
        self._name = f"the gateway of {gateway.datacenter} at {host_port(gateway.target)}"
        self._scope = scope
        self._copier = copier
        self._refusals = refusals
        self._has_failed = asyncio.Event()
        self._listener = self._listen()
        self._task = scope.supervise("proxy", self._follow_failures)

    def close(self) -> None:
        """Open connections go on."""
        self._task.cancel()
        self._listener.close()

    def _listen(self) -> sockets.BareListener:
        return sockets.BareListener(
            self._scope, (self._gateway.stand_in, SERVICES_PORT), self._forward
        )

    async def _forward(self, inner: BareSocket) -> None:
        try:
            outer = await self._open()
        except OSError:
            self._has_failed.set()
            inner.reset()
            return
        with closing(outer):
            await self._copier.join(inner, outer)

    async def _open(self, timeout_s: float = CONNECT_S) -> BareSocket:
        deadline = asyncio.get_running_loop().time() + timeout_s
        proxy = http_proxy.read_proxy(self._gateway.proxy_file)
        with self._refusals.attempt(proxy):
            raw = await http_proxy.open_tunnel(proxy, self._gateway.target, deadline)
        portable.enable_keepalive(raw, *KEEPALIVE)
        raw.setsockopt(socket.IPPROTO_TCP, sockets.TCP_NOTSENT_LOWAT, sockets.BUFFER_BYTES)
        return BareSocket(raw)

    async def _follow_failures(self) -> None:
        while True:
            await self._has_failed.wait()
            if not await self._still_works():
                self._listener.close()
                await self._listen_again()
            self._has_failed.clear()

    async def _still_works(self) -> bool:
        try:
            (await self._open(CONFIRM_S)).close()
        except OSError:
            return False
        return True

    async def _listen_again(self) -> None:
        """Waits until the proxy leads to the gateway, and until no other program has the address."""
        backoff = Backoff(*RETRY_S)
        logged = ""
        while True:
            try:
                (await self._open()).close()
                self._listener = self._listen()
            except OSError as error:
                if str(error) != logged:
                    logged = str(error)
                    log.warning("%s is unreachable: %s", self._name, error)
            else:
                log.info("the proxy leads to %s again", self._name)
                return
            await backoff.wait()
