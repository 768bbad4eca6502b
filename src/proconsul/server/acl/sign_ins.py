"""The RPCs by which people sign in at an OpenID provider. The primary serves them for all sites.

A branch sees every request that it forwards. So it gets only its own copy of the token, whose derived secret
works nowhere else, and it can log out only those tokens that were issued through it.

To enforce that, a token's accessor is derived from its secret and the branch. A hostile branch can still act
inside itself as a person who signs in there, as with every global token.

An SSH entrance sees the state and the code too, and gets no token. Its state is signed for that entrance
and that person, so `ACL.OIDCCallback` refuses it. The stored token is the fact that she is signed in.

The auth method `oidc` follows the documented routes and settings of Consul Enterprise. `ACL.Login` refuses
such a method, because an ID token alone does not prove who has signed in. The person's name comes from a
verified claim, and a sign-in may not set `Meta`. The provider accepts a code once, and the present leader
also remembers the states that have succeeded. The agent returns the token when its own datacenter has it, or
after 5 s. There is no device flow: many providers lack it, and it makes phishing easier.

At most 16 code exchanges are in flight for each branch or entrance, and 16 for all others. During a flood, a
real sign-in may have to be repeated. `acl:write` and the primary's snapshots reveal the client secret, with
which a stolen code can be redeemed. A server of Consul would show it to `acl:read`, so the method must be
deleted before a downgrade. Nobody can sign in through such a server.

See docs/design/certificates.md.
"""

import uuid
from copy import replace
from typing import cast

from proconsul.domain.acl import oidc, people
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.bindings import LoginIdentity
from proconsul.domain.acl.branch_secrets import derive_secret
from proconsul.domain.acl.entrance_sign_in import EntranceSignInRequest
from proconsul.domain.acl.ready_roles import dialling_role
from proconsul.domain.acl.redirects import CALLBACK_ADDRESS, redirect_uri
from proconsul.domain.acl.ssh_access import SshAccess, counts_as_sign_in
from proconsul.domain.base import raw_time
from proconsul.domain.errors import AclNotFoundError, PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Empty, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.branch_view import BranchAcls
from proconsul.server.acl.logins import Logins
from proconsul.server.acl.people import creation_time_ns
from proconsul.server.acl.system import AclSystem
from proconsul.server.acl.tokens import Tokens
from proconsul.server.acl.visitors import require_visitor
from proconsul.server.reads import RequestError
from proconsul.state.table import AUTH_METHODS, ROLES
lazy from proconsul.acl.auth.oidc_validator import OidcValidator


