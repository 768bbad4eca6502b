"""Registrations that HTTP clients ask for: the token's permissions are checked, and the catalog has the
change before the request is answered."""

from collections.abc import Awaitable, Callable, Iterable
from copy import replace

from proconsul.agent.access import AgentAccess
from proconsul.agent.local_state import LocalState
from proconsul.agent.services.definitions import check_ids, service_id_of
from proconsul.agent.services.registrations import Registrations
from proconsul.cluster.identity import Identity
from proconsul.domain.acl.gateways import announces_server, gateway_denied, needs_existing_gateway
from proconsul.domain.catalog.definitions import CheckDefinition, ServiceDefinition, UnknownIdError
from proconsul.domain.catalog.types import MESH_GATEWAY
from proconsul.domain.errors import DomainError
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.util.goquote import go_quote


class GuardedRegistrations:
    """Changes registrations for HTTP clients. All changes outlive a restart.

    Changes run one at a time. A token is resolved before its change is queued, so that other changes do not
    wait for the servers. The permissions are checked when the change runs, because an earlier change may have
    registered something under the same ID.
    """

    def __init__(
        self,
        identity: Identity,
        registrations: Registrations,
        state: LocalState,
        access: AgentAccess,
        settled: Callable[[], Awaitable[None]],
        rpc: RpcCaller,
        *,
        has_managed_ca: bool,
    ) -> None:
        """`settled()` returns when the servers have been sent all changes."""
        self._node = identity.node_name
        self._registrations = registrations
        self._state = state
        self._access = access
        self._settled = settled
        self._datacenter = identity.datacenter
        self._rpc = rpc
        self._has_managed_ca = has_managed_ca

    async def add_service(
        self, definition: ServiceDefinition, *, replace_existing_checks: bool, token: str
    ) -> None:
        """Register a service with its checks and its sidecar. Raises `ProconsulError`."""
        access = self._access
        registrations = self._registrations
        definition = replace(definition, token=token or definition.token)
        # This comes first, so that callers without permission cause no further work.
        await access.require_service_write(definition.token, definition.service)

        definitions = registrations.with_sidecar(definition, self._state.services)
        for each in definitions:
            await access.require_service_write(each.token, each.service, check_ids(each))
            await access.require_alias_read(each.token, each.checks)
            await self._check_role(each)
        defaults = {
            service_id_of(each): await registrations.central.fetch(each.service, each.token)
            for each in definitions
        }
        authorizers = [await access.authorizer(each.token) for each in definitions]

        async def change() -> None:
            # Another sidecar may have taken the port meanwhile.
            present = registrations.with_sidecar(definition, self._state.services)
            for each, authorizer in zip(present, authorizers, strict=True):
                access.authorize_service(authorizer, each.service, check_ids(each))
            await registrations.register_services(
                present, replace_existing_checks=replace_existing_checks, defaults=defaults
            )
            if replace_existing_checks:
                await registrations.flushed()

        await self._apply(change)
        self._require_accepted(map(service_id_of, definitions))

    def _require_accepted(self, service_ids: Iterable[str]) -> None:
        """Raises `DomainError` if a server cannot store a service. Only an upgrade would end that."""
        entries = self._state.service_entries()
        for entry in filter(None, map(entries.get, service_ids)):
            if entry.refusal:
                raise DomainError(
                    f"the catalog refuses the service {go_quote(entry.service.id)}, which this agent"
                    f" keeps and sends again until you deregister it: {entry.refusal}"
                )

    async def _check_role(self, definition: ServiceDefinition) -> None:
        """Raises `PermissionDeniedError` for a mesh gateway or a server that the token may not register."""
        service = definition.service
        token = definition.token
        authorizer = await self._access.authorizer(token)
        if self._has_managed_ca and announces_server(service):
            authorizer.require("node:write", self._node)
        if not needs_existing_gateway(
            service, self._node, authorizer, has_managed_ca=self._has_managed_ca
        ):
            return
        wanted = (MESH_GATEWAY, service.service)
        local = self._state.service(service_id_of(definition))
        if local is not None and (local.kind, local.service) == wanted:
            return  # a gateway can be restarted while the servers are out of reach
        request = ServiceSpecificRequest(
            datacenter=self._datacenter, service_name=service.service, token=token
        )
        rows = (await self._rpc(methods.HEALTH_SERVICE_NODES, request)).nodes or ()
        if all((row.service.kind, row.service.service) != wanted for row in rows):
            raise gateway_denied(service.service)

    async def _apply(self, change: Callable[[], Awaitable[None]]) -> None:
        await self._registrations.in_order(change)
        await self._settled()

    async def remove_service(self, service_id: str, token: str) -> None:
        """Raises `UnknownIdError`."""
        authorizer = await self._access.authorizer(token)

        async def change() -> None:
            self._access.authorize_service_update(authorizer, service_id)
            self._registrations.remove_service(service_id)
            await self._registrations.flushed()

        await self._apply(change)

    async def add_check(self, definition: CheckDefinition, token: str) -> None:
        """Register a check. Raises `ProconsulError`."""
        check = definition.health_check(self._node)
        await self._access.require_alias_read(token, (definition,))
        authorizer = await self._access.authorizer(token)
        self._access.authorize_check(authorizer, check)

        async def change() -> None:
            self._access.authorize_check(authorizer, check)
            if check.service_id and self._state.service(check.service_id) is None:
                raise UnknownIdError(f'ServiceID "{check.service_id}" does not exist')
            await self._registrations.register_check(
                replace(definition, token=token or definition.token)
            )

        await self._apply(change)

    async def remove_check(self, check_id: str, token: str) -> None:
        """Raises `UnknownIdError`."""
        authorizer = await self._access.authorizer(token)

        async def change() -> None:
            self._access.authorize_check_update(authorizer, check_id)
            self._registrations.remove_check(check_id)
            await self._registrations.flushed()

        await self._apply(change)

    async def update_ttl(self, check_id: str, status: str, output: str, token: str) -> None:
        """A TTL check reports. Raises `LocalStateError` if it is not one."""
        self._access.authorize_check_update(await self._access.authorizer(token), check_id)
        self._registrations.heartbeat(check_id, status, output)
        await self._settled()

    async def begin_maintenance(self, service_id: str | None, reason: str, token: str) -> None:
        """`service_id` is None for the whole node. Raises `UnknownIdError`."""
        authorizer = await self._access.authorizer(token)
        self._access.authorize_maintenance(authorizer, service_id)

        async def change() -> None:
            self._access.authorize_maintenance(authorizer, service_id)
            await self._registrations.maintenance.begin(service_id, reason, token)

        await self._apply(change)

    async def end_maintenance(self, service_id: str | None, token: str) -> None:
        """`service_id` is None for the whole node. Raises `UnknownIdError`."""
        authorizer = await self._access.authorizer(token)

        async def change() -> None:
            self._access.authorize_maintenance(authorizer, service_id)
            self._registrations.maintenance.end(service_id)
            await self._registrations.flushed()

        await self._apply(change)
