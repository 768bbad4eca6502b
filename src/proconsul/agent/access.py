"""Decides what a token may do with this agent: its endpoints, services and checks (agent/acl.go).

The servers check the permissions again before they write to the catalog. This module keeps the token of one
service from changing another service on the same machine.
"""

from collections.abc import Iterable
from typing import NamedTuple

from proconsul.acl.filtering import require
from proconsul.acl.resolver import ENTRIES_MAX, ROOTS, TokenResolver
from proconsul.agent.local_state import LocalState
from proconsul.agent.tokens import AgentTokenKind, AgentTokens
from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer, agent_master
from proconsul.domain.acl.raw_envoy import authorize_raw_settings, raw_settings_of
from proconsul.domain.catalog.definitions import CheckType, UnknownIdError
from proconsul.domain.catalog.types import (
    CONNECT_PROXY,
    CONSUL_SERVICE,
    HealthCheck,
    NodeService,
    is_reserved_check,
)
from proconsul.domain.errors import (
    DomainError,
    MissingPermissionError,
    PermissionDeniedError,
    RootDeniedError,
)
from proconsul.runtime.sweeper import Sweeper
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote

TOKEN_CHARS_MAX = 1024
"""Far more than a UUID has. The limit exists because agents also cache tokens that do not exist."""


class Visible[T](NamedTuple):
    """The rows that a caller may read, and whether to tell it that there are others."""

    rows: T
    is_filtered: bool


