"""Lets an agent process wait or exit when its machine turns out to be a copy. `CopyGuard` detects that."""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import signal
from collections.abc import Callable

from proconsul.agent.agent import Agent
from proconsul.agent.copy_guard import CopyGuard, FencedError
from proconsul.app.shutdown import Shutdown
from proconsul.runtime.scope import TaskScope

log = logging.getLogger("proconsul.agent")


async def wait_behind_fence(
    agent: Agent, copies: CopyGuard, shutdown: Shutdown, scope: TaskScope
) -> int:
    """Returns the exit status. The wait may take months, so a new process reads the files again."""
    asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, lambda: None)
    gc.enable()
    await shutdown.wait(agent, scope.spawn("fence", copies.wait_behind_fence()))
    if shutdown.is_due:
        return shutdown.exit_status
    log.info("exiting to be started again, because the fence may have ended")
    return os.EX_TEMPFAIL


async def exit_when_fenced(
    agent: Agent, copies: CopyGuard, shutdown: Shutdown, generation: Callable[[], int]
) -> None:
    """Watches for copies of a running agent, and ends the process if it has to yield to one."""
    try:
        # A copy from a partition may have written its address into the catalog.
        await copies.watch(generation, agent.anti_entropy.trigger_full)
    except FencedError as error:
        shutdown.fail(str(error), error.exit_status)
