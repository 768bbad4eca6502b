"""`Internal.KeyringOperation` and `Internal.EventFire` (agent/consul/internal_endpoint.go)."""

import asyncio
import logging
from collections.abc import Callable, Set
from contextlib import suppress
from copy import replace
from functools import partial

from proconsul.domain.base import bytes_of
from proconsul.domain.errors import MissingPermissionError
from proconsul.domain.operator import types as ops
from proconsul.domain.options import DCSpecificRequest
from proconsul.gossip.core.serf import MemberStatus, SerfError
from proconsul.gossip.key_manager import KeyManager
from proconsul.gossip.pool import GossipPool
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scope import gather_in_order, run_concurrently
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, with_meta
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.internal")

PRESENCE_S = 5.0


class GossipOps:
    """Gossip keys and user events."""

    def __init__(
        self,
        context: ServerContext,
        lan: GossipPool,
        wan: GossipPool | None,
        datacenters: Callable[[], list[str]],
    ) -> None:
        """`datacenters()` returns all datacenters with a known server."""
        self._context = context
        self._lan = lan
        self._wan = wan
        self._datacenters = datacenters
        self._lan_keys = KeyManager(lan)
        self._wan_keys = KeyManager(wan) if wan is not None else None

    async def keyring(self, request: ops.KeyringRequest, call: Call) -> ops.KeyringResponses:
        """Answers for all pools of all datacenters, unless asked for less. Errors are in the rows."""
        is_list = request.operation == "list"
        if request.local_only and not is_list:
            raise RequestError("argument error: LocalOnly can only be used for List operations")
        if request.operation not in ops.KEYRING_OPERATIONS:
            raise RequestError("Invalid keyring operation")
        if is_list and not call.authorizer.keyring_read():
            raise MissingPermissionError("keyring:read")
        if not is_list and not call.authorizer.keyring_write():
            raise MissingPermissionError("keyring:write")
        if request.local_only or request.forwarded:
            return ops.KeyringResponses(responses=[await self._operate(self._lan_keys, request)])
        request = replace(request, forwarded=True)
        responses: list[ops.KeyringResponse] = []
        away = await self._away()
        if self._wan_keys is not None:
            absent = {name for name, datacenter in self._alive().items() if datacenter in away}
            responses.append(
                replace(await self._operate(self._wan_keys, request, absent), wan=True)
            )
        responses.append(await self._operate(self._lan_keys, request))
        if self._wan_keys is not None:
            responses += await self._remote(request, away)
        return ops.KeyringResponses(responses=responses)

    def _alive(self) -> dict[str, str]:
        """Returns the datacenter of each living member of the WAN pool."""
        members = self._wan.members() if self._wan else ()
        return {
            row.name: row.tags.get("dc", "") for row in members if row.status is MemberStatus.ALIVE
        }

    async def _away(self) -> Set[str]:
        """Returns the often offline datacenters that are silent. They fetch the keys when they return.

        Those that seem alive are asked, because gossip needs minutes to notice an absence.
        """
        context = self._context
        away = {*context.membership.roles.often_offline} - {context.datacenter}

        async def ask(name: str) -> None:
            with suppress(ProconsulError, TimeoutError):
                async with asyncio.timeout(PRESENCE_S):
                    await context.call(methods.STATUS_LEADER, DCSpecificRequest(datacenter=name))
                away.remove(name)

        await run_concurrently("presence", map(ask, sorted(away & {*self._alive().values()})))
        return away

    async def _operate(
        self, manager: KeyManager, request: ops.KeyringRequest, absent: Set[str] = frozenset()
    ) -> ops.KeyringResponse:
        outcome = await manager.operate(
            request.operation, request.key, request.relay_factor, absent
        )
        return ops.KeyringResponse(
            datacenter=self._context.datacenter,
            messages=outcome.messages,
            keys=dict(outcome.keys),
            primary_keys=dict(outcome.primary_keys),
            num_nodes=outcome.nodes,
            error=outcome.error,
        )

    async def _remote(
        self, request: ops.KeyringRequest, away: Set[str]
    ) -> list[ops.KeyringResponse]:
        """Asks the datacenters that share our keys. Raises `RequestError` if one cannot be asked."""
        own = self._context.datacenter
        roles = self._context.membership.roles
        others = sorted(
            name for name in {*self._datacenters()} - {own, *away} if not roles.separates(own, name)
        )
        query = partial(self._context.call_datacenter, methods.INTERNAL_KEYRING_OPERATION)
        try:
            results = await gather_in_order(*(query(name, request) for name in others))
        except (ProconsulError, TimeoutError) as error:
            # A final error, so that the forwarder does not repeat the whole operation.
            raise RequestError(str(error) or type(error).__name__) from error
        return [row for result in results for row in result.responses or ()]

    async def event(self, request: ops.EventFireRequest, call: Call) -> ops.EventFireResponse:
        """Sends a user event to all agents of the datacenter."""
        if not call.authorizer.event_write(request.name):
            log.warning("user event blocked by ACLs: event=%s", request.name)
            raise MissingPermissionError("event:write", request.name)
        try:
            await self._lan.user_event(
                ops.USER_EVENT_PREFIX + request.name, bytes_of(request.payload)
            )
        except SerfError as error:
            raise RequestError(
                f'1 error occurred:\n\t* error broadcasting event to segment "": {error}\n\n'
            ) from error
        return with_meta(self._context, ops.EventFireResponse())

    def endpoints(self) -> list[Endpoint]:
        """The part of `Internal` that is about gossip."""
        return [
            Endpoint(methods.INTERNAL_KEYRING_OPERATION, Cost.EVERYBODY, self.keyring),
            Endpoint(methods.INTERNAL_EVENT_FIRE, Cost.EVERYBODY, self.event),
        ]