class SignIns:
    """Serves `ACL.OIDCAuthURL`, `ACL.OIDCCallback`, `ACL.BranchLogout`, and their forms for entrances."""

    def __init__(self, system: AclSystem) -> None:
        self._system = system
        self._context = system.context
        self._rows = system.rows
        self._logins = Logins(system)

    async def auth_url(self, request: r.ACLOIDCAuthURLRequest, call: Call) -> str:
        auth = request.auth
        if auth.meta:
            raise RequestError(
                "Meta is not supported, because the token's description names the person"
            )
        method, validator = await self._method(auth.auth_method)
        origin = oidc.SignInOrigin(method.name, auth.client_nonce, call.branch)
        return await validator.auth_url(origin, auth.redirect_uri, self._context.unix_ns() / 1e9)

    async def callback(self, request: r.ACLOIDCCallbackRequest, call: Call) -> t.ACLToken:
        auth = request.auth
        method, validator = await self._method(auth.auth_method)
        origin = oidc.SignInOrigin(method.name, auth.client_nonce, call.branch)
        now_s = self._context.unix_ns() / 1e9
        name, identity = await validator.finish(origin, auth.state, auth.code, now_s)
        async with self._context.shared_writes.admit():
            token = await self._token_of(name, method, identity, call.branch)
            # If the branch may have no copy, this raises before a useless token is stored.
            self._as_seen_from(call.branch, token)
            stored = await Tokens(self._system).issue(token, method.name)
            return self._as_seen_from(call.branch, stored)

    async def auth_url_for_entrance(self, request: EntranceSignInRequest, _call: Call) -> str:
        _, origin = self._visitor(request)
        _, validator = await self._method(origin.auth_method)
        back = redirect_uri(CALLBACK_ADDRESS)
        return await validator.auth_url(origin, back, self._context.unix_ns() / 1e9)

    async def callback_for_entrance(self, request: EntranceSignInRequest, _call: Call) -> Empty:
        """Stores the token only if it lets this person enter, because nobody could use it otherwise."""
        access, origin = self._visitor(request)
        method, validator = await self._method(origin.auth_method)
        sent = request.sign_in
        now_s = self._context.unix_ns() / 1e9
        name, identity = await validator.finish(origin, sent.state, sent.code, now_s)
        if name != access.name:
            raise PermissionDeniedError(
                f"you have signed in as {name}, but this key belongs to {access.name}"
            )
        async with self._context.shared_writes.admit():
            token = await self._token_of(name, method, identity, branch="")
            if not counts_as_sign_in(access, self._as_stored(token, method)):
                raise PermissionDeniedError(
                    f"no binding rule of {method.name} gives {name} the role"
                    f" {dialling_role(access.identity).name}: ask an administrator"
                )
            self._visitor(request)  # She may have been removed while the provider responded.
            await Tokens(self._system).issue(token, method.name)
        return Empty()

    def _visitor(self, request: EntranceSignInRequest) -> tuple[SshAccess, oidc.SignInOrigin]:
        """Returns her access, and an origin that no other person, entrance or RPC can have."""
        entrance, access = require_visitor(self._context, request.token, request.sign_in.person)
        if not access.auth_method:
            raise RequestError(f"{access.name} needs no sign-in")
        forwarder = f"entrance {entrance.node} in {entrance.datacenter}"  # No branch has a space.
        return access, oidc.SignInOrigin(access.auth_method, access.name, forwarder)

    def _as_stored(self, token: t.ACLToken, method: t.ACLAuthMethod) -> t.ACLToken:
        """Returns a new token as a query would, with its auth method and the names of its roles."""
        roles = filter(None, (self._rows.stored(ROLES, link.id) for link in token.roles or ()))
        links = [t.ACLLink(role.id, role.name) for role in roles]
        return replace(token, auth_method=method.name, roles=links)

    async def _token_of(
        self, name: str, method: t.ACLAuthMethod, identity: LoginIdentity, branch: str
    ) -> t.ACLToken:
        """Returns the token that the binding rules give to a person. It is not stored yet."""
        secret = str(uuid.uuid4())
        token = replace(
            await self._logins.granted(method, identity),
            accessor_id=_accessor_id(secret, branch),
            secret_id=secret,
            description=people.description_of(name),
        )
        created_ns = creation_time_ns(self._context, token, self._context.unix_ns())
        return replace(token, raw_create_time=raw_time(created_ns))

    async def logout_for_branch(self, request: r.ACLBranchLogoutRequest, call: Call) -> bool:
        token = self._rows.token_by_accessor(request.accessor_id).value if call.branch else None
        if token is None:
            raise AclNotFoundError
        if token.accessor_id != _accessor_id(token.secret_id, call.branch):
            raise PermissionDeniedError(
                f"this token is not from a sign-in at {call.branch}: log out where you logged in"
            )
        command = r.ACLTokenBatchDeleteRequest([token.accessor_id])
        await self._system.write(MessageType.ACL_TOKEN_DELETE, command, "token", token.secret_id)
        return True

    async def _method(self, name: str) -> tuple[t.ACLAuthMethod, OidcValidator]:
        """Returns an `oidc` method and its validator. An empty name means the only such method."""
        if not name:
            query = self._rows.all(AUTH_METHODS, lambda row: row.type == oidc.TYPE)
            names = [row.name for row in (await run_steps(query)).value]
            if not names:
                raise RequestError(
                    f"{self._context.datacenter} has no auth method of the type oidc"
                )
            if len(names) > 1:
                raise RequestError(f"name one of these auth methods: {', '.join(names)}")
            name = names[0]
        method = self._logins.method(name)
        if method.type != oidc.TYPE or not method.is_global:
            raise RequestError(
                f"the auth method {method.name} is not a global one of the type oidc"
            )
        return method, cast("OidcValidator", await self._system.validators.get(method))

    def _as_seen_from(self, branch: str, token: t.ACLToken) -> t.ACLToken:
        if not branch:
            return token
        copy = BranchAcls(self._rows, self._context.membership.ledger, branch).token(token)
        if copy is None:
            raise PermissionDeniedError(f"the roles of this person grant nothing in {branch}")
        return copy


def _accessor_id(secret: str, branch: str) -> str:
    """Ties a token to the site of its sign-in, without a field that Consul would lose.

    No datacenter's name has a space, so the result is not the secret of any branch's copy.
    """
    return derive_secret(secret, f"sign-in at {branch}", 0)


def endpoints(system: AclSystem) -> list[Endpoint]:
    sign_ins = SignIns(system)
    check = system.check
    return [
        Endpoint(methods.ACL_OIDC_AUTH_URL, Cost.ROWS, sign_ins.auth_url, check, needs_token=False),
        Endpoint(
            methods.ACL_OIDC_CALLBACK, Cost.WRITE, sign_ins.callback, check, needs_token=False
        ),
        Endpoint(
            methods.ACL_BRANCH_LOGOUT,
            Cost.WRITE,
            sign_ins.logout_for_branch,
            check,
            needs_token=False,
        ),
        Endpoint(methods.ENTRANCE_BEGIN_SIGN_IN, Cost.ROWS, sign_ins.auth_url_for_entrance, check),
        Endpoint(
            methods.ENTRANCE_FINISH_SIGN_IN, Cost.WRITE, sign_ins.callback_for_entrance, check
        ),
    ]
