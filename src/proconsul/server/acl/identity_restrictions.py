"""`People.Restrict`: decides which identities `*` does not admit (docs/design/certificates.md).

An identity is new while its ready role does not exist, so commands call this before they create it.
The name of a service is never restricted, because that would cut off the service.
"""

from functools import partial

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.ready_roles import IDENTITY_CHARS_MAX, IDENTITY_RULE, identity_of
from proconsul.domain.acl.types import IDENTITY_NAME
from proconsul.domain.mesh.ca.people import IdentityReport, IdentityRequest
from proconsul.domain.mesh.ca.personal_identities import IDENTITIES_MAX
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.other_sites import registrations
from proconsul.server.acl.system import AclSystem
from proconsul.server.reads import RequestError
from proconsul.state.table import ROLES
from proconsul.util.gocase import go_lower


async def _restrict(system: AclSystem, request: IdentityRequest, call: Call) -> IdentityReport:
    call.authorizer.require("acl:write")
    context = system.context
    for name in request.identities:
        if not IDENTITY_NAME.fullmatch(name) or len(name) > IDENTITY_CHARS_MAX:
            raise RequestError(f"an identity needs {IDENTITY_RULE}")
    if not context.config.agent_ca.enabled:
        if request.only_new:
            return IdentityReport()
        raise RequestError(
            "people cannot dial without agent_ca.enabled, so they have no identities"
        )
    names = _known(system, request) if request.undo else await _restrictable(system, request)
    async with context.exclusively("personal identities"):
        before = context.membership.refresh().personal
        after = before.switched(names, is_personal=not request.undo)
        if len(after.names) > max(IDENTITIES_MAX, len(before.names)):
            raise RequestError(
                f"at most {IDENTITIES_MAX} identities can be restricted: free an unused one with"
                " `proconsul people restrict -undo IDENTITY`"
            )
        if after != before:
            await context.membership.commit(after)
    restricted = tuple(name for name in request.identities if name in after.names)
    needed = Capability.PERSONAL_IDENTITIES
    outdated = tuple(
        name
        for name in context.replicas.datacenters_without(needed)
        if not (context.membership.roles.is_branch(name) and system.sites.has_stated(name, needed))
    )
    return IdentityReport(restricted, outdated if restricted else ())


def _known(system: AclSystem, request: IdentityRequest) -> set[str]:
    """Returns the identities to release. Raises `RequestError` for one that was never restricted."""
    ever = dict(system.context.membership.refresh().personal.changes)
    for name in sorted(set(request.identities) - ever.keys()):
        raise RequestError(f"{name} was never restricted: see `proconsul people list`")
    return set(request.identities)


async def _restrictable(system: AclSystem, request: IdentityRequest) -> set[str]:
    """Returns the identities to restrict. Raises `RequestError` for a name that must be a mistake."""
    roles = (await run_steps(system.rows.all(ROLES, lambda _: True))).value
    existing = {identity_of(go_lower(role.name)) for role in roles}
    names = set(request.identities) - set(system.context.membership.refresh().personal.names)
    if request.only_new:
        names -= existing
    services = (
        await registrations(system.context, system.sites, names, request.token) if names else []
    )
    if request.only_new:
        return names - {name for name, _ in services}
    for name, site in services:
        raise RequestError(
            f"{name} is a service in {site}, which `*` would then no longer admit either"
        )
    for name in sorted(names - existing):
        raise RequestError(f"no role dials as {name}: see `proconsul people list`")
    return names


def endpoints(system: AclSystem) -> list[Endpoint]:
    return [Endpoint(methods.PEOPLE_RESTRICT, Cost.WRITE, partial(_restrict, system), system.check)]
