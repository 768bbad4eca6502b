"""`ACL.Login` exchanges a credential of another system for a token, and `ACL.Logout` deletes that token.

A login holds nothing that other requests need while it waits for the issuer. It writes to the log only after
the credential is verified and a binding rule has granted something.
"""

import json
import logging
from collections import defaultdict
from copy import replace

from msgspec import UNSET

from proconsul.domain.acl import bindings, oidc
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.identities import (
    has_links,
    linked_policies,
    synthetic_policies,
    valid_policies,
)
from proconsul.domain.base import raw_time
from proconsul.domain.errors import (
    AclNotFoundError,
    DomainError,
    NoBindingError,
    PermissionDeniedError,
)
from proconsul.domain.filters.filter import FilterError
from proconsul.domain.log.messages import MessageType
from proconsul.rpc import methods
from proconsul.rpc.filters import load_filter
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import checkpoint, run_steps
from proconsul.server.acl.read_only import store_if_linked
from proconsul.server.acl.system import TOKEN_LIFE_NS_MAX, TOKEN_LIFE_NS_MIN, AclSystem
from proconsul.server.acl.tokens import Tokens
from proconsul.server.reads import RequestError, refuse
from proconsul.state.table import AUTH_METHODS, BINDING_RULES, POLICIES, ROLES, Table
from proconsul.util.clock import parse_rfc3339
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote

log = logging.getLogger("proconsul.acl")


