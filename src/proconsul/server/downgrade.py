"""Keeps the snapshot on disk current, so that an older build can tell whether it may start (ADR 35).

Safety does not depend on this. After a crash, an older build stops at the first guarded log entry instead.
"""

from __future__ import annotations

import asyncio
import logging

from proconsul.compat.capabilities import Capability
from proconsul.raft.node import RaftNode
from proconsul.rpc.blocking import next_change
from proconsul.state.store import Store
from proconsul.state.tables import GUARDED_COMMANDS
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.server")

STOP_S = 30.0


async def snapshot_at_first_use(store: Store, raft: RaftNode) -> None:
    """Takes a snapshot whenever the data need a further capability. Runs until it is cancelled."""
    saved = Capability.NONE
    while True:
        _, needed, watch = store.needed_capabilities()
        if needed in saved:
            await next_change([watch], None)
        else:
            log.info("releases without these capabilities cannot use this state: %s", needed.names)
            await raft.snapshot()
        saved = needed


async def snapshot_before_stop(store: Store, raft: RaftNode) -> None:
    """Replaces a log that may have guards by a snapshot, which has a guard only if a row needs one."""
    if store.tables.needed or GUARDED_COMMANDS in store.tables.index:
        try:
            async with asyncio.timeout(STOP_S):
                await raft.snapshot(keep_trailing=False)
        except (ProconsulError, TimeoutError) as error:
            log.warning("failed to take a last snapshot, which only a downgrade needs: %r", error)
