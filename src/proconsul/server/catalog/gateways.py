"""The services behind ingress and terminating gateways (agent/consul/{catalog,internal}_endpoint.go)."""

from __future__ import annotations

from typing import Any

from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.gateways import (
    GatewayService,
    IndexedGatewayServices,
    IndexedServiceDump,
    ServiceInfo,
)
from proconsul.rpc.methods import METHODS
from proconsul.rpc.shared_reads import SharedReads
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, Sharing, read, scan
from proconsul.state.watch import Answer
from proconsul.util.steps import Steps, chosen


class Gateways:
    """The services that can be reached through gateways."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._reads = SharedReads(context.store, context.turns)

    async def services(
        self, request: o.ServiceSpecificRequest, call: Call
    ) -> IndexedGatewayServices:
        """Returns the services that the config entry of a gateway names."""
        authorizer = call.authorizer
        if not authorizer.service_read(request.service_name):
            raise PermissionDeniedError
        return await read(
            self._context,
            request,
            lambda: self._context.store.gateways.services_of(request.service_name),
            lambda rows: {"services": _shown(rows, authorizer)},
            IndexedGatewayServices,
            Sharing(self._reads, "GatewayServices", authorizer),
        )

    async def dump(self, request: o.ServiceSpecificRequest, call: Call) -> IndexedServiceDump:
        """Returns the same services with their instances."""
        if not request.service_name:
            raise RequestError("Must provide gateway name")
        authorizer = call.authorizer
        if not authorizer.service_read(request.service_name):
            raise PermissionDeniedError
        return await scan(
            self._context,
            request,
            Sharing(self._reads, "GatewayServiceDump", authorizer),
            lambda: self._with_instances(request.service_name, authorizer),
            IndexedServiceDump,
        )

    def _with_instances(
        self, gateway: str, authorizer: Authorizer
    ) -> Steps[Answer[dict[str, Any]]]:
        store = self._context.store
        index, services, watch = store.gateways.services_of(gateway)
        rows: list[ServiceInfo] = []
        for service in services:
            found = yield from store.catalog.check_service_nodes(service.service.name)
            index, watch = max(index, found.index), watch.merged(found.watch)
            rows += [ServiceInfo(r.node, r.service, r.checks, service) for r in found.value]
            if not found.value:
                rows.append(ServiceInfo(gateway_service=service))
            yield
        rows = yield from chosen(rows, lambda row: _sees(authorizer, row))
        return Answer(index, {"dump": rows or None}, watch)

    def endpoints(self) -> list[Endpoint]:
        """The methods of `Catalog` and `Internal` about gateways."""
        return [
            Endpoint(METHODS["Catalog.GatewayServices"], Cost.ROWS, self.services),
            Endpoint(METHODS["Internal.GatewayServiceDump"], Cost.ROWS, self.dump),
        ]


def _shown(rows: list[GatewayService], authorizer: Authorizer) -> list[GatewayService] | None:
    """None becomes null in JSON. Consul gives null only if ACLs are off and there are no services."""
    if authorizer.is_unrestricted():
        return rows or None
    return [row for row in rows if authorizer.service_read(row.service.name)]


def _sees(authorizer: Authorizer, row: ServiceInfo) -> bool:
    behind = row.gateway_service or GatewayService()
    named = authorizer.service_read(behind.gateway.name) and authorizer.service_read(
        behind.service.name
    )
    return named and (row.node is None or authorizer.node_read(row.node.node))
