"""Executes prepared queries: here, and if there are no instances, in other datacenters or at peers.

`selection` decides which instances a query selects, and in which order.
"""

import asyncio
import logging
import random
from collections.abc import Callable
from copy import replace
from functools import partial

from msgspec import UNSET

from proconsul.acl.filtering import AclFilter
from proconsul.acl.resolver import TokenResolver
from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.errors import QueryNotFoundError
from proconsul.domain.options import QueryOptions, QuerySource
from proconsul.domain.queries import types as q
from proconsul.domain.queries.gateways import subset_name
from proconsul.rpc import methods
from proconsul.rpc.table import Call
from proconsul.runtime.scheduler import checkpoint, run_steps
from proconsul.server.catalog.near import nearest_first
from proconsul.server.context import ServerContext
from proconsul.server.queries.selection import node_first, selected
from proconsul.server.queries.subsets import SubsetAnnouncer
from proconsul.server.reads import with_meta
from proconsul.util.errors import ProconsulError
from proconsul.util.throttle import LogDeduplicator

log = logging.getLogger("proconsul.prepared_query")

# As the node that results are to be near: the agent that asks, and the node at the caller's address.
AGENT = "_agent"
ADDRESS = "_ip"


class Execution:
    """`PreparedQuery.Execute` and `PreparedQuery.ExecuteRemote`."""

    def __init__(
        self, context: ServerContext, tokens: TokenResolver, datacenters: Callable[[], list[str]]
    ) -> None:
        """`datacenters()` returns all known ones, the nearest first."""
        self._context = context
        self._tokens = tokens
        self._datacenters = datacenters
        self._failures = LogDeduplicator()
        self._announcer = SubsetAnnouncer(context)

    async def resolved(self, request: q.PreparedQueryExecuteRequest) -> q.PreparedQuery:
        """Returns the query for an ID or a name, with its template filled in. Raises `DomainError`."""
        await self._consistent(request)
        queries = self._context.store.queries
        found = queries.resolve(request.query_id_or_name, request.agent.segment)
        if found is None:
            raise QueryNotFoundError
        return found

    async def _consistent(self, request: QueryOptions) -> None:
        if request.require_consistent:
            await self._context.consistent_read()

    async def execute(
        self, request: q.PreparedQueryExecuteRequest, _call: Call
    ) -> q.PreparedQueryExecuteResponse:
        query = await self.resolved(request)
        response = await self._here(query, request.connect, request.token)
        rows = self._sorted(request, query, response.nodes or [])
        if request.limit > 0:
            rows = rows[: request.limit]
        response = replace(response, nodes=rows)
        if not rows:
            response = await self._failed_over(request, query, response)
        has_labels = query.service.tags or query.service.node_meta or query.service.service_meta
        subset = q.AnnouncedSubset()
        is_remote = request.caller_datacenter and request.caller_datacenter != response.datacenter
        if has_labels and is_remote and response.nodes and not response.peer_name:
            subset = await self._announcer.announce(response.datacenter, query.service)
        return replace(
            response,
            ignores_labels=UNSET if has_labels else True,
            gateway_subset=subset_name(query.service) if subset.is_accepted else UNSET,
            is_subset_served=subset.is_served or UNSET,
        )

    async def execute_remote(
        self, request: q.PreparedQueryExecuteRemoteRequest, _call: Call
    ) -> q.PreparedQueryExecuteResponse:
        await self._consistent(request)
        return await self._limited(request)

    async def _limited(
        self, request: q.PreparedQueryExecuteRemoteRequest
    ) -> q.PreparedQueryExecuteResponse:
        response = await self._here(request.query, request.connect, request.token)
        if request.limit > 0:
            response = replace(response, nodes=(response.nodes or [])[: request.limit])
        return response

    async def _here(
        self, query: q.PreparedQuery, connect: bool, token: str
    ) -> q.PreparedQueryExecuteResponse:
        """Returns the instances of this datacenter, or those imported from the query's peer, in random order.

        If the query has a token of its own, its permissions apply, and the caller's `token` need not exist.
        """
        context = self._context
        secret = query.token or token
        authorizer = self._tokens.known(secret) or await self._tokens.resolve(secret)
        is_verified = secret == token or self._tokens.peek(token)[1] is not None
        peer = query.service.peer
        acl = AclFilter(
            authorizer.for_imported() if peer else authorizer, token if is_verified else ""
        )
        rows = await run_steps(selected(context.store, query, acl.sees_instances, connect=connect))
        rows = await run_steps(acl.instances(rows))
        random.Random(context.rng.getrandbits(64)).shuffle(
            rows
        )  # one system call, not one for each row
        response = q.PreparedQueryExecuteResponse(
            service=query.service.service,
            nodes=q.InAnyOrder(rows),
            dns=query.dns,
            is_filtered=acl.is_filtered,
            datacenter="" if peer else context.datacenter,
            peer_name=peer or UNSET,
        )
        return with_meta(context, response)

    def _sorted(
        self,
        request: q.PreparedQueryExecuteRequest,
        query: q.PreparedQuery,
        rows: list[CheckServiceNode],
    ) -> list[CheckServiceNode]:
        """Sorts rows by their distance to the node that the request or the query names, if any."""
        source = request.source
        datacenter = source.datacenter or request.agent.datacenter
        node = self._near(source.node or query.service.near, source, request.agent)
        if not node or datacenter != self._context.datacenter or query.service.peer:
            return rows
        rows = nearest_first(self._context.store, node, rows, lambda row: row.node.node)
        return node_first(node, rows)

    def _near(self, node: str, source: QuerySource, agent: QuerySource) -> str:
        if node == AGENT:
            return agent.node
        if node != ADDRESS:
            return node
        if not source.ip:
            log.warning(
                "Prepared Query using near=_ip requires the source IP to be set but none was"
                " provided. No distance sorting will be done."
            )
            return ""
        nodes = self._context.store.catalog.nodes()
        return next((row.node for row in nodes.value if row.address == source.ip), "")

    async def _failed_over(
        self,
        request: q.PreparedQueryExecuteRequest,
        query: q.PreparedQuery,
        response: q.PreparedQueryExecuteResponse,
    ) -> q.PreparedQueryExecuteResponse:
        """Asks the datacenters and peers that the query allows, until one has instances."""
        failovers = 0
        service = query.service
        nearest = [dc for dc in self._datacenters() if dc != self._context.datacenter]
        may_serve = partial(self._context.membership.roles.may_serve, service=service.service)
        for target in service.failover.among(nearest, may_serve):
            failovers += 1
            remote = q.PreparedQueryExecuteRemoteRequest(
                datacenter=target.datacenter,
                query=replace(query, service=replace(service, peer=target.peer)),
                limit=request.limit,
                connect=request.connect,
                **request.options(),
            )
            try:
                response = await self._execute_at(remote)
            except (ProconsulError, TimeoutError) as error:
                self._log_failure(service.service, target, error)
                continue
            if response.nodes:
                break
        return replace(response, failovers=failovers)

    async def _execute_at(
        self, remote: q.PreparedQueryExecuteRemoteRequest
    ) -> q.PreparedQueryExecuteResponse:
        """A peer's instances are in this datacenter's state, so they need no call."""
        if remote.query.service.peer:
            await checkpoint()  # a query may have a thousand targets
            return await self._limited(remote)
        method = methods.PREPARED_QUERY_EXECUTE_REMOTE
        return await self._context.call_datacenter(method, remote.datacenter, remote)

    def _log_failure(self, service: str, target: q.QueryFailoverTarget, error: Exception) -> None:
        place = target.peer or target.datacenter
        is_new = self._failures.should_log(f"{service} {place}", asyncio.get_running_loop().time())
        log.log(
            logging.WARNING if is_new else logging.DEBUG,
            "Failed querying for service in datacenter: service=%s datacenter=%s error=%s",
            service, place, error,
        )  # fmt: skip