class AgentAccess:
    """Permissions on one agent."""

    def __init__(
        self,
        node: str,
        resolver: TokenResolver,
        tokens: AgentTokens,
        local: LocalState,
    ) -> None:
        self._node = node
        self._resolver = resolver
        self._tokens = tokens
        self._local = local
        self._master = agent_master(node)
        self._valid: dict[str, bool] = {}
        """The tokens that have existed, and whether each was used since the last sweep."""
        self._sweeper = Sweeper(self._forget_unused)

    async def authorizer(self, token: str) -> Authorizer:
        """The permissions of a token. Raises `AclNotFoundError`, `RootDeniedError` and others."""
        return self.known(token) or (await self._resolver.resolve(token)).on_node(self._node)

    def known(self, token: str) -> Authorizer | None:
        """Returns the permissions of a token, or None if a server has to be asked for them."""
        if not self._resolver.settings.enabled:
            return EVERYTHING
        if token in ROOTS:
            raise RootDeniedError
        if self._tokens.is_agent_master(token):
            return self._master
        authorizer = self._resolver.known(token)
        return authorizer and authorizer.on_node(self._node)

    def accessor(self, token: str) -> str:
        """Returns the accessor ID of a token that was just resolved, or "" if it has none."""
        return self._resolver.accessor(token)

    def is_secret(self, word: str) -> bool:
        """Returns True for the secret of a token that this agent holds, stores or has resolved."""
        if word in ("", ANONYMOUS_SECRET):
            return False
        return word in map(self._tokens.of, AgentTokenKind) or bool(self._resolver.peek(word)[1])

    def has_been_valid(self, token: str) -> bool:
        """Returns True if the token is known to have existed, and so identifies a client. It grants nothing.

        This does not wait. If the servers have to be asked, it returns False until they have answered.
        """
        if token in self._valid:
            self._valid[token] = True
            return True
        try:
            if len(token) > TOKEN_CHARS_MAX or self.known(token) is None:
                return False
        except ProconsulError:
            return False
        if len(self._valid) >= ENTRIES_MAX:
            self._valid.clear()
        self._valid[token] = True
        self._sweeper.schedule()
        return True

    def _forget_unused(self) -> None:
        self._valid = {token: False for token, is_used in self._valid.items() if is_used}
        if self._valid:
            self._sweeper.schedule()

    async def try_authorizer(self, token: str) -> Authorizer | None:
        """Returns the present permissions of a token, or None if it cannot be resolved."""
        try:
            return await self.authorizer(token)
        except DomainError:
            return None

    async def is_unverifiable(self, token: str) -> bool:
        """Returns True if the token is denied everything because no server can check it."""
        authorizer = await self.authorizer(token)
        return self._resolver.is_down_policy(authorizer) and not authorizer.operator_read()

    # -- endpoints -------------------------------------------------------------------------

    async def require_agent_read(self, token: str) -> None:
        (await self.authorizer(token)).require("agent:read", self._node)

    async def require_agent_write(self, token: str) -> None:
        (await self.authorizer(token)).require("agent:write", self._node)

    async def require_federation_read(self, token: str) -> Authorizer:
        """Requires `operator:read` or the agent's master token. Returns what the report may show.

        The report is needed most when the primary datacenter is out of reach. Other tokens may be unknown
        then.
        """
        if self._tokens.is_agent_master(token):
            return EVERYTHING
        return await self.require_operator_read(token)

    async def require_operator_read(self, token: str) -> Authorizer:
        """Returns the token's permissions. Raises a `PermissionDeniedError` that names the missing rule."""
        authorizer = await self.authorizer(token)
        if not authorizer.operator_read():
            raise PermissionDeniedError('the token needs operator = "read"')
        return authorizer

    async def require_operator_write(self, token: str) -> None:
        (await self.authorizer(token)).require("operator:write")

    async def visible_service(self, token: str, service_id: str) -> NodeService | None:
        """A service that the caller may read; hidden ones are answered as those that do not exist.

        Raises `PermissionDeniedError` in both cases if the caller may not see this node either.
        """
        authorizer = await self.authorizer(token)
        found = self._local.service(service_id)
        if found is not None and authorizer.service_read(found.service):
            return found
        require(authorizer.node_read(self._node) or authorizer.service_write_any())
        return None

    # -- reads -----------------------------------------------------------------------------

    async def services(self, token: str) -> Visible[dict[str, NodeService]]:
        """The services of this agent that the caller may read, by ID."""
        authorizer = await self.authorizer(token)
        services = self._local.services()
        shown = {
            service_id: service
            for service_id, service in services.items()
            if authorizer.service_read(service.service)
        }
        return Visible(shown, len(shown) < len(services) and authorizer.reports_filtering(token))

    async def services_named(self, token: str, name: str) -> list[NodeService]:
        """All instances of a service on this agent, sorted by ID."""
        (await self.authorizer(token)).require("service:read", name)
        found = [service for service in self._local.services().values() if service.service == name]
        return sorted(found, key=lambda service: service.id)

    async def reads_node(self, token: str) -> bool:
        """Returns True if the caller may read this node and its own checks."""
        return (await self.authorizer(token)).node_read(self._node)

    async def checks(self, token: str) -> Visible[dict[str, HealthCheck]]:
        """The checks of this agent that the caller may read, by ID."""
        authorizer = await self.authorizer(token)
        reads_node = authorizer.node_read(self._node)
        checks = self._local.checks()
        shown = {
            check_id: check
            for check_id, check in checks.items()
            if (authorizer.service_read(check.service_name) if check.service_name else reads_node)
        }
        return Visible(shown, len(shown) < len(checks) and authorizer.reports_filtering(token))

    # -- registrations ---------------------------------------------------------------------

    async def require_service_write(
        self, token: str, service: NodeService, check_ids: Iterable[str] = ()
    ) -> None:
        """Raises `PermissionDeniedError` unless the token may register the service with these checks."""
        self.authorize_service(await self.authorizer(token), service, check_ids)

    def authorize_service(
        self, authorizer: Authorizer, service: NodeService, check_ids: Iterable[str]
    ) -> None:
        """Raises `PermissionDeniedError` unless the caller may register the service with these checks.

        The caller must also have permission to write any service or check that has one of these IDs now. A
        proxy needs permission to write its destination as well, because it answers for it.
        """
        service_id = service.id or service.service
        # Servers refuse a foreign ID in another case, but not its deregistration with the agent's token.
        for other in self._local.services_in_any_case(service_id):
            if not authorizer.service_write(other.service):
                raise authorizer.denial(MissingPermissionError("service:write", service.service))
        existing = self._local.service(service_id)
        names = [service.service]
        if go_lower(service_id) == CONSUL_SERVICE:  # only the catalog has it
            names.append(CONSUL_SERVICE)
        if service.kind == CONNECT_PROXY:
            names.append(service.proxy.destination_service_name)
        for name in names:
            authorizer.require("service:write", name)
        approved = raw_settings_of(existing.proxy) if existing else ()
        authorize_raw_settings(authorizer, raw_settings_of(service.proxy), approved)
        for check_id in dict.fromkeys(map(go_lower, check_ids)):
            self._authorize_check_id(authorizer, check_id, service_id)

    async def require_alias_read(self, token: str, checks: Iterable[CheckType]) -> None:
        """Refuse checks that follow a service of this agent which the caller may not read.

        They show its state and the output of its checks.
        """
        authorizer = await self.authorizer(token)
        for check in checks:
            # For other nodes, the servers check the token.
            if check.alias_service and not check.alias_node:
                followed = self._local.service(check.alias_service)
                require(followed is None or authorizer.service_read(followed.service))

    def authorize_service_update(self, authorizer: Authorizer, service_id: str) -> None:
        """Raises `PermissionDeniedError` unless the caller may change or remove this service.

        Raises `UnknownIdError` if there is no such service.
        """
        existing = self._local.service(service_id)
        if existing is None:
            raise self._unknown("service", service_id, authorizer)
        self._authorize_owner(authorizer, existing.service)

    def authorize_maintenance(self, authorizer: Authorizer, service_id: str | None) -> None:
        """Requires permission to begin or end maintenance of a service, or of the node for None."""
        if service_id is None:
            authorizer.require("node:write", self._node)
        else:
            self.authorize_service_update(authorizer, service_id)

    def authorize_check(self, authorizer: Authorizer, check: HealthCheck) -> None:
        """Raises `PermissionDeniedError` unless the caller may register the check.

        The caller must also have permission to write the check that has its ID now.
        """
        service = self._local.service(check.service_id) if check.service_id else None
        self._authorize_owner(authorizer, service.service if service else check.service_name)
        self._authorize_check_id(authorizer, check.check_id, check.service_id)

    def _authorize_check_id(self, authorizer: Authorizer, check_id: str, service_id: str) -> None:
        """Requires permission to write the service or node of the check that has this ID now."""
        if is_reserved_check(check_id, service_id):
            self._authorize_owner(authorizer, "")
        for existing in self._local.checks_in_any_case(check_id):
            if existing.service_id != service_id:
                self._authorize_owner(authorizer, existing.service_name)

    def authorize_check_update(self, authorizer: Authorizer, check_id: str) -> None:
        """Raises `PermissionDeniedError` unless the caller may change or remove this check.

        Raises `UnknownIdError` if there is no such check.
        """
        existing = self._local.check(check_id)
        if existing is None:
            raise self._unknown("check", check_id, authorizer)
        self._authorize_owner(authorizer, existing.service_name)

    def _unknown(self, noun: str, id_: str, authorizer: Authorizer) -> ProconsulError:
        """Only callers who could find out by registering it learn that an ID is free."""
        if not (authorizer.service_write_any() or authorizer.node_write(self._node)):
            return PermissionDeniedError()
        return UnknownIdError(
            f"Unknown {noun} ID {go_quote(id_)}. Ensure that the {noun} ID is passed, not the {noun} name."
        )

    def _authorize_owner(self, authorizer: Authorizer, service: str) -> None:
        """Requires permission to write the service, or the node if `service` is empty.

        The error does not name a service that the caller may not see.
        """
        if service and not authorizer.service_write(service):
            raise (
                MissingPermissionError("service:write", service)
                if authorizer.service_read(service)
                else PermissionDeniedError()
            )
        if not service:
            authorizer.require("node:write", self._node)
