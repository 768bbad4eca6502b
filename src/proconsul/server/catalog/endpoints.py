"""`Catalog.*` (agent/consul/catalog_endpoint.go)."""

from collections.abc import Callable
from functools import partial

from msgspec import UNSET
from msgspec.structs import replace

from proconsul.acl.filtering import AclFilter, sees_row, sees_service
from proconsul.compat.capabilities import Capability
from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import CATALOG
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.bounds import excess_in_node
from proconsul.domain.catalog.matching import has_meta
from proconsul.domain.catalog.types import service_node
from proconsul.domain.catalog.validate import wrong_uuid
from proconsul.domain.filters.filter import Filter
from proconsul.domain.kv.txn import TxnCheckOp, TxnOp, TxnRequest
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh import virtual_ips
from proconsul.rpc import methods
from proconsul.rpc.filters import load_filter
from proconsul.rpc.table import Call, Cost, Empty, Endpoint
from proconsul.server.catalog.central_config import merge_rows, merge_service, merge_service_node
from proconsul.server.catalog.consul_clients import ConsulClients
from proconsul.server.catalog.coordinates import Coordinates
from proconsul.server.catalog.gateways import Gateways
from proconsul.server.catalog.health import HealthEndpoints
from proconsul.server.catalog.imported import catalog_for
from proconsul.server.catalog.internal import Internal
from proconsul.server.catalog.near import near
from proconsul.server.catalog.registration import prepared_registration, refuse_repeated_tags
from proconsul.server.catalog.write_permissions import authorize_deregister, authorize_register
from proconsul.server.context import ServerContext
from proconsul.server.peers.gossip import ServerGossip
from proconsul.server.reads import RequestError, Scanner, count_query, refuse, select_rows
from proconsul.server.subsystem import Subsystem
from proconsul.state.catalog.checks import MisspelledCheckError
from proconsul.state.catalog.queries import CatalogQueries
from proconsul.state.catalog.results import tags_by_service
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps, filter_rows, map_rows

MESH_GATEWAYS_MAX = 512
"""The limit for one datacenter. Every server compares all of them after each change, and the leader sends
them to all datacenters."""


