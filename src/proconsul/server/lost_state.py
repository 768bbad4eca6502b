"""Recognises a server of `proconsul setup` that once had state, and must not bootstrap again (ADR 40).

New ACLs, a new CA for the mesh or an empty catalog would replace what the survivors still work with.
"""

from __future__ import annotations

import asyncio

from proconsul.domain.enrolment.agent_ca import AGENT_CA
from proconsul.domain.errors import NoLeaderError
from proconsul.server.context import ServerContext
from proconsul.util.defaults import ANONYMOUS_SECRET


def has_had_leader(context: ServerContext) -> bool:
    """Returns True if the membership record shows that this datacenter was founded already."""
    row = context.membership.current.datacenter(context.datacenter)
    return context.config.agent_ca.enabled and row is not None and row.version_ns > 0


async def is_empty_primary(context: ServerContext) -> bool:
    """Returns True if a primary has neither ACLs nor a signer, and is not a federation's first server."""
    config, store = context.config, context.store
    if not (config.agent_ca.enabled and config.acl.enabled and config.identity.is_primary):
        return False
    ca = store.metadata.get(AGENT_CA).value
    if (
        (ca and ca.signers)
        or store.acl.token_by_secret(ANONYMOUS_SECRET).value
        or not config.state_dir
    ):
        return False
    from proconsul.cluster.tls_files import FIRST_CA_FILE  # it loads the X.509 library

    return not await asyncio.to_thread((config.state_dir / FIRST_CA_FILE).exists)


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
