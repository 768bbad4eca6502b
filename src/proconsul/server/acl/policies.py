"""`ACL.Policy*` (agent/consul/acl_endpoint.go). The primary writes policies, secondaries have copies."""

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl import builtin
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.identities import linked_policies
from proconsul.domain.acl.rules import Syntax
from proconsul.domain.log.messages import MessageType
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.acl.checks import identified, rows_of_token
from proconsul.server.acl.read_only import READ_ONLY, is_missing, store_if_linked
from proconsul.server.acl.system import AclSystem
from proconsul.server.reads import RequestError, read, with_meta
from proconsul.server.writes.check_and_set import require_unchanged
from proconsul.state.keys import uuid_key
from proconsul.state.table import POLICIES
from proconsul.util.gocase import go_lower


class Policies:
    def __init__(self, system: AclSystem) -> None:
        self._system = system
        self._context = system.context
        self._rows = system.rows

    async def read(self, request: r.ACLPolicyGetRequest, call: Call) -> r.ACLPolicyResponse:
        call.authorizer.require("acl:read")
        wanted = t.ACLLink(request.policy_id, request.policy_name)
        return await read(
            self._context,
            request,
            lambda: (
                self._rows.by_id(POLICIES, request.policy_id)
                if request.policy_id
                else self._rows.by_name(POLICIES, request.policy_name)
            ),
            lambda found: r.ACLPolicyResponse(
                policy=READ_ONLY if is_missing(self._system, wanted) else found
            ),
            until_changed=True,
        )

    async def list(self, request: r.ACLPolicyListRequest, call: Call) -> r.ACLPolicyListResponse:
        call.authorizer.require("acl:read")

        def build(stubs: list[t.ACLPolicyListStub]) -> r.ACLPolicyListResponse:
            is_known = self._context.raft_servers().has(Capability.IMPLICIT_READ_ONLY_POLICY)
            is_wanted = request.include_unstored and is_known
            if is_wanted and stubs and all(stub.id != READ_ONLY.id for stub in stubs):
                stubs.insert(1, t.stub_of(READ_ONLY, t.ACLPolicyListStub))  # sorted by ID
            return r.ACLPolicyListResponse(policies=stubs or None)

        return await self._system.listed(
            request,
            lambda: self._rows.all(POLICIES),
            build,
            lambda row: t.stub_of(row, t.ACLPolicyListStub),
        )

    async def batch_read(
        self, request: r.ACLPolicyBatchGetRequest, call: Call
    ) -> r.ACLPolicyBatchResponse:
        ids = request.policy_ids if call.authorizer.acl_read() else None
        return await self._system.listed(
            request,
            lambda: self._rows.by_ids(POLICIES, ids or ()),
            lambda rows: r.ACLPolicyBatchResponse(policies=rows),
        )

    async def resolve(
        self, request: r.ACLPolicyBatchGetRequest, _call: Call
    ) -> r.ACLPolicyBatchResponse:
        """For agents that resolve a token: those of its policies that they do not know yet."""
        token, roles, valid = await self._system.resolver.rows_of(request.token)
        rows: dict[str, t.ACLPolicy | None] = dict.fromkeys(linked_policies(token, roles))
        rows.update((policy.id, policy) for policy in valid)
        found = rows_of_token(request.policy_ids, rows)
        return with_meta(self._context, r.ACLPolicyBatchResponse(policies=found))

    async def set(self, request: r.ACLPolicySetRequest, call: Call) -> t.ACLPolicy:
        call.authorizer.require("acl:write")
        await store_if_linked(self._system, [t.ACLLink(request.policy.id)])
        policy = identified(self._rows, POLICIES, request.policy)
        stored = self._rows.find(POLICIES, policy.id)
        if name := builtin.NAMES.get(policy.id):
            if policy.datacenters is not None:
                raise RequestError(
                    f"Changing the Datacenters of the {name} policy is not permitted"
                )
            if stored is None or policy.rules not in (
                stored.rules,
                builtin.CURRENT_RULES[policy.id],
            ):
                raise RequestError(f"Changing the Rules for the {name} policy is not permitted")
        if go_lower(policy.name).startswith("builtin/") and policy.id != READ_ONLY.id:
            raise RequestError(
                "Invalid Policy: invalid Name. Names cannot be prefixed with 'builtin/'"
            )
        syntax = Syntax.LEGACY if policy.syntax else Syntax.CURRENT
        await self._system.check_rules(
            policy.name, policy.rules, syntax, stored.rules if stored else ""
        )
        policy = policy.hashed()
        command = r.ACLPolicyBatchSetRequest([policy])
        await self._context.settled(MessageType.ACL_POLICY_SET, command)
        identified(self._rows, POLICIES, request.policy)  # It may have been deleted meanwhile.
        require_unchanged(self._rows.find(POLICIES, policy.id), request.cas)
        await self._system.write(MessageType.ACL_POLICY_SET, command, "policy", policy.id)
        return self._rows.find(POLICIES, policy.id) or policy

    async def delete(self, request: r.ACLPolicyDeleteRequest, call: Call) -> str:
        call.authorizer.require("acl:write")
        if name := builtin.NAMES.get(uuid_key(request.policy_id)):
            raise RequestError(f"Delete operation not permitted on the {name} policy")
        policy = self._rows.find(POLICIES, request.policy_id)
        if policy is None:
            return ""
        command = r.ACLPolicyBatchDeleteRequest([policy.id])
        await self._system.write(MessageType.ACL_POLICY_DELETE, command, "policy", policy.id)
        return policy.name


def endpoints(system: AclSystem) -> list[Endpoint]:
    policies = Policies(system)
    check = system.check
    to_primary = system.to_primary
    return [
        Endpoint(methods.ACL_POLICY_READ, Cost.POINT, policies.read, check),
        Endpoint(methods.ACL_POLICY_LIST, Cost.ROWS, policies.list, check),
        Endpoint(methods.ACL_POLICY_BATCH_READ, Cost.ROWS, policies.batch_read, check),
        Endpoint(methods.ACL_POLICY_RESOLVE, Cost.ROWS, policies.resolve, check, needs_token=False),
        Endpoint(methods.ACL_POLICY_SET, Cost.WRITE, policies.set, to_primary),
        Endpoint(methods.ACL_POLICY_DELETE, Cost.WRITE, policies.delete, to_primary),
    ]