class Catalog:
    """The catalog of the server's datacenter."""

    def __init__(
        self, context: ServerContext, datacenters: Callable[[], list[str]], consul: ConsulClients
    ) -> None:
        """`datacenters()` returns all known ones, the nearest first."""
        self._context = context
        self._datacenters = datacenters
        self._consul = consul
        self._scanner = Scanner(context)

    async def register(self, request: c.RegisterRequest, call: Call) -> Empty:
        check_node(request.node, request.id)
        if not request.address and not request.skip_node_update:
            raise RequestError("Must provide address if SkipNodeUpdate is not set")
        refuse(excess_in_node(request.as_node()))
        async with self._context.write_slot(_estimated_bytes(request)):
            request = prepared_registration(request, self._context.store.catalog)
            if not call.authorizer.is_unrestricted():
                await self._context.settled(MessageType.REGISTER, request)
            authorize_register(request, call.authorizer, self._context)
            if request.service is not None:
                refuse_surplus_gateway(request.node, request.service, self._context.store.catalog)
            refuse_repeated_tags(
                self._context.store.tables, request.node, request.service, request.checks or ()
            )
        if self._is_first_transparent_sidecar(request.service):
            await self._context.set_flags(virtual_ips.FLAGS)
            return await self.register(request, call)  # the state may have changed since the checks
        await self._context.apply(MessageType.REGISTER, self._consul.for_log(request))
        return Empty()

    def _is_first_transparent_sidecar(self, service: c.NodeService | None) -> bool:
        """Returns True if allocation has to begin now, so that this instance gets its virtual IP."""
        return (
            service is not None
            and service.kind == c.CONNECT_PROXY
            and service.proxy.mode == c.TRANSPARENT
            and not self._context.store.tables.has_flag(virtual_ips.ENABLED)
            and self._context.raft_servers().has(Capability.VIRTUAL_IPS)
        )

    async def deregister(self, request: c.DeregisterRequest, call: Call) -> Empty:
        if not call.authorizer.is_unrestricted():
            await self._context.settled(MessageType.DEREGISTER, request)
        authorize_deregister(request, call.authorizer, self._context)
        try:
            await self._context.apply(MessageType.DEREGISTER, request)
        except MisspelledCheckError as error:
            ops = [TxnOp(check=TxnCheckOp("delete-cas", check)) for check in error.checks]
            if (await self._context.apply(MessageType.TXN, TxnRequest(ops=ops))).errors:  # noqa: ASYNC120 - a cancelled call needs no error
                raise
            return await self.deregister(request, call)
        return Empty()

    async def list_datacenters(self, request: o.DatacentersRequest, _call: Call) -> list[str]:
        if request.for_reports and self._context.is_branch:
            return [self._context.datacenter]
        names = self._datacenters() or [self._context.datacenter]
        groups = self._context.groups.stored() if request.with_groups else ()
        return names + [group.name for group in groups]

    async def list_nodes(self, request: o.DCSpecificRequest, call: Call) -> c.IndexedNodes:
        catalog, call = catalog_for(self._context, request.peer_name, call)
        authorizer = call.authorizer
        wanted = await load_filter(request.filter, c.Node)
        query = select_rows(
            fetch=lambda acl: catalog.nodes(
                request.node_meta_filters, readable=acl.reports or authorizer.node_read_any()
            ),
            visible=lambda row: authorizer.node_read(row.node),
            resources=("node",),
            wanted=wanted,
            build=lambda rows: c.IndexedNodes(nodes=near(self._context, request, rows)),
        )
        return await self._scanner.scan("ListNodes", request, call, query)

    async def list_services(self, request: o.DCSpecificRequest, call: Call) -> c.IndexedServices:
        catalog, call = catalog_for(self._context, request.peer_name, call)
        authorizer = call.authorizer
        wanted = await load_filter(request.filter, c.ServiceNode)

        def query(acl: AclFilter) -> Steps[QueryResult[c.IndexedServices]]:
            if request.filter:
                index, found, watch = yield from _chosen_services(catalog, request, wanted, acl)
            else:
                index, found, watch = yield from catalog.services(
                    request.node_meta_filters, readable=acl.reports or authorizer.service_read_any()
                )
            shown = yield from acl.rows(
                found.items(), lambda item: authorizer.service_read(item[0]), "service"
            )
            response = c.IndexedServices(services=dict(shown), peer_name=request.peer_name or UNSET)
            return acl.result(index, response, watch)

        return await self._scanner.scan("ListServices", request, call, query)

    async def service_list(self, request: o.DCSpecificRequest, call: Call) -> c.IndexedServiceList:
        catalog, call = catalog_for(self._context, request.peer_name, call)
        authorizer = call.authorizer
        query = select_rows(
            fetch=lambda acl: catalog.services(
                readable=acl.reports or authorizer.service_read_any()
            ),
            visible=authorizer.service_read,
            resources=("service",),
            build=lambda names: c.IndexedServiceList(
                services=[c.ServiceName(name) for name in names]
            ),
        )
        return await self._scanner.scan("ServiceList", request, call, query)

    async def service_nodes(
        self, request: o.ServiceSpecificRequest, call: Call
    ) -> c.IndexedServiceNodes:
        if not request.service_name and not request.service_address:
            raise RequestError("Must provide service name")
        catalog, call = catalog_for(self._context, request.peer_name, call)
        authorizer = call.authorizer
        if request.connect and not authorizer.service_read(request.service_name):
            return c.IndexedServiceNodes()
        wanted = await load_filter(request.filter, c.ServiceNode)
        name = request.service_name

        def fetch(acl: AclFilter) -> Steps[QueryResult[list[c.ServiceNode]]]:
            found = yield from catalog.service_nodes(
                name and acl.visible_name(name, catalog.spellings),
                tags=request.wanted_tags(),
                address=request.service_address,
                node_meta=request.node_meta_filters,
                connect=request.connect,
                readable=acl.sees_instances,
            )
            if request.merge_central_config:
                return (yield from merge_rows(self._context.store, found, merge_service_node))
            return found

        query = select_rows(
            fetch=fetch,
            visible=partial(sees_row, authorizer),
            resources=CATALOG,
            wanted=wanted,
            build=lambda rows: c.IndexedServiceNodes(
                service_nodes=near(self._context, request, rows)
            ),
        )
        count_query(self._context, "consul.catalog.service.query", request)
        return await self._scanner.scan("ServiceNodes", request, call, query)

    async def node_services(
        self, request: o.NodeSpecificRequest, call: Call
    ) -> c.IndexedNodeServices:
        if not request.node:
            raise RequestError("Must provide node")
        catalog, call = catalog_for(self._context, request.peer_name, call)
        authorizer = call.authorizer
        wanted = await load_filter(request.filter, c.NodeService)

        def query(acl: AclFilter) -> Steps[QueryResult[c.IndexedNodeServices]]:
            index, found, watch = _visible_node(catalog, request.node, acl)
            if found is None:
                return acl.result(index, c.IndexedNodeServices(node_services=None), watch)
            allowed = yield from acl.rows(
                (found.services or {}).values(), lambda row: sees_service(authorizer, row.service)
            )
            services = yield from wanted.select_values({row.id: row for row in allowed})
            response = c.IndexedNodeServices(node_services=replace(found, services=services))
            return acl.result(index, response, watch)

        return await self._scanner.scan("NodeServices", request, call, query)

    async def node_service_list(
        self, request: o.NodeSpecificRequest, call: Call
    ) -> c.IndexedNodeServiceList:
        if not request.node:
            raise RequestError("Must provide node")
        catalog, call = catalog_for(self._context, request.peer_name, call)
        authorizer = call.authorizer
        wanted = await load_filter(request.filter, c.NodeService)

        def query(acl: AclFilter) -> Steps[QueryResult[c.IndexedNodeServiceList]]:
            index, found, watch = _visible_node(catalog, request.node, acl)
            if found is None:
                response = c.IndexedNodeServiceList(node_services=c.NodeServiceList())
                return acl.result(index, response, watch)
            services = (found.services or {}).values()
            allowed = yield from acl.rows(
                services, lambda row: sees_service(authorizer, row.service)
            )
            if request.merge_central_config:
                rows = QueryResult(index, allowed, watch)
                index, allowed, watch = yield from merge_rows(
                    self._context.store, rows, merge_service
                )
            shown = yield from wanted.select(allowed)
            # null if the node has no services, an empty list if all of them are hidden or filtered out
            some = shown if services or request.filter else None
            return acl.result(
                index,
                c.IndexedNodeServiceList(node_services=c.NodeServiceList(found.node, some)),
                watch,
            )

        response = await self._scanner.scan("NodeServiceList", request, call, query)
        return self._consul.for_comparison(response, call)

    def endpoints(self) -> list[Endpoint]:
        """All of `Catalog` except for gateways."""
        with_limit = self._context.writers.with_limit
        return [
            Endpoint(
                methods.CATALOG_REGISTER,
                Cost.WRITE,
                with_limit(self.register),
                self._consul.without_refused_service,
            ),
            Endpoint(methods.CATALOG_DEREGISTER, Cost.WRITE, with_limit(self.deregister), _of_node),
            Endpoint(
                methods.CATALOG_LIST_DATACENTERS,
                Cost.POINT,
                self.list_datacenters,
                needs_token=False,
            ),
            Endpoint(methods.CATALOG_LIST_NODES, Cost.ROWS, self.list_nodes),
            Endpoint(methods.CATALOG_LIST_SERVICES, Cost.ROWS, self.list_services),
            Endpoint(methods.CATALOG_SERVICE_LIST, Cost.ROWS, self.service_list),
            Endpoint(methods.CATALOG_SERVICE_NODES, Cost.ROWS, self.service_nodes),
            Endpoint(methods.CATALOG_NODE_SERVICES, Cost.ROWS, self.node_services),
            Endpoint(methods.CATALOG_NODE_SERVICE_LIST, Cost.ROWS, self.node_service_list),
        ]


