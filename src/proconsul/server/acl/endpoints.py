"""ACLs as a subsystem of the server: all of `ACL.*`, and what the leader does for them."""

from functools import partial

from proconsul.acl.resolver import TokenResolver
from proconsul.domain.acl.enforce import (
    ACLAuthorizationResponse,
    RemoteACLAuthorizationRequest,
    authorize_all,
)
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.acl import (
    added_people,
    auth_methods,
    binding_rules,
    bootstrap,
    entrances,
    identity_restrictions,
    leader,
    legacy,
    logins,
    machine_tokens,
    people,
    policies,
    roles,
    sign_ins,
    ssh_people,
    tokens,
)
from proconsul.server.acl.other_sites import OtherSites
from proconsul.server.acl.system import AclSystem
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem


async def _authorize(  # noqa: ASYNC124 - as all handlers
    request: RemoteACLAuthorizationRequest, call: Call
) -> list[ACLAuthorizationResponse]:
    """What the caller's token may do here. Other datacenters ask this."""
    return authorize_all(call.authorizer, request.requests or [])


def endpoints(system: AclSystem) -> list[Endpoint]:
    modules = (
        bootstrap,
        tokens,
        policies,
        roles,
        auth_methods,
        binding_rules,
        logins,
        sign_ins,
        legacy,
        people,
        added_people,
        identity_restrictions,
        ssh_people,
        entrances,
    )
    return [
        *(endpoint for module in modules for endpoint in module.endpoints(system)),
        Endpoint(methods.ACL_AUTHORIZE, Cost.ROWS, _authorize, system.check),
    ]


def access_control(
    context: ServerContext, resolver: TokenResolver, sites: OtherSites | None = None
) -> Subsystem:
    """All of `ACL`, the rows that every ACL system has, and the leader routines."""
    system = AclSystem(context, resolver, sites)
    return Subsystem(
        endpoints(system),
        partial(leader.initialize, system),
        prepare_restore=partial(leader.allow_restore, system),
        primary_routines=leader.leader_routines(system, is_primary=True),
        secondary_routines=leader.leader_routines(system, is_primary=False),
        loops={
            "acl-cache": resolver.watch_remote_rows,
            "token-watches": resolver.watches.run,
            "revoked-tokens": partial(machine_tokens.follow_record, context, resolver),
        },
    )
