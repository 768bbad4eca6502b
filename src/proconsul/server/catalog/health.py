"""`Health.*` (agent/consul/health_endpoint.go)."""

from collections.abc import Callable
from functools import partial

from msgspec import UNSET
from msgspec.structs import replace

from proconsul.acl.filtering import AclFilter, require, sees_row
from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import CATALOG
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.nearest import RANKING
from proconsul.domain.mesh.config_entries.kinds import DEVICES, SERVICE_FAILOVER
from proconsul.domain.mesh.discovery_chain.nearest import dns_failover, fails_over
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.rpc import methods
from proconsul.rpc.filters import load_filter
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.catalog.central_config import merge_instance, merge_rows
from proconsul.server.catalog.imported import catalog_for
from proconsul.server.catalog.near import near
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, Scanner, count_query, select_rows
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps, filter_rows

_EXCLUDE_CRITICAL = 1


class HealthEndpoints:
    """Checks, and instances with their checks."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._scanner = Scanner(context)

    async def _checks(
        self,
        method: str,
        request: o.QueryOptions,
        call: Call,
        fetch: Callable[[AclFilter], QueryResult[list[c.HealthCheck]]],
        order: Callable[[list[c.HealthCheck]], list[c.HealthCheck]] = list,
    ) -> c.IndexedHealthChecks:
        """Returns the checks from `fetch` that the caller may see and that match the filter."""
        wanted = await load_filter(request.filter, c.HealthCheck)
        query = select_rows(
            fetch=fetch,
            visible=lambda row: sees_row(call.authorizer, row),
            resources=CATALOG,
            wanted=wanted,
            build=lambda rows: c.IndexedHealthChecks(health_checks=order(rows)),
        )
        return await self._scanner.scan(method, request, call, query)

    async def checks_in_state(
        self, request: o.ChecksInStateRequest, call: Call
    ) -> c.IndexedHealthChecks:
        catalog, call = catalog_for(self._context, request.peer_name, call)
        authorizer = call.authorizer

        def fetch(acl: AclFilter) -> QueryResult[list[c.HealthCheck]]:
            return catalog.checks_in_state(
                request.state,
                request.node_meta_filters,
                readable=acl.reports or authorizer.node_read_any(),
            )

        return await self._checks(
            "ChecksInState", request, call, fetch, partial(near, self._context, request)
        )

    async def node_checks(
        self, request: o.NodeSpecificRequest, call: Call
    ) -> c.IndexedHealthChecks:
        catalog, call = catalog_for(self._context, request.peer_name, call)

        def fetch(acl: AclFilter) -> QueryResult[list[c.HealthCheck]]:
            readable = acl.reports or call.authorizer.node_read_any()
            return catalog.node_checks(request.node, readable=readable)

        return await self._checks("NodeChecks", request, call, fetch)

    async def service_checks(
        self, request: o.ServiceSpecificRequest, call: Call
    ) -> c.IndexedHealthChecks:
        if request.tag_filter:
            raise RequestError("Tag filtering is not supported")
        catalog, call = catalog_for(self._context, request.peer_name, call)
        authorizer = call.authorizer

        def fetch(acl: AclFilter) -> QueryResult[list[c.HealthCheck]]:
            return catalog.service_checks(
                acl.visible_name(request.service_name, catalog.spellings_in_checks),
                request.node_meta_filters,
                readable=acl.reports
                or (authorizer.node_read_any() and authorizer.service_read_any()),
            )

        return await self._checks(
            "ServiceChecks", request, call, fetch, partial(near, self._context, request)
        )

    async def service_nodes(
        self, request: o.ServiceSpecificRequest, call: Call
    ) -> c.IndexedCheckServiceNodes:
        if not request.service_name:
            raise RequestError("Must provide service name")
        if request.ingress and request.peer_name:
            raise RequestError("Peers do not export ingress gateways")
        catalog, call = catalog_for(self._context, request.peer_name, call)
        authorizer = call.authorizer
        if (request.connect or request.ingress) and not authorizer.service_read(
            request.service_name
        ):
            # Today's Consul, which alone sends `peer_name`, expects an error. Other agents expect index 0.
            require(request.peer_name is UNSET, "service:read", request.service_name)
            return c.IndexedCheckServiceNodes()
        tags = request.wanted_tags()
        meta = (request.node_meta_filters or {}).items()
        wanted = await load_filter(request.filter, c.CheckServiceNode)

        def query(acl: AclFilter) -> Steps[QueryResult[c.IndexedCheckServiceNodes]]:
            store = self._context.store
            name = acl.visible_name(request.service_name, catalog.spellings)
            if request.ingress and not request.connect and not tags:
                index, rows, watch = yield from store.gateways.gateways_of(name)
            else:
                index, rows, watch = yield from catalog.check_service_nodes(
                    name, tags=tags, connect=request.connect, readable=acl.sees_instances
                )
            if meta:
                rows = yield from filter_rows(
                    rows, lambda row: meta <= (row.node.meta or {}).items()
                )
            rows = yield from acl.instances(rows)
            if request.merge_central_config:
                found = QueryResult(index, rows, watch)
                index, rows, watch = yield from merge_rows(store, found, merge_instance)
            rows = yield from wanted.select(rows)
            if request.health_filter_type:
                rows = yield from filter_rows(
                    rows, partial(passes_health_filter, request.health_filter_type)
                )
            rows = near(self._context, request, rows, lambda row: row.node.node)
            result = acl.result(index, c.IndexedCheckServiceNodes(nodes=rows), watch)
            is_ours = name == request.service_name and not request.peer_name
            if request.with_failover and is_ours and not any(row.is_passing for row in rows):
                return _with_failover(self._context, name, result)
            return result

        count_query(self._context, "consul.health.service.query", request)
        return await self._scanner.scan("ServiceNodes", request, call, query)

    def endpoints(self) -> list[Endpoint]:
        """All of `Health`."""
        return [
            Endpoint(methods.HEALTH_CHECKS_IN_STATE, Cost.ROWS, self.checks_in_state),
            Endpoint(methods.HEALTH_NODE_CHECKS, Cost.ROWS, self.node_checks),
            Endpoint(methods.HEALTH_SERVICE_CHECKS, Cost.ROWS, self.service_checks),
            Endpoint(methods.HEALTH_SERVICE_NODES, Cost.ROWS, self.service_nodes),
        ]


def passes_health_filter(filter_type: int, row: c.CheckServiceNode) -> bool:
    """Returns True if an instance is healthy enough for a request's `health_filter_type`."""
    return not row.is_critical if filter_type == _EXCLUDE_CRITICAL else row.is_passing


def _with_failover(
    context: ServerContext, service: str, local: QueryResult[c.IndexedCheckServiceNodes]
) -> QueryResult[c.IndexedCheckServiceNodes]:
    """Adds the datacenters to which DNS fails over. A blocking query also ends when these change."""
    store = context.store
    here = context.datacenter
    index, _, watch = store.config_entries.get(SERVICE_FAILOVER, service)
    response = local.value
    entries = ChainEntries.of(store.config_entries.find, context.membership.refresh().roles)
    if fails_over(service, entries):
        ranking = store.metadata.get(RANKING)
        devices = store.config_entries.all(DEVICES)
        index = max(index, ranking.index)
        watch = watch.merged(ranking.watch, devices.watch)
        response = replace(
            response, failover=dns_failover(service, entries, ranking.value or (), here)
        )
    return QueryResult(max(index, local.index), response, watch.merged(local.watch))
