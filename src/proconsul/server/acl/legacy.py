"""The calls of before Consul 1.4, and the status of replication (agent/consul/acl_endpoint_legacy.go).

Legacy tokens carry their rules themselves, and everybody who knows a token's secret may read it. Old
agents ask `ACL.GetPolicy`. The other calls are for the HTTP interface of that time.
"""

from copy import replace

from proconsul.acl.resolver import ROOTS
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.legacy import ACL, legacy_of, legacy_policy
from proconsul.domain.acl.rules import Syntax
from proconsul.domain.errors import (
    AclDisabledError,
    AclNotFoundError,
    BootstrapClosedError,
    PermissionDeniedError,
)
from proconsul.domain.log.messages import MessageType
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.workers import compute
from proconsul.server.acl import machine_tokens
from proconsul.server.acl.system import AclSystem
from proconsul.server.context import new_id
from proconsul.server.reads import RequestError, read, with_meta
from proconsul.util.defaults import ANONYMOUS_SECRET


class Legacy:
    def __init__(self, system: AclSystem) -> None:
        self._system = system
        self._context = system.context
        self._rows = system.rows

    async def bootstrap(self, _request: DCSpecificRequest, _call: Call) -> ACL:
        """The first token, as a legacy one."""
        if not self._system.is_primary:
            raise AclDisabledError
        if not self._rows.can_bootstrap()[0]:
            raise BootstrapClosedError
        acl = ACL(id=self._new_secret(), name="Bootstrap Token", type=t.TYPE_MANAGEMENT)
        datacenter = self._system.primary_datacenter
        command = r.ACLRequest(datacenter=datacenter, op="bootstrap-now", acl=acl)
        await self._context.apply(MessageType.ACL, command)
        stored = self._rows.token_by_secret(acl.id).value
        return (stored and legacy_of(stored)) or acl

    async def apply(self, request: r.ACLRequest, call: Call) -> str:
        call.authorizer.require("acl:write")
        acl = request.acl
        if request.op == "set" and not acl.id:
            acl = replace(acl, id=self._new_secret())
        if not acl.id:
            raise RequestError("Missing ACL ID")
        if request.op == "set":
            await self._check(acl)
        elif request.op != "delete":
            raise RequestError("Invalid ACL Operation")
        elif acl.id == ANONYMOUS_SECRET:
            raise PermissionDeniedError("Cannot delete anonymous token")
        else:
            await machine_tokens.before_delete(
                self._context, self._rows.token_by_secret(acl.id).value
            )
        command = replace(request, acl=acl)
        result = await self._system.write(MessageType.ACL, command, "token", acl.id)
        return result if isinstance(result, str) else ""

    def _new_secret(self) -> str:
        return new_id(lambda new: self._rows.token_by_secret(new).value is not None)

    async def _check(self, acl: ACL) -> None:
        if acl.type not in (t.TYPE_CLIENT, t.TYPE_MANAGEMENT):
            raise RequestError("Invalid ACL Type")
        existing = self._rows.token_by_secret(acl.id).value
        if existing is not None and existing.uses_new_fields():
            raise RequestError("Cannot use legacy endpoint to modify a non-legacy token")
        if acl.id in ROOTS:
            raise PermissionDeniedError("Cannot modify root ACL")
        stored = existing.rules if existing else ""
        try:
            await self._system.check_rules(acl.name, acl.rules, Syntax.LEGACY, stored)
        except RequestError as error:
            raise RequestError(f"ACL rule compilation failed: {error}") from error

    async def get(self, request: r.ACLSpecificRequest, _call: Call) -> r.IndexedACLs:
        def build(token: t.ACLToken | None) -> r.IndexedACLs:
            found = None if token is None else legacy_of(token)
            return r.IndexedACLs(acls=None if found is None else [found])

        return await read(
            self._context, request, lambda: self._rows.token_by_secret(request.acl), build
        )

    async def list(self, request: DCSpecificRequest, call: Call) -> r.IndexedACLs:
        call.authorizer.require("acl:write")

        now_ns = self._context.unix_ns
        return await self._system.listed(
            request,
            lambda: self._rows.tokens(local=False, global_=True),
            lambda acls: r.IndexedACLs(acls=acls or None),
            lambda token: None if token.is_expired(now_ns()) else legacy_of(token),
        )

    async def get_policy(
        self, request: r.ACLPolicyResolveLegacyRequest, _call: Call
    ) -> r.ACLPolicyResolveLegacyResponse:
        """A token's merged rules, unless the caller has them already."""
        if not self._system.is_primary:
            raise AclDisabledError
        token, _, policies = await self._system.resolver.rows_of(request.acl)
        if not policies:
            raise AclNotFoundError
        versions = [(row.id, row.modify_index) for row in policies]
        merged = await compute(self._system.resolver.merged_rules, policies)
        policy = legacy_policy(versions, merged)
        settings = self._system.settings
        parent = "manage" if token.type == t.TYPE_MANAGEMENT else settings.default_policy
        tag = f"{parent}:{policy['ID']}"
        is_known = request.e_tag == tag
        response = r.ACLPolicyResolveLegacyResponse(
            e_tag=tag,
            parent="" if is_known else parent,
            policy=None if is_known else policy,
            ttl_ns=int(settings.token_ttl_s * 1e9),
        )
        return with_meta(self._context, response)


def endpoints(system: AclSystem) -> list[Endpoint]:
    legacy = Legacy(system)
    check = system.check
    return [
        Endpoint(methods.ACL_BOOTSTRAP, Cost.WRITE, legacy.bootstrap, needs_token=False),
        Endpoint(methods.ACL_APPLY, Cost.WRITE, legacy.apply, check),
        Endpoint(methods.ACL_GET, Cost.POINT, legacy.get, check, needs_token=False),
        Endpoint(methods.ACL_LIST, Cost.ROWS, legacy.list, check),
        Endpoint(methods.ACL_GET_POLICY, Cost.ROWS, legacy.get_policy, needs_token=False),
    ]
