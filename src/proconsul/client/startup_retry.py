"""Lets a command wait at its start until the agent, a leader and the command's token are available.

This is for commands that run as services and start together with their agent. A new secondary datacenter
refuses tokens until it has copied them from the primary. Commands that people type fail immediately instead.
"""

import time
from collections.abc import Callable

from proconsul.client.errors import AgentAbsentError
from proconsul.domain import errors
from proconsul.domain.error_decoder import GroupNameError
from proconsul.util.command_errors import CommandError

PAUSE_S = 0.5

_REASONS = (
    (AgentAbsentError, "the agent to start"),
    (errors.NoServersError, "the agent to find a server"),
    (errors.NoLeaderError, "the servers to elect a leader"),
    (errors.NoPathToDatacenterError, "the datacenter to be reachable"),
    (errors.DatacenterNotAvailableError, "the datacenter to be reachable"),
    (errors.AclNotFoundError, "the token to be known here; a new secondary copies tokens from the primary"),
)  # fmt: skip
"""Errors that disappear by themselves after a start, and the text about what the command waits for."""
_PERMISSION = (
    "the token to get this permission; a new secondary copies tokens and policies from the primary"
)


class StartupRetry:
    """Repeats requests that come too early, for at most `limit_s` seconds in total."""

    def __init__(
        self, limit_s: float, report: Callable[[str], None], *, permissions_may_come: bool = False
    ) -> None:
        """`report` gets a line for each new reason to wait.

        With `permissions_may_come`, it also waits while the token lacks a permission. A new secondary that
        has not reached the primary yet refuses every token that it cannot look up.
        """
        self._until = time.monotonic() + limit_s
        self._report = report
        self._reported = ""
        self._permissions_may_come = permissions_may_come

    def call[T](self, request: Callable[[], T]) -> T:
        """Returns the request's result. Raises its `CommandError` if it is final or the time is up.

        After the errors that are repeated, nothing has been done. So writes may be repeated, too.
        """
        while True:
            try:
                return request()
            except CommandError as error:
                missing = self._awaited(error.__cause__ or error)  # `error_prefix` may wrap it
                if not missing or not self.wait_for(missing, str(error)):
                    raise

    def until[T](self, request: Callable[[], T], missing: str) -> T:
        """Returns the first result that is not empty, or the last one if the time is up.

        Raises like `call`.
        """
        while not (found := self.call(request)) and self.wait_for(missing):
            pass
        return found

    def wait_for(self, missing: str, reason: str = "") -> bool:
        """Pauses once, and reports the reason if it is a new one. Returns False if the time is up."""
        if time.monotonic() >= self._until:
            return False
        if missing != self._reported:
            self._reported = missing
            self._report(f"==> Waiting for {missing}{f' ({reason})' if reason else ''}")
        time.sleep(PAUSE_S)
        return True

    def _awaited(self, error: BaseException) -> str | None:
        """Returns what to wait for, or None if the error is final."""
        if isinstance(error, GroupNameError):
            return None
        if isinstance(error, errors.AclNotFoundError):
            self._permissions_may_come = True
        elif self._permissions_may_come and isinstance(error, errors.PermissionDeniedError):
            return _PERMISSION
        return next((missing for kind, missing in _REASONS if isinstance(error, kind)), None)
