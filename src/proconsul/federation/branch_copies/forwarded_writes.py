"""Refuses a write into a branch whose servers would drop a part of it (docs/design/compatibility.md).

A branch announces no capabilities in gossip, so it counts as running `BASELINE`.
"""

from proconsul.compat.releases import BASELINE
from proconsul.domain.errors import DomainError
from proconsul.domain.requirements import guarded_requirements
from proconsul.server.context import ServerContext


def check_branch_write(context: ServerContext, datacenter: str, request: object) -> None:
    """Raises `DomainError` if `datacenter` is a branch that may not store all of the request."""
    if not context.membership.roles.is_branch(datacenter):
        return
    for subject, needs in guarded_requirements(request):
        if not BASELINE.has(needs):
            raise DomainError(
                f"nothing was written, because the branch {datacenter} may run {BASELINE.label}, which"
                f" cannot store {subject}: leave that out"
            )
