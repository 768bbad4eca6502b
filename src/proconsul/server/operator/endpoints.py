"""`Operator.*`: the members of Raft, and autopilot (agent/consul/operator_{raft,autopilot}_endpoint.go)."""

import asyncio
import logging
from copy import replace
from functools import partial

from proconsul.domain import options as o
from proconsul.domain.log.messages import MessageType
from proconsul.domain.operator import types as op
from proconsul.domain.operator.autopilot import AutopilotState, OperatorHealthReply, state_of
from proconsul.raft.node import RaftNode
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Empty, Endpoint
from proconsul.runtime.scope import gather_in_order
from proconsul.server.context import ServerContext
from proconsul.server.network import ServerNetwork
from proconsul.server.operator.autopilot import Autopilot
from proconsul.server.operator.census import CertificateCensus
from proconsul.server.operator.gossip_ops import GossipOps
from proconsul.server.operator.status import RaftViews, StatusEndpoints
from proconsul.server.reads import RequestError, read
from proconsul.server.standing.keeper import Standing
from proconsul.server.subsystem import Subsystem
from proconsul.state.usage import usage
from proconsul.util.errors import ProconsulError
from proconsul.util.goquote import go_quote

log = logging.getLogger("proconsul.server.operator")

REMOVE_S = 30.0
TRANSFER_S = 30.0
BRANCH_USAGE_S = 10.0


class OperatorEndpoints:
    """The leader answers these calls. Other servers answer stale reads."""

    def __init__(
        self, context: ServerContext, raft: RaftNode, views: RaftViews, autopilot: Autopilot
    ) -> None:
        self._context = context
        self._raft = raft
        self._views = views
        self._autopilot = autopilot

    async def raft_configuration(
        self, _request: o.DCSpecificRequest, call: Call
    ) -> op.RaftConfigurationResponse:
        call.authorizer.require("operator:read")
        return self._views.peers()

    async def remove_by_address(self, request: op.RaftRemovePeerRequest, call: Call) -> Empty:
        call.authorizer.require("operator:write")
        for peer in self._views.peers().servers or ():
            if peer.address == request.address:
                return await self._remove(peer)
        raise RequestError(
            f"address {go_quote(request.address)} was not found in the Raft configuration"
        )

    async def remove_by_id(self, request: op.RaftRemovePeerRequest, call: Call) -> Empty:
        call.authorizer.require("operator:write")
        for peer in self._views.peers().servers or ():
            if peer.id == request.id:
                return await self._remove(peer)
        raise RequestError(f"id {go_quote(request.id)} was not found in the Raft configuration")

    async def _remove(self, peer: op.RaftServer) -> Empty:
        """Removes a server. If it is still alive, the leader soon adds it again."""
        deadline = asyncio.get_running_loop().time() + REMOVE_S
        try:
            await self._raft.remove_server(peer.id, deadline)
        except ProconsulError as error:
            log.warning(
                "Failed to remove Raft peer: peer=%s address=%s error=%s",
                peer.id,
                peer.address,
                error,
            )
            raise
        log.warning("Removed Raft peer: peer=%s address=%s", peer.id, peer.address)
        return Empty()

    async def transfer_leader(
        self, request: op.TransferLeaderRequest, call: Call
    ) -> op.TransferLeaderResponse:
        call.authorizer.require("operator:write")
        deadline = asyncio.get_running_loop().time() + TRANSFER_S
        await self._raft.leadership_transfer(deadline, request.id or None)
        return op.TransferLeaderResponse(success=True)

    async def autopilot(self, _request: o.DCSpecificRequest, call: Call) -> op.AutopilotConfig:
        call.authorizer.require("operator:read")
        config = self._context.store.autopilot().value
        if config is None:
            raise RequestError("autopilot config not initialized yet")
        return config

    async def prepare(self) -> None:
        """Writes the first settings of autopilot, from the configuration file. Raises `ProconsulError`."""
        if self._context.store.autopilot().value is None:
            config = self._context.config.autopilot.as_row()
            request = op.AutopilotSetConfigRequest(
                datacenter=self._context.datacenter, config=config
            )
            await self._context.apply(MessageType.AUTOPILOT, request)

    async def set_autopilot(self, request: op.AutopilotSetConfigRequest, call: Call) -> bool:
        call.authorizer.require("operator:write")
        result = await self._context.apply(MessageType.AUTOPILOT, request)
        return result if isinstance(result, bool) else False

    async def health(self, _request: o.DCSpecificRequest, call: Call) -> OperatorHealthReply:
        call.authorizer.require("operator:read")
        return await self._autopilot.current_health()

    async def state(self, request: o.DCSpecificRequest, call: Call) -> AutopilotState:
        return state_of(await self.health(request, call))

    async def usage(self, request: op.UsageRequest, call: Call) -> op.Usage:
        call.authorizer.require("operator:read")
        store = self._context.store
        local = await read(
            self._context,
            request,
            store.catalog.version,
            lambda _: op.Usage(usage={self._context.datacenter: usage(store.tables)}),
        )
        found = dict(local.usage or {})
        if request.is_global:
            names = await self._context.call(
                methods.CATALOG_LIST_DATACENTERS, o.DatacentersRequest(for_reports=True)
            )
            others = sorted(set(names or ()) - found.keys())
            for remote in await gather_in_order(
                *(self._usage_in(name, request) for name in others)
            ):
                found |= remote.usage or {}
        return replace(local, usage=found)

    async def _usage_in(self, datacenter: str, request: op.UsageRequest) -> op.Usage:
        """Returns another datacenter's usage, or none for a branch or often-offline one that fails."""
        remote = replace(request, datacenter=datacenter, min_query_index=0, is_global=False)
        roles = self._context.membership.roles
        if not (roles.is_branch(datacenter) or roles.reachability(datacenter).often_offline):
            return await self._context.call(methods.OPERATOR_USAGE, remote)
        try:
            async with asyncio.timeout(BRANCH_USAGE_S):
                return await self._context.call(methods.OPERATOR_USAGE, remote)
        except (ProconsulError, TimeoutError) as error:
            log.warning("the usage lacks a site: datacenter=%s error=%s", datacenter, error)
            return op.Usage()


