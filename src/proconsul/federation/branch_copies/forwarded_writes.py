"""Refuses a write into a branch whose servers would drop a part of it (docs/design/compatibility.md).

A branch announces no capabilities in gossip, so it is asked. That happens only for the rare write with a
field that `OUTDATED` lacks. One server is enough: the write takes the same route, and a current server
checks its own leader.
"""

from proconsul.compat.releases import BASELINE, BASELINE_VERSION, OUTDATED, Release
from proconsul.domain.errors import DomainError, UnknownMethodError
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.requirements import guarded_requirements
from proconsul.rpc import methods
from proconsul.server.context import ServerContext


async def check_branch_write(context: ServerContext, datacenter: str, request: object) -> None:
    """Raises `DomainError` if `datacenter` is a branch that may not store all of the request."""
    if not context.membership.roles.is_branch(datacenter):
        return
    found = [row for row in guarded_requirements(request) if not OUTDATED.has(row.needs)]
    if not found:
        return
    release = await _release_of(context, datacenter)
    for subject, needs in found:
        if not release.has(needs):
            remedy = f"upgrade it to {BASELINE_VERSION} first, or " if release.is_outdated else ""
            raise DomainError(
                f"nothing was written, because the branch {datacenter} may run {release.label}, which"
                f" cannot store {subject}: {remedy}leave that out"
            )


async def _release_of(context: ServerContext, branch: str) -> Release:
    """Returns the oldest release that the branch may run, by calling a method that `BASELINE` has added."""
    request = DCSpecificRequest(datacenter=branch, allow_stale=True)
    try:
        await context.call_datacenter(methods.CONNECT_CA_LEAF_HOLDERS, branch, request)
    except UnknownMethodError:
        return OUTDATED
    return BASELINE
