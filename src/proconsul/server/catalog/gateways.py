"""The services behind ingress and terminating gateways (agent/consul/{catalog,internal}_endpoint.go)."""

from functools import partial

from proconsul.acl.filtering import AclFilter
from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog.types import (
    TERMINATING_GATEWAY,
    CheckServiceNode,
    IndexedCheckServiceNodes,
)
from proconsul.domain.mesh.call.arrival import is_terminating
from proconsul.domain.mesh.gateways import (
    GatewayService,
    IndexedGatewayServices,
    IndexedServiceDump,
    ServiceInfo,
)
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, Scanner
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps, filter_rows, map_rows


class Gateways:
    """The services that can be reached through gateways."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._scanner = Scanner(context)

    async def services(
        self, request: o.ServiceSpecificRequest, call: Call
    ) -> IndexedGatewayServices:
        """Returns the services that the config entry of a gateway names."""
        authorizer = call.authorizer
        authorizer.require("service:read", request.service_name)

        def query(acl: AclFilter) -> Steps[QueryResult[IndexedGatewayServices]]:
            index, rows, watch = self._context.store.gateways.services_of(request.service_name)
            shown = yield from acl.rows(rows, lambda row: _sees_names(authorizer, row))
            # Consul answers null only if ACLs are off and there are no services.
            is_null = not rows and authorizer.is_unrestricted()
            response = IndexedGatewayServices(services=None if is_null else shown)
            return acl.result(index, response, watch)

        return await self._scanner.scan("GatewayServices", request, call, query)

    async def dump(self, request: o.ServiceSpecificRequest, call: Call) -> IndexedServiceDump:
        """Returns the same services with their instances."""
        if not request.service_name:
            raise RequestError("Must provide gateway name")
        authorizer = call.authorizer
        authorizer.require("service:read", request.service_name)
        query = partial(self._with_instances, request.service_name)
        return await self._scanner.scan("GatewayServiceDump", request, call, query)

    def _with_instances(
        self, gateway: str, acl: AclFilter
    ) -> Steps[QueryResult[IndexedServiceDump]]:
        store = self._context.store
        index, services, watch = store.gateways.services_of(gateway)
        watches = []
        rows: list[ServiceInfo] = []
        for service in services:
            found = yield from store.catalog.check_service_nodes(service.service.name)
            index = max(index, found.index)
            watches.append(found.watch)
            rows += yield from map_rows(found.value, partial(_behind, service))
            if not found.value:
                rows.append(ServiceInfo(gateway_service=service))
            yield
        rows = yield from acl.rows(rows, partial(_sees, acl.authorizer))
        response = IndexedServiceDump(dump=rows or None)
        return acl.result(index, response, store.catalog.merged(watch, watches))

    async def of_service(
        self, request: o.ServiceSpecificRequest, call: Call
    ) -> IndexedCheckServiceNodes:
        """Returns the terminating gateways of a service, by which Consul's proxies reach a `Destination`."""
        if not request.service_name or request.service_kind != TERMINATING_GATEWAY:
            raise RequestError(f"Must provide a service name and the kind {TERMINATING_GATEWAY}")
        authorizer = call.authorizer
        authorizer.require("service:read", request.service_name)

        def query(acl: AclFilter) -> Steps[QueryResult[IndexedCheckServiceNodes]]:
            index, rows, watch = yield from self._context.store.catalog.check_service_nodes(
                request.service_name, connect=True, readable=acl.sees_instances
            )
            rows = yield from filter_rows(rows, is_terminating)
            response = IndexedCheckServiceNodes(nodes=(yield from acl.instances(rows)))
            return acl.result(index, response, watch)

        return await self._scanner.scan("ServiceGateways", request, call, query)

    def endpoints(self) -> list[Endpoint]:
        """The methods of `Catalog` and `Internal` about gateways."""
        return [
            Endpoint(methods.CATALOG_GATEWAY_SERVICES, Cost.ROWS, self.services),
            Endpoint(methods.INTERNAL_GATEWAY_SERVICE_DUMP, Cost.ROWS, self.dump),
            Endpoint(methods.INTERNAL_SERVICE_GATEWAYS, Cost.ROWS, self.of_service),
        ]


def _behind(gateway: GatewayService, row: CheckServiceNode) -> ServiceInfo:
    return ServiceInfo(row.node, row.service, row.checks, gateway)


def _sees_names(authorizer: Authorizer, row: GatewayService) -> bool:
    """Checks the gateway's stored name, too, because the request may spell it in another case."""
    return authorizer.service_read(row.gateway.name) and authorizer.service_read(row.service.name)


def _sees(authorizer: Authorizer, row: ServiceInfo) -> bool:
    named = _sees_names(authorizer, row.gateway_service or GatewayService())
    return named and (row.node is None or authorizer.node_read(row.node.node))
