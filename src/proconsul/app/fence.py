"""Lets an agent process wait or exit when its machine turns out to be a copy. `CopyGuard` detects that.

A fenced agent exits with status 78. The file `fenced` applies only while the two machines share their
identity.

A client's fence ends when the original has left. The copy asks the servers that it knew. At least one must
know that the node has left, and none may list it as alive or failed. A server knows that from gossip, which
includes `force-leave`, and later from the leader's record of graceful departures. A silent original ends no
fence, and neither does a server that knows nothing, such as one of Consul.

Under systemd, a fenced client waits, because nobody may be there to start it. It opens no port, makes no
claim, and asks every 10 s. The original must stay away for two minutes, because a client also leaves for a
reboot. The copy then exits with status 75, and the next process checks again. The usual contest follows, so a
forged departure cannot make both run while they reach each other or a server.
"""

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
