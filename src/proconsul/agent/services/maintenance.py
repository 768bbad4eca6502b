"""Maintenance mode of a service or of the whole node: a critical check that nothing runs."""

from collections.abc import Callable

from proconsul.agent.capacity import Claim, check_claim
from proconsul.agent.local_state import LocalState
from proconsul.agent.services.persisted import Persisted
from proconsul.agent.services.stored import LOCAL
from proconsul.domain.catalog.definitions import UnknownIdError
from proconsul.domain.catalog.types import (
    CRITICAL,
    NODE_MAINTENANCE,
    SERVICE_MAINTENANCE_PREFIX,
    HealthCheck,
)
from proconsul.util.clock import Clock

_DEFAULT_REASON = (
    "Maintenance mode is enabled for this {}, but no reason was provided. "
    "This is a default message."
)
_SHORT_REASON_CHARS_MAX = 1024
"""If its reason is no longer than this, maintenance begins even if the agent has no capacity for more
checks."""


class Maintenance:
    """Begins and ends maintenance. It outlives a restart. `service_id` is None for the node."""

    def __init__(
        self,
        state: LocalState,
        files: Persisted,
        clock: Clock,
        remove_check: Callable[[str], None],
    ) -> None:
        self._state = state
        self._files = files
        self._clock = clock
        self._remove_check = remove_check

    async def begin(self, service_id: str | None, reason: str, token: str = "") -> None:
        """Does nothing if maintenance has begun already. Raises `ProconsulError`.

        The check goes to the catalog with the caller's `token`: a node has none, and a service's may be gone.
        """
        check, of_service = self._check(service_id, reason)
        token = token or of_service
        if self._state.check(check.check_id) is None:
            if len(reason) > _SHORT_REASON_CHARS_MAX:
                self._state.capacity.require([self._claim(check, token)])
            await self._files.keep(lambda files: files.check(check, None, token, LOCAL))
            self.add(check, token)

    def add(self, check: HealthCheck, token: str) -> None:
        """Registers a maintenance check without writing its file. Raises `LocalStateError`."""
        self._state.add_check(check, token, now=self._clock.monotonic())
        self._state.capacity.take(self._claim(check, token))

    def _claim(self, check: HealthCheck, token: str) -> Claim:
        return check_claim(check, None, token, self._state.owner(check))

    def end(self, service_id: str | None) -> None:
        """Does nothing if there is no maintenance. Raises `UnknownIdError`."""
        check, _ = self._check(service_id)
        if self._state.check(check.check_id) is not None:
            self._remove_check(check.check_id)

    def _check(self, service_id: str | None, reason: str = "") -> tuple[HealthCheck, str]:
        """The check, and the token of its service."""
        if service_id is None:
            return _check(NODE_MAINTENANCE, "node", reason), ""
        if self._state.service(service_id) is None:
            raise UnknownIdError(f'No service registered with ID "{service_id}"')
        check_id = f"{SERVICE_MAINTENANCE_PREFIX}{service_id}"
        return _check(check_id, "service", reason, service_id), self._state.service_token(
            service_id
        )


def _check(check_id: str, subject: str, reason: str, service_id: str = "") -> HealthCheck:
    return HealthCheck(
        check_id=check_id,
        name=f"{subject.title()} Maintenance Mode",
        notes=reason or _DEFAULT_REASON.format(subject),
        service_id=service_id,
        status=CRITICAL,
        type="maintenance",
    )
