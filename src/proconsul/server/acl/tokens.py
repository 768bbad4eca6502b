"""`ACL.Token*` (agent/consul/acl_endpoint.go).

Everybody who knows a token's secret may read the token. Other reads need `acl:read`, and changes
`acl:write`.
"""

from collections.abc import Callable
from copy import replace
from functools import partial

from msgspec import UNSET, UnsetType

from proconsul.acl.resolver import ROOTS
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.identities import is_of_service, linked_policies, valid_policies
from proconsul.domain.acl.people import person_of
from proconsul.domain.base import NIL, raw_time
from proconsul.domain.catalog.validate import is_uuid
from proconsul.domain.enrolment.token_owners import confined_to
from proconsul.domain.errors import AclNotFoundError, PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl import machine_tokens, people, person_roles
from proconsul.server.acl.branch_view import copy_for_operator
from proconsul.server.acl.checks import (
    links_by_id,
    node_identities,
    service_identities,
    templated_policies,
    token_id,
)
from proconsul.server.acl.read_only import store_if_linked
from proconsul.server.acl.system import TOKEN_LIFE_NS_MAX, TOKEN_LIFE_NS_MIN, AclSystem
from proconsul.server.reads import RequestError, Scanner, read, scan
from proconsul.server.writes.check_and_set import require_unchanged
from proconsul.state.errors import StateError
from proconsul.state.table import POLICIES, ROLES, TOKENS
from proconsul.state.watch import QueryResult
from proconsul.util.goduration import format_duration_ns
from proconsul.util.goquote import go_quote
from proconsul.util.steps import Steps, map_rows


