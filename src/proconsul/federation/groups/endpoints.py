"""The methods that a group serves, and how each merges the rows of the members.

Each member filters its rows by the caller's ACLs. Tags, filters and the order are applied here, after the
rows of silent members have got their critical checks. A filter goes to the members only if it needs data that
their responses lack. For example, a list of services does not show the metadata of their nodes.
"""

from collections.abc import Callable, Iterator
from functools import partial
from operator import attrgetter
from typing import Any

from proconsul.domain import options as o
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.matching import has_meta, has_tags
from proconsul.domain.filters.filter import Filter
from proconsul.domain.mesh.config_entries.datacenter_group import USE_FAILOVER, not_a_datacenter
from proconsul.federation.groups.reads import GroupReads
from proconsul.federation.groups.rows import Contribution, GroupSubject, checks_of, instances_of
from proconsul.rpc import methods
from proconsul.rpc.filters import load_filter
from proconsul.rpc.table import Call, Cost, Endpoint, Method, Routing
from proconsul.server.catalog.health import passes_health_filter
from proconsul.server.catalog.near import nearest_first
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.util.gocase import go_lower
from proconsul.util.listing import some_names
from proconsul.util.steps import Steps, filter_rows, map_rows


class GroupCatalog:
    """Serves the names of groups. `datacenters()` returns all known ones, the nearest first."""

    def __init__(
        self, context: ServerContext, reads: GroupReads, datacenters: Callable[[], list[str]]
    ) -> None:
        self._context = context
        self.reads = reads
        self._datacenters = datacenters
        handlers: dict[Method, Callable[..., Any]] = {
            methods.HEALTH_SERVICE_NODES: self._health,
            methods.CATALOG_SERVICE_NODES: self._catalog,
            methods.CATALOG_LIST_SERVICES: self._services,
            methods.CATALOG_LIST_NODES: self._nodes,
            methods.CATALOG_NODE_SERVICES: partial(self._node, methods.CATALOG_NODE_SERVICES),
            methods.CATALOG_NODE_SERVICE_LIST: partial(
                self._node, methods.CATALOG_NODE_SERVICE_LIST
            ),
            methods.HEALTH_NODE_CHECKS: self._node_checks,
            methods.HEALTH_SERVICE_CHECKS: self._service_checks,
            methods.HEALTH_CHECKS_IN_STATE: self._checks_in_state,
        }
        self._endpoints = {
            method: Endpoint(method, Cost.ROWS, handler) for method, handler in handlers.items()
        }

    def check(self, method: Method, request: Any) -> None:
        """Raises `NoPathToDatacenterError` if the request uses a group for anything but a merged read."""
        groups = self._context.groups
        groups.refuse_in_request(request)
        name = method.datacenter_of(request)
        if name in ("", self._context.datacenter) or not groups.find(name):
            return
        if getattr(request, "connect", False):  # Proxies find their upstreams by this read.
            raise not_a_datacenter(name, USE_FAILOVER)
        is_served = method in self._endpoints and not any(
            getattr(request, option, None)
            for option in ("ingress", "peer_name", "merge_central_config", "service_address")
        )
        if not is_served and method.route is not Routing.HERE:
            raise not_a_datacenter(name)

    def endpoint(self, method: Method, datacenter: str) -> Endpoint | None:
        """Returns the endpoint that answers if `datacenter` is a group, or None."""
        endpoint = self._endpoints.get(method)
        return endpoint if endpoint and self._context.groups.find(datacenter) else None

    async def _health(
        self, request: o.ServiceSpecificRequest, _call: Call
    ) -> c.IndexedCheckServiceNodes:
        wanted = await load_filter(request.filter, c.CheckServiceNode)

        def merge(parts: list[Contribution]) -> Steps[c.IndexedCheckServiceNodes]:
            rows = yield from wanted.select((yield from self._instances(request, parts)))
            if level := request.health_filter_type:
                rows = yield from filter_rows(rows, partial(passes_health_filter, level))
            return c.IndexedCheckServiceNodes(nodes=rows)

        return await self.reads.read("health", _service(request), request, merge)

    async def _catalog(
        self, request: o.ServiceSpecificRequest, _call: Call
    ) -> c.IndexedServiceNodes:
        wanted = await load_filter(request.filter, c.ServiceNode)

        def merge(parts: list[Contribution]) -> Steps[c.IndexedServiceNodes]:
            instances = yield from self._instances(request, parts)
            rows = yield from map_rows(instances, lambda row: c.service_node(row.node, row.service))
            return c.IndexedServiceNodes(service_nodes=(yield from wanted.select(rows)))

        return await self.reads.read("catalog", _service(request), request, merge)

    def _instances(
        self, request: o.ServiceSpecificRequest, parts: list[Contribution]
    ) -> Steps[list[c.CheckServiceNode]]:
        tags = frozenset(map(go_lower, request.wanted_tags()))
        meta = request.node_meta_filters

        def matches(row: c.CheckServiceNode) -> bool:
            return has_tags(row.service.tags, tags) and has_meta(row.node.meta, meta)

        rows = []
        for part in self._in_order(request, parts, attrgetter("node.node")):
            rows += yield from instances_of(part)
        return (yield from filter_rows(rows, matches)) if tags or meta else rows

    async def _services(self, request: o.DCSpecificRequest, _call: Call) -> c.IndexedServices:
        await load_filter(request.filter, c.ServiceNode)  # Else it would fail in every member.

        def merge(parts: list[Contribution]) -> Steps[c.IndexedServices]:
            tags: dict[str, dict[str, None]] = {}
            for part in parts:
                for name, own in part.rows:
                    tags.setdefault(name, {}).update(dict.fromkeys(own or ()))
                    yield
            return c.IndexedServices(services={name: list(tags[name]) for name in sorted(tags)})

        asked = o.DCSpecificRequest(
            filter=request.filter, node_meta_filters=request.node_meta_filters or None
        )
        subject = GroupSubject(methods.CATALOG_LIST_SERVICES, asked)
        return await self.reads.read("services", subject, request, merge)

    async def _nodes(self, request: o.DCSpecificRequest, _call: Call) -> c.IndexedNodes:
        wanted = await load_filter(request.filter, c.Node)
        meta = request.node_meta_filters

        def merge(parts: list[Contribution]) -> Steps[c.IndexedNodes]:
            rows = []
            for part in self._in_order(request, parts, attrgetter("node")):
                rows += yield from filter_rows(part.rows, lambda row: has_meta(row.meta, meta))
            return c.IndexedNodes(nodes=(yield from wanted.select(rows)))

        subject = GroupSubject(methods.CATALOG_LIST_NODES, o.DCSpecificRequest())
        return await self.reads.read("nodes", subject, request, merge)

    async def _node(self, method: Method, request: o.NodeSpecificRequest, _call: Call) -> Any:
        """The response can hold only one node, so a name that several members have is an error."""
        if not request.node:
            raise RequestError("Must provide node")
        await load_filter(request.filter, c.NodeService)
        response: Any = method.response

        def merge(parts: list[Contribution]) -> Steps[Any]:
            found = yield from filter_rows(parts, attrgetter("rows"))
            if len(found) > 1:
                names = some_names([part.datacenter for part in found])
                raise RequestError(f"{names} each have such a node: name one of these datacenters")
            return response(node_services=found[0].rows[0]) if found else response()

        asked = o.NodeSpecificRequest(node=request.node, filter=request.filter)
        return await self.reads.read("node", GroupSubject(method, asked), request, merge)

    async def _node_checks(
        self, request: o.NodeSpecificRequest, _call: Call
    ) -> c.IndexedHealthChecks:
        asked = o.NodeSpecificRequest(node=request.node)
        return await self._checks(GroupSubject(methods.HEALTH_NODE_CHECKS, asked), request)

    async def _service_checks(
        self, request: o.ServiceSpecificRequest, _call: Call
    ) -> c.IndexedHealthChecks:
        if request.tag_filter:
            raise RequestError("Tag filtering is not supported")
        asked = o.ServiceSpecificRequest(
            service_name=request.service_name, node_meta_filters=request.node_meta_filters or None
        )
        return await self._checks(GroupSubject(methods.HEALTH_SERVICE_CHECKS, asked), request)

    async def _checks_in_state(
        self, request: o.ChecksInStateRequest, _call: Call
    ) -> c.IndexedHealthChecks:
        """Follows the checks in all states, so that a silent member's nodes can be listed as critical."""
        asked = o.ChecksInStateRequest(
            state=c.ANY_STATE, node_meta_filters=request.node_meta_filters or None
        )
        subject = GroupSubject(methods.HEALTH_CHECKS_IN_STATE, asked)
        return await self._checks(subject, request, go_lower(request.state))

    async def _checks(
        self, subject: GroupSubject, request: Any, state: str = c.ANY_STATE
    ) -> c.IndexedHealthChecks:
        wanted: Filter = await load_filter(request.filter, c.HealthCheck)

        def merge(parts: list[Contribution]) -> Steps[c.IndexedHealthChecks]:
            checks: list[c.HealthCheck] = []
            datacenters: list[str] = []
            for part in self._in_order(request, parts, attrgetter("node")):
                rows = yield from checks_of(part, of_service=bool(subject.service))
                rows = yield from filter_rows(rows, lambda row: state in (c.ANY_STATE, row.status))
                rows = yield from wanted.select(rows)
                checks += rows
                datacenters += [part.datacenter] * len(rows)
            return c.IndexedHealthChecks(health_checks=checks, datacenters=datacenters)

        return await self.reads.read("checks", subject, request, merge)

    def _in_order(
        self, request: Any, parts: list[Contribution], node_of: Callable[[Any], str]
    ) -> Iterator[Contribution]:
        """Yields the contributions in the order of the response.

        With `near`, our own datacenter comes first, and its rows are sorted by their distance from that node.
        The other members follow, the nearest first. Without `near`, the order stays as it is.
        """
        if not (node := getattr(request, "source", o.QuerySource()).node):
            yield from parts
            return
        context = self._context
        ranks = {name: rank for rank, name in enumerate(self._datacenters())}
        ranks[context.datacenter] = -1
        for part in sorted(parts, key=lambda part: ranks.get(part.datacenter, len(ranks))):
            if part.datacenter == context.datacenter:
                yield part._replace(rows=nearest_first(context.store, node, part.rows, node_of))
            else:
                yield part


def _service(request: o.ServiceSpecificRequest) -> GroupSubject:
    if not request.service_name:
        raise RequestError("Must provide service name")
    asked = o.ServiceSpecificRequest(service_name=request.service_name)
    return GroupSubject(methods.HEALTH_SERVICE_NODES, asked)
