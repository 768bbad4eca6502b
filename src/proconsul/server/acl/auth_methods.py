"""`ACL.AuthMethod*`. Auth methods belong to one datacenter, and are not replicated."""

from contextlib import suppress
from copy import replace
from datetime import datetime

from msgspec import UNSET, UnsetType

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl import bindings, oidc
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.claims import lacks_audiences
from proconsul.domain.errors import DomainError
from proconsul.domain.log.messages import MessageType
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.batches import BATCH_DELETES_MAX
from proconsul.server.acl.system import TOKEN_LIFE_NS_MAX, TOKEN_LIFE_NS_MIN, AclSystem
from proconsul.server.reads import RequestError, read, refuse
from proconsul.server.writes.check_and_set import require_unchanged
from proconsul.state.table import AUTH_METHODS
from proconsul.util.clock import rfc3339
from proconsul.util.goduration import format_duration_ns
from proconsul.util.steps import batched


class AuthMethods:
    def __init__(self, system: AclSystem) -> None:
        self._system = system
        self._context = system.context
        self._rows = system.rows

    async def read(self, request: r.ACLAuthMethodGetRequest, call: Call) -> r.ACLAuthMethodResponse:
        call.authorizer.require("acl:read")

        def build(found: t.ACLAuthMethod | None) -> r.ACLAuthMethodResponse:
            if found and not call.authorizer.acl_write():
                found = oidc.without_client_secret(found)
            return r.ACLAuthMethodResponse(auth_method=found)

        return await read(
            self._context,
            request,
            lambda: self._rows.by_name(AUTH_METHODS, request.auth_method_name),
            build,
            until_changed=True,
        )

    async def list(
        self, request: r.ACLAuthMethodListRequest, call: Call
    ) -> r.ACLAuthMethodListResponse:
        call.authorizer.require("acl:read")
        return await self._system.listed(
            request,
            lambda: self._rows.all(AUTH_METHODS),
            lambda rows: r.ACLAuthMethodListResponse(
                auth_methods=[t.stub_of(row, t.ACLAuthMethodListStub) for row in rows] or None
            ),
        )

    async def set(self, request: r.ACLAuthMethodSetRequest, call: Call) -> t.ACLAuthMethod:
        call.authorizer.require("acl:write")
        method = self._checked(request.auth_method)
        try:
            validator = await self._system.validators.build(method)
            if lacks_audiences(method):
                raise DomainError(
                    "with OIDCDiscoveryURL, set BoundAudiences to the aud claim of the JWTs that may log"
                    " in. Otherwise a JWT for any other program of that issuer would"
                )
            await validator.probe()
        except DomainError as error:
            raise RequestError(f"Invalid Auth Method: {error}") from None
        if method.token_name_format:
            self._check_name_format(method, validator.blank)
        # The issuer may have taken seconds, in which the token or the method may have changed.
        (await self._system.resolver.resolve(request.token)).require("acl:write")
        command = r.ACLAuthMethodBatchSetRequest([method])
        await self._context.settled(MessageType.ACL_AUTH_METHOD_SET, command)
        require_unchanged(self._rows.by_name(AUTH_METHODS, method.name).value, request.cas)
        await self._store(self._checked(request.auth_method))
        return self._rows.by_name(AUTH_METHODS, method.name).value or method

    async def _store(self, method: t.ACLAuthMethod) -> None:
        command = r.ACLAuthMethodBatchSetRequest([method])
        await self._context.apply(MessageType.ACL_AUTH_METHOD_SET, command)

    def _checked(self, method: t.ACLAuthMethod) -> t.ACLAuthMethod:
        """Validates all but the configuration, and fills in what an update cannot change."""
        if not method.name:
            raise RequestError("Invalid Auth Method: no Name is set")
        if not t.AUTH_METHOD_NAME.fullmatch(method.name):
            raise RequestError(
                "Invalid Auth Method: invalid Name. Only alphanumeric characters, '-' and '_' are allowed"
            )
        existing = self._rows.by_name(AUTH_METHODS, method.name).value or method
        if existing.type == oidc.TYPE:
            # A server of Consul would show the client secret to `acl:read`, and as leader sign nobody in.
            servers = self._context.raft_servers()
            refuse(servers.refusal(Capability.SIGN_INS, "cannot sign people in"))
            method = oidc.with_defaults(method)
        self._check_token_settings(method)
        if method.type not in ("", existing.type):
            raise RequestError("the Type field of an Auth Method is immutable")
        # Tokens refer to the name in its exact spelling, and must be found when the method is deleted.
        method = replace(method, name=existing.name, type=existing.type)
        # Consul's clients drop this field, and their updates must not bring access back.
        deadline = method.max_expiration_time or existing.max_expiration_time
        return replace(method, max_expiration_time=_checked_deadline(deadline))

    def _check_name_format(self, method: t.ACLAuthMethod, blank: bindings.LoginIdentity) -> None:
        refuse(self._system.token_name_refusal())
        try:
            example = bindings.token_name(method, dict.fromkeys(blank.variables, ""))
        except DomainError as error:
            raise RequestError(f"Invalid Auth Method: invalid TokenNameFormat: {error}") from None
        if "${" in example:
            raise RequestError(
                "Invalid Auth Method: invalid TokenNameFormat: write each variable as ${name}"
            )

    def _check_token_settings(self, method: t.ACLAuthMethod) -> None:
        ttl_ns = method.max_token_ttl_ns
        shortest = TOKEN_LIFE_NS_MIN
        longest = TOKEN_LIFE_NS_MAX
        if ttl_ns and not shortest <= ttl_ns <= longest:
            word, limit = ("less", shortest) if ttl_ns < shortest else ("more", longest)
            raise RequestError(
                f"MaxTokenTTL {format_duration_ns(ttl_ns)} cannot be {word} than {format_duration_ns(limit)}"
            )
        if method.token_locality not in ("", "local", "global"):
            raise RequestError(
                "Invalid Auth Method: TokenLocality should be one of 'local' or 'global'"
            )
        if method.is_global and not self._system.is_primary:
            raise RequestError(
                "Invalid Auth Method: TokenLocality 'global' can only be used in the primary datacenter"
            )

    async def delete(self, request: r.ACLAuthMethodDeleteRequest, call: Call) -> bool:
        call.authorizer.require("acl:write")
        method = self._rows.by_name(AUTH_METHODS, request.auth_method_name).value
        if method is None:
            return False
        if self._system.is_primary:
            await self._revoke_other_locality(method)
        elif method.is_global:
            await self._revoke_in_new_primary(method, request.token)
        command = r.ACLAuthMethodBatchDeleteRequest([method.name])
        await self._context.apply(MessageType.ACL_AUTH_METHOD_DELETE, command)
        return True

    async def _revoke_other_locality(self, method: t.ACLAuthMethod) -> None:
        """Deletes the tokens from before a change of `TokenLocality`, which Consul's command leaves."""
        query = self._rows.tokens(
            local=method.is_global, global_=not method.is_global, method=method.name
        )
        ids = [token.accessor_id for token in (await run_steps(query)).value]
        for batch in batched(ids, BATCH_DELETES_MAX):
            command = r.ACLTokenBatchDeleteRequest(batch)
            await self._context.apply(MessageType.ACL_TOKEN_DELETE, command)

    async def _revoke_in_new_primary(self, method: t.ACLAuthMethod, secret: str) -> None:
        """Deletes the global tokens that the method issued while this datacenter was the primary."""
        query = self._rows.tokens(local=False, global_=True, method=method.name)
        for token in (await run_steps(query)).value:
            if token.created_ns < self._context.membership.roles.latest.at_ns:
                request = r.ACLTokenDeleteRequest(token=secret, token_id=token.accessor_id)
                await self._system.call_primary(methods.ACL_TOKEN_DELETE, request)
        # Later tokens are from the new primary's method of the same name, and our copies must stay.
        await self._store(replace(method, token_locality="local"))


def _checked_deadline(deadline: str | UnsetType) -> str | UnsetType:
    """Returns a `MaxExpirationTime` in UTC, as it is stored. Raises `RequestError`."""
    if not deadline or deadline == t.NEVER:
        return UNSET
    with suppress(ValueError, OverflowError):
        moment = datetime.fromisoformat(deadline)
        if moment.tzinfo and (stored := rfc3339(int(moment.timestamp()))):
            return stored
    raise RequestError(
        "Invalid Auth Method: MaxExpirationTime must be a time with its zone, such as"
        f' "2030-01-31T23:00:00Z", or "{t.NEVER}"'
    )


def endpoints(system: AclSystem) -> list[Endpoint]:
    handlers = AuthMethods(system)
    prepare = system.to_logins
    return [
        Endpoint(methods.ACL_AUTH_METHOD_READ, Cost.POINT, handlers.read, prepare),
        Endpoint(methods.ACL_AUTH_METHOD_LIST, Cost.ROWS, handlers.list, prepare),
        Endpoint(methods.ACL_AUTH_METHOD_SET, Cost.WRITE, handlers.set, prepare),
        Endpoint(methods.ACL_AUTH_METHOD_DELETE, Cost.WRITE, handlers.delete, prepare),
    ]
