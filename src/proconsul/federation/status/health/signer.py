"""The findings about a datacenter that cannot sign for agents. Only its leader makes them."""

import asyncio

from proconsul.domain.diagnosis.causes import health
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.enrolment.agent_ca import AGENT_CA
from proconsul.domain.federation.remedies import NO_HELP, Action, Step, provided, run, wait
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.runtime.scope import run_concurrently
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError

PROGRESS_S = 1.0
_ROTATE = "tls", "ca", "rotate", "-detach"


async def signer_faults(context: ServerContext) -> list[Finding]:
    """Returns at most one finding, within `PROGRESS_S`."""
    if not context.config.agent_ca.enabled:
        return []
    name = context.datacenter
    state = context.store.metadata.get(AGENT_CA).value
    record = context.membership.current
    remedy = wait("it is replaced automatically")
    if not (state and state.signers and all(map(state.signer, record.trust.roots[-1:]))):
        reason = f"{name} has no signer for agents, so it renews no certificates"
        remedy += provided("its servers have lost their state", (Step(Action.RESTORE, name),))
        return [
            health.AUTHORITY_INVALID.found(
                reason, datacenter=name, remedy=remedy + provided(NO_HELP, run("", *_ROTATE))
            )
        ]
    root = state.trust.signing_root
    is_retired = record.trust.roots and root not in record.trust.roots
    if state.signer(root) and not is_retired:
        return []
    # The rotation may wait for a machine or a gateway that cannot be enrolled without a signer.
    others = (
        filter(record.datacenter, record.datacenters) if context.config.identity.is_primary else ()
    )
    calls = (
        _awaited(context, datacenter)
        for datacenter in sorted({name, *(set(others) - record.roles.branches)})
    )
    awaited = [each for names in await run_concurrently("awaited", calls) for each in names]
    if awaited:
        remedy += provided(NO_HELP, run("", *_ROTATE, *(f"-skip={each}" for each in awaited)))
    reason = f"{name} has no signer for agents until the rotation of their CA goes on"
    return [health.AUTHORITY_INVALID.found(reason, datacenter=name, remedy=remedy)]


async def _awaited(context: ServerContext, datacenter: str) -> list[str]:
    """Returns its agents that have not confirmed the phase, or the datacenter if it does not respond."""
    request = DCSpecificRequest(datacenter=datacenter)
    try:
        async with asyncio.timeout(PROGRESS_S):
            progress = await context.call(methods.AGENT_CA_PROGRESS, request)
    except ProconsulError, TimeoutError:
        return [] if datacenter == context.datacenter else [datacenter]
    return [f"{datacenter}/{node}" for node, _ in progress.waiting]
