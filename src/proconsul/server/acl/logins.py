"""`ACL.AuthMethod*`, `ACL.BindingRule*`, `ACL.Login` and `ACL.Logout` (agent/consul/acl_endpoint.go).

Nobody can log in yet. Auth methods and binding rules can be read, since servers of Consul in the same
quorum, or Consul's data directory, may bring some.
"""

from __future__ import annotations

from typing import Any

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint, Method
from proconsul.server.acl.filtering import require
from proconsul.server.acl.system import AclSystem
from proconsul.server.reads import RequestError, read
from proconsul.state.table import AUTH_METHODS, BINDING_RULES

_UNSUPPORTED: tuple[Method, ...] = (
    methods.ACL_AUTH_METHOD_SET,
    methods.ACL_AUTH_METHOD_DELETE,
    methods.ACL_BINDING_RULE_SET,
    methods.ACL_BINDING_RULE_DELETE,
    methods.ACL_LOGIN,
    methods.ACL_LOGOUT,
)


class Logins:
    def __init__(self, system: AclSystem) -> None:
        self._system, self._context, self._rows = system, system.context, system.rows

    async def rule(
        self, request: r.ACLBindingRuleGetRequest, call: Call
    ) -> r.ACLBindingRuleResponse:
        require(call.authorizer.acl_read())
        return await read(
            self._context,
            request,
            lambda: self._rows.by_id(BINDING_RULES, request.binding_rule_id),
            lambda found: {"binding_rule": found},
            r.ACLBindingRuleResponse,
        )

    async def rules(
        self, request: r.ACLBindingRuleListRequest, call: Call
    ) -> r.ACLBindingRuleListResponse:
        require(call.authorizer.acl_read())

        def wanted(rule: t.ACLBindingRule) -> bool:
            return request.auth_method in ("", rule.auth_method)

        return await self._system.listed(
            request,
            lambda: self._rows.all(BINDING_RULES, wanted),
            lambda rows: {"binding_rules": rows},
            r.ACLBindingRuleListResponse,
        )

    async def method(
        self, request: r.ACLAuthMethodGetRequest, call: Call
    ) -> r.ACLAuthMethodResponse:
        require(call.authorizer.acl_read())
        return await read(
            self._context,
            request,
            lambda: self._rows.by_name(AUTH_METHODS, request.auth_method_name),
            lambda found: {"auth_method": found},
            r.ACLAuthMethodResponse,
        )

    async def methods(
        self, request: r.ACLAuthMethodListRequest, call: Call
    ) -> r.ACLAuthMethodListResponse:
        require(call.authorizer.acl_read())
        return await self._system.listed(
            request,
            lambda: self._rows.all(AUTH_METHODS),
            lambda rows: {
                "auth_methods": [t.stub_of(row, t.ACLAuthMethodListStub) for row in rows] or None
            },
            r.ACLAuthMethodListResponse,
        )


async def _refuse(_request: Any, _call: Call) -> None:  # noqa: ASYNC124 - as all handlers
    raise RequestError("auth methods are not supported by this server yet: give out tokens instead")


def endpoints(system: AclSystem) -> list[Endpoint]:
    logins, prepare = Logins(system), system.to_logins
    return [
        Endpoint(methods.ACL_BINDING_RULE_READ, Cost.POINT, logins.rule, prepare),
        Endpoint(methods.ACL_BINDING_RULE_LIST, Cost.ROWS, logins.rules, prepare),
        Endpoint(methods.ACL_AUTH_METHOD_READ, Cost.POINT, logins.method, prepare),
        Endpoint(methods.ACL_AUTH_METHOD_LIST, Cost.ROWS, logins.methods, prepare),
        *(
            Endpoint(method, Cost.POINT, _refuse, prepare, needs_token=False)
            for method in _UNSUPPORTED
        ),
    ]
