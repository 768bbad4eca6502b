"""`People.Add`: gives a person a token, by the rules of `person_roles`. It creates no roles."""

from copy import replace
from functools import partial

from proconsul.domain.acl.people import NAME, NAME_RULE, description_of
from proconsul.domain.acl.ready_roles import READ_ROLE
from proconsul.domain.acl.types import ACLLink, ACLToken
from proconsul.domain.federation.removed_people import ssh_access_of
from proconsul.domain.mesh.ca.people import AddPersonRequest, PersonAddition
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.acl import people, person_roles
from proconsul.server.acl.system import AclSystem
from proconsul.server.acl.tokens import Tokens
from proconsul.server.reads import RequestError


async def _add(system: AclSystem, request: AddPersonRequest, call: Call) -> PersonAddition:
    call.authorizer.require("acl:write")
    name = request.name
    if request.dry_run and not name:
        await _check_identities(system, request, request.roles)
        return PersonAddition(request.roles)
    if not NAME.fullmatch(name):
        raise RequestError(f"a person's name has {NAME_RULE}, in lower case")
    async with people.exclusively(system.context, name):
        kept = () if request.roles else await person_roles.kept_roles(system, name)
        roles = request.roles or kept or (READ_ROLE,)
        await _check_identities(system, request, roles)
        plan = PersonAddition(
            roles=roles,
            keeps_roles=bool(kept),
            ssh=ssh_access_of(system.context.membership.refresh(), name),
            ends_ssh=bool(request.roles) and person_roles.ends_ssh_access(system, name, roles),
        )
        if request.dry_run:
            ending = request.roles and await person_roles.superseded(
                system, name, roles, request.token
            )
            return replace(plan, ended_tokens=len(ending))
        tokens = Tokens(system)
        token = ACLToken(
            description=description_of(name),
            roles=[ACLLink(name=role) for role in roles],
            expiration_ttl_ns=request.ttl_ns,
        )
        tokens.validate_new(token)
        ended = (
            await person_roles.supersede(system, name, roles, request.token) if request.roles else 0
        )
        return replace(plan, ended_tokens=ended, token=await tokens.create(token))


async def _check_identities(
    system: AclSystem, request: AddPersonRequest, roles: tuple[str, ...]
) -> None:
    """A renewal is checked too, because the service may be younger than her role."""
    if not request.as_service:
        await person_roles.refuse_services(system, roles, request.token)


def endpoints(system: AclSystem) -> list[Endpoint]:
    return [Endpoint(methods.PEOPLE_ADD, Cost.WRITE, partial(_add, system), system.check)]
