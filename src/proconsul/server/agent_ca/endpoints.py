"""The subsystem of the agents' CA."""

from __future__ import annotations

import asyncio
from functools import partial

import msgspec

from proconsul.cluster import tls_files
from proconsul.domain.agent_ca import AGENT_CA, AgentCaState, KnownSigner, Signer, Trust
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem


async def _import_first(context: ServerContext) -> None:
    assert context.config.data_dir is not None
    path = context.config.data_dir / tls_files.FIRST_CA_FILE
    if await asyncio.to_thread(path.exists):
        root = msgspec.json.decode(await asyncio.to_thread(path.read_bytes), type=Signer)
        trust = Trust((root.root,), (KnownSigner(context.datacenter, root.key_id, root.key_id),))
        await context.update_record(AGENT_CA, lambda old: old or AgentCaState(trust, (root,)))
        await asyncio.to_thread(path.unlink)


def agent_ca(context: ServerContext) -> Subsystem:
    """Returns the subsystem."""
    return Subsystem([], partial(_import_first, context) if context.config.agent_ca else None)