class Logins:
    def __init__(self, system: AclSystem) -> None:
        self._system = system
        self._context = system.context
        self._rows = system.rows

    async def login(self, request: r.ACLLoginRequest, _call: Call) -> t.ACLToken:
        if (auth := request.auth) is None:
            raise RequestError("Invalid Login request: Missing auth parameters")
        if request.token:
            raise RequestError("do not provide a token when logging in")
        method = self.method(auth.auth_method)
        validator = await self._system.validators.get(method)
        identity = await validator.verify(auth.bearer_token, self._context.unix_ns() / 1e9)
        async with self._context.shared_writes.admit():
            token = await self.granted(method, identity)
            token = replace(token, description=_description(auth.meta))
            return await Tokens(self._system).issue(token, method.name)

    async def granted(
        self, method: t.ACLAuthMethod, identity: bindings.LoginIdentity
    ) -> t.ACLToken:
        """Returns the token that the binding rules give to an identity. It is not stored yet."""
        rules = await self._matching_rules(method, identity)
        token = await self._with_capitals(await self._bind(rules, identity), rules, identity)
        if not self.method(method.name).is_same(method):
            raise RequestError("the auth method was changed during the login: log in again")
        if not has_links(token):
            raise NoBindingError(
                f"of the auth method {method.name} grants anything to this identity"
            )
        name = self._token_name(method, identity) or UNSET
        return self._expiring(replace(token, name=name, local=not method.is_global), method)

    def _expiring(self, token: t.ACLToken, method: t.ACLAuthMethod) -> t.ACLToken:
        """Returns a new token that ends with the method's lifetime or its deadline, whichever is first.

        Raises `PermissionDeniedError` if the time until the deadline is too short for any token.
        """
        ttl_ns = method.max_token_ttl_ns or (oidc.TOKEN_TTL_NS if method.type == oidc.TYPE else 0)
        if not (deadline := method.max_expiration_time):
            return replace(token, expiration_ttl_ns=ttl_ns)
        now_ns = self._context.unix_ns()
        left_ns = min(int(parse_rfc3339(deadline)) * 10**9 - now_ns, TOKEN_LIFE_NS_MAX)
        if left_ns <= TOKEN_LIFE_NS_MIN:
            raise PermissionDeniedError(
                f"the logins of the auth method {method.name} end at {deadline}: ask an"
                " administrator to change its MaxExpirationTime"
            )
        if 0 < ttl_ns < left_ns:
            return replace(token, expiration_ttl_ns=ttl_ns)
        return replace(token, raw_expiration_time=raw_time(now_ns + left_ns))

    def _token_name(self, method: t.ACLAuthMethod, identity: bindings.LoginIdentity) -> str:
        """Returns "" and logs why if the token cannot have its name, which is no reason to fail a login."""
        if not method.token_name_format:
            return ""
        try:
            refuse(self._system.token_name_refusal())
            return bindings.token_name(method, identity.variables)
        except DomainError as error:
            log.warning("A token of the auth method %s gets no name: %s", method.name, error)
            return ""

    def method(self, name: str) -> t.ACLAuthMethod:
        """Returns an auth method that can issue tokens here and now."""
        here = self._context.datacenter
        primary = self._system.primary_datacenter
        if (method := self._rows.find_by_name(AUTH_METHODS, name)) is None:
            # Consul searches errors for phrases such as "No cluster leader", so only real names are quoted.
            shown = f" {go_quote(name)}" if t.AUTH_METHOD_NAME.fullmatch(name) else ""
            raise AclNotFoundError(f"auth method{shown} not found in {here}")
        if method.is_global and not self._system.is_primary:
            raise RequestError(
                f"the auth method {method.name} issues global tokens, but {here} is no longer the primary "
                f"datacenter: create it in {primary} and log in there, or make its TokenLocality local"
            )
        return method

    async def _matching_rules(
        self, method: t.ACLAuthMethod, identity: bindings.LoginIdentity
    ) -> list[t.ACLBindingRule]:
        name = go_lower(method.name)
        matching = []
        query = self._rows.all(BINDING_RULES, lambda rule: go_lower(rule.auth_method) == name)
        for rule in (await run_steps(query)).value:
            await checkpoint()
            try:
                selector = await load_filter(rule.selector, type(identity.fields))
                if await run_steps(selector.select([identity.fields])):
                    matching.append(rule)
            except FilterError as error:
                # Skipping the rule is not safe, since its policies may deny.
                raise RequestError(f"binding rule {rule.id}: {error}") from None
        return matching

    async def _bind(
        self, rules: list[t.ACLBindingRule], identity: bindings.LoginIdentity
    ) -> t.ACLToken:
        """Returns a token with what the rules grant."""
        names = defaultdict[str, list[str]](list)
        templates = []
        for rule in rules:
            try:
                if rule.bind_type == bindings.TEMPLATE:
                    templates.append(bindings.bound_template(rule, identity.variables))
                else:
                    names[rule.bind_type].append(bindings.bound_name(rule, identity.variables))
            except DomainError as error:
                raise PermissionDeniedError(f"binding rule {rule.id}: {error}") from None
        await store_if_linked(
            self._system, [t.ACLLink(name=name) for name in names[bindings.POLICY]]
        )
        for rule in rules:  # otherwise, `admin${value.x}` would bind `admin`
            empty = bindings.empty_variables(rule, identity.variables)
            if empty and self._grants(rule, identity):
                raise PermissionDeniedError(
                    f"binding rule {rule.id}: {empty[0]} is missing or empty: "
                    "supply it, or require it in the rule's selector"
                )
        await self._refuse_reserved(rules, identity)
        here = self._context.datacenter
        return t.ACLToken(
            policies=self._links(POLICIES, names[bindings.POLICY]),
            roles=self._links(ROLES, names[bindings.ROLE]),
            service_identities=[t.ACLServiceIdentity(name) for name in names[bindings.SERVICE]],
            node_identities=[t.ACLNodeIdentity(name, here) for name in names[bindings.NODE]],
            templated_policies=templates,
        )

    async def _refuse_reserved(
        self, rules: list[t.ACLBindingRule], identity: bindings.LoginIdentity
    ) -> None:
        """Raises `PermissionDeniedError` if a claim chooses a reserved name that no fixed rule grants.

        Skipping the rule is not safe, since the other policies of a role may deny.
        """
        fixed = {
            (rule.bind_type, go_lower(rule.bind_name))
            for rule in rules
            if not bindings.has_variables(rule)
        }
        for rule in rules:
            kind = rule.bind_type
            name = go_lower(bindings.interpolate(rule.bind_name, identity.variables))
            if (kind, name) in fixed:
                continue
            if await self._is_reserved(kind, name):
                raise PermissionDeniedError(
                    f"binding rule {rule.id}: a claim cannot choose the {kind} {name}, because that"
                    " gives access to everything: bind it by a rule with a selector and a fixed name"
                )

    async def _is_reserved(self, bind_type: str, name: str) -> bool:
        """Returns True if only a rule without variables may bind this name, which is in lower case."""
        policies = self._policies_of(bind_type, name)
        if bindings.is_reserved(bind_type, name, (policy.id for policy in policies)):
            return True
        for policy in policies:  # Each counts alone, since they may be for different datacenters.
            if (await self._system.resolver.authorizer_of([policy])).acl_write():
                return True
        return False

    def _policies_of(self, bind_type: str, name: str) -> list[t.ACLPolicy]:
        """Returns the stored and the templated policies that a bind name stands for, in any datacenter."""
        if bind_type == bindings.POLICY:
            policy = self._rows.stored_by_name(POLICIES, name)
            return [policy] if policy else []
        role = self._rows.stored_by_name(ROLES, name) if bind_type == bindings.ROLE else None
        if role is None:
            return []
        linked = (self._rows.stored(POLICIES, link.id) for link in role.policies or ())
        return [*filter(None, linked), *synthetic_policies(role)]

    async def _with_capitals(
        self, token: t.ACLToken, rules: list[t.ACLBindingRule], identity: bindings.LoginIdentity
    ) -> t.ACLToken:
        """Adds identities in the caller's own spelling, under which it will register.

        ACL rules are case-sensitive and the catalog is not, so capitals must not evade a rule that denies.
        """
        spelled = [
            found
            for rule in rules
            if (found := bindings.spelled_identity(rule, identity.variables))
        ]
        if not spelled:
            return token
        authorizer = await self._authorizer(token)
        services = list(token.service_identities or ())
        nodes = list(token.node_identities or ())
        for kind, name in spelled:
            lower = name.lower()
            if kind == bindings.NODE:
                if authorizer.node_write(lower):
                    nodes.append(t.ACLNodeIdentity(name, self._context.datacenter))
            elif all(map(authorizer.service_write, (lower, f"{lower}-sidecar-proxy"))):
                services.append(t.ACLServiceIdentity(name))
        return replace(token, service_identities=services, node_identities=nodes)

    async def _authorizer(self, token: t.ACLToken) -> Authorizer:
        """Returns the permissions of a token that is not stored yet, with the policies of all datacenters."""
        role_ids = [link.id for link in token.roles or ()]
        roles = (await run_steps(self._rows.by_ids(ROLES, role_ids))).value
        linked = (await run_steps(self._rows.by_ids(POLICIES, linked_policies(token, roles)))).value
        policies = [*linked, *valid_policies(token, roles, (), self._context.datacenter)]
        return await self._system.resolver.authorizer_of(policies)

    def _grants(self, rule: t.ACLBindingRule, identity: bindings.LoginIdentity) -> bool:
        """False if the rule names a role or policy that does not exist."""
        if rule.bind_type == bindings.ROLE:
            return bool(self._links(ROLES, [bindings.bound_name(rule, identity.variables)]))
        if rule.bind_type == bindings.POLICY:
            return bool(self._links(POLICIES, [bindings.bound_name(rule, identity.variables)]))
        return True

    def _links[Named: (t.ACLPolicy, t.ACLRole)](
        self, table: Table[Named], names: list[str]
    ) -> list[t.ACLLink]:
        """Returns links to those roles or policies that exist."""
        return [
            t.ACLLink(row.id) for name in names if (row := self._rows.stored_by_name(table, name))
        ]

    async def logout(self, request: r.ACLLogoutRequest, _call: Call) -> bool:
        token = self._rows.find_by_secret(request.token)
        if self._context.is_branch and token and not token.local:  # the primary lacks this secret
            by_accessor = r.ACLBranchLogoutRequest(accessor_id=token.accessor_id)
            return await self._system.call_primary(methods.ACL_BRANCH_LOGOUT, by_accessor)
        if not self._system.is_primary and not (token and token.local):  # it may not be copied yet
            return await self._system.call_primary(methods.ACL_LOGOUT, request)
        if token is None:
            raise AclNotFoundError
        if not token.auth_method:
            raise PermissionDeniedError("token wasn't created via login")
        command = r.ACLTokenBatchDeleteRequest([token.accessor_id])
        await self._system.write(MessageType.ACL_TOKEN_DELETE, command, "token", token.secret_id)
        return True


def _description(meta: dict[str, str] | None) -> str:
    """Returns Consul's text, which programs parse to find their tokens."""
    encoded = json.dumps(meta, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
    return f"token created via login: {encoded}" if meta else "token created via login"


def endpoints(system: AclSystem) -> list[Endpoint]:
    logins = Logins(system)
    return [
        Endpoint(methods.ACL_LOGIN, Cost.WRITE, logins.login, system.to_logins, needs_token=False),
        Endpoint(
            methods.ACL_LOGOUT, Cost.WRITE, logins.logout, system.to_tokens, needs_token=False
        ),
    ]
