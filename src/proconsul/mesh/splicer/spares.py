"""A relay's stock of spare connections from one gateway of a site (docs/design/tunnels.md).

The stock belongs to a control connection, and ends with it. A spare that a call has taken depends on neither.
The site is hostile: it can make only its own calls fail.

The relay keeps four spares. Each call that had to wait adds one, up to 64, and the stock halves after 30 s
without a wait. A call with a spare saves the round trip of a TCP handshake, and one without waits three round
trips for it. The kinds of callers take turns for new spares. At most 128 spares are dialled at a time, which
allows about 70 new calls a second at a round trip of 600 ms.
"""

import asyncio
from collections import deque
from contextlib import suppress

from proconsul.mesh.splicer import protocol
from proconsul.mesh.splicer.budgets import CallKind
from proconsul.mesh.splicer.sockets import BareSocket

SPARES_MIN = 4
SPARES_MAX = 64
SHRINK_INTERVAL_S = 30.0
"""After this time without a shortage, the stock shrinks by half."""
SUSPECT_IDLE_S = 10.0
"""No firewall forgets a connection sooner. Younger spares stay, so that congestion causes little dialling."""


class Spare:
    """An authenticated connection from a site, which carries one call."""

    def __init__(self, connection: BareSocket) -> None:
        self.connection = connection
        self.arrived_at = asyncio.get_running_loop().time()
        self.has_responded = asyncio.Event()
        """The site has acknowledged `START`, or the connection has ended."""
        self.is_released = asyncio.Event()

    def close(self) -> None:
        self.connection.close()
        self.is_released.set()


class SpareStock:
    """Orders spares on a control connection, and hands them to calls."""

    def __init__(self, session_id: bytes, control: BareSocket) -> None:
        self.session_id = session_id
        self._control = control
        self._clock = asyncio.get_running_loop().time
        self._idle: deque[Spare] = deque()
        self._waiters: dict[CallKind, deque[asyncio.Future[Spare | None]]] = {}
        """No queue is empty. The kinds take turns, so that a flood of one delays no other."""
        self._target = SPARES_MIN
        self._resized_at = self._clock()
        self._ordered = 0
        """The idle spares, and those that the site still owes."""
        self._is_acknowledged = asyncio.Event()
        self._is_supplied = asyncio.Event()

    async def run(self) -> None:
        """Serves the control connection. Raises `OSError` when that ends or stays silent."""
        self._order()
        heard_at = self._clock()
        while self._clock() - heard_at < protocol.RELAY_SILENCE_S_MAX:
            try:
                async with asyncio.timeout(protocol.PING_INTERVAL_S):
                    await self._control.read(protocol.ORDERS_MAX)
            except TimeoutError:
                self._send(protocol.PING)
            else:
                heard_at = self._clock()
                self._is_acknowledged.set()
                self._shrink()
        raise TimeoutError(f"no response for {protocol.RELAY_SILENCE_S_MAX:g} s")

    def close(self) -> None:
        self._control.close()
        while self._idle:
            self._idle.pop().close()
        while waiter := self._next_waiter():
            waiter.set_result(None)

    async def wait_until_usable(self) -> None:
        """Returns once the site has responded to our last message, and has supplied a spare."""
        await self._is_acknowledged.wait()
        await self._is_supplied.wait()

    async def keep(self, connection: BareSocket) -> None:
        """Adds a spare. Returns when its connection is no longer needed."""
        spare = Spare(connection)
        self._is_supplied.set()
        if waiter := self._next_waiter():
            waiter.set_result(spare)
            self._resize(self._target + 1)
            self._replace_one()
        elif len(self._idle) < self._ordered:
            self._idle.append(spare)
        else:
            _retire(spare)
        with suppress(OSError):
            await connection.read(len(protocol.ACK))
        spare.has_responded.set()
        if spare in self._idle:  # It has ended, and the site dials again by itself.
            self._idle.remove(spare)
            self._order()
        else:
            await spare.is_released.wait()

    async def take(self, kind: CallKind) -> Spare | None:
        """Waits for a spare, which the caller must close. Returns None if the stock is closed meanwhile."""
        if self._idle:
            spare = self._idle.popleft()
            self._replace_one()
            return spare
        waiter: asyncio.Future[Spare | None] = asyncio.get_running_loop().create_future()
        self._waiters.setdefault(kind, deque()).append(waiter)
        self._order()
        try:
            return await asyncio.shield(waiter)
        except asyncio.CancelledError:
            if not waiter.done():
                self._waiters[kind].remove(waiter)
                if not self._waiters[kind]:
                    del self._waiters[kind]
            elif unused := waiter.result():
                _retire(unused)
            raise

    def replace_old_spares(self) -> None:
        """Call this if a spare does not respond, since a firewall may have forgotten the others, too."""
        while self._idle and self._clock() - self._idle[0].arrived_at > SUSPECT_IDLE_S:
            _retire(self._idle.popleft())
            self._replace_one()

    def _next_waiter(self) -> asyncio.Future[Spare | None] | None:
        if (kind := next(iter(self._waiters), None)) is None:
            return None
        queue = self._waiters.pop(kind)
        # In the order of arrival, a backlog would make every call late (Maurer, "Fail at Scale", 2015).
        waiter = queue.pop() if len(queue) > protocol.ORDERS_MAX else queue.popleft()
        if queue:
            self._waiters[kind] = queue
        return waiter

    def _replace_one(self) -> None:
        self._ordered -= 1
        self._order()

    def _order(self) -> None:
        if not self._idle:
            self._is_supplied.clear()
        wanted = min(self._target + sum(map(len, self._waiters.values())), protocol.ORDERS_MAX)
        if wanted > self._ordered:
            self._send(protocol.DIAL * (wanted - self._ordered))
            self._ordered = wanted

    def _resize(self, target: int) -> None:
        self._target = min(max(target, SPARES_MIN), SPARES_MAX)
        self._resized_at = self._clock()

    def _shrink(self) -> None:
        if self._clock() - self._resized_at >= SHRINK_INTERVAL_S:
            self._resize(self._target // 2)
            while len(self._idle) > self._target:
                _retire(self._idle.popleft())
                self._ordered -= 1

    def _send(self, message: bytes) -> None:
        self._is_acknowledged.clear()
        try:
            self._control.send(message)
        except OSError:
            self._control.close()  # This ends `run`.


def _retire(spare: Spare) -> None:
    with suppress(OSError):
        spare.connection.send(protocol.RETIRE)
    spare.close()
