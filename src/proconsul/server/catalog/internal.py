"""The dumps of `Internal` (agent/consul/internal_endpoint.go)."""

from __future__ import annotations

from typing import Any

from proconsul.domain import catalog as c
from proconsul.domain import options as o
from proconsul.rpc import methods
from proconsul.rpc.filters import load_filter
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.acl.filtering import allowed_instances, visible_part
from proconsul.server.context import ServerContext
from proconsul.server.query_cache import ScanResult
from proconsul.server.reads import Scanner
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps, filter_rows, map_rows


class Internal:
    """Dumps for user interfaces and proxies."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._scanner = Scanner(context)

    async def node_info(self, request: o.NodeSpecificRequest, call: Call) -> c.IndexedNodeDump:
        return await self._dump(request, request.node, call)

    async def node_dump(self, request: o.DCSpecificRequest, call: Call) -> c.IndexedNodeDump:
        return await self._dump(request, None, call)

    async def _dump(
        self, options: o.QueryOptions, node: str | None, call: Call
    ) -> c.IndexedNodeDump:
        authorizer = call.authorizer
        # Consul's NodeInfo takes no filter.
        wanted = await load_filter(options.filter if node is None else "", c.NodeInfo)

        def query() -> Steps[ScanResult]:
            index, rows, watch = yield from self._context.store.catalog.node_dump(
                node, readable=authorizer.node_read_any()
            )
            if not authorizer.is_unrestricted():
                rows = yield from filter_rows(rows, lambda row: authorizer.node_read(row.node))
                rows = yield from map_rows(rows, lambda row: visible_part(row, authorizer))
            rows = yield from wanted.select(rows)
            return QueryResult(index, {"dump": rows}, watch)

        method = "NodeDump" if node is None else "NodeInfo"
        return await self._scanner.scan(method, options, call, query, c.IndexedNodeDump)

    async def service_dump(self, request: o.ServiceDumpRequest, call: Call) -> c.ServiceDump:
        kind = request.service_kind if request.use_service_kind else None
        authorizer = call.authorizer
        wanted = await load_filter(request.filter, c.CheckServiceNode)

        def query() -> Steps[ScanResult]:
            catalog, since = self._context.store.catalog, request.mesh_since
            readable = authorizer.node_read_any() and authorizer.service_read_any()
            if since is None:
                index, rows, watch = yield from catalog.service_dump(kind, readable=readable)
            else:
                index, rows, watch = yield from catalog.mesh_dump(readable=readable)
            rows = yield from allowed_instances(rows, authorizer)
            rows = yield from wanted.select(rows)
            fields = {"nodes": rows} if since is None else self._changes(rows, since)
            return QueryResult(index, fields, watch)

        return await self._scanner.scan("ServiceDump", request, call, query, c.ServiceDump)

    def _changes(self, rows: list[c.CheckServiceNode], since: int) -> dict[str, Any]:
        """Returns the rows whose service has changed after the index `since`, and the versions of all."""
        versions: dict[str, tuple[int, int]] = {}
        changed = []
        for row in rows:
            name = row.service.service
            index, count = versions.get(name) or (self._context.store.catalog.last_change(name), 0)
            versions[name] = (index, count + 1)
            if index > since:
                changed.append(row)
        return {"nodes": changed, "versions": versions}

    def endpoints(self) -> list[Endpoint]:
        """The part of `Internal` that is about the catalog."""
        return [
            Endpoint(methods.INTERNAL_NODE_INFO, Cost.ROWS, self.node_info),
            Endpoint(methods.INTERNAL_NODE_DUMP, Cost.ROWS, self.node_dump),
            Endpoint(methods.INTERNAL_SERVICE_DUMP, Cost.ROWS, self.service_dump),
        ]
