"""`ACL.Role*` (agent/consul/acl_endpoint.go). The primary writes roles, secondaries have copies."""

from copy import replace

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.log.messages import MessageType
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.checks import (
    identified,
    links_by_id,
    node_identities,
    rows_of_token,
    service_identities,
    templated_policies,
)
from proconsul.server.acl.read_only import store_if_linked
from proconsul.server.acl.system import AclSystem
from proconsul.server.reads import read, with_meta
from proconsul.server.writes.check_and_set import require_unchanged
from proconsul.state.acl_queries import leads_to
from proconsul.state.table import POLICIES, ROLES
from proconsul.util.steps import map_rows


class RoleEndpoints:
    def __init__(self, system: AclSystem) -> None:
        self._system = system
        self._context = system.context
        self._rows = system.rows

    async def read(self, request: r.ACLRoleGetRequest, call: Call) -> r.ACLRoleResponse:
        call.authorizer.require("acl:read")
        return await read(
            self._context,
            request,
            lambda: (
                self._rows.by_id(ROLES, request.role_id)
                if request.role_id
                else self._rows.by_name(ROLES, request.role_name)
            ),
            lambda found: r.ACLRoleResponse(role=found),
            until_changed=True,
        )

    async def list(self, request: r.ACLRoleListRequest, call: Call) -> r.ACLRoleListResponse:
        call.authorizer.require("acl:read")

        def wanted(role: t.ACLRole) -> bool:
            return not request.policy or leads_to(role.policies, request.policy)

        return await self._system.listed(
            request,
            lambda: self._rows.all(ROLES, wanted),
            lambda rows: r.ACLRoleListResponse(roles=rows),
        )

    async def batch_read(
        self, request: r.ACLRoleBatchGetRequest, call: Call
    ) -> r.ACLRoleBatchResponse:
        ids = request.role_ids if call.authorizer.acl_read() else None
        return await self._system.listed(
            request,
            lambda: self._rows.by_ids(ROLES, ids or ()),
            lambda rows: r.ACLRoleBatchResponse(roles=rows),
        )

    async def resolve(
        self, request: r.ACLRoleBatchGetRequest, _call: Call
    ) -> r.ACLRoleBatchResponse:
        """For agents that resolve a token: those of its roles that they do not know yet."""
        token, valid = await self._system.resolver.roles_of(request.token)
        rows: dict[str, t.ACLRole | None] = {
            **{link.id: None for link in token.roles or ()},
            **{role.id: role for role in valid},
        }
        found = rows_of_token(request.role_ids, rows)
        if found:
            found = await run_steps(map_rows(found, self._rows.refresher(ROLES)))
        return with_meta(self._context, r.ACLRoleBatchResponse(roles=found))

    async def set(self, request: r.ACLRoleSetRequest, call: Call) -> t.ACLRole:
        call.authorizer.require("acl:write")
        await store_if_linked(self._system, request.role.policies)
        role = identified(self._rows, ROLES, request.role)
        role = replace(
            role,
            policies=links_by_id(self._rows, POLICIES, role.policies, ids_must_exist=False),
            service_identities=service_identities(role.service_identities, "role"),
            node_identities=node_identities(role.node_identities, "role"),
            templated_policies=templated_policies(role.templated_policies),
        ).hashed()
        command = r.ACLRoleBatchSetRequest([role])
        await self._context.settled(MessageType.ACL_ROLE_SET, command)
        identified(self._rows, ROLES, request.role)  # It may have been deleted meanwhile.
        require_unchanged(self._rows.find(ROLES, role.id), request.cas)
        await self._system.write(MessageType.ACL_ROLE_SET, command, "role", role.id)
        return self._rows.find(ROLES, role.id) or role

    async def delete(self, request: r.ACLRoleDeleteRequest, call: Call) -> str:
        call.authorizer.require("acl:write")
        role = self._rows.find(ROLES, request.role_id)
        if role is None:
            return ""
        command = r.ACLRoleBatchDeleteRequest([role.id])
        await self._system.write(MessageType.ACL_ROLE_DELETE, command, "role", role.id)
        return role.name


def endpoints(system: AclSystem) -> list[Endpoint]:
    roles = RoleEndpoints(system)
    check = system.check
    to_primary = system.to_primary
    return [
        Endpoint(methods.ACL_ROLE_READ, Cost.POINT, roles.read, check),
        Endpoint(methods.ACL_ROLE_LIST, Cost.ROWS, roles.list, check),
        Endpoint(methods.ACL_ROLE_BATCH_READ, Cost.ROWS, roles.batch_read, check),
        Endpoint(methods.ACL_ROLE_RESOLVE, Cost.ROWS, roles.resolve, check, needs_token=False),
        Endpoint(methods.ACL_ROLE_SET, Cost.WRITE, roles.set, to_primary),
        Endpoint(methods.ACL_ROLE_DELETE, Cost.WRITE, roles.delete, to_primary),
    ]
