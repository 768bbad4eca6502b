"""Carries out the removals that the roles of the datacenters list (`domain.federation.roles`).

A removal is one write to that record. Everything here follows from it and may be repeated, so a restarted
server, a new leader, a new primary and a datacenter that was cut off all reach the same result.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from proconsul.domain.federation.states import (
    FEDERATION_DELETE,
    FederationState,
    FederationStateRequest,
)
from proconsul.domain.log.messages import MessageType
from proconsul.util.errors import ProconsulError

if TYPE_CHECKING:
    from proconsul.server.context import ServerContext

log = logging.getLogger("proconsul.federation")

RECHECK_S, RETRY_S = 600.0, 2.0


async def purge(context: ServerContext, datacenter: str) -> None:
    """Deletes the gateways of a datacenter, if it is removed and we are the primary.

    Replication deletes the copies. Raises `ProconsulError`.
    """
    async with context.shared_writes.admit():
        await context.barrier()  # it may have published its gateways just before the removal
        is_removed = datacenter in context.membership.refresh().roles.removed - {context.datacenter}
        if not is_removed or not context.config.identity.is_primary:
            return
        if context.store.federation.get(datacenter).value is not None:
            state = FederationState(datacenter=datacenter)
            request = FederationStateRequest(
                datacenter=context.datacenter, op=FEDERATION_DELETE, state=state
            )
            await context.apply(MessageType.FEDERATION_STATE, request)


async def purge_forever(context: ServerContext) -> None:
    """Finishes removals that were interrupted, or undone by a restore. Runs on the primary's leader."""
    while True:
        removed, pause_s = context.membership.refresh().roles.removed, RECHECK_S
        try:
            for datacenter in sorted(removed):
                await purge(context, datacenter)
        except ProconsulError as error:
            log.warning("failed to delete the data of a removed datacenter, will retry: %s", error)
            pause_s = RETRY_S
        if removed == context.membership.roles.removed:
            await context.membership.changed.wait(pause_s)
