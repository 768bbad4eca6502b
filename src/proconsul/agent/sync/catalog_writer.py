"""Writes this node, its services and its checks to the catalog, or removes them there.

What ACLs block counts as in sync until the next comparison, because trying again could not help before.
A check's status is then sent with the agent's token, so that a dead service does not stay passing.
"""

import asyncio
import logging
from copy import replace

import msgspec
from msgspec import Struct, field

from proconsul.agent.local_state import CheckEntry, LocalState, ServiceEntry
from proconsul.agent.sync.refusals import is_refusal, missing_permission
from proconsul.agent.tokens import AgentTokens
from proconsul.config.runtime import RuntimeConfig
from proconsul.domain import errors
from proconsul.domain.base import encode
from proconsul.domain.catalog.types import (
    PASSING,
    WARNING,
    DeregisterRequest,
    Locality,
    RegisterRequest,
)
from proconsul.domain.requirements import requirements
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal

log = logging.getLogger("proconsul.anti_entropy")

CHECKS_BYTES_MAX = 64 * 1024
"""The limit for the encoded checks in one request, so that it stays within the servers' limits."""
WITHDRAW_AFTER_S = 30.0
"""If ACLs block a critical status for this long, the service is removed from the catalog. The delay is needed
because checks are briefly critical after a restart, and the service cannot return without a valid token."""
_WORST_FIRST = {WARNING: 1, PASSING: 2}
"""The keys for sorting checks by status. Critical ones get 0."""


class NodeIdentity(Struct, frozen=True):
    """The node's own row in the catalog."""

    datacenter: str
    node: str
    id: str
    address: str
    tagged_addresses: dict[str, str] = field(default_factory=dict)
    meta: dict[str, str] = field(default_factory=dict)
    locality: Locality | None = None

    @classmethod
    def of(cls, settings: RuntimeConfig) -> NodeIdentity:
        """The node of an agent with these settings."""
        identity = settings.identity
        return cls(
            datacenter=identity.datacenter,
            node=identity.node_name,
            id=identity.node_id,
            address=settings.addresses.advertise,
            tagged_addresses=dict(settings.addresses.tagged),
            meta=settings.catalog_meta,
            locality=Locality(**settings.locality) if any(settings.locality.values()) else None,
        )


