"""Decides when an agent process ends, and with which exit status.

SIGINT and SIGTERM stop it, gracefully where so configured. A second signal stops it immediately.
"""

import asyncio
import logging
import signal
from collections.abc import Callable

from proconsul.agent.agent import Agent
from proconsul.runtime.scope import TaskScope
from proconsul.settings.agent import AgentConfig

log = logging.getLogger("proconsul.agent")

LEAVE_S_MAX = 30.0


class Shutdown:
    """The end of one process. `config` returns the configuration in force, which a reload replaces."""

    def __init__(self, config: Callable[[], AgentConfig], scope: TaskScope) -> None:
        self._config = config
        self._scope = scope
        self._ended = asyncio.Event()
        self._signals = 0
        self.exit_status = 0
        self.has_started = False
        """Until it is True, the agent has nothing to leave, and the first signal stops it immediately."""
        self.on_signal: Callable[[], None] = lambda: None

    @property
    def is_due(self) -> bool:
        return self._ended.is_set()

    def handle_signals(self, agent: Agent) -> None:
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, self._stop, agent, number)

    def fail(self, reason: str, status: int = 1) -> None:
        """Ends the process because of an error."""
        log.error("%s", reason)
        self.exit_status = status
        self._ended.set()

    async def wait(self, agent: Agent, *others: asyncio.Task[None]) -> None:
        """Waits until the process is to end, or one of the `others` is done."""
        left = self._scope.spawn("left", agent.stopped.wait())
        ended = self._scope.spawn("ended", self._ended.wait())
        await asyncio.wait((left, ended, *others), return_when=asyncio.FIRST_COMPLETED)
        if left.done():
            self._ended.set()
        left.cancel()
        ended.cancel()

    def _stop(self, agent: Agent, number: signal.Signals) -> None:
        self._signals += 1
        self.on_signal()
        log.info("Caught: signal=%s", signal.Signals(number).name.lower())
        if self.has_started and self._signals == 1:
            _ = self._scope.spawn("stop", self._stop_in_order(agent, number))
            return
        self.exit_status = 0 if self._signals == 1 else 1
        self._ended.set()

    async def _stop_in_order(self, agent: Agent, number: signal.Signals) -> None:
        config = self._config()
        is_interrupt = number == signal.SIGINT
        leaves = not config.skip_leave_on_interrupt if is_interrupt else config.leave_on_terminate
        may_restart = not leaves or (config.may_postpone_leave and not is_interrupt)
        asyncio.get_running_loop().call_later(LEAVE_S_MAX, self._leave_too_slow)
        if may_restart and await agent.prepare_restart(then_leaves=leaves):
            log.info("Proxies are still running, so the services stay registered for a restart")
        elif leaves:
            log.info("Gracefully shutting down agent...")
            _ = agent.depart()
            return
        self._ended.set()

    def _leave_too_slow(self) -> None:
        if not self._ended.is_set():
            self.fail("Timeout on graceful leave.")
