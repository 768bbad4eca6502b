"""Recognises a server of `proconsul setup` that once had state, and must not bootstrap again (ADR 40).

New ACLs, a new CA for the mesh or an empty catalog would replace what the survivors still work with.
"""

from __future__ import annotations

import asyncio
import logging
import uuid
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from proconsul.domain.enrolment.agent_ca import AGENT_CA
from proconsul.domain.errors import NoLeaderError
from proconsul.domain.federation.generations import latest_lineage
from proconsul.raft.core.types import ConfigurationError
from proconsul.server.context import ServerContext
from proconsul.util.defaults import ANONYMOUS_SECRET, BOOTSTRAP_ONCE_FILE

if TYPE_CHECKING:
    from proconsul.runtime.scope import TaskScope
    from proconsul.server.standing.keeper import Standing
    from proconsul.wire.raft import RaftPeer

log = logging.getLogger("proconsul.server")

SEARCH_S, SEARCH_PAUSE_S = 10.0, 0.25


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
    config, record = context.config, context.membership.current
    has_lost_record = config.agent_ca.enabled and not (
        record.datacenters or await _is_first_server(context)
    )
    if config.bootstrap or not (has_had_leader(context) or has_lost_record):
        await standing.bootstrap(servers)
    else:
        _ = scope.spawn("begin-again", _begin_again(context, standing, servers))


async def _begin_again(
    context: ServerContext, standing: Standing, servers: Sequence[RaftPeer]
) -> None:
    """An empty generation supersedes all data, so the other listed servers are asked first."""
    name, config = context.datacenter, context.config
    listed = {row.node for row in context.membership.current.members(name) if row.is_server}
    listed.discard(config.identity.node_name.lower())
    with suppress(TimeoutError):
        async with asyncio.timeout(SEARCH_S):
            while listed - {row.name.lower() for row in standing.others}:  # noqa: ASYNC110 - it is rare
                await asyncio.sleep(SEARCH_PAUSE_S)
    if holders := sorted(row.name for row in standing.others if row.last_index):
        log.error(
            "not beginning %s again, because its state is still on %s. If there is no leader, follow"
            " docs/how-to/runbooks/lost-quorum.md", name, ", ".join(holders),
        )  # fmt: skip
        if config.state_dir:
            await asyncio.to_thread(
                (config.state_dir / BOOTSTRAP_ONCE_FILE).unlink, missing_ok=True
            )
        return
    parent = latest_lineage(context.membership.current, name)
    lineage = parent.successor(str(uuid.uuid4()), 0, context.unix_ns() // 1_000_000)
    with suppress(ConfigurationError):  # a leader has reached it meanwhile
        await standing.bootstrap(servers, lineage)


async def is_empty_primary(context: ServerContext) -> bool:
    """Returns True if a primary has neither ACLs nor a signer, and is not a federation's first server."""
    config, store = context.config, context.store
    if not (config.agent_ca.enabled and config.acl.enabled and config.identity.is_primary):
        return False
    ca = store.metadata.get(AGENT_CA).value
    if (ca and ca.signers) or store.acl.token_by_secret(ANONYMOUS_SECRET).value:
        return False
    return not await _is_first_server(context)


async def _is_first_server(context: ServerContext) -> bool:
    from proconsul.cluster.tls_files import FIRST_CA_FILE  # it loads the X.509 library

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
