"""A token with its policies and roles: from this agent's own state, or from other servers.

This is the part of `ACLResolver` in agent/consul/acl.go that finds rows. `TokenSource` has those that are
known here, and `remote_rows` asks for the others. As in Consul, the rows may
come from different versions of the state, but none is older than the beginning of the lookup.
"""

import logging
from collections.abc import Awaitable, Callable
from typing import Protocol

from proconsul.acl.remote_rows import Environment, RemoteRows, RowCache, TokenChanged, Until
from proconsul.domain import errors
from proconsul.domain.acl.identities import (
    embedded_policy,
    has_links,
    linked_policies,
    valid_policies,
)
from proconsul.domain.acl.types import ACLPolicy, ACLRole, ACLToken
from proconsul.domain.error_decoder import wrap_error

log = logging.getLogger("proconsul.acl")


ATTEMPTS_MAX = 5
"""How often a token is looked up that changes while its policies are asked for."""


class TokenSource(Protocol):
    """The rows that are known here.

    Each result is (whether it is final, the row). If it is not final, other servers may know the row.
    The links of a role may have outdated names, or refer to deleted policies.
    """

    def token(self, secret: str) -> tuple[bool, ACLToken | None]: ...

    def policy(self, policy_id: str) -> tuple[bool, ACLPolicy | None]: ...

    def role(self, role_id: str) -> tuple[bool, ACLRole | None]: ...

    def needs_bootstrap(self) -> bool:
        """Returns True if it is known that nobody has created the first token yet."""
        ...

    def on_change(self, callback: Callable[[set[str] | None], None]) -> None:
        """Calls `callback` once, as soon as any result may have changed.

        It gets the secrets of the tokens that have changed, or None if any token may be affected.
        """
        ...


class NothingKnown:
    """The source of a client agent, which has no state."""

    def token(self, _secret: str) -> tuple[bool, ACLToken | None]:
        return False, None

    def policy(self, _policy_id: str) -> tuple[bool, ACLPolicy | None]:
        return False, None

    def role(self, _role_id: str) -> tuple[bool, ACLRole | None]:
        return False, None

    def needs_bootstrap(self) -> bool:
        return False

    def on_change(self, callback: Callable[[set[str] | None], None]) -> None:
        """Nothing ever changes."""


class TokenRows:
    """The rows by which one agent resolves tokens."""

    def __init__(self, source: TokenSource, remote: RemoteRows, environment: Environment) -> None:
        self._source = source
        self._remote = remote
        self._env = environment

    async def with_token[T](
        self, secret: str, until: Until, find: Callable[[ACLToken, Until], Awaitable[T]]
    ) -> tuple[ACLToken, T]:
        """A token that has not expired, and what `find` finds for it.

        Raises `AclNotFoundError`, `PermissionDeniedError`, `AclRemoteError`.
        """
        for _ in range(ATTEMPTS_MAX):
            is_final, token = self._source.token(secret)
            if not is_final:
                token = await self._remote.token(secret, until)
            if token is None:
                if self._source.needs_bootstrap():
                    raise wrap_error(
                        errors.NOT_BOOTSTRAPPED, errors.AclNotFoundError(), errors.DomainError
                    )
                raise errors.AclNotFoundError
            now_ns = self._env.unix_ns()
            ends_ns = token.expires_ns
            if ends_ns is not None:
                if ends_ns < now_ns:
                    raise errors.AclNotFoundError
                until.limit(self._env.monotonic() + (ends_ns - now_ns) / 1e9)
            try:
                return token, await find(token, until)
            except TokenChanged:
                continue
        raise errors.PermissionDeniedError

    async def policies_of(
        self, token: ACLToken, until: Until, datacenter: str = ""
    ) -> list[ACLPolicy]:
        """All policies of a token that are valid here or in `datacenter`, also those of its identities."""
        if not has_links(token):
            embedded = embedded_policy(token)
            return [] if embedded is None else [embedded]
        roles, linked = await self.links_of(token, until)
        return valid_policies(token, roles, linked, datacenter or self._env.datacenter)

    async def links_of(
        self, token: ACLToken, until: Until
    ) -> tuple[list[ACLRole], list[ACLPolicy]]:
        """Returns the roles of a token, and the stored policies of both, wherever those are valid."""
        roles = await self.roles_of(token, until)
        ids = linked_policies(token, roles)
        return roles, await self._linked(
            look=self._source.policy, cache=self._remote.policies, token=token, ids=ids, until=until
        )

    async def roles_of(self, token: ACLToken, until: Until) -> list[ACLRole]:
        ids = [link.id for link in token.roles or ()]
        return await self._linked(
            look=self._source.role, cache=self._remote.roles, token=token, ids=ids, until=until
        )

    async def _linked[T](
        self,
        look: Callable[[str], tuple[bool, T | None]],
        cache: RowCache[T],
        token: ACLToken,
        ids: list[str],
        until: Until,
    ) -> list[T]:
        """The rows with these ids. Those that do not exist any more are left out."""
        found: list[T] = []
        elsewhere: list[str] = []
        for row_id in ids:
            is_final, row = look(row_id)
            if row is not None:
                found.append(row)
            elif is_final:  # this is normal, because a role keeps its links to deleted policies
                log.debug(
                    "%s not found for identity: id=%s accessorID=%s", cache.noun, row_id, token.accessor_id
                )  # fmt: skip
            else:
                elsewhere.append(row_id)
        if elsewhere:
            found += await self._remote.linked(cache, token, elsewhere, until)
        return found