class Tokens:
    def __init__(self, system: AclSystem) -> None:
        self._system = system
        self._context = system.context
        self._rows = system.rows
        self._scanner = Scanner(system.context)

    # -- reads -----------------------------------------------------------------------------

    def to_read(self, request: r.ACLTokenGetRequest) -> r.ACLTokenGetRequest:
        """`prepare`: a secondary that cannot store deletions has global tokens resolved by the primary."""
        system = self._system
        request = self._system.to_tokens(request)
        if system.is_primary or not self._context.stall.stops_writes:
            return request
        is_ours = request.datacenter in ("", self._context.datacenter)
        row = self._rows.find_by_secret(request.token_id)
        is_copy = request.token_id_type == t.ID_SECRET and not (row and row.local)
        return system.moved(request) if is_ours and is_copy else request

    async def read(self, request: r.ACLTokenGetRequest, call: Call) -> r.ACLTokenResponse:
        by_accessor = request.token_id_type == t.ID_ACCESSOR
        if by_accessor:
            call.authorizer.require("acl:read")

        def build(found: t.ACLToken | None) -> r.ACLTokenResponse:
            token = None if found and self._context.membership.ledger.is_revoked(found) else found
            if token is not None and request.branch:
                token = copy_for_operator(self._context, token, request.branch)
            if token is not None and by_accessor:
                token = _visibility(call)(token)
            redacted = token is not None and token.secret_id == t.REDACTED
            if token is not None and token.is_expired(self._context.unix_ns()):
                token = None
            return r.ACLTokenResponse(
                token=token,
                redacted=redacted,
                source_datacenter=request.datacenter,
                branch=request.branch,
            )

        query = self._rows.token_by_accessor if by_accessor else self._rows.token_by_secret
        response = await read(self._context, request, lambda: query(request.token_id), build)
        if not request.expanded or (token := response.token) is None:
            return response
        ids = [link.id for link in token.roles or ()]
        settings = self._system.settings
        roles = (await run_steps(self._rows.by_ids(ROLES, ids))).value
        linked = (await run_steps(self._rows.by_ids(POLICIES, linked_policies(token, roles)))).value
        return replace(
            response,
            expanded_policies=[
                *linked,
                *valid_policies(token, roles, (), self._context.datacenter),
            ],
            expanded_roles=roles or None,
            agent_acl_default_policy=settings.default_policy,
            agent_acl_down_policy=settings.down_policy,
            resolved_by_agent=self._context.config.identity.node_name,
        )

    def to_listed(self, request: r.ACLTokenListRequest) -> r.ACLTokenListRequest:
        """`prepare`: where no local tokens are kept, the primary's global ones are all there is."""
        moved = self._system.to_tokens(request)
        if moved is not request and request.datacenter != self._system.primary_datacenter:
            return replace(moved, include_local=False, include_global=True)
        return moved

    async def list(self, request: r.ACLTokenListRequest, call: Call) -> r.ACLTokenListResponse:
        call.authorizer.require("acl:read")

        visible_part = _visibility(call)

        def shown(now_ns: int, token: t.ACLToken) -> t.ACLTokenListStub | None:
            if request.service_name and not is_of_service(token, request.service_name):
                return None
            visible = None if token.is_expired(now_ns) else visible_part(token)
            return t.stub_of(visible, t.ACLTokenListStub) if visible else None

        def query() -> Steps[QueryResult[r.ACLTokenListResponse]]:
            index, found, watch = yield from self._rows.tokens(
                local=request.include_local,
                global_=request.include_global,
                policy=request.policy,
                role=request.role,
                method=request.auth_method,
            )
            show = partial(shown, self._context.unix_ns())
            stubs = list(filter(None, (yield from map_rows(found, show))))
            return QueryResult(index, r.ACLTokenListResponse(tokens=stubs), watch)

        if request.delta_base is UNSET:
            return await scan(self._context, request, lambda: run_steps(query()))
        # Secondaries share one evaluation. A token may expire after it, which they check themselves.
        shared = replace(request, delta_base=UNSET)
        return await self._scanner.scan(
            methods.ACL_TOKEN_LIST.name, shared, call, lambda _: query()
        )

    async def batch_read(
        self, request: r.ACLTokenBatchGetRequest, call: Call
    ) -> r.ACLTokenBatchResponse:
        """Returns tokens for replication, including expired ones that the primary has not deleted yet.

        For callers who may not read them, all count as removed, whether they exist or not.
        """
        asked = request.accessor_ids or ()
        authorizer = call.authorizer
        return await self._system.listed(
            request,
            lambda: self._rows.by_ids(TOKENS, asked if authorizer.acl_read() else ()),
            lambda tokens: r.ACLTokenBatchResponse(
                tokens=tokens,
                redacted=bool(tokens) and not authorizer.acl_write(),
                removed=bool(asked) and not authorizer.acl_read(),
            ),
            _visibility(call),
        )

    # -- writes ----------------------------------------------------------------------------

    def to_written(self, request: r.ACLTokenSetRequest) -> r.ACLTokenSetRequest:
        """`prepare`: global tokens are the primary's."""
        self._system.check(request)
        if not request.acl_token.local:
            return self._system.moved(request)
        if not self._system.keeps_tokens:
            raise RequestError("Local tokens are disabled")
        return request

    async def set(self, request: r.ACLTokenSetRequest, call: Call) -> t.ACLToken:
        call.authorizer.require("acl:write")
        await store_if_linked(self._system, request.acl_token.policies)
        token = request.acl_token
        system = self._system
        is_new = request.create or not token.accessor_id
        roles = person_roles.ready_roles_of(system, token) if is_new and system.is_primary else ()
        if not roles:
            return await self._set(token, create=request.create, cas=request.cas)
        name = person_of(token)
        async with people.exclusively(self._context, name):
            await person_roles.refuse_services(system, roles, request.token)
            require_unchanged(None, request.cas)
            self.validate_new(token)
            await person_roles.supersede(system, name, roles, request.token)
            return await self.create(token)

    def validate_new(self, token: t.ACLToken) -> None:
        """Raises `RequestError` if `create` would refuse the fields of this token."""
        self._checked(self._created(token))

    async def create(self, token: t.ACLToken) -> t.ACLToken:
        """Stores a new token. The caller has checked the permission."""
        return await self._set(token, create=True)

    async def clone(self, request: r.ACLTokenSetRequest, call: Call) -> t.ACLToken:
        call.authorizer.require("acl:write")
        given = request.acl_token
        token = self._rows.find_by_accessor(given.accessor_id)
        if token is None or token.is_expired(self._context.unix_ns()):
            raise AclNotFoundError
        if not self._system.is_primary and not token.local:
            return await self._system.call_primary(methods.ACL_TOKEN_CLONE, request)
        if token.auth_method:
            raise RequestError("Cannot clone a token created from an auth method")
        if token.rules:
            raise RequestError("Cannot clone a legacy ACL with this endpoint")
        copy = t.ACLToken(
            name=given.name or token.name,
            policies=token.policies,
            roles=token.roles,
            service_identities=token.service_identities,
            node_identities=token.node_identities,
            templated_policies=token.templated_policies,
            local=token.local,
            description=given.description or token.description,
            raw_expiration_time=token.raw_expiration_time,
        )
        return await self._set(copy, create=False, original=token)

    async def delete(self, request: r.ACLTokenDeleteRequest, call: Call) -> str:
        call.authorizer.require("acl:write")
        accessor = request.token_id
        if not is_uuid(accessor):
            raise RequestError("Accessor ID is missing or an invalid UUID")
        if accessor == t.TOKEN_ANONYMOUS_ID:
            raise RequestError("Delete operation not permitted on the anonymous token")
        token = self._rows.find_by_accessor(accessor)
        if token is not None and request.token == token.secret_id:
            raise RequestError("Deletion of the request's authorization token is not permitted")
        if not self._system.is_primary and (token is None or not token.local):
            return await self._system.call_primary(methods.ACL_TOKEN_DELETE, request)
        await machine_tokens.before_delete(self._context, token, accessor)
        if token is None:
            return ""
        command = r.ACLTokenBatchDeleteRequest([accessor])
        await self._system.write(MessageType.ACL_TOKEN_DELETE, command, "token", token.secret_id)
        return token.accessor_id

    async def _set(
        self,
        token: t.ACLToken,
        *,
        create: bool,
        original: t.ACLToken | None = None,
        cas: int | UnsetType = UNSET,
    ) -> t.ACLToken:
        if not self._system.keeps_tokens:
            raise RequestError("Cannot upsert tokens within this datacenter")
        if not self._system.is_primary and not token.local:
            raise RequestError("Cannot upsert global tokens within this datacenter")
        if token.accessor_id:
            try:
                self._rows.token_by_accessor(token.accessor_id)
            except StateError as error:
                raise RequestError(f"Failed acl token lookup by accessor: {error}") from error
        is_new = create or not token.accessor_id
        given = token
        token = self._checked(self._created(token) if is_new else self._updated(token))
        self._require_unchanged(token, cas)
        await machine_tokens.before_write(self._context, token, original)
        await people.note_token(self._context, token)
        await self._context.settled(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([token]))
        # Meanwhile, another write may have changed or deleted it, or taken IDs that its caller chose.
        if not is_new:
            self._updated(token)
        elif given.accessor_id or given.secret_id:
            token_id(self._rows, token.accessor_id, "AccessorID")
            token_id(self._rows, token.secret_id, "SecretID")
        self._require_unchanged(token, cas)
        return await self._store(token)

    def _require_unchanged(self, token: t.ACLToken, cas: int | UnsetType) -> None:
        if cas is not UNSET:
            require_unchanged(self._rows.find_by_accessor(token.accessor_id), cas)

    async def issue(self, token: t.ACLToken, auth_method: str) -> t.ACLToken:
        """Creates the token of a login. The caller has checked that this datacenter may write it."""
        token = self._checked(replace(self._created(token), auth_method=auth_method))
        await people.note_token(self._context, token)
        stored = await self._store(token, is_login=True)
        self._context.changes.note_login(stored)
        return stored

    async def _store(self, token: t.ACLToken, *, is_login: bool = False) -> t.ACLToken:
        command = r.ACLTokenBatchSetRequest(
            [token], allow_missing_links=is_login, prohibit_unprivileged=is_login
        )
        await self._system.write(MessageType.ACL_TOKEN_SET, command, "token", token.secret_id)
        stored = self._rows.find_by_accessor(token.accessor_id)
        if stored is None:
            raise RequestError("Failed to retrieve the token after insertion")
        return stored

    def _created(self, token: t.ACLToken) -> t.ACLToken:
        """A new token with its ids and times."""
        accessor = token_id(self._rows, token.accessor_id, "AccessorID")
        secret = token_id(self._rows, token.secret_id, "SecretID")
        now_ns = self._context.unix_ns()
        if token.auth_method:
            raise RequestError("AuthMethod field is disallowed outside of Login")
        expires_ns = token.expires_ns
        ttl_ns = token.expiration_ttl_ns
        if ttl_ns:
            if ttl_ns < 0:
                raise RequestError(
                    f"Token Expiration TTL '{format_duration_ns(ttl_ns)}' should be > 0"
                )
            if expires_ns is not None:
                raise RequestError("Token Expiration TTL and Expiration Time cannot both be set")
            expires_ns = now_ns + ttl_ns
        if expires_ns is not None:
            self._check_life(now_ns, expires_ns)
        return replace(
            token,
            accessor_id=accessor,
            secret_id=secret,
            raw_create_time=raw_time(people.creation_time_ns(self._context, token, now_ns)),
            raw_expiration_time=NIL if expires_ns is None else raw_time(expires_ns),
            expiration_ttl_ns=0,
        )

    def _check_life(self, now_ns: int, expires_ns: int) -> None:
        life = expires_ns - now_ns
        shortest = TOKEN_LIFE_NS_MIN
        longest = TOKEN_LIFE_NS_MAX
        if life < 0:
            raise RequestError("ExpirationTime cannot be before CreateTime")
        if life > longest:
            raise RequestError(
                f"ExpirationTime cannot be more than {format_duration_ns(longest)} in the future "
                f"(was {format_duration_ns(life)})"
            )
        if life < shortest:
            raise RequestError(
                f"ExpirationTime cannot be less than {format_duration_ns(shortest)} in the future "
                f"(was {format_duration_ns(life)})"
            )

    def _updated(self, token: t.ACLToken) -> t.ACLToken:
        """The token with what an update may not change."""
        accessor = token.accessor_id
        if not is_uuid(accessor):
            raise RequestError("AccessorID is not a valid UUID")
        if token.secret_id in ROOTS:
            raise PermissionDeniedError("Cannot modify root ACL")
        existing = self._rows.find_by_accessor(accessor)
        if existing is None or existing.is_expired(self._context.unix_ns()):
            raise RequestError(f"Cannot find token {go_quote(accessor)}")
        if token.secret_id not in ("", existing.secret_id):
            raise RequestError("Changing a tokens SecretID is not permitted")
        if token.local != existing.local:
            raise RequestError(f"cannot toggle local mode of {accessor}")
        if (owner := confined_to(existing)) and confined_to(token) != owner:
            raise RequestError(
                f'The description of {accessor} must begin with "{owner.description}",'
                " because that limits the token to its machine"
            )
        if person_of(existing) not in ("", person_of(token)):
            raise RequestError(
                f'The description of {accessor} must stay "{existing.description}",'
                " because `proconsul people remove` finds the token by it. Create another token"
            )
        if token.auth_method not in ("", existing.auth_method):
            raise RequestError(f"Cannot change AuthMethod of {accessor}")
        expires_ns = token.expires_ns
        if token.expiration_ttl_ns or expires_ns not in (None, existing.expires_ns):
            raise RequestError(f"Cannot change expiration time of {accessor}")
        return replace(
            token,
            secret_id=existing.secret_id,
            auth_method=existing.auth_method,
            raw_create_time=existing.raw_create_time,
            raw_expiration_time=existing.raw_expiration_time,
        )

    def _checked(self, token: t.ACLToken) -> t.ACLToken:
        """With links by id, each once, and its hash."""
        of_login = bool(token.auth_method)
        token = replace(
            token,
            policies=links_by_id(self._rows, POLICIES, token.policies),
            roles=links_by_id(self._rows, ROLES, token.roles),
            service_identities=service_identities(
                token.service_identities, "token", local=token.local, of_login=of_login
            ),
            node_identities=node_identities(token.node_identities, "token", of_login=of_login),
            templated_policies=templated_policies(token.templated_policies, local=token.local),
        )
        if token.rules:
            raise RequestError("Rules cannot be specified for this token")
        if token.type:
            raise RequestError("Type cannot be specified for this token")
        return token.hashed()


