"""The dumps of `Internal` (agent/consul/internal_endpoint.go)."""

from __future__ import annotations

import uuid
from typing import Any

from msgspec import UNSET
from msgspec.structs import replace

from proconsul.acl.filtering import AclFilter
from proconsul.domain import options as o
from proconsul.domain.catalog import types as c
from proconsul.domain.filters.filter import Filter
from proconsul.domain.mesh.gateways import GatewayService
from proconsul.domain.mesh.requests import IntentionQueryRequest
from proconsul.rpc import methods
from proconsul.rpc.filters import load_filter
from proconsul.rpc.overviews import count_by_health, intentions_behind, topology
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, Scanner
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
        return await self._dump(request, request.node, call)

    async def node_dump(self, request: o.DCSpecificRequest, call: Call) -> c.IndexedNodeDump:
        return await self._dump(request, None, call)

    async def _dump(
        self, options: o.QueryOptions, node: str | None, call: Call
    ) -> c.IndexedNodeDump:
        authorizer = call.authorizer
        # Consul's NodeInfo takes no filter.
        wanted = await load_filter(options.filter if node is None else "", c.NodeInfo)

        def query(acl: AclFilter) -> Steps[QueryResult[c.IndexedNodeDump]]:
            index, rows, watch = yield from self._context.store.catalog.node_dump(
                node, readable=acl.reports or authorizer.node_read_any()
            )
            if not authorizer.is_unrestricted():
                rows = yield from acl.rows(rows, lambda row: authorizer.node_read(row.node))
                rows = yield from map_rows(rows, acl.visible_part)
            rows = yield from wanted.select(rows)
            return acl.result(index, c.IndexedNodeDump(dump=rows), watch)

        method = "NodeDump" if node is None else "NodeInfo"
        return await self._scanner.scan(method, options, call, query)

    async def service_dump(self, request: o.ServiceDumpRequest, call: Call) -> c.ServiceDump:
        kind = request.service_kind if request.use_service_kind else None
        authorizer = call.authorizer
        wanted = await load_filter(request.filter, c.CheckServiceNode)

        def query(acl: AclFilter) -> Steps[QueryResult[c.ServiceDump]]:
            if request.mesh_cursor is not UNSET and authorizer.reads_whole_catalog():
                return (yield from self._since_cursor(request.mesh_cursor, wanted))
            catalog, since = self._context.store.catalog, request.mesh_since
            readable = acl.reports or (authorizer.node_read_any() and authorizer.service_read_any())
            if since is None:
                index, rows, watch = yield from catalog.service_dump(kind, readable=readable)
            else:
                index, rows, watch = yield from catalog.mesh_dump(readable=readable)
            rows = yield from acl.instances(rows)
            rows = yield from wanted.select(rows)
            dump = c.ServiceDump(nodes=rows) if since is None else self._changes(rows, since)
            if kind is None and request.peer_name == "":  # only today's Consul sends this field
                gateways: list[GatewayService] = []
                for name in sorted({row.service.service for row in rows if row.service.is_gateway}):
                    links = self._context.store.gateways.services_of(name).value
                    gateways += (
                        row for row in links if acl.note(authorizer.service_read(row.service.name))
                    )
                    yield
                dump = replace(dump, gateways=gateways)
            return acl.result(index, dump, watch)

        return await self._scanner.scan("ServiceDump", request, call, query)

    def _since_cursor(self, cursor: str, wanted: Filter) -> Steps[QueryResult[c.ServiceDump]]:
        """Returns the services that have changed, or all for an unknown cursor. It applies no ACLs."""
        store, (process_id, _, version) = self._context.store, cursor[:64].partition(":")
        is_ours = process_id == self._process_id and version.isdecimal()
        names = store.changed_since(int(version), "service") if is_ours else None
        cursor = f"{self._process_id}:{store.version}"
        index, rows, watch = yield from store.catalog.mesh_dump(readable=True, names=names)
        rows = yield from wanted.select(rows)
        replaced = UNSET if names is None else sorted(names - {NO_SERVICE})
        return QueryResult(
            index, c.ServiceDump(nodes=rows, cursor=cursor, replaced=replaced), watch
        )

    def _changes(self, rows: list[c.CheckServiceNode], since: int) -> c.ServiceDump:
        """Returns the rows whose service has changed after the index `since`, and the versions of all."""
        versions: dict[str, tuple[int, int]] = {}
        changed = []
        for row in rows:
            name = row.service.service
            index, count = versions.get(name) or (self._context.store.catalog.last_change(name), 0)
            versions[name] = (index, count + 1)
            if index > since:
                changed.append(row)
        return c.ServiceDump(nodes=changed, versions=versions)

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


def _meta_fields(meta: o.QueryMeta) -> dict[str, Any]:
    return {
        "Index": meta.index,
        "KnownLeader": meta.known_leader,
        "ResultsFilteredByACLs": bool(meta.is_filtered),
    }
