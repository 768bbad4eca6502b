"""Keeps the snapshot on disk current, so that an older build can tell whether it may start.

Safety does not depend on this. After a crash, an older build stops at the first guarded log entry instead.
"""

import asyncio
import logging

from proconsul.compat.capabilities import Capability
from proconsul.domain.log.guard import COMMAND_CAPABILITIES
from proconsul.raft.node import RaftNode
from proconsul.rpc.blocking import next_change
from proconsul.state.store import Store
from proconsul.state.tables import GUARDED_COMMANDS
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.server")

STOP_S = 30.0
DRAIN_S = 3.0
"""How long a stopping server waits for the guarded commands in its log to be committed and applied."""


async def snapshot_at_first_use(store: Store, raft: RaftNode) -> None:
    """Takes a snapshot whenever the data need a further capability. Runs until it is cancelled."""
    saved = Capability.NONE
    while True:
        _, needed, watch = store.needed_capabilities()
        for of_commands in COMMAND_CAPABILITIES:
            needed &= ~of_commands
        if needed in saved:
            await next_change([watch], None)
        else:
            log.info("releases without these capabilities cannot use this state: %s", needed.names)
            await raft.snapshot()
        saved = needed


async def drain_before_stop(raft: RaftNode) -> None:
    """Applies the guarded commands at the end of the log, so that the last snapshot replaces them.

    Call it while the leader can still reach this server.
    """
    try:
        await raft.drain(DRAIN_S)
    except TimeoutError:
        log.warning("the log ends with an uncommitted command that an older release cannot apply")
    except ProconsulError as error:
        log.debug("the log was not drained: %s", error)


async def snapshot_before_stop(store: Store, raft: RaftNode) -> None:
    """Replaces a log that may have guards by a snapshot, which has a guard only if a row needs one."""
    if store.tables.needed or GUARDED_COMMANDS in store.tables.index:
        try:
            async with asyncio.timeout(STOP_S):
                await raft.snapshot(keep_trailing=False)
        except (ProconsulError, TimeoutError) as error:
            log.warning("failed to take a last snapshot, which only a downgrade needs: %r", error)
