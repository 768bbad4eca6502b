"""The splicer's process. It follows the plans that its Envoy sends, until that Envoy ends.

See docs/design/tunnels.md.
"""

import asyncio
import ctypes
import logging
import resource
import shutil
import signal
import socket
import struct
import sys
from contextlib import closing, suppress

from proconsul.mesh.splicer import sockets
from proconsul.mesh.splicer.budgets import CallBudgets, new_budgets
from proconsul.mesh.splicer.copying import Copier
from proconsul.mesh.splicer.forwarding import ProxyForwarder
from proconsul.mesh.splicer.relay import StandIn
from proconsul.mesh.splicer.site import RelayDialler
from proconsul.mesh.splicer.sockets import BareSocket
from proconsul.mesh.splicer_plan import (
    APPLIED,
    PLAN_SOCKET,
    ProxiedGateway,
    RelayGateway,
    SiteGateway,
    SplicerPlan,
)
from proconsul.net.proxy_refusals import ProxyRefusals
from proconsul.runtime.scope import TaskScope

log = logging.getLogger("proconsul.splicer")

type PlannedGateway = SiteGateway | RelayGateway | ProxiedGateway
_CAPABILITY_VERSION_3 = 0x20080522


class Splicer:
    """The tunnels of one gateway."""

    def __init__(self, scope: TaskScope, copier: Copier, budgets: CallBudgets) -> None:
        self._scope = scope
        self._copier = copier
        self._budgets = budgets
        self._refusals = ProxyRefusals()
        self.ends: dict[PlannedGateway, StandIn | RelayDialler | ProxyForwarder] = {}

    def apply(self, plan: SplicerPlan) -> bool:
        """Starts and stops only the tunnels that have changed. Returns True if all have started."""
        wanted: dict[PlannedGateway, None] = dict.fromkeys(
            [*plan.proxied, *plan.sites, *plan.relays]
        )
        for gateway in [row for row in self.ends if row not in wanted]:
            self.ends.pop(gateway).close()
        for gateway in [row for row in wanted if row not in self.ends]:
            try:
                self.ends[gateway] = self._start(gateway)
            except OSError as error:
                log.warning("cannot listen for a tunnel of %s: %s", gateway.datacenter, error)
        return len(self.ends) == len(wanted)

    def _start(self, gateway: PlannedGateway) -> StandIn | RelayDialler | ProxyForwarder:
        if isinstance(gateway, ProxiedGateway):
            return ProxyForwarder(gateway, self._scope, self._copier, self._refusals)
        if isinstance(gateway, SiteGateway):
            return StandIn(gateway, self._scope, self._copier, self._budgets)
        return RelayDialler(gateway, self._scope, self._copier)

    async def serve_plan(self, connection: BareSocket) -> None:
        """Reads one plan. Envoy repeats it until it gets the confirmation."""
        line = b""
        while not line.endswith(b"\n"):
            line += await connection.read(sockets.BUFFER_BYTES)
        if self.apply(SplicerPlan.decode(line)):
            connection.send(APPLIED)


def main(directory: str) -> None:
    """Runs until standard input, a socket whose other end Envoy holds, is closed."""
    logging.basicConfig(
        level=logging.INFO, format="[%(asctime)s][%(levelname)s][splicer] %(message)s"
    )
    # A service manager signals both processes, and an earlier end of this one would kill Envoy.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal.signal(signal.SIGUSR1, signal.SIG_IGN)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    try:
        _drop_capabilities()
        asyncio.run(_run(directory))
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def _drop_capabilities() -> None:
    """Envoy may need a capability for a low port, or run as root (capset(2))."""
    header = ctypes.create_string_buffer(struct.pack("Ii", _CAPABILITY_VERSION_3, 0))
    if ctypes.CDLL(None).capset(header, bytes(24)):
        log.warning("cannot drop the capabilities of this process")


async def _run(directory: str) -> None:
    lifeline = BareSocket(socket.socket(fileno=sys.stdin.fileno()))
    async with TaskScope("splicer") as scope:
        splicer = Splicer(scope, Copier(), new_budgets())
        plans = sockets.BareListener(scope, f"{directory}/{PLAN_SOCKET}", splicer.serve_plan)
        with closing(plans), suppress(OSError):
            lifeline.send(b"+")
            await lifeline.read(1)
