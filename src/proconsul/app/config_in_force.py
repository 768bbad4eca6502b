"""The configuration with which an agent process runs. It keeps the last working copy current.

The docstring of `config.last_good` has the design.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from copy import replace

from proconsul.agent.agent import Agent
from proconsul.app.address_change import wait_for_new_address
from proconsul.app.fallback import ConfigFallback
from proconsul.config.load import load_config
from proconsul.settings.agent import AgentConfig
from proconsul.util.errors import ConfigError

log = logging.getLogger("proconsul.agent")


def log_warnings(warnings: Sequence[str]) -> None:
    for warning in warnings:
        log.warning("configuration: %s", warning)


class ConfigInForce:
    """Holds the `current` configuration. `fallback` is None unless `setup` has configured the machine."""

    def __init__(self, config: AgentConfig, fallback: ConfigFallback | None) -> None:
        self.current = config
        self._fallback = fallback

    async def note_started(self, agent: Agent) -> None:
        """Saves the files that have worked, or reports that the agent runs with the copy."""
        if (fallback := self._fallback) is None:
            return
        agent.self_checker.config_fault = lambda: fallback.fault
        if fallback.fault:
            log.error("running with the last working configuration: %s", fallback.fault)
        await asyncio.to_thread(fallback.note_started)

    @asynccontextmanager
    async def reloading(self) -> AsyncIterator[AgentConfig]:
        """Reads the files again, and yields the new configuration for the caller to apply.

        It becomes `current` when the block ends without an error. Raises `ConfigError` if it is invalid.
        """
        old = self.current
        files = await asyncio.to_thread(self._fallback.read_files) if self._fallback else {}
        loaded = await asyncio.to_thread(load_config, old.argv)
        new = loaded.config
        log_warnings(loaded.warnings)
        if new.agent_ca.enabled != old.agent_ca.enabled:
            raise ConfigError("agent_ca.enabled cannot change by a reload; restart the agent")
        yield new
        self.current = replace(new, node_id=old.node_id)
        if self._fallback is not None:
            await asyncio.to_thread(self._fallback.note_reloaded, files, new)

    async def next_address(self) -> str:
        """Waits until the files or their copy yield another address, because the machine has lost its own."""
        return await wait_for_new_address(self.current, self._fallback)
