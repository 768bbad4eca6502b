"""Answers, on a branch's own server, the ordinary lookups of services in other datacenters.

The rows come from `Catalog.BranchLookup`. The other side ignores tokens, so this server applies the caller's
permissions. It also evaluates tags, filters and prepared queries, which then cost the other side nothing.
"""

from collections import Counter
from collections.abc import Awaitable
from contextvars import Context
from copy import replace

from msgspec import UNSET, structs

from proconsul.acl.filtering import AclFilter
from proconsul.acl.resolver import TokenResolver
from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.branch_view import BranchLookupRequest
from proconsul.domain.catalog.matching import has_meta, has_tags
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.mesh.call.arrival import is_terminating
from proconsul.domain.options import QueryMeta
from proconsul.domain.queries import types as q
from proconsul.domain.queries.selector import Selector
from proconsul.rpc import methods
from proconsul.rpc.filters import load_filter
from proconsul.rpc.from_branch.rules import refusal
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.clients import client, counted
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.single_flight import SingleFlight
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower
from proconsul.util.steps import filter_rows, map_rows

type _Outcome = c.IndexedCheckServiceNodes | ProconsulError


class RemoteCatalog:
    """The handlers for requests that name another datacenter."""

    def __init__(self, context: ServerContext, tokens: TokenResolver) -> None:
        self._context = context
        self._tokens = tokens
        self._flights: dict[BranchLookupRequest, SingleFlight[_Outcome]] = {}
        self._waiters = Counter[BranchLookupRequest]()

    def endpoints(self) -> list[Endpoint]:
        """Returns the endpoints that replace forwarding in a branch."""
        return [
            Endpoint(methods.HEALTH_SERVICE_NODES, Cost.ROWS, self._health),
            Endpoint(methods.CATALOG_SERVICE_NODES, Cost.ROWS, self._catalog),
            Endpoint(methods.INTERNAL_SERVICE_DUMP, Cost.ROWS, self._gateways),
            # The query may have a token of its own.
            Endpoint(
                methods.PREPARED_QUERY_EXECUTE_REMOTE, Cost.ROWS, self._execute, needs_token=False
            ),
        ]

    async def _health(
        self, request: o.ServiceSpecificRequest, call: Call
    ) -> c.IndexedCheckServiceNodes:
        wanted = await load_filter(request.filter, c.CheckServiceNode)
        found = await self._service(request, call.authorizer)
        return replace(found, nodes=await run_steps(wanted.select(found.nodes or [])))

    async def _catalog(
        self, request: o.ServiceSpecificRequest, call: Call
    ) -> c.IndexedServiceNodes:
        wanted = await load_filter(request.filter, c.ServiceNode)
        found = await self._service(request, call.authorizer)
        joined = map_rows(found.nodes or [], lambda row: c.service_node(row.node, row.service))
        rows = await run_steps(wanted.select(await run_steps(joined)))
        return _with_meta(c.IndexedServiceNodes(service_nodes=rows), found)

    async def _gateways(self, request: o.ServiceDumpRequest, call: Call) -> c.ServiceDump:
        is_for_gateways = request.use_service_kind and request.service_kind == c.MESH_GATEWAY
        if not is_for_gateways or request.peer_name:
            raise self._refusal("list the services")
        wanted = await load_filter(request.filter, c.CheckServiceNode)
        lookup = BranchLookupRequest(datacenter=request.datacenter)
        found = await self._visible(lookup, request, call.authorizer)
        rows = await run_steps(wanted.select(found.nodes or []))
        return _with_meta(c.ServiceDump(nodes=rows), found)

    async def _execute(
        self, request: q.PreparedQueryExecuteRemoteRequest, _call: Call
    ) -> q.PreparedQueryExecuteResponse:
        wanted = request.query.service
        secret = request.query.token or request.token
        authorizer = self._tokens.known(secret) or await self._tokens.resolve(secret)
        lookup = o.ServiceSpecificRequest(
            datacenter=request.datacenter,
            service_name=wanted.service,
            connect=wanted.connect or request.connect,
            peer_name=wanted.peer or UNSET,
            allow_stale=request.allow_stale,
            require_consistent=request.require_consistent,
        )
        found = await self._service(lookup, authorizer)
        selector = Selector(wanted)
        rows = await run_steps(filter_rows(found.nodes or [], selector.selects))
        if lookup.connect and any(map(is_terminating, rows)):
            behind = await self._service(replace(lookup, connect=False), authorizer)
            rows = selector.without_failing_gateways(rows, behind.nodes or [])
        self._context.rng.shuffle(rows)
        response = q.PreparedQueryExecuteResponse(
            service=wanted.service,
            nodes=q.InAnyOrder(rows[: request.limit] if request.limit > 0 else rows),
            dns=request.query.dns,
            datacenter=request.datacenter,
        )
        return _with_meta(response, replace(found, index=0))

    async def _service(
        self, request: o.ServiceSpecificRequest, authorizer: Authorizer
    ) -> c.IndexedCheckServiceNodes:
        """Returns the visible instances that have the request's tags and node metadata."""
        name = request.service_name
        if request.merge_central_config:
            raise self._refusal("read the configuration of proxies")
        if not name or request.service_address or request.ingress or request.peer_name:
            raise self._refusal("look up addresses, ingress gateways or imported services")
        if request.connect and not authorizer.service_read(name):
            return c.IndexedCheckServiceNodes()  # proxies recognise a hidden service by index 0
        lookup = BranchLookupRequest(
            datacenter=request.datacenter, service=name, connect=request.connect
        )
        found = await self._visible(lookup, request, authorizer)
        tags = frozenset(map(go_lower, request.wanted_tags()))
        meta = request.node_meta_filters

        def is_wanted(row: c.CheckServiceNode) -> bool:
            return has_tags(row.service.tags, tags) and has_meta(row.node.meta, meta)

        return replace(found, nodes=await run_steps(filter_rows(found.nodes or [], is_wanted)))

    async def _visible(
        self, lookup: BranchLookupRequest, options: o.QueryOptions, authorizer: Authorizer
    ) -> c.IndexedCheckServiceNodes:
        """Makes the lookup with the caller's consistency and wait, and applies the caller's permissions."""
        found = await self._fetch(
            replace(
                lookup,
                min_query_index=options.min_query_index,
                max_query_time_ns=options.max_query_time_ns,
                allow_stale=options.allow_stale,
                require_consistent=options.require_consistent,
            )
        )
        acl = AclFilter(authorizer, options.token)
        rows = await run_steps(acl.instances(found.nodes or []))
        is_complete = authorizer.reads_whole_catalog() or UNSET
        return replace(found, nodes=rows, is_filtered=acl.is_filtered, is_complete=is_complete)

    async def _fetch(self, lookup: BranchLookupRequest) -> c.IndexedCheckServiceNodes:
        """Sends a lookup. Equal watches and stale reads share one call, which saves the branch's quota."""
        if lookup.require_consistent or not (lookup.allow_stale or lookup.min_query_index):
            return await self._context.call(methods.CATALOG_BRANCH_LOOKUP, lookup)
        try:
            with counted(self._waiters, lookup):
                outcome = await self._flight(lookup)
        finally:
            if lookup not in self._waiters:
                del self._flights[lookup]
        if isinstance(outcome, ProconsulError):
            raise outcome
        return outcome

    def _flight(self, lookup: BranchLookupRequest) -> Awaitable[_Outcome]:
        async def call() -> _Outcome:
            client.set("lookups")  # the watch of a client outlasts a short outage
            try:
                return await self._context.call(methods.CATALOG_BRANCH_LOOKUP, lookup)
            except ProconsulError as error:
                return error

        # It has a context of its own, because it may outlive the first caller.
        flight = SingleFlight(lambda: Context().run(self._context.spawn, "lookup", call()), 0)
        return self._flights.setdefault(lookup, flight)

    def _refusal(self, action: str) -> PermissionDeniedError:
        identity = self._context.config.identity
        return refusal(identity.datacenter, action, identity.primary_datacenter)


def _with_meta[ResultT: QueryMeta](response: ResultT, found: o.QueryMeta) -> ResultT:
    return structs.replace(
        response, **{name: getattr(found, name) for name in o.QueryMeta.__struct_fields__}
    )
