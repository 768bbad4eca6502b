"""`ACL.BindingRule*`. A rule is checked against the attributes that its auth method provides."""

from copy import replace

from msgspec import UNSET

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl import bindings
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.catalog.validate import is_uuid
from proconsul.domain.errors import DomainError
from proconsul.domain.filters.filter import FilterError
from proconsul.domain.log.messages import MessageType
from proconsul.rpc import methods
from proconsul.rpc.filters import load_filter
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.acl.read_only import store_if_linked
from proconsul.server.acl.system import AclSystem
from proconsul.server.context import new_id
from proconsul.server.reads import RequestError, read
from proconsul.server.writes.check_and_set import require_unchanged
from proconsul.state.table import AUTH_METHODS, BINDING_RULES
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote
from proconsul.util.refusal import Refusal


class BindingRules:
    def __init__(self, system: AclSystem) -> None:
        self._system = system
        self._context = system.context
        self._rows = system.rows

    async def read(
        self, request: r.ACLBindingRuleGetRequest, call: Call
    ) -> r.ACLBindingRuleResponse:
        call.authorizer.require("acl:read")
        return await read(
            self._context,
            request,
            lambda: self._rows.by_id(BINDING_RULES, request.binding_rule_id),
            lambda found: r.ACLBindingRuleResponse(binding_rule=found),
            until_changed=True,
        )

    async def list(
        self, request: r.ACLBindingRuleListRequest, call: Call
    ) -> r.ACLBindingRuleListResponse:
        call.authorizer.require("acl:read")

        def wanted(rule: t.ACLBindingRule) -> bool:
            return go_lower(request.auth_method) in ("", go_lower(rule.auth_method))

        return await self._system.listed(
            request,
            lambda: self._rows.all(BINDING_RULES, wanted),
            lambda rows: r.ACLBindingRuleListResponse(binding_rules=rows),
        )

    async def set(self, request: r.ACLBindingRuleSetRequest, call: Call) -> t.ACLBindingRule:
        call.authorizer.require("acl:write")
        rule = self._identified(request.binding_rule)
        if not rule.auth_method:
            raise RequestError("Invalid Binding Rule: no AuthMethod is set")
        method = self._rows.by_name(AUTH_METHODS, rule.auth_method).value
        if method is None:
            raise RequestError(f"cannot find auth method with name {go_quote(rule.auth_method)}")
        if not (rule.bind_vars and rule.bind_vars.name):
            rule = replace(rule, bind_vars=UNSET)
        blank = (await self._system.validators.get(method)).blank
        try:
            await load_filter(rule.selector, type(blank.fields))
        except FilterError as error:
            raise RequestError(f"invalid Binding Rule: Selector is invalid: {error}") from None
        if problem := _target_problem(rule, blank):
            raise RequestError(f"Invalid Binding Rule: {problem}")
        if rule.bind_type in (bindings.POLICY, bindings.TEMPLATE):
            failure = f"fails logins with the BindType {rule.bind_type}"
            if problem := self._context.raft_servers().refusal(
                Capability.TEMPLATED_POLICIES, failure
            ):
                raise RequestError(f"{problem}, or bind a role")
        if rule.bind_type == bindings.POLICY:
            await store_if_linked(self._system, [t.ACLLink(name=rule.bind_name)])
        command = r.ACLBindingRuleBatchSetRequest([rule])
        await self._context.settled(MessageType.ACL_BINDING_RULE_SET, command)
        self._identified(request.binding_rule)  # It may have been deleted meanwhile.
        require_unchanged(self._find(rule.id), request.cas)
        await self._context.apply(MessageType.ACL_BINDING_RULE_SET, command)
        return self._find(rule.id) or rule

    def _identified(self, rule: t.ACLBindingRule) -> t.ACLBindingRule:
        """Returns a new rule with an ID, or a changed one with its auth method."""
        if not rule.id:
            return replace(rule, id=new_id(lambda new: self._find(new) is not None))
        if not is_uuid(rule.id):
            raise RequestError("Binding Rule ID invalid UUID")
        if (existing := self._find(rule.id)) is None:
            raise RequestError(f"cannot find binding rule {rule.id}")
        if rule.auth_method not in ("", existing.auth_method):
            raise RequestError("the AuthMethod field of an Binding Rule is immutable")
        return replace(rule, auth_method=existing.auth_method)

    async def delete(self, request: r.ACLBindingRuleDeleteRequest, call: Call) -> bool:
        call.authorizer.require("acl:write")
        if (rule := self._find(request.binding_rule_id)) is None:
            return False
        command = r.ACLBindingRuleBatchDeleteRequest([rule.id])
        await self._context.apply(MessageType.ACL_BINDING_RULE_DELETE, command)
        return True

    def _find(self, rule_id: str) -> t.ACLBindingRule | None:
        return self._rows.by_id(BINDING_RULES, rule_id).value


def _target_problem(rule: t.ACLBindingRule, blank: bindings.LoginIdentity) -> Refusal | None:
    """Returns why the rule cannot grant anything to any identity, or None."""
    if not rule.bind_type or not rule.bind_name:
        return Refusal(f"no {'BindName' if rule.bind_type else 'BindType'} is set")
    if rule.bind_type not in bindings.BIND_TYPES:
        return Refusal(
            f"unknown BindType {go_quote(rule.bind_type)}. Use {', '.join(bindings.BIND_TYPES)}"
        )
    is_template = rule.bind_type == bindings.TEMPLATE
    if rule.bind_vars and not is_template:
        return Refusal(f"BindVars can only be set if the BindType is {bindings.TEMPLATE}")
    bind = bindings.bound_template if is_template else bindings.bound_name
    try:
        bind(rule, dict.fromkeys(blank.variables, "example"))
    except DomainError as error:
        return Refusal(f"invalid BindName{' or BindVars' if is_template else ''}: {error}")
    return None


def endpoints(system: AclSystem) -> list[Endpoint]:
    rules = BindingRules(system)
    prepare = system.to_logins
    return [
        Endpoint(methods.ACL_BINDING_RULE_READ, Cost.POINT, rules.read, prepare),
        Endpoint(methods.ACL_BINDING_RULE_LIST, Cost.ROWS, rules.list, prepare),
        Endpoint(methods.ACL_BINDING_RULE_SET, Cost.WRITE, rules.set, prepare),
        Endpoint(methods.ACL_BINDING_RULE_DELETE, Cost.WRITE, rules.delete, prepare),
    ]
