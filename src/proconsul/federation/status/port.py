"""What `federation` needs of a server, for the loops of the leader and the report about all datacenters."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from proconsul.cluster.rate import Signal
from proconsul.cluster.server_members import server_of
from proconsul.compat.capabilities import Capability
from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.error_decoder import GossipEncryptionError, is_error
from proconsul.domain.federation.states import (
    FederationState,
    FederationStateQuery,
    FederationStateRequest,
    IndexedFederationStates,
)
from proconsul.domain.log.messages import MessageType
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.states.replication import federation_state_replicator
from proconsul.federation.transport.gateway_connect import GatewayConnect, GatewayTraffic
from proconsul.federation.transport.gateway_federation import Federation
from proconsul.net.tls_config import TlsContexts
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.runtime.single_flight import SingleFlight
from proconsul.runtime.workers import load
from proconsul.server.context import ServerContext
from proconsul.server.network import ServerNetwork
from proconsul.server.replication.replicator import ReplicationStatus
from proconsul.server.routes import ServerRoutes
from proconsul.util.defaults import STATUS_S
from proconsul.util.errors import ProconsulError

if TYPE_CHECKING:
    from proconsul.federation.status.collector import WanServer
    from proconsul.federation.transport.dialer import TlsConnect
    from proconsul.rpc.dialer import Dialer

DIAL_BACK_FRESH_S = 1.0


class FederationPort:
    """Implements `FederationServer` and `federation.status.collector.StatusServer`."""

    def __init__(
        self,
        context: ServerContext,
        network: ServerNetwork,
        routes: ServerRoutes,
        tls: TlsContexts | None,
        federation: Federation | None = None,
    ) -> None:
        self._context, self._gossip, self._routes = context, network.gossip, routes
        self.dialer, self._federation = network.dialer, federation
        locator = self.locator = federation.locator if federation else None
        identity = context.config.identity
        self.datacenter = identity.datacenter
        self.node, self.domain = identity.node_name, identity.domain
        self.connect: TlsConnect | None = None
        if locator is not None and tls is not None:
            # has its own counters, so that a diagnosis does not change the metrics
            self.connect = GatewayConnect(tls, GatewayTraffic())
        self.has_managed_ca = context.config.agent_ca.enabled
        self.publishing_error = ""
        self._dial_backs: dict[tuple[str, str], SingleFlight[str]] = {}
        self._report = SingleFlight.of_task(
            "federation-status", self._gather, context.spawn, fresh_s=0.0
        )
        self.replicator = federation_state_replicator(self, locator, context.metrics, time.time)
        """Copies the lists of all datacenters from the primary."""

    # -- both ports ------------------------------------------------------------------------

    @property
    def primary_datacenter(self) -> str:
        return self._context.config.identity.primary_datacenter

    @property
    def primary_appeared(self) -> Signal:
        return self._context.primary_appeared

    def states(self) -> Sequence[FederationState]:
        return self._context.store.federation.all().value

    def local_gateways(self) -> Sequence[CheckServiceNode]:
        return self._context.store.catalog.mesh_gateways().value

    # -- FederationServer ------------------------------------------------------------------

    async def wait_for_change(self, seen: Callable[[], object], timeout_s: float) -> None:
        store = self._context.store
        before = seen()
        deadline = asyncio.get_running_loop().time() + timeout_s
        while (left := deadline - asyncio.get_running_loop().time()) > 0:
            watches = store.federation.all().watch, store.catalog.mesh_gateways().watch
            if seen() != before:
                return
            await next_change(watches, left)

    async def apply_locally(self, request: FederationStateRequest) -> None:
        await self._context.apply(MessageType.FEDERATION_STATE, request)

    async def fetch_from_primary(self, min_index: int) -> IndexedFederationStates:
        request = DCSpecificRequest(
            datacenter=self.primary_datacenter,
            allow_stale=True,
            min_query_index=min_index,
            token=self._context.config.replication_token(),
        )
        return await self._context.call(methods.FEDERATION_STATE_LIST, request)

    async def confirmed_datacenters(self) -> set[str]:
        primary, token = self._context.primary, self.replication_token()
        await primary.verify(token)
        response = await primary.read(methods.FEDERATION_STATE_LIST, DCSpecificRequest(token=token))
        await primary.verify(token)
        return {state.datacenter for state in response.states or ()}

    def replication_token(self) -> str:
        return self._context.config.replication_token()

    async def apply_in_primary(self, request: FederationStateRequest) -> None:
        token = self._context.config.replication_token()
        try:
            await self._context.call(methods.FEDERATION_STATE_APPLY, replace(request, token=token))
        except ProconsulError as error:
            self.publishing_error = str(error)
            raise
        self.publishing_error = ""

    def knows_datacenter(self, datacenter: str) -> bool:
        return self._routes.knows_datacenter(datacenter)

    # -- StatusServer ----------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        return self._context.is_leader

    @property
    def replication(self) -> ReplicationStatus | None:
        return None if self._context.config.identity.is_primary else self.replicator.status

    @property
    def has_replication_token(self) -> bool:
        return bool(self._context.config.replication_token())

    def wan_servers(self) -> Sequence[WanServer]:
        """Returns the servers of all datacenters, those of this one with their addresses in the LAN."""
        from proconsul.federation.status.collector import WanServer

        wan = self._gossip.wan
        found = []
        for member in (*self._gossip.lan.members(), *(wan.members() if wan is not None else ())):
            meta = server_of(member)
            is_own = meta is not None and meta.datacenter == self.datacenter
            if meta is not None and is_own == (meta.name == meta.node):
                status = member.status.name.lower()
                found.append(
                    WanServer(
                        meta.node,
                        meta.datacenter,
                        meta.address,
                        status,
                        meta.has(Capability.REPORTS),
                    )
                )
        return found

    def join_error(self, datacenter: str) -> str:
        return self._federation.join_errors.get(datacenter, "") if self._federation else ""

    def applicants(self) -> Sequence[str]:
        return self._federation.applicants() if self._federation else ()

    async def dial_back(self, datacenter: str, node: str) -> str:
        """Returns the cause for which our gateways do not lead to this server, or "".

        Callers need no token. Only members of the WAN pool are dialled, each at most once a second.
        """
        await load("proconsul.federation.status.collector")
        from proconsul.federation.status.causes import Cause
        from proconsul.federation.status.collector import dial_back

        if is_error(self.join_error(datacenter), GossipEncryptionError):
            return Cause.GOSSIP_KEY.value
        wan, key = self._gossip.wan, (datacenter, node)
        if wan is None or wan.member(f"{node}.{datacenter}") is None:
            return Cause.UNKNOWN_DATACENTER.value
        if key not in self._dial_backs:
            known = self._dial_backs.items()
            self._dial_backs = {(dc, n): work for (dc, n), work in known if wan.member(f"{n}.{dc}")}
            self._dial_backs[key] = SingleFlight.of_task(
                "dial-back", partial(dial_back, self, *key), self._context.spawn, DIAL_BACK_FRESH_S
            )
        return await self._dial_backs[key]

    def is_silent(self, datacenter: str) -> bool:
        return self._routes.outages.error(datacenter) is not None

    async def read_in_primary(self, deadline: float) -> None:
        primary, token = self.primary_datacenter, self._context.config.replication_token()
        query = FederationStateQuery(datacenter=primary, target_datacenter=primary, token=token)
        async with asyncio.timeout_at(deadline):
            await self._context.call(methods.FEDERATION_STATE_GET, query)

    async def leader_of(self, datacenter: str, deadline: float) -> str:
        request = DCSpecificRequest(datacenter=datacenter)
        async with asyncio.timeout_at(deadline):
            return await self._context.call(methods.STATUS_LEADER, request)

    async def report(self) -> dict[str, Any]:
        """Returns the report of `GET /v1/internal/federation-status`, within `STATUS_S` seconds.

        Concurrent callers share one report. Each probe is a connection, and other servers accept only 100
        from a gateway, including those that the federation needs.
        """
        return await self._report

    async def _gather(self, dialer: Dialer | None = None) -> dict[str, Any]:
        deadline = asyncio.get_running_loop().time() + STATUS_S
        await load(
            "proconsul.federation.status.collector"
        )  # it costs memory, and is needed only for reports
        from proconsul.federation.status.collector import gather

        return await gather(self, deadline, dialer)

    async def quiet_report(self) -> dict[str, Any]:
        """Returns a report without effects on routes and their log, so that it can be repeated for hours."""
        dialer = self._federation.dialer.for_probes() if self._federation else None
        return await self._gather(dialer)
