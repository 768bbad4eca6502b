"""Carries out the removals that the roles of the datacenters list (`domain.federation.roles`).

A removal is one write to that record. Everything here follows from it and may be repeated, so a restarted
server, a new leader, a new primary and a datacenter that was cut off all reach the same result.
"""

import logging

from proconsul.domain.acl import requests as r
from proconsul.domain.catalog.kubernetes import cluster_of
from proconsul.domain.federation.states import (
    FEDERATION_DELETE,
    FederationState,
    FederationStateRequest,
)
from proconsul.domain.log.messages import MessageType
from proconsul.runtime.scheduler import run_steps
from proconsul.state.table import AUTH_METHODS, TOKENS
from proconsul.util.errors import ProconsulError
lazy from proconsul.server.context import ServerContext

log = logging.getLogger("proconsul.federation")

RECHECK_S = 600.0
RETRY_S = 2.0


async def purge(context: ServerContext, datacenter: str) -> None:
    """Deletes the gateways and logins of a datacenter, if it is removed.

    Only the primary deletes what is replicated. Raises `ProconsulError`.
    """
    await _delete_auth_methods(context, datacenter)
    if not context.config.identity.is_primary:
        return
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
        if accessors := await logins_of(context, datacenter):  # a former primary has issued them
            await context.apply(
                MessageType.ACL_TOKEN_DELETE, r.ACLTokenBatchDeleteRequest(accessors)
            )


async def _delete_auth_methods(context: ServerContext, datacenter: str) -> None:
    """Those of a former primary would work again after its next promotion."""
    query = context.store.acl.all(AUTH_METHODS, lambda row: cluster_of(row.name) == datacenter)
    names = [row.name for row in (await run_steps(query)).value]
    if names and datacenter in context.membership.refresh().roles.removed - {context.datacenter}:
        await context.apply(
            MessageType.ACL_AUTH_METHOD_DELETE, r.ACLAuthMethodBatchDeleteRequest(names)
        )


async def logins_of(context: ServerContext, datacenter: str) -> list[str]:
    """Returns the accessor IDs of the global tokens that the components of a Kubernetes cluster hold."""
    query = context.store.acl.all(
        TOKENS, lambda row: cluster_of(row.auth_method) == datacenter != ""
    )
    return [row.accessor_id for row in (await run_steps(query)).value]


async def purge_forever(context: ServerContext) -> None:
    """Finishes removals that were interrupted, or undone by a restore. Runs on every leader."""
    while True:
        removed = context.membership.refresh().roles.removed
        pause_s = RECHECK_S
        try:
            for datacenter in sorted(removed):
                await purge(context, datacenter)
        except ProconsulError as error:
            log.warning("failed to delete the data of a removed datacenter, will retry: %s", error)
            pause_s = RETRY_S
        if removed == context.membership.roles.removed:
            await context.membership.changed.wait(pause_s)
