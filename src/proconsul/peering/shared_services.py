"""Lists the services that this datacenter exports and imports, for operators.

Consul has these lists since 1.17 and 1.22, and we follow its API documentation. They need `mesh:read`, like
the config entry `exported-services`.
"""

from collections import defaultdict

from proconsul.acl.filtering import AclFilter
from proconsul.domain.catalog.types import CONNECT_PROXY, CONSUL_SERVICE
from proconsul.domain.mesh.config_entries.entry import WILDCARD
from proconsul.domain.mesh.config_entries.exported_services import (
    EXPORTS_NAME,
    ExportedServicesConfigEntry,
)
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.peering import requests as pr
from proconsul.rpc import methods
from proconsul.rpc.filters import load_filter
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.context import ServerContext
from proconsul.server.reads import Scanner
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps


class SharedServices:
    """Lists the exported and the imported services, sorted by name."""

    def __init__(self, context: ServerContext) -> None:
        self._store = context.store
        self._scanner = Scanner(context)

    async def exports(self, request: DCSpecificRequest, call: Call) -> pr.IndexedExports:
        """Returns the config entry with its wildcard expanded. The peerings need not exist."""
        call.authorizer.require("mesh:read")
        wanted = await load_filter(request.filter, pr.Export)

        def query(_: AclFilter) -> Steps[QueryResult[pr.IndexedExports]]:
            index, entry, watch = self._store.config_entries.of_type(
                ExportedServicesConfigEntry, EXPORTS_NAME
            )
            peers = defaultdict[str, set[str]](set)
            for service in (entry.services or ()) if entry else ():
                peers[service.name] |= {each.peer for each in service.consumers or () if each.peer}
            if of_all := peers.pop(WILDCARD, None):
                names = yield from self._store.catalog.typical_names()
                index = max(index, names.index)
                watch = watch.merged(names.watch)
                for name in names.value:
                    peers[name] |= of_all
            peers.pop(CONSUL_SERVICE, None)
            rows = [pr.Export(name, pr.Consumers(sorted(peers[name]))) for name in sorted(peers)]
            response = pr.IndexedExports(services=(yield from wanted.select(rows)))
            return QueryResult(index, response, watch)

        return await self._scanner.scan("Exports", request, call, query, until_changed=True)

    async def imports(self, request: DCSpecificRequest, call: Call) -> pr.IndexedImports:
        """Returns the services that have an instance or a gateway in the catalog of a peer."""
        call.authorizer.require("mesh:read")
        wanted = await load_filter(request.filter, pr.Import)

        def query(_: AclFilter) -> Steps[QueryResult[pr.IndexedImports]]:
            index, peerings, watch = self._store.peerings.all()
            found = set[tuple[str, str]]()
            for peer in (row.name for row in peerings if row.is_live):
                dump = yield from self._store.catalog_of(peer).service_dump()
                index = max(index, dump.index)
                watch = watch.merged(dump.watch)
                for row in (instance.service for instance in dump.value):
                    is_proxy = row.kind == CONNECT_PROXY
                    found.add(
                        (row.proxy.destination_service_name if is_proxy else row.service, peer)
                    )
            rows = [pr.Import(*pair) for pair in sorted(found)]
            response = pr.IndexedImports(services=(yield from wanted.select(rows)))
            return QueryResult(index, response, watch)

        return await self._scanner.scan("Imports", request, call, query, until_changed=True)

    def endpoints(self) -> list[Endpoint]:
        return [
            Endpoint(methods.INTERNAL_LIST_EXPORTS, Cost.ROWS, self.exports),
            Endpoint(methods.INTERNAL_LIST_IMPORTS, Cost.ROWS, self.imports),
        ]
