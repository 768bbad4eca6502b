"""The reads with which proxies learn about peers (`agent/rpc/peering/service.go`, `internal_endpoint.go`)."""

from functools import partial

from proconsul.acl.filtering import AclFilter
from proconsul.domain.catalog.types import MESH_GATEWAY, IndexedServiceList, ServiceName
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.mesh.requests import PeeredServiceName
from proconsul.domain.options import DCSpecificRequest, ServiceDumpRequest
from proconsul.domain.peering import requests as pr
from proconsul.domain.peering.types import Peering
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, Scanner, read
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps


class ProxyReads:
    """Trust bundles, and the lists of exported and imported services."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._store = context.store
        self._scanner = Scanner(context)

    async def bundle(self, request: pr.PeeringQuery, call: Call) -> pr.IndexedTrustBundle:
        """Returns the trust bundle of one peer. It needs `service:write` for any service."""
        if not call.authorizer.service_write_any():
            raise PermissionDeniedError
        query = partial(self._store.peerings.bundle, request.name)
        return await read(
            self._context, request, query, lambda row: pr.IndexedTrustBundle(bundle=row)
        )

    async def bundles(self, request: pr.ServiceBundlesQuery, call: Call) -> pr.IndexedTrustBundles:
        """Returns the trust bundles of the peers that may call a service. It needs `service:write`."""
        if not request.service_name:
            raise RequestError("missing service name")
        call.authorizer.on_own_node().require("service:write", request.service_name)
        of_service = partial(
            self._store.exports.bundles_for, request.service_name, self._context.datacenter
        )
        is_gateway = request.kind == MESH_GATEWAY
        return await read(
            self._context,
            request,
            self._store.peerings.bundles if is_gateway else of_service,
            lambda rows: pr.IndexedTrustBundles(
                bundles=rows, exports_version="" if is_gateway else self._store.exports.version()
            ),
            until_changed=True,
        )

    async def dialed(self, request: pr.ServiceBundlesQuery, call: Call) -> pr.IndexedPeerings:
        """Returns the names and addresses that a mesh gateway needs to route our leader's streams.

        The token of a registered gateway suffices. Consul's gateways need `peering:read`, which shows more.
        """
        name = request.service_name
        authorizer = call.authorizer.on_own_node()
        is_gateway = self._store.catalog.has_instance_of_kind(name, MESH_GATEWAY)
        # Anti-entropy may not have registered it yet.
        if not ((is_gateway or name == MESH_GATEWAY) and authorizer.service_write(name)):
            authorizer.require("peering:read")

        def build(rows: list[Peering]) -> pr.IndexedPeerings:
            reduced = [
                Peering(
                    name=row.name,
                    peer_server_name=row.peer_server_name,
                    peer_server_addresses=row.addresses,
                    create_index=row.create_index,
                )
                for row in rows
                if row.is_dialer and row.is_live
            ]
            return pr.IndexedPeerings(peerings=reduced)

        return await read(
            self._context, request, self._store.peerings.all, build, until_changed=True
        )

    async def imported(self, request: DCSpecificRequest, call: Call) -> pr.IndexedPeeredServices:
        """Returns the imported services with a virtual IP. It needs `service:write` for any service."""
        if not call.authorizer.service_write_any():
            raise PermissionDeniedError

        def build(_: None) -> pr.IndexedPeeredServices:
            rows = sorted(item for item in self._store.tables.virtual_ips.items() if item[0][0])
            owners = (row.service for _, row in rows)
            names = [PeeredServiceName(owner.service_name, owner.peer) for owner in owners]
            return pr.IndexedPeeredServices(services=names)

        query = self._store.virtual_ips_version
        return await read(self._context, request, query, build, until_changed=True)

    async def exported(self, request: DCSpecificRequest, call: Call) -> pr.IndexedExportedServices:
        """Returns the exported services that the token can read, by peer."""

        def query(acl: AclFilter) -> Steps[QueryResult[pr.IndexedExportedServices]]:
            index, peerings, watch = self._store.peerings.all()
            services = {}
            for peering in peerings:
                found = yield from self._store.exports.to_peer(
                    peering.name, self._context.datacenter
                )
                index = max(index, found.index)
                watch = watch.merged(found.watch)
                if names := (yield from acl.rows(found.value.names, call.authorizer.service_read)):
                    services[peering.name] = list(map(ServiceName, names))
            return acl.result(index, pr.IndexedExportedServices(services=services), watch)

        return await self._scanner.scan("Exported", request, call, query, until_changed=True)

    async def exported_to(self, request: ServiceDumpRequest, call: Call) -> IndexedServiceList:
        """Returns the services that are exported to one peer. With `mesh:write`, none is hidden."""
        peer = request.peer_name or ""
        authorizer = call.authorizer
        if not peer:
            raise RequestError("must provide PeerName")

        def query(acl: AclFilter) -> Steps[QueryResult[IndexedServiceList]]:
            index, exports, watch = yield from self._store.exports.to_peer(
                peer, self._context.datacenter
            )
            names = yield from acl.rows(
                exports.services,
                lambda name: authorizer.mesh_write() or authorizer.service_read(name),
            )
            response = IndexedServiceList(services=list(map(ServiceName, names)))
            return acl.result(index, response, watch)

        return await self._scanner.scan("ExportedToPeer", request, call, query, until_changed=True)

    def endpoints(self) -> list[Endpoint]:
        return [
            Endpoint(methods.PEERING_TRUST_BUNDLE, Cost.POINT, self.bundle),
            Endpoint(methods.PEERING_TRUST_BUNDLES, Cost.POINT, self.bundles),
            Endpoint(methods.INTERNAL_DIALED_PEERINGS, Cost.POINT, self.dialed),
            Endpoint(methods.INTERNAL_PEERED_UPSTREAMS, Cost.ROWS, self.imported),
            Endpoint(methods.INTERNAL_EXPORTED_SERVICES, Cost.ROWS, self.exported),
            Endpoint(methods.INTERNAL_EXPORTED_TO_PEER, Cost.ROWS, self.exported_to),
        ]