class CatalogWriter:
    """Every method sends one change. It raises errors of the servers, unless ACLs block the change."""

    def __init__(
        self, node: NodeIdentity, state: LocalState, caller: RpcCaller, tokens: AgentTokens
    ) -> None:
        self.node = node
        self._state = state
        self._caller = caller
        self._tokens = tokens
        self.blocked: list[ServiceEntry | CheckEntry] = []
        """What ACLs kept from being written since the last comparison."""
        self.has_unknown_token = False
        """Whether one of these has a token that the servers do not know."""

    async def send_node(self) -> None:
        """Write the node's own row."""
        token = self._tokens.agent
        try:
            await self._caller(methods.CATALOG_REGISTER, self._registration(token))
        except errors.AccessDeniedError as error:
            log.warning(
                "Node info update blocked by ACLs: node=%s (%s)",
                self.node.node,
                missing_permission(error, token, "acl.tokens.agent", "node:write"),
            )
            self._postpone(error)
        else:
            log.info("Synced node info")
        # If it was blocked, trying again cannot help before the next full comparison.
        self._state.node_in_sync = True

    def _registration(self, token: str) -> RegisterRequest:
        mine = self.node
        return RegisterRequest(
            datacenter=mine.datacenter,
            id=mine.id,
            node=mine.node,
            address=mine.address,
            tagged_addresses=dict(mine.tagged_addresses),
            node_meta=dict(mine.meta),
            locality=mine.locality or msgspec.UNSET,
            skip_node_update=self._state.node_in_sync,
            token=token,
        )

    async def _register(self, request: RegisterRequest) -> None:
        """Register a service or check. Its token need not have permission to change the node's own row,
        which is then sent with the agent's token."""
        try:
            await self._caller(methods.CATALOG_REGISTER, request)
        except errors.PermissionDeniedError:
            if request.skip_node_update:
                raise
            if not self._state.node_in_sync:
                await self.send_node()
            request = replace(request, skip_node_update=True)
            await self._caller(methods.CATALOG_REGISTER, request)
        else:
            self._state.node_in_sync = True

    def _postpone(self, error: ProconsulError, *entries: ServiceEntry | CheckEntry) -> None:
        """Do not send these again before the next comparison. `error` says why ACLs block them."""
        self.has_unknown_token |= isinstance(error, errors.AclNotFoundError)
        for entry in entries:
            entry.in_sync = True
        self.blocked += entries

    async def send_service(self, entry: ServiceEntry) -> None:
        """Write a service together with those of its checks that have the same token."""
        service = entry.service
        token = entry.token or self._tokens.default
        sent = self._unsent_checks(entry)
        results = [check.check for check in sent]
        request = replace(self._registration(token), service=service, checks=results or None)
        try:
            await self._register(request)
        except errors.AccessDeniedError as error:
            log.warning(
                "Service registration blocked by ACLs: service=%s (%s)",
                service.id,
                missing_permission(
                    error, token, "the token it is registered with", "service:write"
                ),
            )
            self._postpone(error, entry, *sent)
            for check in sent:
                await self._send_status(check)
            return
        except ProconsulError as error:
            if is_refusal(error) and requirements(service) and entry.service is service:
                entry.refusal = Refusal(str(error))
            raise
        log.info("Synced service: service=%s", service.id)
        entry.refusal = None
        entry.in_sync = entry.service is service
        for check, result in zip(sent, results, strict=True):
            check.in_sync = check.check is result
            check.in_catalog = result

    def _unsent_checks(self, entry: ServiceEntry) -> list[CheckEntry]:
        """Returns the service's unsent checks that fit into one request. The others are sent afterwards.

        The worst come first, so that the service is never healthier in the catalog than it is here.
        """
        unsent = [
            check
            for check in self._state.check_entries_of(entry.service.id)
            if not check.in_sync and not check.deleted and check.token == entry.token
        ]
        if len(unsent) <= 1:
            return unsent
        unsent.sort(key=lambda check: _WORST_FIRST.get(check.check.status, 0))
        fitting: list[CheckEntry] = []
        size = 0
        for check in unsent:
            size += len(encode(check.check))
            if fitting and size > CHECKS_BYTES_MAX:
                break
            fitting.append(check)
        return fitting

    async def send_check(self, entry: CheckEntry) -> None:
        """Write one check, and its service with it."""
        check = entry.check
        owner = self._state.service(check.service_id) if check.service_id else None
        token = entry.token or self._tokens.default
        request = replace(self._registration(token), service=owner, check=check)
        try:
            await self._register_check(request)
        except errors.AccessDeniedError as error:
            needed = f"{'service' if check.service_id else 'node'}:write"
            log.warning(
                "Check registration blocked by ACLs: check=%s (%s)",
                check.check_id,
                missing_permission(error, token, "the token it is registered with", needed),
            )
            self._postpone(error, entry)
            await self._send_status(entry)
            return
        log.info("Synced check: check=%s", check.check_id)
        entry.in_sync = entry.check is check
        entry.in_catalog = check

    async def _register_check(self, request: RegisterRequest) -> None:
        """Sends the check alone if a server cannot store its service, so that health stays current."""
        try:
            await self._register(request)
        except errors.AccessDeniedError:
            raise
        except ProconsulError as error:
            if not is_refusal(error) or not requirements(request.service):
                raise
        else:
            return
        await self._register(replace(request, service=None))

    async def _send_status(self, entry: CheckEntry) -> None:
        """Write a changed status with the agent's token, because the check's own was deleted or restricted.

        The rest of the row stays as it is, so that a registration gains nothing from that token.
        """
        check = entry.check
        stored = entry.in_catalog
        if stored is None or stored.status == check.status or entry.deleted:
            return
        updated = replace(stored, status=check.status, output=check.output)
        request = replace(
            self._registration(self._tokens.agent), check=updated, skip_node_update=True
        )
        entry.in_sync = False  # until the servers have responded
        try:
            await self._caller(methods.CATALOG_REGISTER, request)
        except ProconsulError as error:
            if isinstance(error, errors.AccessDeniedError):
                await self._withdraw_if_dead(entry)  # noqa: ASYNC120 - a cancelled sync needs no error
            elif not is_refusal(error):  # a refusal means that the service is gone
                raise
        else:
            entry.in_catalog = updated
            log.info("Synced status with acl.tokens.agent: check=%s", check.check_id)
        entry.in_sync = entry.check is check and not entry.deleted

    async def _withdraw_if_dead(self, entry: CheckEntry) -> None:
        """Deregister a critical service. Consul's servers allow that, although they refuse its status."""
        service = self._state.service_entries().get(entry.check.service_id)
        since = entry.critical_since
        now = asyncio.get_running_loop().time()
        if service is None or since is None or now - since < WITHDRAW_AFTER_S:
            return
        if await self._deregister(service, service_id=service.service.id):
            for check in self._state.check_entries_of(service.service.id):
                check.in_catalog = None
            log.warning(
                "Removed a critical service from the catalog, because ACLs block its status: service=%s"
                " (register it again with a valid token)",
                service.service.id,
            )

    async def remove_service(self, entry: ServiceEntry) -> None:
        """Remove a deregistered service and its checks."""
        if not await self._deregister(entry, service_id=entry.service.id):
            return
        self._state.forget_service(entry)
        for check in self._state.check_entries_of(entry.service.id):
            if check.deleted:
                self._state.forget_check(check)
        log.info("Deregistered service: service=%s", entry.service.id)

    async def remove_check(self, entry: CheckEntry) -> None:
        """Remove a deregistered check."""
        if await self._deregister(entry, check_id=entry.check.check_id):
            self._state.forget_check(entry)
            log.info("Deregistered check: check=%s", entry.check.check_id)

    async def _deregister(
        self, entry: ServiceEntry | CheckEntry, *, service_id: str = "", check_id: str = ""
    ) -> bool:
        """Returns False if ACLs block it. It is then tried again after the next comparison.

        The agent's token comes first, as in today's Consul, since that of the registration may be deleted.
        """
        request = DeregisterRequest(
            datacenter=self.node.datacenter,
            node=self.node.node,
            service_id=service_id,
            check_id=check_id,
        )
        own = entry.token or self._tokens.default
        denials = []
        for token in dict.fromkeys((self._tokens.agent, own)):
            try:
                await self._caller(methods.CATALOG_DEREGISTER, replace(request, token=token))
            except errors.AccessDeniedError as error:
                denials.append(error)
                continue
            except errors.UnknownServiceError, errors.UnknownCheckError:
                pass
            return True
        log.warning(
            "Deregistration blocked by ACLs: %s (%s; node:write for acl.tokens.agent would do, too)",
            f"service={service_id}" if service_id else f"check={check_id}",
            missing_permission(
                denials[-1], own, "the token it was registered with", "service:write"
            ),
        )
        self._postpone(denials[-1], entry)
        return False
