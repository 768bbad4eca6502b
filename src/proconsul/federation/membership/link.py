"""The calls of one server to one partner: batching, heartbeats, and retries."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable

from proconsul.federation.membership.connection import ExchangeConnection
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.wakeup import Signal
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.federation")

RETRY_S_MIN = 0.25
RETRY_S_MAX = 8.0


class PartnerLink:
    """Keeps a connection to a partner. If that has no leader, it opens one for each exchange."""

    def __init__(
        self,
        connect: Callable[[], Awaitable[ExchangeConnection]],
        on_exchange: Callable[[ExchangeConnection], None],
        interval_s: float,
    ) -> None:
        """`connect` makes a first exchange, or raises `ProconsulError`. `on_exchange` follows later ones."""
        self._connect = connect
        self._on_exchange = on_exchange
        self._interval_s = interval_s
        self._clock = asyncio.get_running_loop().time
        self._rescheduled = Signal()
        self._due_at = 0.0
        self._push_at = math.inf
        self._is_retired = False
        self._redials = Backoff(RETRY_S_MIN, interval_s)
        """Limits the handshakes with a partner that closes each connection."""
        self.retries = Backoff(RETRY_S_MIN, RETRY_S_MAX)
        self.connection: ExchangeConnection | None = None
        self.delivered_at = -math.inf
        """The start of the last successful exchange. All times are those of the loop."""
        self.failing_since = math.inf
        self.error = ""
        """Why the last attempt has failed, while `is_failing`."""
        self.their_root = ""
        """The root of the tree at the partner's last call to us, so that its changes are not sent back."""

    @property
    def is_failing(self) -> bool:
        return self.failing_since < math.inf

    def push(self, delay_s: float) -> None:
        """Sends all changes within `delay_s`. A partner that is down gets them at the next retry."""
        may_succeed = not self.is_failing or self._due_at == math.inf  # A retry is in flight.
        if may_succeed and (push_at := self._clock() + delay_s) < self._push_at:
            self._push_at = push_at
            self._rescheduled.fire()

    def retry(self) -> None:
        """Ends the backoff, because the partner may have become reachable."""
        if self.is_failing:
            self.retries.reset()
            self._schedule(0)

    def renew(self) -> None:
        """Replaces the connection after the exchange in flight, because it may take an outdated route."""
        self._is_retired = True
        self._schedule(0)

    async def run(self) -> None:
        """Calls the partner until it is cancelled."""
        try:
            while True:
                while (delay_s := min(self._due_at, self._push_at) - self._clock()) > 0:
                    if not await self._rescheduled.wait(delay_s):
                        break
                await self._attempt()
        finally:
            self._close()

    async def _attempt(self) -> None:
        started = self._clock()
        has_changes = self._push_at < math.inf
        is_optional = self._due_at > max(started, self._push_at)
        self._push_at = math.inf
        if is_optional and self._has_all_rows():
            self.delivered_at = started
            return
        self._due_at = math.inf
        try:
            await self._exchange(with_changes=has_changes)
        except ProconsulError as error:
            self.error = str(error)
            self.failing_since = min(self.failing_since, self._clock())
            self._push_at = math.inf
            self._schedule(self.retries.fail())
        else:
            self.delivered_at = started
            self.failing_since = math.inf
            self.retries.reset()
            self._schedule(self._interval_s)

    def _has_all_rows(self) -> bool:
        if (connection := self.connection) is None or connection.has_new_interest:
            return False
        try:
            summary = connection.summary()
        except ProconsulError:
            return False
        if summary.root not in (self.their_root, connection.synced.root):
            return False
        connection.synced = summary
        return True

    async def _exchange(self, *, with_changes: bool) -> None:
        if (connection := self.connection) and not self._is_retired:
            try:
                await connection.call(with_changes=with_changes)
            except (ProconsulError, TimeoutError) as error:
                log.debug("replacing a connection of the membership exchange: %r", error)
            else:
                self._redials.reset()
                self._on_exchange(connection)
                return
        self._close()
        connection = await self._connect()
        if connection.stays:
            self.connection = connection
            connection.stream.on_end(lambda: self._schedule(self._redials.fail()))
        else:
            await connection.stream.aclose()

    def _schedule(self, delay_s: float) -> None:
        self._due_at = min(self._due_at, self._clock() + delay_s)
        self._rescheduled.fire()

    def _close(self) -> None:
        self._is_retired = False
        if self.connection:
            self.connection.stream.on_end(None)
            self.connection.stream.abort()
            self.connection = None
