"""The splicer's work at an outbound-only site: it dials a relay's gateway in advance of calls.

Envoy adds the mutual TLS. Each call goes to the exit, where the relay gets no more than a stranger would.

See docs/design/tunnels.md.
"""

import asyncio
import logging
import os
import random
from contextlib import ExitStack, closing, suppress

from proconsul.mesh.splicer import protocol, sockets
from proconsul.mesh.splicer.copying import Copier
from proconsul.mesh.splicer.sockets import BareSocket
from proconsul.mesh.splicer_plan import LABEL_TLV, SERVICES_PORT, RelayGateway
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scope import TaskScope

log = logging.getLogger("proconsul.splicer")

REDIAL_S = (0.1, 2.0)
"""The first and the longest pause between sessions."""
SPARE_REDIAL_S = (0.5, 5.0)
ORDERS_MAX = 4 * protocol.ORDERS_MAX
"""An order stays open if its spare was lost silently. At this number, a new session clears them all."""
_PROXY_V2_TCP4 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11"
_PROXY_ADDRESSES = bytes([127, 0, 0, 1, 127, 0, 0, 1, 0, 1, 0, 1])


class RelayDialler:
    """Keeps a session with one gateway of a relay."""

    def __init__(self, gateway: RelayGateway, scope: TaskScope, copier: Copier) -> None:
        self._gateway = gateway
        self._name = f"the tunnel to {gateway.datacenter} at {gateway.host}:{gateway.port}"
        self._scope = scope
        self._copier = copier
        self._task = scope.supervise("dial", self._maintain)

    def close(self) -> None:
        """Open calls go on. Envoy ends those of a relay that is no longer trusted."""
        self._task.cancel()

    async def _maintain(self) -> None:
        backoff = Backoff(*REDIAL_S)
        clock = asyncio.get_running_loop().time
        while True:
            session_id = os.urandom(protocol.SESSION_ID_BYTES)
            began = clock()
            with suppress(OSError), closing(await sockets.connect(self._gateway.path)) as control:
                control.send(self._greeting(protocol.CONTROL, session_id))
                messages = await _read_messages(control)
                await self._run_session(control, session_id, messages)
            if clock() - began > protocol.PING_INTERVAL_S:
                backoff.reset()
            await backoff.wait()

    async def _run_session(self, control: BareSocket, session_id: bytes, messages: bytes) -> None:
        log.info("%s is open", self._name)
        async with TaskScope("orders") as orders:
            try:
                while len(orders) < ORDERS_MAX:
                    control.send(protocol.ACK)
                    for _order in range(messages.count(protocol.DIAL)):
                        _ = orders.spawn("spare", self._supply_spare(session_id))
                    messages = await _read_messages(control)
            except OSError as error:
                log.warning("%s has ended: %s", self._name, str(error) or "the relay is silent")

    async def _supply_spare(self, session_id: bytes) -> None:
        backoff = Backoff(*SPARE_REDIAL_S)
        while True:
            with suppress(OSError), ExitStack() as stack:
                spare = stack.enter_context(closing(await sockets.connect(self._gateway.path)))
                spare.send(self._greeting(protocol.SPARE, session_id))
                is_old = await self._expire(spare)
                if is_old:
                    backoff.reset()
                # After an early ACK, a relay that has lost the spare would never close it.
                async with asyncio.timeout(protocol.SITE_SILENCE_S_MAX if is_old else None):
                    message = await spare.read(len(protocol.START))
                if message == protocol.START and not self._scope.closed:
                    _ = self._scope.spawn("call", self._carry(spare, is_acknowledged=is_old))
                    stack.pop_all()
                return
            await backoff.wait()

    async def _expire(self, spare: BareSocket) -> bool:
        """Returns True if the spare has stayed idle for too long, and the relay was asked to close it."""
        if not (limit_s := self._gateway.spare_s_max):
            return False
        with suppress(TimeoutError):
            # Spares that were dialled together must not all be missing together.
            async with asyncio.timeout(limit_s * random.uniform(0.75, 1)):
                await spare.wait_readable()
            return False
        spare.send(protocol.ACK)
        return True

    async def _carry(self, carrier: BareSocket, *, is_acknowledged: bool) -> None:
        with closing(carrier), suppress(OSError):
            if not is_acknowledged:
                carrier.send(protocol.ACK)
            with closing(await sockets.connect((self._gateway.exit_host, SERVICES_PORT))) as call:
                await self._copier.carry(call, carrier)

    def _greeting(self, kind: bytes, session_id: bytes) -> bytes:
        """Our own Envoy removes the PROXY header (version 2), and dials the gateway with that label."""
        label = self._gateway.label.encode()
        fields = _PROXY_ADDRESSES + bytes([LABEL_TLV]) + len(label).to_bytes(2) + label
        return _PROXY_V2_TCP4 + len(fields).to_bytes(2) + fields + kind + session_id


async def _read_messages(control: BareSocket) -> bytes:
    async with asyncio.timeout(protocol.SITE_SILENCE_S_MAX):
        return await control.read(protocol.ORDERS_MAX)
