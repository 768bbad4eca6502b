"""Grants service names to a branch as a whole, and withdraws them (docs/design/branches.md).

A machine's grant only lets it run a service. This one lets calls and DNS fail over to the branch.
"""

import logging

from msgspec import json

from proconsul.domain.enrolment.grants import GrantRequest, check_grantable, check_names
from proconsul.domain.errors import GrantRefusedError
from proconsul.domain.federation.branch_names import NAMES_BYTES_MAX
from proconsul.domain.federation.roles import Roles
from proconsul.server.context import ServerContext

log = logging.getLogger("proconsul.enrolment")


def changed_roles(roles: Roles, request: GrantRequest, here: str) -> Roles:
    """Returns the roles after a request in the datacenter `here`. Raises `DomainError`."""
    branch = request.target
    check_names(request.services)
    if not request.withdraw:
        check_grantable(request.services)
    if roles.is_branch(here):
        raise GrantRefusedError(f"{here} is a branch: run this in a full member of the federation")
    if branch not in roles.branches:
        raise GrantRefusedError(
            f"{branch[:64]!r} is not a branch: see `proconsul federation status`"
        )
    for service in request.services:
        if request.withdraw and not roles.name_changes(branch, service):
            raise GrantRefusedError(
                f"{service} was not granted to {branch}: see `proconsul machines list`"
            )
        roles = roles.with_branch_name(branch, service, granted=not request.withdraw)
    if not request.withdraw and len(json.encode(roles.branch_names or ())) > NAMES_BYTES_MAX:
        raise GrantRefusedError(
            "too many names were granted to branches: name the branch in the upstream or in a"
            " service-resolver instead"
        )
    return roles


async def change(context: ServerContext, request: GrantRequest) -> list[str]:
    """Applies an authorized request on the leader. Returns the names that the branch has afterwards."""
    membership = context.membership
    await membership.commit(changed_roles(membership.refresh().roles, request, context.datacenter))
    log.info(
        "%s service names: branch=%s services=%s",
        "withdrew" if request.withdraw else "granted", request.target, ",".join(request.services),
    )  # fmt: skip
    return membership.roles.granted_names.get(request.target, [])
