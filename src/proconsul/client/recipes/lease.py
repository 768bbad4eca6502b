"""A session with a TTL, and the time until which the servers are certain to keep it."""

from collections.abc import Callable

from proconsul.client.api import calls
from proconsul.client.call import ApiCall
from proconsul.client.errors import ApiError
from proconsul.client.recipes.routine import Routine, new_backoff, result_of, warn
lazy from proconsul.client.models import WrittenID

RENEWALS_PER_TTL = 5
"""At this rate, a session outlasts an outage of two thirds of its TTL, such as an election."""
MARGIN = 0.02
"""The share of the TTL that is reserved for clocks that run at different rates."""


class SessionLease:
    """Creates, renews and destroys one session. `create` is the call that creates it with this TTL."""

    def __init__(self, create: ApiCall[WrittenID], ttl_s: float, now: Callable[[], float]) -> None:
        self._create = create
        self._ttl_s = ttl_s
        self._now = now
        self.interval_s = ttl_s / RENEWALS_PER_TTL
        self.id = ""
        self._renewed_at = float("-inf")
        """When the last successful request was sent. The servers started their timer after that."""

    def remaining_s(self) -> float:
        """Returns for how many more seconds the session cannot expire."""
        return self._renewed_at + self._ttl_s * (1 - MARGIN) - self._now()

    def due_in_s(self) -> float:
        """Returns the seconds until the next renewal, or 0 if it is due."""
        return max(self._renewed_at + self.interval_s - self._now(), 0)

    def ensure(self) -> Routine[None]:
        """Renews the session if that is due, and creates one if there is none. Raises `ApiError`."""
        if self.id and (self.due_in_s() or (yield from self._renew())):
            return
        sent_at = self._now()
        self.id = (yield from result_of(self._create)).id
        self._renewed_at = sent_at

    def keep_alive(self, is_needed: Callable[[], bool] = lambda: True) -> Routine[None]:
        """Renews the session, and returns when the servers no longer know it or it is not needed."""
        backoff = new_backoff()
        while True:
            yield self.due_in_s()
            try:
                if not is_needed() or not (yield from self._renew()):
                    return
                backoff.reset()
            except ApiError as error:
                if not backoff.failures:
                    warn(f"renew the session {self.id}, and will try again", error)
                yield min(backoff.fail(), self.interval_s / 2)

    def _renew(self) -> Routine[bool]:
        sent_at = self._now()
        renew = calls.session.renew(self.id).with_timeout(2 * self.interval_s)
        if not (yield from result_of(renew)):
            return False
        self._renewed_at = sent_at
        return True

    def destroy(self) -> Routine[None]:
        """Destroys the session. If that fails, it expires later."""
        session, self.id = self.id, ""
        try:
            if session:
                yield calls.session.destroy(session).with_timeout(self.interval_s)
        except ApiError as error:
            warn(f"destroy the session {session}, which will expire", error)
