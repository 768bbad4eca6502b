"""The dumps of `Internal` (agent/consul/internal_endpoint.go)."""

import uuid
from functools import partial
from typing import Any

from msgspec import UNSET
from msgspec.structs import replace

from proconsul.acl.filtering import AclFilter
from proconsul.domain import options as o
from proconsul.domain.catalog import types as c
from proconsul.domain.filters.filter import EVERYTHING, Filter
from proconsul.domain.mesh.gateways import GatewayService
from proconsul.domain.mesh.requests import IntentionQueryRequest
from proconsul.rpc import methods
from proconsul.rpc.filters import load_filter
from proconsul.rpc.overviews import count_by_health, intentions_behind, topology
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.server.catalog.imported import catalog_for, of_all_peers
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, Scanner
from proconsul.state.catalog.queries import CatalogQueries
from proconsul.state.tables import NO_SERVICE
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps, map_rows


class Internal:
    """Dumps for user interfaces and proxies."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._scanner = Scanner(context)
        self._process_id = uuid.uuid4().hex

    async def node_info(self, request: o.NodeSpecificRequest, call: Call) -> c.IndexedNodeDump:
        catalog, call = catalog_for(self._context, request.peer_name, call)

        def query(acl: AclFilter) -> Steps[QueryResult[c.IndexedNodeDump]]:
            # Consul's NodeInfo takes no filter.
            index, rows, watch = yield from _nodes(request.node, EVERYTHING, catalog, acl)
            return acl.result(index, c.IndexedNodeDump(dump=rows), watch)

        return await self._scanner.scan("NodeInfo", request, call, query)

    async def node_dump(self, request: o.DCSpecificRequest, call: Call) -> c.IndexedNodeDump:
        store = self._context.store
        fetch = partial(_nodes, None, await load_filter(request.filter, c.NodeInfo))

        def query(acl: AclFilter) -> Steps[QueryResult[c.IndexedNodeDump]]:
            index, rows, watch = yield from fetch(store.catalog, acl)
            dump = c.IndexedNodeDump(dump=rows)
            if request.peer_name == "":
                imported = yield from of_all_peers(store, acl, fetch)
                index = max(index, imported.index)
                watch = watch.merged(imported.watch)
                dump = replace(dump, imported_dump=imported.value or UNSET)
            return acl.result(index, dump, watch)

        return await self._scanner.scan("NodeDump", request, call, query)

    async def service_dump(self, request: o.ServiceDumpRequest, call: Call) -> c.ServiceDump:
        catalog, call = catalog_for(self._context, request.peer_name, call)
        kind = _kind_of(request)
        wanted = await load_filter(request.filter, c.CheckServiceNode)
        fetch = partial(_instances, request, wanted)

        def query(acl: AclFilter) -> Steps[QueryResult[c.ServiceDump]]:
            if request.peer_name:
                index, rows, watch = yield from fetch(catalog, acl)
                return acl.result(index, c.ServiceDump(imported_nodes=rows), watch)
            if request.mesh_cursor is not UNSET and acl.authorizer.reads_whole_catalog():
                return (yield from self._since_cursor(request.mesh_cursor, wanted))
            if request.mesh_since is not None:
                return (yield from self._since_index(request.mesh_since, wanted, acl))
            index, rows, watch = yield from fetch(catalog, acl)
            dump = c.ServiceDump(nodes=rows)
            if request.peer_name == "":  # user interfaces and today's Consul send this field
                imported = yield from of_all_peers(self._context.store, acl, fetch)
                links = yield from self._links(QueryResult(index, [] if kind else rows, watch), acl)
                index = max(links.index, imported.index)
                watch = links.watch.merged(imported.watch)
                dump = replace(
                    dump,
                    gateways=links.value if kind is None else UNSET,
                    imported_nodes=imported.value or UNSET,
                )
            return acl.result(index, dump, watch)

        return await self._scanner.scan("ServiceDump", request, call, query)

    def _links(
        self, instances: QueryResult[list[c.CheckServiceNode]], acl: AclFilter
    ) -> Steps[QueryResult[list[GatewayService]]]:
        """Returns the readable services behind the gateways among `instances`, with a watch for both."""
        (index, rows, watch) = instances
        found: list[GatewayService] = []
        for name in sorted({row.service.service for row in rows if row.service.is_gateway}):
            links = self._context.store.gateways.services_of(name)
            index = max(index, links.index)
            watch = watch.merged(links.watch)
            found += (
                row
                for row in links.value
                if acl.note(acl.authorizer.service_read(row.service.name))
            )
            yield
        return QueryResult(index, found, watch)

    def _since_cursor(self, cursor: str, wanted: Filter) -> Steps[QueryResult[c.ServiceDump]]:
        """Returns the services that have changed, or all for an unknown cursor. It applies no ACLs."""
        store = self._context.store
        (process_id, _, version) = cursor[:64].partition(":")
        is_ours = process_id == self._process_id and version.isdecimal()
        names = store.changed_since(int(version), "service") if is_ours else None
        cursor = f"{self._process_id}:{store.version}"
        index, rows, watch = yield from store.catalog.mesh_dump(readable=True, names=names)
        rows = yield from wanted.select(rows)
        replaced = UNSET if names is None else sorted(names - {NO_SERVICE})
        return QueryResult(
            index, c.ServiceDump(nodes=rows, cursor=cursor, replaced=replaced), watch
        )

    def _since_index(
        self, since: int, wanted: Filter, acl: AclFilter
    ) -> Steps[QueryResult[c.ServiceDump]]:
        """Returns the rows whose service has changed after the index `since`, and the versions of all."""
        catalog = self._context.store.catalog
        index, rows, watch = yield from catalog.mesh_dump(readable=_may_see_instances(acl))
        rows = yield from wanted.select((yield from acl.instances(rows)))
        versions: dict[str, tuple[int, int]] = {}
        changed = []
        for row in rows:
            name = row.service.service
            version, count = versions.get(name) or (catalog.last_change(name), 0)
            versions[name] = (version, count + 1)
            if version > since:
                changed.append(row)
        return acl.result(index, c.ServiceDump(nodes=changed, versions=versions), watch)

    async def overview(self, request: o.DCSpecificRequest, call: Call) -> dict[str, Any]:
        call.authorizer.require("operator:read")
        return await run_steps(count_by_health((await self.node_dump(request, call)).dump or ()))

    async def gateway_intentions(
        self, request: IntentionQueryRequest, _call: Call
    ) -> dict[str, Any]:
        entries = (request.match and request.match.entries) or ()
        if len(entries) != 1:
            raise RequestError(f"Expected 1 gateway name, got {len(entries)}")
        out = await intentions_behind(self._context.call, entries[0].name, request.options())
        return {"Intentions": out.intentions, **_meta_fields(out)}

    async def service_topology(
        self, request: o.ServiceSpecificRequest, call: Call
    ) -> dict[str, Any]:
        call.authorizer.require("service:read", request.service_name)
        out, protocol, edges = await topology(
            self._context.call,
            request.service_name,
            request.options() | {"datacenter": self._context.datacenter},
            default_allows=self._context.config.acl.allows_calls_by_default,
        )
        found: dict[str, Any] = {"MetricsProtocol": protocol}
        for title, rows in edges.items():
            found[f"{title}s"] = [instance for row in rows for instance in row.instances]
            found[f"{title}Decisions"] = {row.service: row.decision for row in rows}
            found[f"{title}Sources"] = {row.service: row.source for row in rows}
        return {
            "ServiceTopology": found,
            "FilteredByACLs": bool(out.is_filtered),
            **_meta_fields(out),
        }

    def endpoints(self) -> list[Endpoint]:
        """The part of `Internal` that is about the catalog."""
        return [
            Endpoint(methods.INTERNAL_NODE_INFO, Cost.ROWS, self.node_info),
            Endpoint(methods.INTERNAL_NODE_DUMP, Cost.ROWS, self.node_dump),
            Endpoint(methods.INTERNAL_SERVICE_DUMP, Cost.ROWS, self.service_dump),
            Endpoint(methods.INTERNAL_CATALOG_OVERVIEW, Cost.ROWS, self.overview),
            Endpoint(methods.INTERNAL_GATEWAY_INTENTIONS, Cost.ROWS, self.gateway_intentions),
            Endpoint(methods.INTERNAL_SERVICE_TOPOLOGY, Cost.ROWS, self.service_topology),
        ]


def _nodes(
    name: str | None, wanted: Filter, catalog: CatalogQueries, acl: AclFilter
) -> Steps[QueryResult[list[c.NodeInfo]]]:
    """Returns the visible part of one node or of all."""
    authorizer = acl.authorizer
    index, rows, watch = yield from catalog.node_dump(
        name, readable=acl.reports or authorizer.node_read_any()
    )
    if not authorizer.reads_whole_catalog():
        rows = yield from acl.rows(rows, lambda row: authorizer.node_read(row.node))
        rows = yield from map_rows(rows, acl.visible_part)
    return QueryResult(index, (yield from wanted.select(rows)), watch)


def _instances(
    request: o.ServiceDumpRequest, wanted: Filter, catalog: CatalogQueries, acl: AclFilter
) -> Steps[QueryResult[list[c.CheckServiceNode]]]:
    """Returns the visible instances of some services, of one kind, or of all."""
    readable = _may_see_instances(acl)
    if request.service_names is UNSET:
        query = catalog.service_dump(_kind_of(request), readable=readable)
    else:
        query = catalog.neighbourhood(
            request.service_names,
            request.related_to or "",
            readable=readable,
            may_thin_out=not request.filter and acl.authorizer.reads_all("node"),
        )
    index, rows, watch = yield from query
    rows = yield from acl.instances(rows)
    return QueryResult(index, (yield from wanted.select(rows)), watch)


def _kind_of(request: o.ServiceDumpRequest) -> str | None:
    return request.service_kind if request.use_service_kind else None


def _may_see_instances(acl: AclFilter) -> bool:
    return acl.reports or (acl.authorizer.node_read_any() and acl.authorizer.service_read_any())


def _meta_fields(meta: o.QueryMeta) -> dict[str, Any]:
    return {
        "Index": meta.index,
        "KnownLeader": meta.known_leader,
        "ResultsFilteredByACLs": bool(meta.is_filtered),
    }
