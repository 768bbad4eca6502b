"""Verifies the snapshots on disk while the server runs, so that damage is found before they are needed.

The check runs at the interval of the checkpoints. It keeps a damaged file, writes a new snapshot, and raises
the alert.
"""

import asyncio
import logging
import os
import shutil
from pathlib import Path

from proconsul.domain.operator.incidents import Incident
from proconsul.raft.node import RaftNode
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.server")

INTERVAL_S = 300.0


async def scrub_snapshots(context: ServerContext, raft: RaftNode) -> None:
    """Reports damaged snapshots, keeps them beside the report, and replaces them. Runs until cancelled."""
    while True:
        await asyncio.sleep(INTERVAL_S)
        try:
            if damaged := await raft.damaged_snapshots():
                await _replace(context, raft, damaged)
        except (ProconsulError, OSError) as error:
            log.warning("failed to verify or replace the snapshots on disk: %s", error)


async def _replace(context: ServerContext, raft: RaftNode, damaged: list[Path]) -> None:
    node = context.config.identity.node_name
    message = f"the snapshot {damaged[0].name} of the server {node} was damaged on its disk"
    is_first = await context.integrity.record(Incident.SNAPSHOT_DAMAGED, message)
    # Only the first incident keeps its files, so that a failing disk does not also fill up.
    if is_first and (directory := context.integrity.directory):
        for path in damaged:
            kept = directory / path.name
            await asyncio.to_thread(shutil.copytree, path, kept, copy_function=_link_or_copy)
    if context.is_leader:
        await context.barrier()  # a snapshot needs a new entry
    if await raft.snapshot():
        for path in damaged:
            await asyncio.to_thread(shutil.rmtree, path, ignore_errors=True)


def _link_or_copy(source: str, target: str) -> None:
    try:
        os.link(source, target)
    except OSError:  # Raft's directory may be on another file system.
        shutil.copy2(source, target)