def _visibility(call: Call) -> Callable[[t.ACLToken], t.ACLToken | None]:
    """Returns a function for what a caller may see of a token: nothing, all but the secret, or all."""
    if not call.authorizer.acl_read():
        return lambda _: None
    if not call.authorizer.acl_write():
        return lambda token: replace(token, secret_id=t.REDACTED)
    return lambda token: token


def endpoints(system: AclSystem) -> list[Endpoint]:
    tokens = Tokens(system)
    to_tokens = system.to_tokens
    return [
        Endpoint(
            methods.ACL_TOKEN_READ,
            Cost.POINT,
            tokens.read,
            tokens.to_read,
            resolves=lambda request: request.token_id_type == t.ID_ACCESSOR,
        ),
        Endpoint(methods.ACL_TOKEN_LIST, Cost.ROWS, tokens.list, tokens.to_listed),
        Endpoint(methods.ACL_TOKEN_BATCH_READ, Cost.ROWS, tokens.batch_read, to_tokens),
        Endpoint(methods.ACL_TOKEN_SET, Cost.WRITE, tokens.set, tokens.to_written),
        Endpoint(methods.ACL_TOKEN_CLONE, Cost.WRITE, tokens.clone, to_tokens),
        Endpoint(methods.ACL_TOKEN_DELETE, Cost.WRITE, tokens.delete, to_tokens),
    ]
