"""Sessions with a time to live end when it is over (agent/consul/session_ttl.go).

The timers are not replicated: a new leader gives every session its whole time to live again. A session
also gets it if its time ends while the leader itself lets renewals wait.
"""

import asyncio
import logging
import math
from collections.abc import Callable

from proconsul.domain.kv.session import SESSION_DESTROY, Session, SessionRequest
from proconsul.domain.log.messages import MessageType
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scheduler import checkpoint
from proconsul.runtime.scope import TaskScope
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError
from proconsul.util.goduration import parse_duration

log = logging.getLogger("proconsul.server.session")

TTL_MULTIPLIER = 2
"""A session gets twice the time that it asked for, since renewals may be late."""
ATTEMPTS_MAX = 6
RETRY_S = 10.0
"""The pause after the first failure. It doubles each time."""


class SessionTimers:
    """Ends sessions when their time is over, while `run` is running. It runs on the leader."""

    def __init__(self, context: ServerContext, holds_renewals: Callable[[], bool]) -> None:
        self._context = context
        self._holds_renewals = holds_renewals
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._scope: TaskScope | None = None

    def __len__(self) -> int:
        return len(self._timers)

    async def run(self) -> None:
        """Times all sessions until cancelled."""
        async with TaskScope("sessions") as scope:
            self._scope = scope
            try:
                for session in self._context.store.sessions.all().value:
                    self.reset(session)
                await asyncio.Event().wait()
            finally:
                self._scope = None
                for timer in self._timers.values():
                    timer.cancel()
                self._timers.clear()

    def reset(self, session: Session) -> None:
        """Gives a session its whole time to live again, if it has one."""
        if self._scope is None or not session.ttl:
            return
        try:
            ttl_s = parse_duration(session.ttl)
        except ValueError as error:
            log.error("invalid TTL of session %s: %s", session.id, error)
            return
        if ttl_s > 0:
            self.clear(session.id)
            loop = asyncio.get_running_loop()
            timer = loop.call_later(ttl_s * TTL_MULTIPLIER, self._expired, session)
            self._timers[session.id] = timer
            self._context.metrics.gauge("consul.session_ttl.active", len(self._timers))

    def clear(self, session_id: str) -> None:
        """Forgets a session that has ended."""
        if (timer := self._timers.pop(session_id, None)) is not None:
            timer.cancel()

    def _expired(self, session: Session) -> None:
        self._timers.pop(session.id, None)
        if self._holds_renewals():
            self.reset(session)
        elif self._scope is not None:
            _ = self._scope.spawn(session.id, self._invalidate(session.id))

    async def _invalidate(self, session_id: str) -> None:
        request = SessionRequest(
            datacenter=self._context.datacenter, op=SESSION_DESTROY, session=Session(id=session_id)
        )
        await checkpoint()  # after an election, all sessions that nobody renews expire together
        backoff = Backoff(RETRY_S, math.inf)
        while backoff.failures < ATTEMPTS_MAX:
            try:
                await self._context.apply(MessageType.SESSION, request)
            except (ProconsulError, TimeoutError) as error:
                log.error("Invalidation failed: session=%s error=%s", session_id, error)
                await backoff.wait()
            else:
                log.debug("Session TTL expired: session=%s", session_id)
                return
        log.error("maximum revoke attempts reached for session: session=%s", session_id)