def _chosen_services(
    catalog: CatalogQueries, request: o.DCSpecificRequest, wanted: Filter, acl: AclFilter
) -> Steps[QueryResult[dict[str, list[str]]]]:
    """Returns the services with an instance that matches the filter and whose node may be read."""
    index, dump, watch = yield from catalog.service_dump(
        readable=acl.reports or acl.authorizer.service_read_any()
    )
    dump = yield from acl.instances(dump)
    meta = request.node_meta_filters
    dump = yield from filter_rows(dump, lambda row: has_meta(row.node.meta, meta))
    rows = yield from map_rows(dump, lambda row: service_node(row.node, row.service))
    rows = yield from wanted.select(rows)
    found = yield from tags_by_service((row.service_name, row.service_tags) for row in rows)
    return QueryResult(index, found, watch)


def _visible_node(
    catalog: CatalogQueries, name_or_id: str, acl: AclFilter
) -> QueryResult[c.NodeServices | None]:
    """A hidden node is noted only by its name, since prefixes would reveal its ID digit by digit."""
    found = catalog.node_services(name_or_id, acl.authorizer.node_read)
    acl.note(found.value is not None or catalog.node_row(name_or_id) is None)
    return found


def _estimated_bytes(request: c.RegisterRequest) -> int:
    """Estimates the size of a registration's command. Only its checks can make it large."""
    return sum(256 + len(check.output) + len(check.notes) for check in request.checks or ())


def _of_node(request: c.DeregisterRequest) -> c.DeregisterRequest:
    """Refuses this before the token is checked, as Consul does."""
    if not request.node:
        raise RequestError("Must provide node")
    return request


def check_node(name: str, node_id: str) -> None:
    """Raises `RequestError` if the name or the ID of a node is not valid."""
    if not name:
        raise RequestError("Must provide node")
    if node_id and (reason := wrong_uuid(node_id)):
        raise RequestError(f"Bad node ID: {reason}")


def refuse_surplus_gateway(node: str, service: c.NodeService, stored: CatalogQueries) -> None:
    """Raises `RequestError` if the service is a new mesh gateway and the datacenter has no capacity for
    it."""
    if service.kind == c.MESH_GATEWAY and stored.count_of_kind(service.kind) >= MESH_GATEWAYS_MAX:
        known = stored.instance(node, service.id)
        if known is None or known.kind != service.kind:
            raise RequestError(
                f"the datacenter has {MESH_GATEWAYS_MAX} mesh gateways already: deregister unused ones"
            )


def catalog(
    context: ServerContext, gossip: ServerGossip | None, datacenters: Callable[[], list[str]]
) -> Subsystem:
    """All of `Catalog`, `Health`, `Coordinate`, and the dumps of `Internal`."""
    coordinates = Coordinates(context, gossip, datacenters)
    endpoints = [
        *Catalog(context, datacenters, ConsulClients(context, gossip)).endpoints(),
        *HealthEndpoints(context).endpoints(),
        *Gateways(context).endpoints(),
        *Internal(context).endpoints(),
        *coordinates.endpoints(),
    ]
    return Subsystem(endpoints, loops={"coordinates": coordinates.flush_forever})
