"""Recognises a server of `proconsul setup` that once had state, and must not bootstrap again.

New ACLs, a new CA for the mesh or an empty catalog would replace what the survivors still work with.

`bootstrap_expect` is ignored once the membership record shows that the datacenter had a leader. A primary
without ACLs and without a signer runs no leader routines. It answers only `acl bootstrap` from its own agent,
and the restore, after which it waits for the other copies of the record like any recovered datacenter.

See docs/design/consensus.md.
"""

import asyncio
import logging
import uuid
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from proconsul.domain.enrolment.agent_ca import AGENT_CA
from proconsul.domain.errors import NoLeaderError
from proconsul.domain.federation.generations import latest_lineage
from proconsul.raft.core.types import ConfigurationError
from proconsul.runtime.scope import TaskScope
from proconsul.server.context import ServerContext
from proconsul.util.defaults import ANONYMOUS_SECRET, BOOTSTRAP_ONCE_FILE
from proconsul.wire.raft import RaftPeer
lazy from proconsul.cluster.tls_files import FIRST_CA_FILE

if TYPE_CHECKING:
    from proconsul.server.standing.keeper import Standing

log = logging.getLogger("proconsul.server")

# The minimum lets gossip and the exchange of the record find servers that our copy does not list.
SEARCH_S_MIN = 3.0
SEARCH_S_MAX = 10.0
SEARCH_PAUSE_S = 0.5


def has_had_leader(context: ServerContext) -> bool:
    """Returns True if the membership record shows that this datacenter was founded already."""
    row = context.membership.current.datacenter(context.datacenter)
    return context.config.agent_ca.enabled and row is not None and row.version_ns > 0


async def begin_alone(
    context: ServerContext, standing: Standing, scope: TaskScope, servers: Sequence[RaftPeer]
) -> None:
    """Founds a cluster of this server. If `bootstrap-once` asks for that again, it is a new generation.

    The setting `bootstrap` begins none, because it applies to every start and is not a decision to recover.
    """
    config = context.config
    record = context.membership.current
    has_lost_record = config.agent_ca.enabled and not (
        record.datacenters or await _is_first_server(context)
    )
    if config.bootstrap or not config.state_dir or not (has_had_leader(context) or has_lost_record):
        await standing.bootstrap(servers)
    else:
        marker = config.state_dir / BOOTSTRAP_ONCE_FILE
        content = (await asyncio.to_thread(marker.read_bytes)).strip()
        planned = int(content) if content.isdigit() else 0
        _ = scope.spawn(
            "begin-again",
            _begin_again(
                context, standing=standing, servers=servers, marker=marker, planned=planned
            ),
        )


async def _begin_again(
    context: ServerContext,
    standing: Standing,
    servers: Sequence[RaftPeer],
    marker: Path,
    planned: int,
) -> None:
    """`planned` is the generation that `setup` has chosen, or 0 if an operator has created the marker."""
    holders = await _servers_with_state(context, standing)
    parent = latest_lineage(context.membership.current, context.datacenter)
    if holders or 0 < planned <= parent.generation:
        log.error(
            "not beginning %s again, because its state is on %s. If there is no leader, follow"
            " docs/how-to/runbooks/lost-quorum.md", context.datacenter, ", ".join(holders) or "a later disk",
        )  # fmt: skip
        await asyncio.to_thread(marker.unlink, missing_ok=True)
        return
    now_ms = context.unix_ns() // 1_000_000
    # The greater history wins within a generation. That has to be the first use of the marker.
    history = f"{(1 << 48) - now_ms:012x}-{uuid.uuid4()}"
    with suppress(ConfigurationError):  # a leader has reached it meanwhile
        await standing.bootstrap(servers, parent.successor(history, 0, planned or now_ms))


async def _servers_with_state(context: ServerContext, standing: Standing) -> list[str]:
    """An empty generation supersedes all data, so the other servers are asked first."""
    clock = asyncio.get_running_loop().time
    own = context.config.identity.node_name.lower()
    deadline = clock() + SEARCH_S_MAX
    await asyncio.sleep(SEARCH_S_MIN)
    while True:
        reports = await standing.poll()
        members = context.membership.current.members(context.datacenter)
        responding = {own, *(row.name.lower() for row in reports)}
        silent = {machine.node for machine in members if machine.is_server} - responding
        holders = sorted(row.name for row in reports if row.last_index)
        if holders or not silent or clock() > deadline:
            return holders
        await asyncio.sleep(SEARCH_PAUSE_S)


async def is_empty_primary(context: ServerContext) -> bool:
    """Returns True if a primary has neither ACLs nor a signer, and is not a federation's first server."""
    config = context.config
    store = context.store
    if not (config.agent_ca.enabled and config.acl.enabled and config.identity.is_primary):
        return False
    ca = store.metadata.get(AGENT_CA).value
    if (ca and ca.signers) or store.acl.token_by_secret(ANONYMOUS_SECRET).value:
        return False
    return not await _is_first_server(context)


async def _is_first_server(context: ServerContext) -> bool:
    directory = context.config.state_dir
    return directory is None or await asyncio.to_thread((directory / FIRST_CA_FILE).exists)


def refuse_if_empty(context: ServerContext) -> None:
    """Raises `NoLeaderError` on the leader of an empty primary, so that callers keep what they have."""
    if context.is_empty:
        raise NoLeaderError(explain(context.datacenter))


def explain(datacenter: str) -> str:
    """Returns the message for the log and for callers."""
    return (
        f"{datacenter} has lost its state, and waits for a snapshot: on its leader, get a token with"
        " `proconsul acl bootstrap`, and run `proconsul snapshot restore`"
    )