def operator(
    context: ServerContext,
    raft: RaftNode,
    views: RaftViews,
    network: ServerNetwork,
    standing: Standing,
) -> Subsystem:
    """All of `Operator` and `Status`, gossip keys and user events. Autopilot runs on the leader."""
    gossip = network.gossip
    autopilot = Autopilot(
        context, raft=raft, views=views, gossip=gossip, connections=network.connections
    )
    operator = OperatorEndpoints(context, raft, views, autopilot)
    find_copies = partial(network.witness.respond, lambda: raft.configuration()[0])
    status = StatusEndpoints(
        views,
        describe=gossip.describe,
        report=standing.report,
        find_copies=find_copies,
        has_left=network.witness.has_left,
    )
    endpoints = [
        Endpoint(methods.OPERATOR_RAFT_GET_CONFIGURATION, Cost.POINT, operator.raft_configuration),
        Endpoint(
            methods.OPERATOR_RAFT_REMOVE_PEER_BY_ADDRESS, Cost.WRITE, operator.remove_by_address
        ),
        Endpoint(methods.OPERATOR_RAFT_REMOVE_PEER_BY_ID, Cost.WRITE, operator.remove_by_id),
        Endpoint(methods.OPERATOR_TRANSFER_LEADER, Cost.WRITE, operator.transfer_leader),
        Endpoint(methods.OPERATOR_AUTOPILOT_GET_CONFIGURATION, Cost.POINT, operator.autopilot),
        Endpoint(methods.OPERATOR_AUTOPILOT_SET_CONFIGURATION, Cost.WRITE, operator.set_autopilot),
        Endpoint(methods.OPERATOR_SERVER_HEALTH, Cost.POINT, operator.health),
        Endpoint(methods.OPERATOR_AUTOPILOT_STATE, Cost.POINT, operator.state),
        Endpoint(methods.OPERATOR_USAGE, Cost.ROWS, operator.usage),
        *status.endpoints(),
        *CertificateCensus(gossip.lan, context.spawn).endpoints(network.router),
        *GossipOps(context, gossip.lan, gossip.wan, network.router.datacenters).endpoints(),
    ]
    return Subsystem(
        endpoints,
        operator.prepare,
        leader_routines={"autopilot": autopilot.run},
        loops={"autopilot-health": autopilot.observe},
        check_joining=standing.check_joining,
    )
